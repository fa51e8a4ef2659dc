//! The send queue of a connection.

use bytes::Bytes;
use host::buffer::AlignedBuf;
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use shm_ring::Channel;
use shm_ring::ring::Corrupted;
use std::collections::VecDeque;
use std::io::IoSlice;
use std::os::fd::BorrowedFd;
use trust::Sealer;
use trust::sealed::Prefix;
use types::Nanos;
use wire::hello::Features;
use wire::{Encoded, Msg};

/// The number of buffers passed to one system call. The kernel allows up to 1024.
const MAX_IOVECS: usize = 128;
/// A peer that reads nothing from a congested queue for this long is considered stalled.
const STALL_TIMEOUT: Nanos = Nanos::from_secs(5);
/// A peer that keeps reading may fall behind by this multiple of the congestion limit.
const BACKLOG_FACTOR: usize = 8;
/// Acknowledged frames are released at least once per this many bytes sent.
const RELEASE_INTERVAL: u64 = 1 << 20;
/// An empty queue keeps space for this many frames. It would otherwise stay as large as its greatest backlog.
const SPARE_FRAMES: usize = 128;

/// Seals a frame. The payload is encrypted into a copy, because the original may be shared.
pub(crate) fn seal(sealer: &mut Sealer, frame: &Encoded) -> Encoded {
    if frame.payload.is_empty() {
        return Encoded { head: sealer.seal(&frame.head, &[], &mut []).into(), payload: Bytes::new() };
    }
    let mut payload = AlignedBuf::unwritten(frame.payload.len());
    let head = sealer.seal(&frame.head, &frame.payload, &mut payload);
    Encoded { head: head.into(), payload: payload.freeze() }
}

/// Frames for a connection that is not established yet.
#[derive(Default)]
pub(crate) struct PendingFrames {
    frames: Vec<(Encoded, Features)>,
    bytes: usize,
}
impl PendingFrames {
    /// The number of queued bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
    pub(crate) fn push(&mut self, msg: &Msg) {
        let frame = msg.encode();
        self.bytes += frame.head.len() + frame.payload.len();
        self.frames.push((frame, msg.required_features()));
    }
    /// The frames that a peer with `features` can decode.
    pub(crate) fn readable_with(self, features: Features) -> impl Iterator<Item = Encoded> {
        self.frames.into_iter().filter(move |(_, required)| features.contains(*required)).map(|(frame, _)| frame)
    }
}

/// Messages that must be sent again if the connection is replaced. They share their buffers with the queue.
#[derive(Default)]
struct Retained {
    /// Unsealed frames, each with the position of its end in the byte stream.
    frames: VecDeque<(u64, Encoded)>,
    /// The position in the byte stream at which frames were last released.
    released_at: u64,
}

