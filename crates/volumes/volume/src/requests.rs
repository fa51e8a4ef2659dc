//! The unfinished requests of one volume. A request waits in arrival order for the throttle, then for earlier
//! modifications of its bytes, and then runs as one or two client operations.

use crate::attachment::{Attachment, State, is_session_end};
use crate::claims::Claims;
use crate::handles::Handles;
use crate::limits::Throttle;
use crate::outbox::{Outbox, Purpose};
use crate::tracking::Tracking;
use block::{Error, Event, Extent, Handle, Info, RangeOrder, Reply, Request, Tag};
use client::{ClientAnswer, ClientError, ClientOp};
use std::collections::{BTreeMap, VecDeque};
use types::{InodeId, Nanos};
use wire::names::MetaError;
use wire::volume::ATTACHED_BYTE;

/// What a volume's requests have done since it was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    pub reads: u64,
    pub read_bytes: u64,
    /// Includes discards and zeroing.
    pub writes: u64,
    pub written_bytes: u64,
    pub flushes: u64,
    pub errors: u64,
    pub in_flight: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Precedes a flush. A guest with several paths, or one that has reconnected, expects the flush to cover what other
    /// gateways have acknowledged. Taking the lease from them makes those writes durable.
    TakingLease,
    First,
    /// An earlier attempt ended with the lease, and may or may not have been applied.
    Repeated,
    /// A repeated compare-and-write has found this mismatch. Reads the range to see whether its first attempt is the cause.
    Checking(u64),
    /// Makes a FUA request durable, unless its acknowledgement has shown that it is.
    Flushing,
}

#[derive(Debug)]
struct Pending {
    tag: Tag,
    handle: Handle,
    request: Request,
    stage: Stage,
}

#[derive(Debug)]
pub(crate) struct Requests {
    ino: InodeId,
    /// The name under which the volume was last opened.
    pub name: String,
    pending: BTreeMap<u64, Pending>,
    /// Not yet validated and admitted by the throttle.
    arrived: VecDeque<u64>,
    /// The refresh after which the first of `arrived` is known to be out of range.
    size_check: Option<u64>,
    throttle: Throttle,
    throttled_until: Nanos,
    was_throttled: bool,
    order: RangeOrder,
    /// Free to start once the volume is attached.
    runnable: VecDeque<u64>,
    /// The number of requests that the client is executing.
    running: usize,
    /// How many of them modify the volume.
    writing: usize,
    /// The file is this client's alone, so only its first flush has another client's writes to cover.
    is_exclusive: bool,
    has_taken_lease: bool,
    /// The compare-and-writes that were taken back after an attempt that may have been applied.
    in_doubt: Vec<(Handle, Request)>,
    counters: Counters,
    last_logged: Option<Error>,
}

impl Requests {
    pub fn new(ino: InodeId, is_exclusive: bool) -> Requests {
        Requests {
            ino,
            name: String::new(),
            pending: BTreeMap::new(),
            arrived: VecDeque::new(),
            size_check: None,
            throttle: Throttle::default(),
            throttled_until: Nanos::NEVER,
            was_throttled: false,
            order: RangeOrder::default(),
            runnable: VecDeque::new(),
            running: 0,
            writing: 0,
            is_exclusive,
            has_taken_lease: false,
            in_doubt: Vec::new(),
            counters: Counters::default(),
            last_logged: None,
        }
    }

    pub fn counters(&self) -> Counters {
        Counters { in_flight: self.pending.len() as u64, ..self.counters }
    }
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
    pub fn is_writing(&self) -> bool {
        self.writing > 0
    }
    pub fn deadline(&self) -> Nanos {
        self.throttled_until
    }

    /// Returns whether a request has waited for the throttle since the last call.
    pub fn take_throttled(&mut self) -> bool {
        std::mem::replace(&mut self.was_throttled, self.throttled_until != Nanos::NEVER)
    }

