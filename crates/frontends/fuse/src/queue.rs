//! The transport-independent interface of a FUSE request queue.

use crate::abi::InHeader;
use crate::buffers::Buffer;
use crate::init::Features;
use crate::reply::Reply;
use crate::request::{BadRequest, ParseOptions, Request, write_payload};
use bytes::Bytes;
use rustix::io::Errno;
use std::os::fd::AsFd;
use zerocopy::FromBytes;

/// The number of payload bytes covered by one checksum.
pub const BLOCK: usize = 4096;

/// A queue of kernel requests, driven by a single thread. The thread waits until the queue's descriptor is readable,
/// receives requests until there are no more or it has enough, replies to those it can, and calls [`Self::commit`]
/// before waiting again.
///
/// There are two transports. With the classic device ([`crate::device`]), each receive and each reply is a system call.
/// With io_uring ([`crate::ring`]), the kernel places a request in a registered entry, and one command on that entry
/// both sends the reply and fetches the next request. That is why a [`Ticket`] identifies the entry and is consumed by
/// the reply, and why replies may be delayed until [`Self::commit`]. With both, a write's payload is in a pooled buffer
/// that outlives the reply.
pub trait Queue: AsFd {
    /// Returns the next request, or `None` if none is available now.
    fn receive(&mut self) -> Result<Option<Incoming>, QueueError>;
    /// Replies to a request. For operations that take no reply (see [`crate::request::Op::needs_reply`]), drop the
    /// ticket instead.
    fn reply(&mut self, ticket: Ticket, reply: &Reply<'_>) -> Result<Delivery, QueueError>;
    /// Submits anything that was deferred to save system calls.
    fn commit(&mut self) -> Result<(), QueueError>;
    /// Records the negotiated features. Called once, before the reply to INIT is sent.
    fn set_features(&mut self, features: &Features);
}

/// A token for replying to one request exactly once. If it is dropped and the request needs a reply, the request hangs
/// until the unmount.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a request without a reply hangs the calling process"]
pub struct Ticket {
    pub(crate) unique: u64,
    /// The io_uring entry that the reply hands back, or 0 for the classic device.
    pub(crate) entry: u32,
}
impl Ticket {
    /// Returns the request id, which an interrupt refers to.
    pub fn unique(&self) -> u64 {
        self.unique
    }
    /// Returns the io_uring entry that the request occupies, or 0 for the classic device.
    pub fn entry(&self) -> u32 {
        self.entry
    }
}

/// The result of sending a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The reply was accepted.
    Accepted,
    /// The request no longer exists, because the calling process was killed or the file system was unmounted.
    Gone,
}

/// The data of a write.
#[derive(Clone, Debug, Default)]
pub struct Payload {
    /// The page-aligned data, in the buffer that it was read into. It keeps that whole buffer in use.
    pub data: Bytes,
    /// The CRC32C of each 4 KiB block. Present only if the write is block-aligned and a reader thread received it.
    pub sums: Option<Vec<u32>>,
}

/// A request in its buffer.
pub struct Incoming {
    buffer: Buffer,
    len: usize,
    parse_options: ParseOptions,
    unique: u64,
    entry: u32,
    sums: Option<Vec<u32>>,
}
impl Incoming {
    /// Wraps the request in the first `len` bytes of `buffer`. `entry` is as in [`Ticket::entry`].
    pub(crate) fn new(buffer: Buffer, len: usize, parse_options: ParseOptions, entry: u32) -> Incoming {
        let unique = InHeader::read_from_prefix(buffer.request(len)).map_or(0, |(head, _)| head.unique);
        Incoming { buffer, len, parse_options, unique, entry, sums: None }
    }
    /// Computes the payload checksums if the request is a block-aligned write.
    pub(crate) fn compute_sums(&mut self) {
        let Ok(Request { op: crate::request::Op::Write(write, data), .. }) = self.request() else { return };
        if !data.is_empty() && write.offset.is_multiple_of(BLOCK as u64) && data.len().is_multiple_of(BLOCK) {
            self.sums = Some(data.as_chunks::<BLOCK>().0.iter().map(|block| checksum::crc32c(block)).collect());
        }
    }
    /// Returns the size of the whole request in bytes.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.len
    }
    /// Parses the request, borrowing names and data from the buffer. On an error, reply with [`BadRequest::errno`].
    pub fn request(&self) -> Result<Request<'_>, BadRequest> {
        Request::parse(self.buffer.request(self.len), self.parse_options)
    }
    /// Returns the ticket while the request stays borrowed. Reply with either this ticket or the one from
    /// [`Self::split`], not both.
    pub fn ticket(&self) -> Ticket {
        Ticket { unique: self.unique, entry: self.entry }
    }
    /// Returns the ticket and, without copying, the data of a write; the payload is empty for other operations. The
    /// buffer returns to its pool once the data is no longer referenced.
    pub fn split(self) -> (Ticket, Payload) {
        let ticket = self.ticket();
        let data = match write_payload(self.buffer.request(self.len)) {
            Some(part) => self.buffer.share(part),
            None => Bytes::new(),
        };
        (ticket, Payload { data, sums: self.sums })
    }
}

/// An error that ends a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The file system was unmounted, or its connection was aborted.
    #[error("the file system was unmounted")]
    Unmounted,
    /// A system call failed.
    #[error("failed to {what}: {errno}; unmount and mount the file system again")]
    System {
        /// The attempted action, phrased to follow "failed to".
        what: &'static str,
        /// The error that the system call returned.
        errno: Errno,
    },
}