/// A queue of frames. Heads and payloads remain separate buffers and are never concatenated.
#[derive(Default)]
pub(crate) struct SendQueue {
    /// If set, all frames that are queued from then on are sealed.
    pub(crate) sealer: Option<Box<Sealer>>,
    pieces: VecDeque<Bytes>,
    /// The frames that follow `pieces`. The thread that sends them seals them first.
    unsealed: Vec<Encoded>,
    /// The number of bytes of the first buffer that have been sent.
    done: usize,
    bytes: usize,
    /// When the queue was first seen congested since the peer last read from it.
    congested_since: Option<Nanos>,
    /// The number of bytes that the socket has accepted.
    sent: u64,
    retained: Option<Box<Retained>>,
}
impl SendQueue {
    /// Whether the connection must be closed. Above `limit` bytes the queue is congested, but a peer that is merely
    /// slow is tolerated, because closing the connection counts as a failure and makes the peer repeat its requests.
    pub(crate) fn is_stuck(&mut self, limit: usize, now: Nanos) -> bool {
        self.bytes > limit
            && (self.bytes / BACKLOG_FACTOR > limit
                || now.since(*self.congested_since.get_or_insert(now)) >= STALL_TIMEOUT)
    }
    /// The number of queued bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }
    pub(crate) fn push(&mut self, frame: Encoded) {
        if self.sealer.is_some() {
            self.bytes += Prefix::of(&frame.head, &frame.payload).front_len() + frame.payload.len();
            return self.unsealed.push(frame);
        }
        self.push_raw(frame.head);
        self.push_raw(frame.payload);
    }
    fn seal_queued(&mut self) {
        let Some(sealer) = &mut self.sealer else { return };
        for Encoded { head, payload } in self.unsealed.drain(..).map(|frame| seal(sealer, &frame)) {
            self.pieces.extend([head, payload].into_iter().filter(|piece| !piece.is_empty()));
        }
    }
    /// Queues a message of the node, as opposed to one that concerns only this connection.
    pub(crate) fn push_message(&mut self, frame: Encoded) {
        let Some(mut retained) = self.retained.take() else { return self.push(frame) };
        self.push(frame.clone());
        retained.frames.push_back((self.sent + self.bytes as u64, frame));
        self.retained = Some(retained);
    }
    /// Retains all later messages until the peer's kernel has acknowledged them.
    pub(crate) fn start_retaining(&mut self) {
        self.retained.get_or_insert_default();
    }
    /// Whether [`Self::forget_acknowledged`] is due.
    pub(crate) fn retains_much(&self) -> bool {
        self.retained.as_ref().is_some_and(|retained| self.sent - retained.released_at >= RELEASE_INTERVAL)
    }
    /// Releases the retained messages that end before the last `unacknowledged` bytes that the socket has accepted.
    pub(crate) fn forget_acknowledged(&mut self, unacknowledged: usize) {
        let Some(retained) = &mut self.retained else { return };
        let acknowledged = self.sent.saturating_sub(unacknowledged as u64);
        retained.frames.drain(..retained.frames.partition_point(|(end, _)| *end <= acknowledged));
        retained.released_at = self.sent;
        if retained.frames.is_empty() {
            retained.frames.shrink_to(SPARE_FRAMES);
        }
    }
    /// Returns the retained messages, oldest first, and stops retaining.
    pub(crate) fn take_retained(&mut self) -> impl Iterator<Item = Encoded> + use<> {
        self.retained.take().into_iter().flat_map(|retained| retained.frames).map(|(_, frame)| frame)
    }
    /// Queues bytes as they are, without sealing.
    pub(crate) fn push_raw(&mut self, piece: Bytes) {
        self.seal_queued();
        if !piece.is_empty() {
            self.bytes += piece.len();
            self.pieces.push_back(piece);
        }
    }
    /// Sends until the queue is empty or the socket is full, and returns the number of bytes sent. An error is fatal
    /// for the connection.
    pub(crate) fn flush(&mut self, fd: BorrowedFd<'_>) -> Result<usize, Errno> {
        self.seal_queued();
        let before = self.bytes;
        while !self.pieces.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_IOVECS];
            let mut n = 0;
            let mut asked = 0;
            for (slot, piece) in slices.iter_mut().zip(&self.pieces) {
                let part = if n == 0 { &piece[self.done..] } else { &piece[..] };
                *slot = IoSlice::new(part);
                asked += part.len();
                n += 1;
            }
            match sendmsg(fd, &slices[..n], &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL) {
                Ok(sent) => {
                    self.advance(sent);
                    if sent < asked {
                        break;
                    }
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => break,
                Err(e) => return Err(e),
            }
        }
        Ok(before - self.bytes)
    }
    /// Like [`Self::flush`], for shared memory.
    pub(crate) fn copy_to(&mut self, channel: &mut Channel) -> Result<usize, Corrupted> {
        let before = self.bytes;
        while let Some(piece) = self.pieces.front() {
            match channel.write(&piece[self.done..])? {
                0 => break,
                written => self.advance(written),
            }
        }
        channel.publish();
        Ok(before - self.bytes)
    }
    fn advance(&mut self, mut sent: usize) {
        self.bytes -= sent;
        self.sent += sent as u64;
        self.congested_since = None;
        while let Some(first) = self.pieces.front() {
            let left = first.len() - self.done;
            if sent < left {
                self.done += sent;
                return;
            }
            sent -= left;
            self.done = 0;
            self.pieces.pop_front();
        }
        self.pieces.shrink_to(2 * SPARE_FRAMES);
        self.unsealed.shrink_to(SPARE_FRAMES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn congestion_closes_a_connection_only_without_progress_or_far_above_the_limit() {
        let mut q = SendQueue::default();
        let start = Nanos::from_secs(1);
        q.push_raw(vec![0; 400].into());
        assert!(!q.is_stuck(100, start));
        q.advance(1);
        assert!(!q.is_stuck(100, start + STALL_TIMEOUT));
        assert!(q.is_stuck(100, start + STALL_TIMEOUT + STALL_TIMEOUT));
        q.advance(1);
        assert!(q.is_stuck(40, start + STALL_TIMEOUT + STALL_TIMEOUT));
    }

    #[test]
    fn a_message_is_retained_until_its_last_byte_is_acknowledged() {
        let frame = |text: &'static [u8]| Encoded { head: Bytes::from_static(text), payload: Bytes::new() };
        for (unacknowledged, expected) in [(0, "ef"), (1, "cdef"), (4, "cdef"), (5, "abcdef")] {
            let mut q = SendQueue::default();
            q.start_retaining();
            q.push_message(frame(b"ab"));
            q.push(frame(b".."));
            q.push_message(frame(b"cd"));
            q.push_message(frame(b"ef"));
            q.advance(6);
            q.forget_acknowledged(unacknowledged);
            assert_eq!(q.take_retained().flat_map(|f| f.head).collect::<Vec<u8>>(), expected.as_bytes());
        }
    }

    #[test]
    fn the_space_of_a_backlog_is_freed() {
        let mut q = SendQueue::default();
        q.start_retaining();
        (0..10_000).for_each(|_| q.push_message(Encoded { head: Bytes::from_static(b"a"), payload: Bytes::new() }));
        q.advance(10_000);
        q.forget_acknowledged(0);
        assert!(q.pieces.capacity() + q.retained.unwrap().frames.capacity() < 1000);
    }

    #[test]
    fn advance_drops_exactly_the_sent_bytes() {
        let mut q = SendQueue::default();
        q.push(Encoded { head: Bytes::from_static(b"abc"), payload: Bytes::from_static(b"de") });
        q.push(Encoded { head: Bytes::from_static(b"f"), payload: Bytes::new() });
        let mut seen = Vec::new();
        for step in [1, 3, 1, 1] {
            let all: Vec<u8> = q.pieces.iter().flatten().skip(q.done).copied().collect();
            seen.extend_from_slice(&all[..step]);
            q.advance(step);
        }
        assert_eq!(seen, b"abcdef");
        assert!(q.is_empty() && q.bytes() == 0 && q.done == 0);
    }
}
