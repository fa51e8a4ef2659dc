//! Sends the data and the status of a finished command.

use crate::login::Parameters;
use crate::pdu::{FINAL, Field, Header, NO_TAG, opcode};
use crate::sender::Sender;
use bytes::Bytes;
use scsi::{Residual, Response};

/// The S bit of a Data-In PDU.
const HAS_STATUS: u8 = 0x01;
const UNDERFLOW: u8 = 0x02;
const OVERFLOW: u8 = 0x04;

pub(super) fn send(sender: &mut Sender, parameters: &Parameters, tag: u32, r2t_count: u32, response: Response) {
    let Response { status, mut data, sense, residual } = response;
    let (residual_flag, residual) = match residual {
        Residual::None => (0, 0),
        Residual::Underflow(bytes) => (UNDERFLOW, bytes),
        Residual::Overflow(bytes) => (OVERFLOW, bytes),
    };
    let with_status = |header: Header| header.with_bytes(3, &[status as u8]).with(Field::RESIDUAL, residual);
    if data.is_empty() {
        let header = Header::new(opcode::SCSI_RESPONSE, FINAL | residual_flag, tag).with(Field::DATA_SN, r2t_count);
        let sense = match sense.len() as u16 {
            0 => Bytes::new(),
            length => [&length.to_be_bytes()[..], &sense].concat().into(),
        };
        return sender.send_status(with_status(header), sense);
    }
    let mut offset = 0;
    for data_sn in 0.. {
        let data_in = |flags| {
            let header = Header::new(opcode::DATA_IN, flags, tag).with(Field::TRANSFER_TAG, NO_TAG);
            header.with(Field::DATA_SN, data_sn).with(Field::BUFFER_OFFSET, offset)
        };
        let burst_rest = parameters.burst_max - offset % parameters.burst_max;
        let length = parameters.segment_max.min(burst_rest);
        if data.len() <= length as usize {
            // Only a good status comes with data, and it may share the last PDU.
            return sender.send_status(with_status(data_in(FINAL | HAS_STATUS | residual_flag)), data);
        }
        sender.send(data_in(if length == burst_rest { FINAL } else { 0 }), data.split_to(length as usize));
        offset += length;
    }
}
