//! Programs that use the lock manager: one that makes random requests, one that keeps the resources alive, and a flood.

use super::program::{Behavior, Context, unexpected};
use crate::check::dlm::{Submission, during_conversion, may_write};
use std::collections::BTreeMap;
use wire::coordination::locks::{Flags, Grant, LockId, LockOp, Mode, SpaceId, ValueUpdate};
use wire::coordination::{Notice, Op, Refusal, Reply};

/// The names of the checked resources.
const RESOURCES: [&str; 3] = ["a", "b", "c"];
/// Two locks per program are enough for cycles across resources.
const LOCKS_MAX: usize = 2;
/// The most unanswered requests that an agent takes from one program.
const FLOOD_DEPTH: usize = 256;

/// A program's handle on the one lockspace.
#[derive(Default)]
pub struct Space(Option<SpaceId>);

impl Space {
    /// Returns its id, or requests that.
    pub fn open(&self, cx: &mut Context<'_>) -> Option<SpaceId> {
        if self.0.is_none() && cx.unanswered() == 0 {
            cx.request(Op::Lock(LockOp::OpenSpace { name: "space".into(), value_len: None }));
        }
        self.0
    }
    /// Returns true if `result` is the reply to the request for the id.
    pub fn accept(&mut self, result: &Result<Reply, Refusal>) -> bool {
        let Ok(Reply::Space { id, .. }) = result else { return false };
        self.0.replace(*id).is_none()
    }
}

#[derive(Debug)]
struct Request {
    asked: Submission,
    flags: Flags,
    stores_value: bool,
    is_queued: bool,
    is_cancelled: bool,
}

#[derive(Debug)]
struct Lock {
    resource: usize,
    granted: Option<Mode>,
    /// The sequence number of the value block that it last read or stored.
    sequence: u64,
    request: Option<Request>,
}

/// Takes, converts, cancels and releases locks at random, and stores value blocks.
#[derive(Default)]
pub struct LockUser {
    space: Space,
    locks: BTreeMap<LockId, Lock>,
}

impl LockUser {
    fn pick_flags(&self, cx: &mut Context<'_>) -> Flags {
        // Cycles are detected among programs that wait for one request at a time.
        let may_block = self.locks.values().all(|lock| lock.request.is_none());
        let waits = match cx.rng.below(10) {
            0 | 1 => Flags::TRY,
            2..7 if may_block => Flags::BLOCKS_PROGRAM,
            _ => Flags::NOTIFY,
        };
        waits | Flags::READ_VALUE
    }

    fn request(cx: &mut Context<'_>, resource: usize, flags: Flags, stores_value: bool) -> Option<Request> {
        let asked = cx.checkers.resources[resource].submit(&cx.checkers.leases);
        Some(Request { asked, flags, stores_value, is_queued: false, is_cancelled: false })
    }

    fn take(&mut self, cx: &mut Context<'_>, space: SpaceId) {
        let (resource, mode) = (cx.rng.below(RESOURCES.len() as u64) as usize, pick_mode(cx));
        let flags = self.pick_flags(cx) | if cx.rng.percent(10) { Flags::UNORDERED } else { Flags::NONE };
        let number = cx.request(Op::Lock(LockOp::Lock { space, name: RESOURCES[resource].into(), mode, flags }));
        let request = LockUser::request(cx, resource, flags, false);
        self.locks.insert(LockId(number), Lock { resource, granted: None, sequence: 0, request });
    }

