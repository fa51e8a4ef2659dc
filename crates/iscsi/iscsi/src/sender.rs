//! Queues the PDUs of one connection, and keeps the sequence numbers that they carry.

use crate::pdu::{Digests, FINAL, Field, Header, NO_TAG, opcode};
use bytes::Bytes;
use checksum::{crc32c, crc32c_vectored};
use gateway::SendQueue;
use std::collections::BTreeSet;

/// The most unfinished commands of a session, apart from immediate ones.
pub(crate) const QUEUE_DEPTH: u32 = 128;
/// Above this many unsent bytes, a connection neither reads requests nor starts commands.
const CONGESTION: usize = 4 << 20;
/// The same limit for logins and discovery sessions, whose peers need not have authenticated.
const TEXT_CONGESTION: usize = 64 << 10;

/// Compares sequence numbers, which wrap around.
pub(crate) fn precedes(earlier: u32, later: u32) -> bool {
    later.wrapping_sub(earlier) as i32 > 0
}

/// The CmdSN values that the initiator may use (RFC 7143, 4.2.2.1).
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// ExpCmdSN.
    expected: u32,
    /// The commands that have a number and no response yet.
    pub unfinished: u32,
    /// Numbers ahead of `expected` whose commands were aborted before they arrived.
    skipped: BTreeSet<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Position {
    Next,
    Ahead,
    Outside,
}

impl Window {
    pub fn starting_at(expected: u32) -> Window {
        Window { expected, ..Window::default() }
    }

    /// MaxCmdSN. It never decreases, because `unfinished` grows only together with `expected`.
    fn max(&self) -> u32 {
        self.expected.wrapping_add(QUEUE_DEPTH - self.unfinished).wrapping_sub(1)
    }

    pub fn position(&self, cmd_sn: u32) -> Position {
        match cmd_sn.wrapping_sub(self.expected) {
            ahead if ahead >= QUEUE_DEPTH - self.unfinished => Position::Outside,
            0 => Position::Next,
            _ => Position::Ahead,
        }
    }

    /// Whether a command with a lower number has yet to arrive.
    pub fn has_gap_before(&self, cmd_sn: u32) -> bool {
        precedes(self.expected, cmd_sn)
    }

    /// Counts all lower numbers as received.
    pub fn consume_before(&mut self, cmd_sn: u32) {
        if self.has_gap_before(cmd_sn) {
            self.skipped.retain(|skipped| !precedes(*skipped, cmd_sn));
            self.expected = cmd_sn.wrapping_sub(1);
            self.consume(self.expected);
        }
    }

    /// Counts a number within the window as received.
    pub fn consume(&mut self, cmd_sn: u32) {
        if cmd_sn != self.expected {
            self.skipped.insert(cmd_sn);
            return;
        }
        self.expected = self.expected.wrapping_add(1);
        while self.skipped.remove(&self.expected) {
            self.expected = self.expected.wrapping_add(1);
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RejectReason {
    DataDigest = 0x02,
    Snack = 0x03,
    ProtocolError = 0x04,
    NotSupported = 0x05,
    TooManyImmediateCommands = 0x06,
    TaskInProgress = 0x07,
    InvalidField = 0x09,
}

#[derive(Debug, Default)]
pub(crate) struct Sender {
    pub queue: SendQueue,
    pub digests: Digests,
    pub window: Window,
    /// The number of the next status.
    pub stat_sn: u32,
    pub is_normal_session: bool,
    /// Nothing is sent while [`scsi::Target::is_settling`].
    pub is_held: bool,
}

impl Sender {
    pub fn is_congested(&self) -> bool {
        self.queue.len() > if self.is_normal_session { CONGESTION } else { TEXT_CONGESTION }
    }

    /// Sends a PDU that carries a status, and so uses up a StatSN.
    pub fn send_status(&mut self, header: Header, data: Bytes) {
        self.send(header, data);
        self.stat_sn = self.stat_sn.wrapping_add(1);
    }

    pub fn send(&mut self, header: Header, data: Bytes) {
        // In a Data-In PDU without a status, the field is reserved.
        let has_stat_sn = header.opcode() != opcode::DATA_IN || header.has(0x01);
        let header = header
            .with_bytes(4, &(data.len() as u32).to_be_bytes())
            .with(Field::STAT_SN, if has_stat_sn { self.stat_sn } else { 0 })
            .with(Field::EXP_CMD_SN, self.window.expected)
            .with(Field::MAX_CMD_SN, self.window.max());
        self.queue.push_slice(&header.0);
        if self.digests.header {
            self.queue.push_slice(&crc32c(&header.0).to_le_bytes());
        }
        if !data.is_empty() {
            let padding = &[0; 3][..data.len().next_multiple_of(4) - data.len()];
            let digest = self.digests.data.then(|| crc32c_vectored(&[&data, padding]));
            self.queue.push(data);
            self.queue.push_slice(padding);
            if let Some(digest) = digest {
                self.queue.push_slice(&digest.to_le_bytes());
            }
        }
    }

    pub fn reject(&mut self, rejected: &Header, reason: RejectReason) {
        let header = Header::new(opcode::REJECT, FINAL, NO_TAG).with_bytes(2, &[reason as u8]);
        self.send_status(header, Bytes::copy_from_slice(&rejected.0));
    }
}
