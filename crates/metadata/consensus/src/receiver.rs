//! Receives a snapshot in pieces. The receiver keeps a few requests in flight, and repeats them if no piece arrives.

use bytes::Bytes;
use raft::eraftpb as pb;
use raft_log::{SnapshotInfo, Ticket};
use std::collections::BTreeMap;
use types::MdsId;
use wire::snapshot::PieceRequest;

/// The number of pieces that may be requested or waiting for the disk. Heartbeats share the connection, so this bounds
/// their delay.
const WINDOW: u64 = 4;
/// The least and the most ticks without a piece after which the missing ones are requested again.
const RETRY_TICKS: u32 = 10;
const RETRY_TICKS_MAX: u32 = 160;
/// Ticks without a piece or an offer after which the transfer is given up.
const GIVE_UP_TICKS: u32 = 2400;

/// Decides when requests are repeated. It adapts to the link, which would fill up with copies if pieces that are only slow were
/// requested again and again.
struct RetryTimer {
    since_piece: u32,
    ticks_left: u32,
}

impl RetryTimer {
    const START: RetryTimer = RetryTimer { since_piece: 0, ticks_left: RETRY_TICKS };

    fn restart(&mut self) {
        self.ticks_left = self.since_piece.saturating_mul(2).clamp(RETRY_TICKS, RETRY_TICKS_MAX);
    }
    fn on_piece(&mut self) {
        self.restart();
        self.since_piece = 0;
    }
    /// Returns true if the requests are due again.
    fn tick(&mut self) -> bool {
        self.since_piece = self.since_piece.saturating_add(1);
        self.ticks_left -= 1;
        let is_due = self.ticks_left == 0;
        if is_due {
            self.restart();
        }
        is_due
    }
}

/// A transfer in progress.
pub(crate) struct Receiver {
    /// The server that offered the snapshot last.
    pub from: MdsId,
    /// The Raft message to deliver once the snapshot is durable.
    pub message: pb::Message,
    pub info: SnapshotInfo,
    /// Identifies the file that the log is writing.
    pub ticket: Ticket,
    piece_bytes: u32,
    /// The length and checksum of the data that has been passed on.
    received: u64,
    crc: u32,
    /// The end of the requested data.
    requested: u64,
    /// Pieces that have not been passed on yet, by offset.
    waiting: BTreeMap<u64, Bytes>,
    idle_ticks: u32,
    retry: RetryTimer,
}