    /// Converts an idle lock to `to`, or unlocks it.
    fn change(&mut self, cx: &mut Context<'_>, id: LockId, to: Option<Mode>) {
        let mut flags = self.pick_flags(cx);
        let Some(lock) = self.locks.get_mut(&id) else { return };
        let (from, resource) = (lock.granted.unwrap_or(Mode::Nl), &mut cx.checkers.resources[lock.resource]);
        let kept = during_conversion(from, to.unwrap_or(Mode::Nl));
        let is_upward = to.is_some_and(|to| to != kept);
        let stores_value = may_write(from) && !is_upward && cx.rng.percent(80);
        let update =
            if stores_value { ValueUpdate::Set(resource.new_value(lock.sequence).into()) } else { ValueUpdate::Keep };
        if is_upward && cx.rng.percent(25) {
            flags = flags | Flags::DEMOTE_ON_DEADLOCK;
        } else if is_upward && cx.rng.percent(25) {
            flags = flags | Flags::QUEUE_CONVERSION;
        }
        resource.lower((cx.pid, id), if flags.has(Flags::DEMOTE_ON_DEADLOCK) { Mode::Nl } else { kept });
        lock.request = LockUser::request(cx, lock.resource, flags, stores_value);
        cx.request(Op::Lock(match to {
            Some(mode) => LockOp::Convert { lock: id, mode, flags, update },
            None => LockOp::Unlock { lock: id, update, force: false },
        }));
    }

    fn complete(&mut self, cx: &mut Context<'_>, id: LockId, result: Result<Grant, Refusal>) -> Result<(), String> {
        let Some(lock) = self.locks.get_mut(&id) else { return unexpected(result) };
        let Some(request) = lock.request.take() else { return unexpected(result) };
        let (resource, leases) = (&mut cx.checkers.resources[lock.resource], &cx.checkers.leases);
        let outcome = match &result {
            Ok(grant) if grant.has_updated_value == request.stores_value => {
                if let Some(value) = &grant.value {
                    resource.read((cx.pid, id), grant.mode, value, request.asked, leases)?;
                    lock.sequence = value.sequence;
                }
                lock.sequence += u64::from(request.stores_value);
                resource.acknowledge(lock.sequence);
                lock.granted = Some(grant.mode);
                match &grant.value {
                    Some(value) if value.is_invalid => "grants with an invalid value",
                    Some(value) if value.sequence > 0 => "grants with a valid value",
                    _ => "grants without a value",
                }
            }
            Err(Refusal::WouldBlock) if request.flags.has(Flags::TRY) => "failed tries",
            Err(Refusal::Deadlock) => "deadlocks",
            Err(Refusal::Cancelled) if request.is_cancelled => "cancelled requests",
            Err(Refusal::Demoted) if request.is_cancelled => {
                lock.granted = Some(Mode::Nl);
                "cancelled requests"
            }
            _ => return unexpected((result, request)),
        };
        match lock.granted {
            Some(mode) => resource.hold((cx.pid, id), mode, lock.sequence, leases)?,
            None => _ = self.locks.remove(&id),
        }
        cx.checkers.count(outcome);
        Ok(())
    }
}

fn pick_mode(cx: &mut Context<'_>) -> Mode {
    Mode::ALL[cx.rng.below(7).min(5) as usize]
}

impl Behavior for LockUser {
    fn act(&mut self, cx: &mut Context<'_>) {
        let Some(space) = self.space.open(cx) else { return };
        if self.locks.values().flat_map(|lock| &lock.request).any(|request| request.flags.has(Flags::BLOCKS_PROGRAM)) {
            return;
        }
        let ids: Vec<LockId> = self.locks.keys().copied().collect();
        if !cx.is_ending && (ids.is_empty() || ids.len() < LOCKS_MAX && cx.rng.percent(30)) {
            return self.take(cx, space);
        }
        let Some(id) = cx.rng.pick(&ids).copied() else { return };
        match self.locks.get_mut(&id).and_then(|lock| lock.request.as_mut()) {
            Some(request) if request.is_queued && !request.is_cancelled && !cx.is_ending && cx.rng.percent(20) => {
                request.is_cancelled = true;
                cx.request(Op::Lock(LockOp::Cancel(id)));
            }
            Some(_) => {}
            None => {
                let to = (!cx.is_ending && cx.rng.percent(45)).then(|| pick_mode(cx));
                self.change(cx, id, to);
            }
        }
    }

