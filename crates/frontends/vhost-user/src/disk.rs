//! The open device, and the calls to it that have not been answered. It outlives a front end, so that reconnecting does
//! not lift the limits.

use block::{Backend, Error, Event, Handle, Info, Reply, Request, Tag};
use gateway::SpaceRetry;
use std::collections::BTreeMap;
use std::time::Instant;

/// Once the unanswered calls hold this much data or are this many, further requests stay in the guest's queues.
const BYTES_MAX: u64 = 64 << 20;
const CALLS_MAX: usize = 1024;

/// Identifies a request of the guest.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub queue: usize,
    pub head: u16,
}

struct Call {
    /// `None` if the result is no longer wanted.
    origin: Option<Origin>,
    bytes: u64,
    /// Whether its result says if earlier writes are durable.
    flushes: bool,
    modifies: bool,
    handle: Handle,
}

pub(crate) struct Disk {
    pub handle: Handle,
    pub info: Info,
    retry: SpaceRetry,
    calls: BTreeMap<Tag, Call>,
    bytes: u64,
    last_tag: Tag,
    /// The failure of a flush that no request waited for. The backend reports lost writes only once, so the guest's next
    /// flush must fail with it.
    unreported: Option<Error>,
    /// A modification has completed since the last flush began.
    has_unflushed: bool,
    /// The guest has asked for a flush since this was last cleared.
    pub has_guest_flushed: bool,
}

impl Disk {
    pub fn new(handle: Handle, info: Info) -> Disk {
        Disk {
            handle,
            info,
            retry: SpaceRetry::default(),
            calls: BTreeMap::new(),
            bytes: 0,
            last_tag: 0,
            unreported: None,
            has_unflushed: false,
            has_guest_flushed: false,
        }
    }

    pub fn has_capacity(&self) -> bool {
        self.bytes < BYTES_MAX && self.calls.len() < CALLS_MAX
    }

    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    pub fn is_waiting_for_space(&self) -> bool {
        self.retry.is_waiting()
    }

    /// Whether a modification or a flush for the present front end is unanswered, and does not just wait for space. It may then
    /// take effect at any time.
    pub fn is_writing(&self) -> bool {
        let mut own = self.calls.iter().filter(|(_, call)| call.handle == self.handle);
        own.any(|(tag, call)| (call.modifies || call.flushes) && !self.retry.is_held(*tag))
    }

    pub fn has_unflushed(&self) -> bool {
        self.has_unflushed
    }

    pub fn has_unreported_loss(&self) -> bool {
        self.unreported.is_some()
    }

    /// Starts a request. Later calls get higher tags.
    pub fn submit(&mut self, backend: &mut dyn Backend, origin: Origin, request: Request) -> Tag {
        let bytes = match &request {
            Request::Read { length, .. } => u64::from(*length),
            Request::Write { data, .. } => data.len() as u64,
            _ => 0,
        };
        self.has_guest_flushed |= request == Request::Flush;
        let flushes = request == Request::Flush || request.is_fua();
        let modifies = matches!(request, Request::Write { .. } | Request::WriteZeroes { .. } | Request::Discard { .. });
        let tag = self.register(Call { origin: Some(origin), bytes, flushes, modifies, handle: self.handle });
        self.retry.submit(backend, tag, self.handle, request);
        tag
    }

    fn register(&mut self, call: Call) -> Tag {
        self.last_tag += 1;
        self.has_unflushed &= call.modifies || !call.flushes;
        self.bytes += call.bytes;
        self.calls.insert(self.last_tag, call);
        self.last_tag
    }

    fn remove(&mut self, tag: Tag) -> Option<Origin> {
        let call = self.calls.remove(&tag)?;
        self.bytes -= call.bytes;
        self.has_unflushed |= call.modifies && !call.flushes;
        call.origin
    }

    fn complete(&mut self, tag: Tag, result: Result<Reply, Error>) -> (Option<Origin>, Result<Reply, Error>) {
        let flushes = self.calls.get(&tag).is_some_and(|call| call.flushes);
        let origin = self.remove(tag);
        match (origin, &result) {
            (None, Err(error @ Error::Io(_))) if flushes => self.unreported = Some(error.clone()),
            (Some(_), Ok(_)) if flushes => return (origin, self.unreported.take().map_or(result, Err)),
            _ => {}
        }
        (origin, result)
    }

    /// Drops the result of a call. It is not retried, because it could then overwrite what a restarted guest has written.
    pub fn abandon(&mut self, tag: Tag) {
        if self.calls.get_mut(&tag).and_then(|call| call.origin.take()).is_some() && !self.retry.forget(tag) {
            self.remove(tag);
        }
    }

    /// Abandons all calls.
    pub fn abandon_all(&mut self) {
        for tag in self.calls.keys().copied().collect::<Vec<_>>() {
            self.abandon(tag);
        }
    }

    /// Flushes without waiting for the result.
    pub fn flush(&mut self, backend: &mut dyn Backend) {
        let tag = self.register(Call { origin: None, bytes: 0, flushes: true, modifies: false, handle: self.handle });
        backend.submit(tag, self.handle, Request::Flush);
    }

    /// Returns the result of a call that has ended, and the request that waits for it, if any.
    pub fn on_event(&mut self, event: Event) -> Option<(Option<Origin>, Result<Reply, Error>)> {
        match self.retry.on_event(event)? {
            Event::Completed { tag, result } => return Some(self.complete(tag, result)),
            Event::Resized { handle, size } if handle == self.handle => self.info.size = size,
            _ => {}
        }
        None
    }

    pub fn poll(&mut self, backend: &mut dyn Backend, now: Instant) {
        self.retry.poll(backend, now);
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.retry.deadline()
    }
}
