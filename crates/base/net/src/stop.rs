//! Stops or wakes an event loop from another thread or a signal handler.

use host::wake::Waker;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A handle to an event loop. Clones refer to the same loop.
#[derive(Clone, Debug)]
pub struct Stop {
    pub(crate) flag: Arc<AtomicBool>,
    pub(crate) waker: Waker,
}
impl Stop {
    /// Makes [`crate::Loop::run`] return soon. Async-signal-safe.
    pub fn stop(&self) {
        self.flag.store(true, Ordering::Release);
        self.waker.wake();
    }
    /// Whether a stop has been requested.
    pub fn is_set(&self) -> bool {
        self.flag.load(Ordering::Acquire)
    }
    /// Interrupts the loop's current wait without stopping it, so that its caller can pick up work from another thread.
    pub fn wake(&self) {
        self.waker.wake();
    }
}
