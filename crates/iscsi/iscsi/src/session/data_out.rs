//! Collects the data of one command: immediate, unsolicited, and then solicited with R2T.

use crate::login::Parameters;
use crate::pdu::{FINAL, Field, NO_TAG, Pdu};
use bytes::Bytes;
use std::ops::Range;

/// Data-Out PDUs that are due.
#[derive(Debug)]
struct Burst {
    /// [`NO_TAG`] for unsolicited data.
    transfer_tag: u32,
    end: u32,
    next_data_sn: u32,
}

/// What to do when no burst is open.
pub(super) enum Next {
    Wait,
    /// Send an R2T with this R2TSN for these bytes.
    Solicit(u32, Range<u32>),
    Deliver(Bytes),
}

#[derive(Debug)]
pub(super) struct DataOut {
    /// `None` once the data has been delivered or is no longer wanted.
    data: Option<Vec<u8>>,
    received: u32,
    burst: Option<Burst>,
    /// The length that SCSI has asked for and not yet got.
    needed: Option<u32>,
    pub r2t_count: u32,
}

impl DataOut {
    /// Starts with the command's PDU. `expected` is the length of the data that the initiator has to send.
    pub fn new(command: &Pdu<'_>, expected: u32, parameters: &Parameters) -> Result<DataOut, &'static str> {
        let unsolicited_max = expected.min(parameters.first_burst_max);
        let immediate = command.data.len() as u32;
        if immediate > 0 && !parameters.immediate_data {
            return Err("a command has immediate data, although ImmediateData is No");
        }
        if immediate > unsolicited_max {
            return Err("the immediate data exceeds FirstBurstLength or the command's transfer length");
        }
        let has_burst = !command.header.has(FINAL) && !parameters.initial_r2t && immediate < unsolicited_max;
        let burst = has_burst.then_some(Burst { transfer_tag: NO_TAG, end: unsolicited_max, next_data_sn: 0 });
        let mut data = Vec::with_capacity(if has_burst { unsolicited_max } else { immediate } as usize);
        data.extend(command.data);
        Ok(DataOut { data: Some(data), received: immediate, burst, needed: None, r2t_count: 0 })
    }

    pub fn is_in_burst(&self) -> bool {
        self.burst.is_some()
    }

    pub fn expects(&self, transfer_tag: u32) -> bool {
        self.burst.as_ref().is_some_and(|burst| burst.transfer_tag == transfer_tag)
    }

    pub fn need(&mut self, length: u32) {
        self.needed = Some(length);
        if let Some(data) = &mut self.data {
            data.reserve_exact(length.saturating_sub(self.received) as usize);
        }
    }

    /// Frees the buffer of a command that has ended. The rest of the open burst is checked and dropped.
    pub fn discard(&mut self) {
        (self.data, self.needed) = (None, None);
    }

    /// Takes a Data-Out PDU of the open burst. Returns false, and discards all data, if its DataSN is wrong.
    pub fn receive(&mut self, pdu: &Pdu<'_>) -> Result<bool, String> {
        let burst = self.burst.as_mut().ok_or("no data is due")?;
        let (data_sn, offset) = (pdu.header.get(Field::DATA_SN), pdu.header.get(Field::BUFFER_OFFSET));
        let is_in_sequence = data_sn == burst.next_data_sn;
        if offset != self.received {
            return Err(format!("a Data-Out PDU has offset {offset} instead of {}", self.received));
        }
        let end = offset + pdu.data.len() as u32;
        let is_final = pdu.header.has(FINAL);
        // Only unsolicited data may stop early.
        if end > burst.end || (is_final && end < burst.end && burst.transfer_tag != NO_TAG) {
            return Err(format!("a burst of data ends at byte {end} instead of {}", burst.end));
        }
        self.data.iter_mut().for_each(|data| data.extend(pdu.data));
        self.received = end;
        burst.next_data_sn = burst.next_data_sn.wrapping_add(1);
        if is_final || end == burst.end {
            self.burst = None;
        }
        if !is_in_sequence {
            self.discard();
        }
        Ok(is_in_sequence)
    }

    /// If the result is [`Next::Solicit`], a burst with `transfer_tag` is open.
    pub fn next(&mut self, transfer_tag: u32, burst_max: u32) -> Next {
        let (Some(needed), None) = (self.needed, &self.burst) else { return Next::Wait };
        let received = self.received;
        if received >= needed {
            self.needed = None;
            let mut data = self.data.take().unwrap_or_default();
            data.truncate(needed as usize);
            return Next::Deliver(data.into());
        }
        let end = needed.min(received + burst_max);
        self.burst = Some(Burst { transfer_tag, end, next_data_sn: 0 });
        self.r2t_count += 1;
        Next::Solicit(self.r2t_count - 1, received..end)
    }
}
