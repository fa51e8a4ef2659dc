//! What the block protocol servers share.
//!
//! One thread runs a [`Server`] and its [`Storage`] in a [`Gateway`]. The storage does the waiting, because a cluster client
//! has its own sockets and timers. The server keeps its descriptors in one [`Poller`], which the storage watches.
#![forbid(unsafe_code)]

mod files;
mod local_clients;
mod log_limit;
mod poller;
mod send_queue;
mod socket;
mod space_retry;

pub use files::{BlockingDevice, LocalFiles};
pub use local_clients::{Cutoff, KeptVolumes, PROCESS_START_UNIT, has_exited, process_start};
pub use log_limit::ConnectionLog;
pub use poller::{Interest, Poller, Ready};
pub use send_queue::SendQueue;
pub use socket::{Listener, Stream};
pub use space_retry::SpaceRetry;

use block::{Backend, Event};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// A backend that a thread can wait for.
pub trait Storage: Backend {
    /// Makes [`Self::wait`] also return while `fd` is readable.
    fn watch(&mut self, fd: BorrowedFd<'_>) -> io::Result<()>;
    /// Starts the submitted requests, and waits until there may be events, the watched descriptor is readable, or `limit`
    /// has passed.
    fn wait(&mut self, limit: Duration) -> io::Result<()>;
}

/// A protocol server. Its descriptor is readable while [`Self::poll`] has work to do. No method blocks.
pub trait Server: AsFd {
    /// Handles an event. Replies are only queued, so that [`Self::poll`] can send many at once.
    fn on_event(&mut self, backend: &mut dyn Backend, event: Event);
    /// Sends the queued replies, reads and submits new requests, and runs the timers. An error ends the gateway, so the
    /// failure of one connection is not an error.
    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> io::Result<()>;
    /// When [`Self::poll`] must run at the latest.
    fn deadline(&self) -> Option<Instant>;
    /// Stops accepting requests, answers those in flight, and closes all handles.
    fn shut_down(&mut self, backend: &mut dyn Backend);
    /// Whether the server has ended, after [`Self::shut_down`] or by itself, and has closed its handles.
    fn is_finished(&self) -> bool;
    fn connections(&self) -> ConnectionCounts;
    /// The metrics that only this protocol has.
    fn gauges(&self) -> Vec<Gauge> {
        Vec::new()
    }
}

/// A metric with one value for each value of a label.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gauge {
    pub name: &'static str,
    pub help: &'static str,
    pub label: &'static str,
    pub values: Vec<(u64, u64)>,
}

/// A server's connections, for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConnectionCounts {
    pub open: u64,
    /// Accepted since the start.
    pub accepted: u64,
    /// Closed by the server since the start, because of a malformed request or a failed authentication.
    pub rejected: u64,
}

/// A server and its storage.
pub struct Gateway<S, B> {
    pub server: S,
    pub storage: B,
    events: Vec<Event>,
}

impl<S: Server, B: Storage> Gateway<S, B> {
    pub fn new(server: S, mut storage: B) -> io::Result<Self> {
        storage.watch(server.as_fd())?;
        Ok(Gateway { server, storage, events: Vec::new() })
    }

    /// Runs one iteration, which waits for at most `limit`.
    pub fn turn(&mut self, limit: Duration) -> io::Result<()> {
        self.storage.take_events(&mut self.events);
        let limit = match self.server.deadline() {
            _ if !self.events.is_empty() => Duration::ZERO,
            Some(deadline) => limit.min(deadline.saturating_duration_since(Instant::now())),
            None => limit,
        };
        self.storage.wait(limit)?;
        self.storage.take_events(&mut self.events);
        for event in self.events.drain(..) {
            self.server.on_event(&mut self.storage, event);
        }
        self.server.poll(&mut self.storage, Instant::now())
    }

    /// Shuts the server down and waits for its devices to be flushed. Returns false if that takes longer than `limit`.
    pub fn shut_down(&mut self, limit: Duration) -> io::Result<bool> {
        self.shut_down_unless(limit, || false)
    }

    /// Like [`Self::shut_down`], but also gives up once it `is_cancelled`.
    pub fn shut_down_unless(&mut self, limit: Duration, is_cancelled: impl Fn() -> bool) -> io::Result<bool> {
        let deadline = Instant::now() + limit;
        self.server.shut_down(&mut self.storage);
        while !(self.server.is_finished() && self.storage.is_idle()) {
            if Instant::now() >= deadline || is_cancelled() {
                return Ok(false);
            }
            self.turn(Duration::from_millis(20))?;
        }
        Ok(true)
    }
}
