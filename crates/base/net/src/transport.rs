//! What carries the bytes of a connection.

use crate::links::Import;
use shm_ring::Channel;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

pub(crate) enum Transport {
    Tcp(OwnedFd),
    Memory(Box<Rings>),
}

/// A channel in shared memory, with its state in the event loop.
pub(crate) struct Rings {
    pub(crate) channel: Channel,
    /// Set while the loop checks the rings in every iteration: the number of iterations since they last had work.
    pub(crate) idle_turns: Option<u8>,
    /// The peer has closed its end. What it has written is still read.
    pub(crate) has_ended: bool,
    /// Set if the peer is a chunk server whose files this process may read.
    pub(crate) import: Option<Import>,
}

impl Rings {
    pub(crate) fn has_work(&self, wants_write: bool) -> bool {
        (wants_write && self.channel.is_writable()) || self.has_ended || self.channel.is_readable()
    }
}

impl Transport {
    pub(crate) fn rings(&mut self) -> Option<&mut Rings> {
        match self {
            Transport::Tcp(_) => None,
            Transport::Memory(rings) => Some(rings),
        }
    }
    pub(crate) fn is_tcp(&self) -> bool {
        matches!(self, Transport::Tcp(_))
    }
}

impl AsFd for Transport {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Transport::Tcp(socket) => socket.as_fd(),
            Transport::Memory(rings) => rings.channel.as_fd(),
        }
    }
}