impl Receiver {
    pub fn new(from: MdsId, message: pb::Message, info: SnapshotInfo, ticket: Ticket, piece_bytes: u32) -> Receiver {
        Receiver {
            from,
            message,
            info,
            ticket,
            piece_bytes,
            received: 0,
            crc: 0,
            requested: 0,
            waiting: BTreeMap::new(),
            idle_ticks: 0,
            retry: RetryTimer::START,
        }
    }
    /// Continues the transfer after the same snapshot was offered again, possibly by another server.
    pub fn resume(&mut self, from: MdsId, message: pb::Message) {
        if message.term != self.message.term {
            self.retry = RetryTimer::START;
        }
        (self.from, self.message, self.idle_ticks) = (from, message, 0);
    }
    /// Takes the whole data, which came with the offer.
    pub fn accept_all(&mut self, data: Bytes) {
        self.requested = self.info.len;
        self.waiting = BTreeMap::from([(self.received, data.slice(self.received as usize..))]);
    }
    /// Takes a piece if it was requested and is still missing.
    pub fn accept(&mut self, offset: u64, data: Bytes) {
        // A copy also shows that the link is still busy with earlier requests.
        self.retry.on_piece();
        let expected = self.info.len.saturating_sub(offset).min(self.piece_bytes.into());
        let is_wanted =
            (self.received..self.requested).contains(&offset) && offset.is_multiple_of(self.piece_bytes.into());
        if is_wanted && data.len() as u64 == expected {
            self.waiting.entry(offset).or_insert(data);
            self.idle_ticks = 0;
        }
    }
    /// Returns the next piece in order.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let data = self.waiting.remove(&self.received)?;
        self.received += data.len() as u64;
        self.crc = checksum::crc32c_append(self.crc, &data);
        self.requested = self.requested.max(self.received);
        Some(data)
    }
    /// Returns the next request, unless the window is full. `backlog` bytes are waiting for the disk.
    pub fn next_request(&mut self, backlog: usize) -> Option<PieceRequest> {
        let in_flight = self.requested - self.received + backlog as u64;
        if self.requested >= self.info.len || in_flight >= WINDOW * u64::from(self.piece_bytes) {
            return None;
        }
        let request = PieceRequest { index: self.info.index, offset: self.requested, len: self.piece_bytes };
        self.requested = self.info.len.min(self.requested + u64::from(self.piece_bytes));
        Some(request)
    }
    /// Advances time by one tick. Returns false once the transfer should be given up.
    pub fn tick(&mut self) -> bool {
        self.idle_ticks += 1;
        if self.retry.tick() {
            self.requested = self.received;
        }
        self.idle_ticks < GIVE_UP_TICKS || self.received == self.info.len
    }
    /// Returns the number of bytes that have been passed on.
    pub fn received(&self) -> u64 {
        self.received
    }
    /// Returns true if all data has arrived and does not match the offered checksum.
    pub fn is_corrupt(&self) -> bool {
        self.received == self.info.len && self.crc != self.info.crc
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u32 = 4096;

    fn receiver(data: &[u8]) -> Receiver {
        let info =
            SnapshotInfo { index: 7, term: 1, meta: Bytes::new(), len: data.len() as u64, crc: checksum::crc32c(data) };
        Receiver::new(MdsId(1), pb::Message::default(), info, Ticket(1), PIECE)
    }
    fn requests(r: &mut Receiver) -> Vec<u64> {
        std::iter::from_fn(|| r.next_request(0)).map(|request| request.offset / u64::from(PIECE)).collect()
    }
    fn piece(data: &Bytes, n: usize) -> (u64, Bytes) {
        let start = n * PIECE as usize;
        (start as u64, data.slice(start..data.len().min(start + PIECE as usize)))
    }

    #[test]
    fn a_transfer_resumes_at_the_first_missing_piece() {
        let data: Bytes = (0..5 * PIECE + 10).map(|i| (i % 251) as u8).collect();
        let (mut r, mut got) = (receiver(&data), Vec::new());
        let mut deliver = |r: &mut Receiver, pieces: &[usize]| {
            pieces.iter().map(|n| piece(&data, *n)).for_each(|(offset, bytes)| r.accept(offset, bytes));
            std::iter::from_fn(|| r.next_piece()).for_each(|bytes| got.extend(bytes));
        };
        assert_eq!(requests(&mut r), [0, 1, 2, 3]);
        deliver(&mut r, &[1, 0, 0, 3, 5]);
        assert_eq!((r.received(), requests(&mut r)), (2 * u64::from(PIECE), vec![4, 5]));
        assert!((0..RETRY_TICKS).all(|_| r.tick()));
        assert_eq!(requests(&mut r), [2, 3, 4, 5]);
        deliver(&mut r, &[2, 5, 4]);
        assert!(got == data && !r.is_corrupt() && requests(&mut r).is_empty());
    }

    #[test]
    fn wrong_data_is_detected_and_a_silent_sender_is_given_up() {
        let mut r = receiver(b"right");
        assert_eq!(requests(&mut r), [0]);
        assert!(!(0..GIVE_UP_TICKS).all(|_| r.tick()));
        assert_eq!(requests(&mut r), [0]);
        r.accept(0, Bytes::from_static(b"too long"));
        assert!(r.next_piece().is_none());
        r.accept(0, Bytes::from_static(b"wrong"));
        assert!(r.next_piece().is_some() && r.is_corrupt());
    }
}
