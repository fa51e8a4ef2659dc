//! Protocol data units: the header's layout, and how a byte stream divides into PDUs (RFC 7143, 11).

use checksum::crc32c;

pub(crate) const HEADER_SIZE: usize = 48;
/// The longest data segment during login.
pub(crate) const LOGIN_DATA_MAX: u32 = 8192;
/// The target's MaxRecvDataSegmentLength.
pub(crate) const DATA_MAX: u32 = 256 << 10;
/// The most bytes of a PDU apart from its data: the header, additional headers, padding and digests.
const OVERHEAD_MAX: usize = HEADER_SIZE + 255 * 4 + 3 + 2 * 4;
/// The value of a task tag or transfer tag that names nothing.
pub(crate) const NO_TAG: u32 = u32::MAX;
/// The F bit, in the flags of most PDUs.
pub(crate) const FINAL: u8 = 0x80;
/// The C bit of login and text PDUs: the text goes on in the next PDU.
pub(crate) const CONTINUE: u8 = 0x40;

pub(crate) mod opcode {
    pub const NOP_OUT: u8 = 0x00;
    pub const SCSI_COMMAND: u8 = 0x01;
    pub const TASK_REQUEST: u8 = 0x02;
    pub const LOGIN_REQUEST: u8 = 0x03;
    pub const TEXT_REQUEST: u8 = 0x04;
    pub const DATA_OUT: u8 = 0x05;
    pub const LOGOUT_REQUEST: u8 = 0x06;
    pub const SNACK: u8 = 0x10;
    pub const NOP_IN: u8 = 0x20;
    pub const SCSI_RESPONSE: u8 = 0x21;
    pub const TASK_RESPONSE: u8 = 0x22;
    pub const LOGIN_RESPONSE: u8 = 0x23;
    pub const TEXT_RESPONSE: u8 = 0x24;
    pub const DATA_IN: u8 = 0x25;
    pub const LOGOUT_RESPONSE: u8 = 0x26;
    pub const R2T: u8 = 0x31;
    pub const ASYNC_MESSAGE: u8 = 0x32;
    pub const REJECT: u8 = 0x3f;
}

/// A 32-bit field of the header, by its offset.
#[derive(Clone, Copy)]
pub(crate) struct Field(usize);

impl Field {
    pub const TASK_TAG: Field = Field(16);
    pub const TRANSFER_TAG: Field = Field(20);
    pub const EXPECTED_LENGTH: Field = Field(20);
    pub const REFERENCED_TAG: Field = Field(20);
    pub const CMD_SN: Field = Field(24);
    pub const STAT_SN: Field = Field(24);
    pub const EXP_STAT_SN: Field = Field(28);
    pub const EXP_CMD_SN: Field = Field(28);
    pub const MAX_CMD_SN: Field = Field(32);
    pub const REF_CMD_SN: Field = Field(32);
    /// Also R2TSN and ExpDataSN.
    pub const DATA_SN: Field = Field(36);
    pub const BUFFER_OFFSET: Field = Field(40);
    pub const RESIDUAL: Field = Field(44);
    pub const DESIRED_LENGTH: Field = Field(44);
}

/// The basic header segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header(pub [u8; HEADER_SIZE]);

impl Header {
    pub fn new(opcode: u8, flags: u8, task_tag: u32) -> Header {
        Header([0; HEADER_SIZE]).with_bytes(0, &[opcode, flags]).with(Field::TASK_TAG, task_tag)
    }

    pub fn with(self, field: Field, value: u32) -> Header {
        self.with_bytes(field.0, &value.to_be_bytes())
    }

    pub fn with_bytes(mut self, at: usize, bytes: &[u8]) -> Header {
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
        self
    }

    pub fn with_lun(self, lun: [u8; 8]) -> Header {
        self.with_bytes(8, &lun)
    }

    pub fn bytes<const N: usize>(&self, at: usize) -> [u8; N] {
        std::array::from_fn(|i| self.0[at + i])
    }