    /// The handle of each unfinished request.
    pub fn handles(&self) -> impl Iterator<Item = Handle> {
        self.pending.values().map(|pending| pending.handle)
    }

    /// Returns the unfinished requests in order of arrival, unless one is still running.
    pub fn take_back(&mut self) -> Option<Vec<(Tag, Handle, Request)>> {
        if self.running > 0 || self.pending.values().any(|pending| pending.stage == Stage::Flushing) {
            return None;
        }
        (self.arrived, self.runnable, self.order, self.size_check) = Default::default();
        let is_in_doubt =
            |p: &&Pending| matches!(p.request, Request::CompareAndWrite { .. }) && p.stage != Stage::First;
        self.in_doubt.extend(self.pending.values().filter(is_in_doubt).map(|p| (p.handle, p.request.clone())));
        Some(std::mem::take(&mut self.pending).into_values().map(|p| (p.tag, p.handle, p.request)).collect())
    }

    pub fn push(&mut self, tag: Tag, handle: Handle, request: Request, out: &mut Outbox) {
        let id = out.unique();
        let earlier = self.in_doubt.iter().position(|(other, same)| (*other, same) == (handle, &request));
        let stage = match earlier.map(|at| self.in_doubt.swap_remove(at)) {
            Some(_) => Stage::Repeated,
            None if request == Request::Flush && !(self.is_exclusive && self.has_taken_lease) => Stage::TakingLease,
            None => Stage::First,
        };
        self.pending.insert(id, Pending { tag, handle, request, stage });
        self.arrived.push_back(id);
    }

    /// Starts every request that can start. `info` describes the volume as a handle with write access sees it.
    pub fn advance(
        &mut self,
        now: Nanos,
        info: &Info,
        (attachment, tracking, claims): (&mut Attachment, &Tracking, &mut Claims),
        handles: &mut Handles,
        out: &mut Outbox,
    ) {
        self.throttled_until = Nanos::NEVER;
        let mut held = VecDeque::new();
        match attachment.state() {
            State::Attaching => return,
            State::Attached if !tracking.may_run(attachment) => {
                // A request whose data is written cannot be taken back, so its flush runs.
                let is_flushing =
                    |id: &u64| self.pending.get(id).is_some_and(|pending| pending.stage == Stage::Flushing);
                (self.runnable, held) = std::mem::take(&mut self.runnable).into_iter().partition(is_flushing);
            }
            State::Attached => self.admit(now, info, (attachment, claims), handles, out),
            State::Failed(_) => {
                self.size_check = None;
                self.runnable.extend(self.arrived.drain(..));
            }
        }
        while let Some(id) = self.runnable.pop_front() {
            let Some(pending) = self.pending.get(&id) else { continue };
            let refusal = match attachment.state() {
                State::Failed(Error::NotFound) => Some(deleted()),
                State::Failed(error) => Some(error.clone()),
                // The caller has gone, and may already have written newer data through another gateway.
                _ if pending.is_write() && !handles.is_open(pending.handle) => {
                    Some(Error::Invalid("the handle is closed"))
                }
                _ => handles.check(pending.handle).err(),
            };
            match refusal {
                Some(error) => self.complete(id, Err(error), out),
                None if pending.is_write() && !claims.may_write() => held.push_back(id),
                None => {
                    self.running += 1;
                    self.writing += usize::from(pending.is_write());
                    out.call(pending.operation(self.ino), Purpose::Request { ino: self.ino, id });
                }
            }
        }
        self.runnable.append(&mut held);
    }