    fn on_reply(
        &mut self,
        cx: &mut Context<'_>,
        number: u64,
        op: Op,
        result: Result<Reply, Refusal>,
    ) -> Result<(), String> {
        let id = match (op, &result) {
            _ if self.space.accept(&result) => return Ok(()),
            (Op::Lock(LockOp::Lock { .. }), _) => LockId(number),
            (Op::Lock(LockOp::Convert { lock, .. }), _) => lock,
            (Op::Lock(LockOp::Cancel(_)), Ok(Reply::Done) | Err(Refusal::NotWaiting)) => return Ok(()),
            (Op::Lock(LockOp::Unlock { lock, update, .. }), Ok(Reply::Done)) => {
                let Some(lock) = self.locks.remove(&lock) else { return unexpected(result) };
                cx.checkers.resources[lock.resource]
                    .acknowledge(lock.sequence + u64::from(update != ValueUpdate::Keep));
                return Ok(());
            }
            other => return unexpected(other),
        };
        match (result, self.locks.get_mut(&id).and_then(|lock| lock.request.as_mut())) {
            (Ok(Reply::Queued), Some(request)) => {
                request.is_queued = true;
                Ok(())
            }
            (Ok(Reply::Granted(grant)), _) => self.complete(cx, id, Ok(grant)),
            (Err(refusal), _) => self.complete(cx, id, Err(refusal)),
            other => unexpected(other),
        }
    }

    fn on_notice(&mut self, cx: &mut Context<'_>, notice: Notice) -> Result<(), String> {
        let is_queued = |id| self.locks.get(&id).and_then(|lock| lock.request.as_ref()).is_some_and(|r| r.is_queued);
        match notice {
            Notice::Completed { lock, result } if is_queued(lock) => self.complete(cx, lock, result),
            Notice::Blocking { lock, .. } if self.locks.contains_key(&lock) => Ok(()),
            other => unexpected(other),
        }
    }

    fn unfinished(&self) -> Option<String> {
        (!self.locks.is_empty()).then(|| format!("it has {:?}", self.locks))
    }
}

/// Takes a persistent null lock on each checked resource, so that the value blocks outlive all other locks.
#[derive(Default)]
pub struct Anchor {
    space: Space,
    granted: usize,
}

impl Behavior for Anchor {
    fn act(&mut self, cx: &mut Context<'_>) {
        let Some(space) = self.space.open(cx).filter(|_| self.granted == 0 && cx.unanswered() == 0) else { return };
        for name in RESOURCES {
            cx.request(Op::Lock(LockOp::Lock { space, name: name.into(), mode: Mode::Nl, flags: Flags::PERSISTENT }));
        }
    }
    fn on_reply(&mut self, _: &mut Context<'_>, _: u64, _: Op, result: Result<Reply, Refusal>) -> Result<(), String> {
        self.granted += usize::from(matches!(result, Ok(Reply::Granted(_))));
        self.space.accept(&result);
        result.map(drop).or_else(unexpected)
    }
    fn on_notice(&mut self, _: &mut Context<'_>, notice: Notice) -> Result<(), String> {
        unexpected(notice)
    }
    fn unfinished(&self) -> Option<String> {
        (self.granted < RESOURCES.len()).then(|| "it lacks a lock".into())
    }
}

/// Locks and unlocks resources of its own, with as many requests in flight as its agent takes.
#[derive(Default)]
pub struct Flood {
    space: Space,
}

impl Behavior for Flood {
    fn act(&mut self, cx: &mut Context<'_>) {
        let Some(space) = self.space.open(cx) else { return };
        while cx.unanswered() < FLOOD_DEPTH && !cx.is_ending {
            let (name, mode, flags) = (format!("flood {}", cx.pid), Mode::Ex, Flags::NONE);
            let lock = LockId(cx.request(Op::Lock(LockOp::Lock { space, name, mode, flags })));
            cx.request(Op::Lock(LockOp::Unlock { lock, update: ValueUpdate::Keep, force: false }));
        }
    }
    fn on_reply(&mut self, cx: &mut Context<'_>, _: u64, _: Op, result: Result<Reply, Refusal>) -> Result<(), String> {
        self.space.accept(&result);
        cx.checkers.count("flood requests");
        self.act(cx);
        result.map(drop).or_else(unexpected)
    }
    fn on_notice(&mut self, _: &mut Context<'_>, notice: Notice) -> Result<(), String> {
        unexpected(notice)
    }
    fn unfinished(&self) -> Option<String> {
        None
    }
}
