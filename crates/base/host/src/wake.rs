//! A waker with which any thread or signal handler can wake an event loop.

use rustix::event::{EventfdFlags, eventfd};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// An eventfd that is readable from [`Self::wake`] until [`Self::drain`]. Clones share it.
#[derive(Clone, Debug)]
pub struct Waker(Arc<OwnedFd>);

impl Waker {
    pub fn new() -> io::Result<Waker> {
        let fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).map_err(|e| {
            io::Error::other(format!("failed to create an eventfd: {e}; raise the limit of open files (ulimit -n)"))
        })?;
        Ok(Waker(Arc::new(fd)))
    }
    /// Wakes the event loop. Async-signal-safe: it makes one system call, with no allocation or lock.
    pub fn wake(&self) {
        // This fails only if the counter is at its maximum, in which case the eventfd is already readable.
        let _ = rustix::io::write(&*self.0, &1u64.to_ne_bytes());
    }
    /// Clears the waker until the next [`Self::wake`].
    pub fn drain(&self) {
        // The read fails if the waker was already clear.
        let _ = rustix::io::read(&*self.0, &mut [0u8; 8]);
    }
}
impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
