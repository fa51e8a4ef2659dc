//! Sense data, in the fixed and the descriptor format (SPC-4, 4.5).

const NOT_READY: u8 = 0x2;
const MEDIUM_ERROR: u8 = 0x3;
const HARDWARE_ERROR: u8 = 0x4;
const ILLEGAL_REQUEST: u8 = 0x5;
const UNIT_ATTENTION: u8 = 0x6;
const DATA_PROTECT: u8 = 0x7;
const COPY_ABORTED: u8 = 0xa;
const ABORTED_COMMAND: u8 = 0xb;
const MISCOMPARE: u8 = 0xe;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sense {
    key: u8,
    /// The additional sense code and its qualifier.
    code: u16,
    information: Option<u32>,
    /// The sense-key-specific bytes, which point to an invalid field.
    field: Option<[u8; 3]>,
}

impl Sense {
    pub const NONE: Sense = Sense::new(0, 0);
    pub const BECOMING_READY: Sense = Sense::new(NOT_READY, 0x0401);
    pub const STANDBY: Sense = Sense::new(NOT_READY, 0x040b);
    pub const WRITE_ERROR: Sense = Sense::new(MEDIUM_ERROR, 0x0c00);
    pub const READ_ERROR: Sense = Sense::new(MEDIUM_ERROR, 0x1100);
    pub const INTERNAL_FAILURE: Sense = Sense::new(HARDWARE_ERROR, 0x4400);
    pub const OPERATION_IN_PROGRESS: Sense = Sense::new(ILLEGAL_REQUEST, 0x0016);
    /// INVALID FIELD IN COMMAND INFORMATION UNIT: the initiator's buffer does not suit the command.
    pub const INVALID_BUFFER: Sense = Sense::new(ILLEGAL_REQUEST, 0x0e03);
    pub const PARAMETER_LIST_LENGTH: Sense = Sense::new(ILLEGAL_REQUEST, 0x1a00);
    pub const INVALID_OPCODE: Sense = Sense::new(ILLEGAL_REQUEST, 0x2000);
    pub const LBA_OUT_OF_RANGE: Sense = Sense::new(ILLEGAL_REQUEST, 0x2100);
    pub const NO_SUCH_UNIT: Sense = Sense::new(ILLEGAL_REQUEST, 0x2500);
    pub const INVALID_RELEASE: Sense = Sense::new(ILLEGAL_REQUEST, 0x2604);
    pub const TOO_MANY_DEVICES: Sense = Sense::new(ILLEGAL_REQUEST, 0x2606);
    pub const UNSUPPORTED_DEVICE_TYPE: Sense = Sense::new(ILLEGAL_REQUEST, 0x2607);
    pub const TOO_MANY_SEGMENTS: Sense = Sense::new(ILLEGAL_REQUEST, 0x2608);
    pub const UNSUPPORTED_SEGMENT_TYPE: Sense = Sense::new(ILLEGAL_REQUEST, 0x2609);
    pub const INLINE_DATA_TOO_LONG: Sense = Sense::new(ILLEGAL_REQUEST, 0x260b);
    pub const SAVING_NOT_SUPPORTED: Sense = Sense::new(ILLEGAL_REQUEST, 0x3900);
    pub const INVALID_MESSAGE: Sense = Sense::new(ILLEGAL_REQUEST, 0x4900);
    pub const NO_REGISTRATION_RESOURCES: Sense = Sense::new(ILLEGAL_REQUEST, 0x5504);
    pub const COMMANDS_CLEARED: Sense = Sense::new(UNIT_ATTENTION, 0x2f00);
    pub const WRITE_PROTECTED: Sense = Sense::new(DATA_PROTECT, 0x2700);
    pub const SOFTWARE_WRITE_PROTECTED: Sense = Sense::new(DATA_PROTECT, 0x2702);
    pub const NO_SPACE: Sense = Sense::new(DATA_PROTECT, 0x2707);
    pub const COPY_OUT_OF_RANGE: Sense = Sense::new(COPY_ABORTED, 0);
    pub const COPY_DEVICE_INDEX: Sense = Sense::new(COPY_ABORTED, 0x0804);
    pub const COPY_DEVICE_UNREACHABLE: Sense = Sense::new(COPY_ABORTED, 0x0d02);
    pub const PROTOCOL_CRC_ERROR: Sense = Sense::new(ABORTED_COMMAND, 0x4705);

    const fn new(key: u8, code: u16) -> Sense {
        Sense { key, code, information: None, field: None }
    }

    pub fn unit_attention(code: u16) -> Sense {
        Sense::new(UNIT_ATTENTION, code)
    }

    pub fn invalid_cdb_field(byte: usize) -> Sense {
        Sense { field: Some([0xc0, 0, byte as u8]), ..Sense::new(ILLEGAL_REQUEST, 0x2400) }
    }

    pub fn invalid_parameter(byte: usize) -> Sense {
        Sense { field: Some([0x80, (byte >> 8) as u8, byte as u8]), ..Sense::new(ILLEGAL_REQUEST, 0x2600) }
    }

    /// `offset` is that of the first differing byte.
    pub fn miscompare(offset: u64) -> Sense {
        Sense { information: offset.try_into().ok(), ..Sense::new(MISCOMPARE, 0x1d00) }
    }

    pub fn from_error(error: &block::Error, is_write: bool) -> Sense {
        match error {
            block::Error::NoSpace => Sense::NO_SPACE,
            block::Error::ReadOnly => Sense::WRITE_PROTECTED,
            block::Error::OutOfRange => Sense::LBA_OUT_OF_RANGE,
            block::Error::Fenced(_) | block::Error::Io(_) if is_write => Sense::WRITE_ERROR,
            block::Error::Fenced(_) | block::Error::Io(_) => Sense::READ_ERROR,
            _ => Sense::INTERNAL_FAILURE,
        }
    }

    pub fn encode(&self, descriptor_format: bool) -> Vec<u8> {
        let [asc, ascq] = self.code.to_be_bytes();
        // After these two events the initiator cannot know the format, so SPC prescribes the fixed one.
        let must_be_fixed = asc == 0x29 || self.code == 0x2a01;
        if descriptor_format && !must_be_fixed {
            let mut data = vec![0x72, self.key, asc, ascq, 0, 0, 0, 0];
            if let Some(information) = self.information {
                data.extend([0x00, 0x0a, 0x80, 0]);
                data.extend(u64::from(information).to_be_bytes());
            }
            if let Some([flags, high, low]) = self.field {
                data.extend([0x02, 0x06, 0, 0, flags, high, low, 0]);
            }
            data[7] = data.len() as u8 - 8;
            return data;
        }
        let mut data = vec![if self.information.is_some() { 0xf0 } else { 0x70 }, 0, self.key];
        data.extend(self.information.unwrap_or(0).to_be_bytes());
        data.extend([10, 0, 0, 0, 0, asc, ascq, 0]);
        data.extend(self.field.unwrap_or_default());
        data
    }
}