    pub fn get(&self, field: Field) -> u32 {
        u32::from_be_bytes(self.bytes(field.0))
    }

    pub fn opcode(&self) -> u8 {
        self.0[0] & 0x3f
    }

    pub fn is_immediate(&self) -> bool {
        self.0[0] & 0x40 != 0
    }

    pub fn flags(&self) -> u8 {
        self.0[1]
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags() & flag != 0
    }

    pub fn lun(&self) -> [u8; 8] {
        self.bytes(8)
    }

    pub fn task_tag(&self) -> u32 {
        self.get(Field::TASK_TAG)
    }

    fn data_length(&self) -> u32 {
        u32::from_be_bytes(self.bytes(4)) & 0xff_ffff
    }
}

/// Additional header segments are skipped. Only commands that the target does not support need them.
pub(crate) struct Pdu<'a> {
    pub header: Header,
    pub data: &'a [u8],
}

/// Which parts of a PDU are followed by their CRC32C.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Digests {
    pub header: bool,
    pub data: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("a data segment of {length} bytes exceeds the limit of {limit}")]
    TooLong { length: u32, limit: u32 },
    #[error("wrong header digest; the network may be corrupting data")]
    HeaderDigest,
    #[error("wrong data digest; the network may be corrupting data")]
    DataDigest(Header),
}

/// A receive buffer of fixed size.
pub(crate) struct Decoder {
    buffer: Vec<u8>,
    /// The received bytes that have not been decoded are `start..end`.
    start: usize,
    end: usize,
    digests: Digests,
    data_max: u32,
}

impl Decoder {
    pub fn new() -> Decoder {
        let mut decoder = Decoder { buffer: Vec::new(), start: 0, end: 0, digests: Digests::default(), data_max: 0 };
        decoder.configure(Digests::default(), LOGIN_DATA_MAX);
        decoder
    }

    /// `data_max` must not decrease.
    pub fn configure(&mut self, digests: Digests, data_max: u32) {
        (self.digests, self.data_max) = (digests, data_max);
        // A fresh zeroed allocation takes up memory only as far as it is used.
        let mut buffer = vec![0; 2 * self.pdu_max()];
        buffer[..self.end].copy_from_slice(&self.buffer[..self.end]);
        self.buffer = buffer;
    }

    fn pdu_max(&self) -> usize {
        OVERHEAD_MAX + self.data_max as usize
    }

    /// Where to put received bytes. It is not empty once [`Self::next`] has returned `None`.
    pub fn space(&mut self) -> &mut [u8] {
        if self.start == self.end || self.start > self.pdu_max() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        &mut self.buffer[self.end..]
    }

    pub fn advance(&mut self, received: usize) {
        self.end += received;
    }

    pub fn next(&mut self) -> Result<Option<Pdu<'_>>, DecodeError> {
        let bytes = &self.buffer[self.start..self.end];
        let Some(header) = bytes.first_chunk().copied().map(Header) else { return Ok(None) };
        let length = header.data_length();
        if length > self.data_max {
            return Err(DecodeError::TooLong { length, limit: self.data_max });
        }
        let headers_end = HEADER_SIZE + 4 * usize::from(header.0[4]);
        let data_start = headers_end + if self.digests.header { 4 } else { 0 };
        let Some(digest) = bytes.get(headers_end..data_start) else { return Ok(None) };
        if !digest.is_empty() && digest != crc32c(&bytes[..headers_end]).to_le_bytes() {
            return Err(DecodeError::HeaderDigest);
        }
        let padded_end = data_start + length.next_multiple_of(4) as usize;
        let end = padded_end + if self.digests.data && length > 0 { 4 } else { 0 };
        let Some(digest) = bytes.get(padded_end..end) else { return Ok(None) };
        if !digest.is_empty() && digest != crc32c(&bytes[data_start..padded_end]).to_le_bytes() {
            return Err(DecodeError::DataDigest(header));
        }
        self.start += end;
        Ok(Some(Pdu { header, data: &bytes[data_start..data_start + length as usize] }))
    }
}