    fn admit(
        &mut self,
        now: Nanos,
        info: &Info,
        (attachment, claims): (&mut Attachment, &mut Claims),
        handles: &mut Handles,
        out: &mut Outbox,
    ) {
        self.throttle.set_limits(attachment.limits());
        while let Some((id, pending)) = self.arrived.front().and_then(|id| self.pending.get_key_value(id)) {
            let (id, request) = (*id, &pending.request);
            let validity = match handles.is_open(pending.handle) {
                true => request.validate(info),
                false => Err(Error::Invalid("the handle is closed")),
            };
            if validity == Err(Error::OutOfRange) {
                // The caller may have learned of a resize first.
                let refresh = *self.size_check.get_or_insert_with(|| attachment.request_refresh(false));
                if !attachment.has_refreshed(refresh) {
                    return;
                }
            }
            // A fenced writer must not fence the other gateways in turn.
            if validity.is_ok() && request.modifies() && handles.check(pending.handle).is_ok() {
                if !claims.begin_writing(pending.handle) {
                    return;
                }
                let announcement = handles.announcement(pending.handle, || attachment.request_refresh(true));
                if !attachment.has_refreshed(announcement) {
                    return;
                }
            }
            if validity.is_ok()
                && let Some(bytes) = transferred_bytes(request)
                && let Err(later) = self.throttle.admit(now, bytes)
            {
                (self.throttled_until, self.was_throttled) = (later, true);
                return;
            }
            self.arrived.pop_front();
            self.size_check = None;
            match validity {
                Ok(()) => self.runnable.extend(self.order.admit(id, request).then_some(id)),
                Err(error) => self.complete(id, Err(error), out),
            }
        }
    }

    pub fn on_result(
        &mut self,
        id: u64,
        result: Result<ClientAnswer, ClientError>,
        handles: &mut Handles,
        out: &mut Outbox,
    ) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        self.running -= 1;
        self.writing -= usize::from(pending.is_write());
        let reply = match (result, pending.stage, &pending.request) {
            (Err(error), stage, _) if is_transient(error) => {
                pending.stage = if stage == Stage::First { Stage::Repeated } else { stage };
                return self.runnable.push_back(id);
            }
            (Err(ClientError::WritesLost), ..) => {
                handles.record_loss();
                handles.take_loss(pending.handle);
                Err(convert(ClientError::WritesLost))
            }
            (Err(error), ..) => Err(convert(error)),
            (Ok(ClientAnswer::Durable), ..) => return self.complete(id, Ok(Reply::Done), out),
            (Ok(_), Stage::TakingLease, _) => {
                (pending.stage, self.has_taken_lease) = (Stage::First, true);
                return self.runnable.push_back(id);
            }
            (Ok(ClientAnswer::Differs(at)), Stage::Repeated, _) => {
                pending.stage = Stage::Checking(at);
                return self.runnable.push_back(id);
            }
            (Ok(ClientAnswer::Differs(at)), ..) => Ok(Reply::Miscompare(at)),
            (Ok(ClientAnswer::Data(found)), Stage::Checking(at), Request::CompareAndWrite { data, .. }) => {
                Ok(if found == data { Reply::Done } else { Reply::Miscompare(at) })
            }
            (Ok(ClientAnswer::Data(data)), _, Request::Read { length, .. }) if data.len() == *length as usize => {
                Ok(Reply::Data(data))
            }
            (Ok(ClientAnswer::Extents(extents)), ..) if !extents.is_empty() => Ok(Reply::Extents(
                extents.iter().map(|e| Extent { offset: e.offset, length: e.length, allocated: e.data }).collect(),
            )),
            // The file was truncated through a mount.
            (Ok(ClientAnswer::Data(_) | ClientAnswer::Extents(_)), ..) => Err(Error::OutOfRange),
            (Ok(_), _, Request::Flush) if handles.take_loss(pending.handle) => Err(convert(ClientError::WritesLost)),
            (Ok(_), ..) => Ok(Reply::Done),
        };
        if reply == Ok(Reply::Done) && pending.request.is_fua() && pending.stage != Stage::Flushing {
            pending.stage = Stage::Flushing;
            self.runnable.extend(self.order.finish(id));
            return self.runnable.push_back(id);
        }
        self.complete(id, reply, out);
    }

    fn complete(&mut self, id: u64, result: Result<Reply, Error>, out: &mut Outbox) {
        let Some(Pending { tag, request, .. }) = self.pending.remove(&id) else { return };
        self.runnable.extend(self.order.finish(id));
        let counters = &mut self.counters;
        let bytes = transferred_bytes(&request).unwrap_or(0);
        match (&result, &request) {
            (Err(error), _) => {
                counters.errors += 1;
                if matches!(error, Error::Io(_) | Error::NoSpace) && self.last_logged.as_ref() != Some(error) {
                    out.log.push(format!("I/O to volume `{}` failed: {error}", self.name));
                    self.last_logged = Some(error.clone());
                }
            }
            (_, Request::Read { .. }) => {
                (counters.reads, counters.read_bytes) = (counters.reads + 1, counters.read_bytes + bytes)
            }
            (_, Request::Flush) => counters.flushes += 1,
            (_, Request::Extents { .. }) => {}
            _ => (counters.writes, counters.written_bytes) = (counters.writes + 1, counters.written_bytes + bytes),
        }
        out.events.push(Event::Completed { tag, result });
    }
}

