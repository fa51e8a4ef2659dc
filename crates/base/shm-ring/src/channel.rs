//! One end of a stream: a ring for each direction, and a socket for wake-ups.
//!
//! An eventfd would be cheaper than the socket, but the peer could make writes to it block, and it would not report the
//! peer's exit.

use crate::mapping::{self, Mapping};
use crate::ring::{Corrupted, Reader, Writer};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Positions are published after this many bytes, so that both sides can copy a large frame at the same time.
const PUBLISH_INTERVAL: usize = 128 << 10;
/// The socket is emptied after this many events. Each stands for at most two bytes, and the socket holds hundreds.
const DRAIN_INTERVAL: u8 = 16;

/// What the other process needs to open its end.
pub struct PeerEnd {
    pub memory: OwnedFd,
    pub socket: OwnedFd,
}

/// Its descriptor must be watched for input and hang-up with edge triggering.
pub struct Channel {
    reader: Reader<Mapping>,
    writer: Writer<Mapping>,
    socket: OwnedFd,
    events: u8,
    usage: Usage,
}

/// What has happened to the pages of the outgoing ring.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Released,
    /// Nothing was written since the last [`Channel::release_idle_memory`].
    Idle,
    Written,
}

impl Channel {
    pub fn create() -> io::Result<(Channel, PeerEnd)> {
        let memory = mapping::create_file()?;
        let (own, socket) = net::socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let [incoming, outgoing] = Mapping::both(&memory)?;
        Ok((Channel::new(incoming, outgoing, own), PeerEnd { memory, socket }))
    }
    pub fn open(end: PeerEnd) -> io::Result<Channel> {
        let [outgoing, incoming] = Mapping::both(&end.memory)?;
        Ok(Channel::new(incoming, outgoing, end.socket))
    }
    fn new(incoming: Mapping, outgoing: Mapping, socket: OwnedFd) -> Channel {
        let (reader, writer) = (Reader::new(incoming), Writer::new(outgoing));
        Channel { reader, writer, socket, events: 0, usage: Usage::Released }
    }

    /// Copies the start of `data`, and returns its length, which is 0 if the ring is full. [`Self::publish`] must follow.
    pub fn write(&mut self, data: &[u8]) -> Result<usize, Corrupted> {
        let written = self.writer.write(&data[..data.len().min(PUBLISH_INTERVAL)])?;
        self.usage = Usage::Written;
        if self.writer.unpublished() >= PUBLISH_INTERVAL {
            self.publish();
        }
        Ok(written)
    }
    /// Fills the start of `into`, and returns its length, which is 0 if the ring is empty. [`Self::publish`] must follow.
    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, Corrupted> {
        let len = into.len().min(PUBLISH_INTERVAL);
        let read = self.reader.read(&mut into[..len])?;
        if self.reader.unpublished() >= PUBLISH_INTERVAL {
            self.publish();
        }
        Ok(read)
    }
    /// Shows the peer what was written and read. It makes a system call only if the peer is waiting for that.
    pub fn publish(&mut self) {
        if self.writer.publish() | self.reader.publish() {
            // It fails if the peer has exited, which the hang-up reports, or ignores its wake-ups.
            let _ = net::send(&self.socket, &[0], SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }

    pub fn is_readable(&self) -> bool {
        self.reader.is_ready()
    }
    pub fn is_writable(&self) -> bool {
        self.writer.is_ready()
    }
    /// Returns true if there is nothing to do, and the descriptor will get an event when that changes.
    pub fn prepare_wait(&self, wants_write: bool) -> bool {
        self.reader.prepare_wait() && (!wants_write || self.writer.prepare_wait())
    }
    /// Must be called for each event of the descriptor.
    pub fn on_event(&mut self) {
        self.events = (self.events + 1) % DRAIN_INTERVAL;
        if self.events == 0 {
            // The bytes mean nothing, and a hang-up has its own event.
            let _ = net::recv(&self.socket, &mut [0; 256], RecvFlags::DONTWAIT);
        }
    }

    /// Frees the pages of the outgoing ring if it was unused since the last call. Returns true if it still has pages.
    pub fn release_idle_memory(&mut self) -> bool {
        self.usage = match self.usage {
            Usage::Released => Usage::Released,
            Usage::Idle if self.writer.is_drained() => {
                self.writer.memory.discard_data();
                Usage::Released
            }
            Usage::Idle | Usage::Written => Usage::Idle,
        };
        self.usage != Usage::Released
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