impl Pending {
    fn is_write(&self) -> bool {
        self.request.modifies() && self.stage != Stage::Flushing
    }

    fn operation(&self, ino: InodeId) -> ClientOp {
        let zero = |offset, length, discard| ClientOp::Zero { ino, offset, length, discard, keep_size: true };
        match (self.stage, self.request.clone()) {
            // A read beyond the end needs a lease but no chunk.
            (Stage::TakingLease, _) => ClientOp::Read { ino, offset: ATTACHED_BYTE, length: 1 },
            // The request has waited in the queue of writes once, and need not wait for those that followed it.
            (Stage::Flushing, _) => ClientOp::FlushAcknowledged { ino },
            (_, Request::Flush) => ClientOp::Flush { ino: Some(ino) },
            (Stage::Checking(_), Request::CompareAndWrite { offset, data, .. }) => {
                ClientOp::Read { ino, offset, length: data.len() as u32 }
            }
            (_, Request::CompareAndWrite { offset, expected, data, .. }) => {
                ClientOp::CompareWrite { ino, offset, expected, data }
            }
            (_, Request::Read { offset, length }) => ClientOp::Read { ino, offset, length },
            (_, Request::Write { offset, data, fua: true }) => ClientOp::WriteDurably { ino, offset, data },
            (_, Request::Write { offset, data, .. }) => ClientOp::Write { ino, offset, data, buffered: false },
            (_, Request::Discard { offset, length, .. }) => zero(offset, length, true),
            (_, Request::WriteZeroes { offset, length, .. }) => zero(offset, length, false),
            (_, Request::Extents { offset, length }) => ClientOp::FirstExtents { ino, offset, length },
        }
    }
}

/// Returns the bytes that count against the bandwidth limit, or `None` for a request that the limits ignore.
pub(crate) fn transferred_bytes(request: &Request) -> Option<u64> {
    match request {
        Request::Read { length, .. } => Some(u64::from(*length)),
        Request::Write { data, .. } | Request::CompareAndWrite { data, .. } => Some(data.len() as u64),
        Request::Discard { .. } | Request::WriteZeroes { .. } => Some(0),
        Request::Flush | Request::Extents { .. } => None,
    }
}

/// Whether the operation failed only because the lease or the session ended, so that repeating it can succeed.
pub(crate) fn is_transient(error: ClientError) -> bool {
    is_session_end(error) || matches!(error, ClientError::LeaseLost | ClientError::Meta(MetaError::NotHeld))
}

fn convert(error: ClientError) -> Error {
    match error {
        ClientError::Meta(MetaError::NoSpace) => Error::NoSpace,
        ClientError::Meta(MetaError::NotFound) => deleted(),
        _ => Error::Io(error.to_string()),
    }
}

fn deleted() -> Error {
    Error::Io("the volume has been deleted".into())
}
