//! One gateway's part in the lockspace of one logical unit.
//!
//! The gateway runs commands only while it holds the record's lock in PR mode. To change the record, or to let another gateway
//! do so, it pauses the unit, waits for its requests, converts to NL, and queues for EX or PR again.

use crate::peers::{Peers, Presence, presence_resource};
use crate::requests::{Agent, Purpose, Requests, Update};
use crate::{Event, Failure, LOCKSPACE_PREFIX, MultipathRules, RECORD_RESOURCE, Unit};
use block::Tag;
use scsi::{Gateway, Incident, RECORD_MAX, Record, RecordError, Target};
use std::collections::BTreeMap;
use types::{Incarnation, Nanos};
use wire::coordination::locks::{Flags, Grant, LockId, LockOp, Mode, SpaceId, ValueUpdate};
use wire::coordination::{Limit, Refusal};
use wire::volume::LunEvent;

/// How long one request may keep another gateway waiting. It exceeds the time that storage needs to replace a failed server.
const DRAIN_TIMEOUT: Nanos = Nanos::from_secs(10);
/// How long an aborted write may stay unfinished. Initiators take longer to repeat it through another path.
const ABORTED_WRITE_TIMEOUT: Nanos = Nanos::from_secs(4);
/// The delay after the lock manager has refused to store a record.
const RETRY_DELAY: Nanos = Nanos::from_secs(1);

pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub me: &'a Gateway,
    pub rules: MultipathRules,
    pub has_lease: bool,
    pub target: &'a mut Target,
    pub agent: &'a mut dyn Agent,
    pub requests: &'a mut Requests,
    pub fences: &'a mut BTreeMap<u64, bool>,
    pub events: &'a mut Vec<Event>,
}

/// The state of the lock on the record.
#[derive(Debug)]
enum Hold {
    /// A grant with the current record is on its way.
    Requested,
    /// PR. `has_run` is false until the unit has had its turn, so that constant changes cannot starve commands.
    Shared {
        has_run: bool,
    },
    /// PR, with the unit paused.
    Draining,
    Exclusive,
    /// The conversion to PR that stores this record is on its way.
    Storing(Box<Record>, Vec<LunEvent>),
    /// Still EX, because the record was refused.
    Unstored,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    New,
    Opening,
    Opened(SpaceId),
    /// The presence lock and the lock on the record have been requested.
    Locked(SpaceId, [LockId; 2]),
    Closing,
    Closed,
}

/// A persistent NL lock on the record's resource, which keeps the value block while no gateway runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Anchor {
    /// With `may_adopt`, a predecessor's lock is tried first, so that orphans do not pile up.
    Missing {
        may_adopt: bool,
    },
    Requested(LockId),
    Held(LockId),
}

/// Measures how long the oldest of some requests has been the same.
#[derive(Debug, Default)]
struct Stall(Option<(Tag, Nanos)>);

impl Stall {
    fn observe(&mut self, oldest: Option<Tag>, now: Nanos) -> Nanos {
        self.0 = oldest.map(|tag| self.0.filter(|(known, _)| *known == tag).unwrap_or((tag, now)));
        self.0.map_or(Nanos::ZERO, |(_, since)| now.since(since))
    }
}

pub(crate) struct Member {
    id: u64,
    unit: Unit,
    stage: Stage,
    hold: Hold,
    anchor: Anchor,
    is_present: bool,
    /// The record of the latest grant.
    record: Record,
    /// The record lists this gateway.
    is_listed: bool,
    peers: Peers,
    is_blocking: bool,
    /// Set once the target has dropped the unit: whether it was deleted.
    leaving: Option<bool>,
    retry_at: Nanos,
    drain: Stall,
    /// When each unfinished write of an aborted command was first seen.
    aborted: BTreeMap<Tag, Nanos>,
}

impl Member {
    pub fn new(id: u64, unit: Unit) -> Member {
        Member {
            id,
            record: Record::new(unit.device),
            unit,
            stage: Stage::New,
            hold: Hold::Requested,
            anchor: Anchor::Missing { may_adopt: true },
            is_present: false,
            is_listed: false,
            peers: Peers::default(),
            is_blocking: false,
            leaving: None,
            retry_at: Nanos::ZERO,
            drain: Stall::default(),
            aborted: BTreeMap::new(),
        }
    }

    pub fn unit(&self) -> &Unit {
        &self.unit
    }

    pub fn leave(&mut self, is_deleted: bool) {
        self.leaving.get_or_insert(is_deleted);
    }

    pub fn has_left(&self) -> bool {
        self.stage == Stage::Closed
    }

    pub fn is_joining(&self) -> bool {
        !self.is_listed && self.leaving.is_none()
    }

    /// Only then does the target's unit belong to this member.
    fn is_serving(&self) -> bool {
        self.is_listed && self.leaving.is_none()
    }

    pub fn served_record(&self) -> Option<&Record> {
        self.is_serving().then_some(&self.record)
    }

    pub fn knows(&self, client: u64) -> bool {
        self.peers.contains(client)
    }

    /// Whether the target has something that this member must act on.
    pub fn is_concerned(&self, target: &Target) -> bool {
        self.has_queued_change(target) || target.abandoned_writes(self.unit.handle).next().is_some()
    }

    fn has_queued_change(&self, target: &Target) -> bool {
        self.is_serving() && target.has_change(self.unit.address())
    }

    pub fn pause(&self, target: &mut Target) {
        if self.is_serving() {
            target.set_unit_paused(self.unit.address(), true);
        }
    }

    /// An error means that the gateway cannot go on.
    pub fn on_update(
        &mut self,
        update: Update,
        me: &Gateway,
        target: &mut Target,
        events: &mut Vec<Event>,
    ) -> Result<(), String> {
        let problem = match update {
            Update::Closed => {
                self.stage = Stage::Closed;
                None
            }
            _ if self.stage == Stage::Closing => None,
            Update::Refused(Purpose::Record, refusal) if !matches!(self.hold, Hold::Storing(..)) || !self.is_listed => {
                Some(format!("the lock manager refuses its record: {refusal}"))
            }
            Update::Refused(purpose, refusal) if !self.accept_refusal(purpose, &refusal, target) => {
                Some(format!("the lock manager refuses a request: {refusal}"))
            }
            Update::Granted(Purpose::Record, grant) => {
                let space = format!("{LOCKSPACE_PREFIX}{}", self.unit.t10_dev_id);
                let advice = format!("stop the target's gateways and run `pstorage lock purge {space}`");
                self.on_record_granted(grant, me, target, events).err().map(|error| match error {
                    RecordError::UnknownVersion(_) => {
                        format!("its reservations cannot be read: {error}; upgrade pstorage")
                    }
                    RecordError::Corrupt => format!("its reservations cannot be read: {error}; to drop them, {advice}"),
                })
            }
            other => {
                self.note(other);
                None
            }
        };
        match problem {
            Some(reason) if self.is_listed => return Err(reason),
            Some(reason) if self.leaving.replace(false).is_none() => {
                events.push(Event::Refused { handle: self.unit.handle, reason });
            }
            _ => return Ok(()),
        }
        self.hold = Hold::Requested;
        Ok(())
    }

    fn note(&mut self, update: Update) {
        match (update, self.anchor) {
            (Update::Opened(space), _) => self.stage = Stage::Opened(space),
            (Update::Granted(Purpose::Presence, _), _) => self.is_present = true,
            (Update::Granted(Purpose::Anchor, _), Anchor::Requested(lock)) => self.anchor = Anchor::Held(lock),
            (Update::Queued(Purpose::Watch(client)), _) => self.peers.set(client, Presence::Present),
            (Update::Granted(Purpose::Watch(client), _), _) => self.peers.set(client, Presence::Gone),
            (Update::Blocking, _) => self.is_blocking = true,
            _ => {}
        }
    }

    /// Returns false if the member cannot do without the request.
    fn accept_refusal(&mut self, purpose: Purpose, refusal: &Refusal, target: &mut Target) -> bool {
        match (purpose, refusal) {
            (Purpose::Anchor, Refusal::NoOrphan | Refusal::OrphanMode) => {
                self.anchor = Anchor::Missing { may_adopt: false };
            }
            // Only the first lock on a resource needs memory.
            (Purpose::Watch(client), Refusal::Limit(Limit::Memory)) => self.peers.set(client, Presence::Gone),
            (Purpose::Record, _) => {
                self.hold = Hold::Unstored;
                if self.is_serving() {
                    target.refuse_change(self.unit.address());
                }
            }
            (Purpose::OpenSpace, _) => {
                self.stage = Stage::New;
                return false;
            }
            _ => return false,
        }
        true
    }

    fn on_record_granted(
        &mut self,
        grant: Grant,
        me: &Gateway,
        target: &mut Target,
        events: &mut Vec<Event>,
    ) -> Result<(), RecordError> {
        if grant.mode == Mode::Nl {
            return Ok(());
        }
        let granted = if grant.mode == Mode::Ex { Hold::Exclusive } else { Hold::Shared { has_run: false } };
        // A gateway that still waits is announced again after each grant.
        self.is_blocking = false;
        if let Hold::Storing(record, changes) = std::mem::replace(&mut self.hold, granted) {
            self.record = *record;
            events.extend(changes.into_iter().map(|event| Event::Changed { lun: self.unit.lun, event }));
        } else if let Some(value) = grant.value.filter(|value| value.sequence > 0) {
            // A value is replaced whole, so one that a dead writer has left invalid is still the latest record.
            self.record = Record::decode(&value.bytes)?;
        }
        self.is_listed = self.record.gateways.iter().any(|gateway| gateway.client == me.client);
        if self.is_serving() {
            target.commit(self.unit.address(), self.record.clone());
        }
        Ok(())
    }

    /// Takes the steps that are possible. Returns true if the next one waits for time to pass or for storage.
    pub fn advance(&mut self, cx: &mut Context<'_>) -> Result<bool, Failure> {
        let aborted = cx.target.abandoned_writes(self.unit.handle).filter(|_| self.record.gateways.len() > 1);
        self.aborted = aborted.map(|tag| (tag, self.aborted.get(&tag).copied().unwrap_or(cx.now))).collect();
        if self.aborted.values().any(|since| cx.now.since(*since) > ABORTED_WRITE_TIMEOUT) {
            return Err(Failure::AbortedWrite(self.unit.lun));
        }
        let is_done = self.leaving.is_some() && !self.is_listed && !matches!(self.hold, Hold::Storing(..));
        match self.stage {
            Stage::New if is_done => self.stage = Stage::Closed,
            Stage::New => {
                let name = format!("{LOCKSPACE_PREFIX}{}", self.unit.t10_dev_id);
                self.send(Purpose::OpenSpace, LockOp::OpenSpace { name, value_len: Some(RECORD_MAX as u32) }, cx);
                self.stage = Stage::Opening;
            }
            Stage::Opened(space) => {
                let lock = |name, mode, flags| LockOp::Lock { space, name, mode, flags };
                let presence = lock(presence_resource(cx.me.client), Mode::Ex, Flags::NONE);
                // A new request would wait until no conversion is queued, which constant changes could prevent.
                let record = lock(RECORD_RESOURCE.into(), Mode::Nl, Flags::EXPEDITE);
                let locks = [self.send(Purpose::Presence, presence, cx), self.send(Purpose::Record, record, cx)];
                self.convert(locks[1], Mode::Pr, Flags::READ_VALUE | Flags::QUEUE_CONVERSION, ValueUpdate::Keep, cx);
                self.stage = Stage::Locked(space, locks);
            }
            Stage::Locked(space, locks) if is_done => self.close(space, locks, cx),
            Stage::Locked(space, [_, lock]) if cx.has_lease => {
                return Ok(self.run(space, lock, cx)? || !self.aborted.is_empty());
            }
            _ => {}
        }
        Ok(!self.aborted.is_empty())
    }

    fn send(&self, purpose: Purpose, op: LockOp, cx: &mut Context<'_>) -> LockId {
        cx.requests.send(cx.agent, self.id, purpose, op)
    }

    fn convert(&self, lock: LockId, mode: Mode, flags: Flags, update: ValueUpdate, cx: &mut Context<'_>) {
        self.send(Purpose::Record, LockOp::Convert { lock, mode, flags: flags | Flags::NOTIFY, update }, cx);
    }

    fn close(&mut self, space: SpaceId, locks: [LockId; 2], cx: &mut Context<'_>) {
        self.peers.release(cx);
        locks.into_iter().for_each(|lock| cx.requests.unlock(cx.agent, lock));
        // An anchor that is not released becomes an orphan when the process exits. It may be the only one: this gateway may
        // have adopted that of a dead one which the record still lists.
        let is_needed = !self.record.gateways.is_empty() || self.record.persistent != Default::default();
        let is_kept = self.leaving == Some(false) && is_needed;
        if let (Anchor::Requested(lock) | Anchor::Held(lock), false) = (self.anchor, is_kept) {
            cx.requests.unlock(cx.agent, lock);
        }
        self.send(Purpose::CloseSpace, LockOp::CloseSpace(space), cx);
        self.stage = Stage::Closing;
    }

    fn run(&mut self, space: SpaceId, lock: LockId, cx: &mut Context<'_>) -> Result<bool, Failure> {
        if matches!(self.hold, Hold::Requested | Hold::Storing(..)) {
            return Ok(false);
        }
        self.peers.follow(&self.record, self.id, space, cx);
        if let Anchor::Missing { may_adopt } = self.anchor {
            let flags = Flags::PERSISTENT | if may_adopt { Flags::ADOPT } else { Flags::EXPEDITE };
            let op = LockOp::Lock { space, name: RECORD_RESOURCE.into(), mode: Mode::Nl, flags };
            self.anchor = Anchor::Requested(self.send(Purpose::Anchor, op, cx));
        }
        // The lock proves that the record is current, so a listed gateway that has gone did not leave in order.
        let mut is_fencing = false;
        for client in self.peers.with(Presence::Gone).filter(|_| cx.rules.gateways_are_fenced) {
            is_fencing |= !*cx.fences.entry(client).or_insert_with(|| {
                cx.events.push(Event::Fence(Incarnation(client)));
                false
            });
        }
        match self.hold {
            Hold::Exclusive if self.peers.any(Presence::Unknown) => {}
            Hold::Exclusive if !is_fencing => self.store(lock, cx),
            Hold::Exclusive | Hold::Unstored => {
                if matches!(self.hold, Hold::Unstored) {
                    self.retry_at = cx.now + RETRY_DELAY;
                }
                self.convert(lock, Mode::Pr, Flags::NONE, ValueUpdate::Keep, cx);
                self.hold = Hold::Requested;
            }
            _ => return self.share(lock, is_fencing, cx),
        }
        Ok(false)
    }

    /// Serves the unit under the PR lock, until the record has to change.
    fn share(&mut self, lock: LockId, is_fencing: bool, cx: &mut Context<'_>) -> Result<bool, Failure> {
        if let Hold::Shared { has_run } = self.hold
            && self.is_serving()
            && !(has_run && self.is_blocking)
        {
            // A write that a dead gateway has in flight must not follow its repetition through this one.
            cx.target.set_unit_paused(self.unit.address(), self.peers.any(Presence::Gone));
            self.hold = Hold::Shared { has_run: true };
        }
        let has_change = self.has_own_change(cx.me) || self.has_queued_change(cx.target);
        let is_prepared = self.is_present && matches!(self.anchor, Anchor::Held(_)) && !is_fencing;
        let wants_change = has_change && is_prepared && cx.now >= self.retry_at;
        if !(wants_change || self.is_blocking || matches!(self.hold, Hold::Draining)) {
            return Ok(has_change && is_prepared);
        }
        self.pause(cx.target);
        self.hold = Hold::Draining;
        let oldest = cx.target.oldest_request(self.unit.handle).filter(|_| cx.rules.gateways_drain);
        if self.drain.observe(oldest.filter(|_| self.is_blocking), cx.now) > DRAIN_TIMEOUT {
            return Err(Failure::Blocking(self.unit.lun));
        } else if oldest.is_none() {
            // Going through NL avoids a deadlock between gateways that both convert to EX.
            self.convert(lock, Mode::Nl, Flags::NONE, ValueUpdate::Keep, cx);
            let mode = if wants_change { Mode::Ex } else { Mode::Pr };
            self.convert(lock, mode, Flags::READ_VALUE | Flags::QUEUE_CONVERSION, ValueUpdate::Keep, cx);
            self.hold = Hold::Requested;
        }
        Ok(oldest.is_some())
    }

    /// Whether the list of gateways has to change.
    fn has_own_change(&self, me: &Gateway) -> bool {
        self.peers.any(Presence::Gone) || self.leaving.is_some() || self.may_join(&self.record, me)
    }

    /// A predecessor with the same port, or one that serves another device under this name, has to go first.
    fn may_join(&self, record: &Record, me: &Gateway) -> bool {
        let is_obstacle = |other: &Gateway| other.port == me.port || record.device != self.unit.device;
        self.is_joining() && !record.gateways.iter().any(is_obstacle)
    }

    /// Makes all changes of the list of gateways, and the target's next one, and converts back to PR.
    fn store(&mut self, lock: LockId, cx: &mut Context<'_>) {
        let (mut record, mut changes, me) = (self.record.clone(), Vec::new(), cx.me);
        // Only a restart of its own host is known to a gateway. In doubt, registrations are kept.
        let is_from_earlier_boot = |other: &Gateway| other.node == me.node && other.boot != me.boot;
        let has_rebooted = !record.gateways.is_empty() && record.gateways.iter().all(is_from_earlier_boot);
        for gone in self.record.gateways.iter().filter(|g| self.peers.with(Presence::Gone).any(|c| c == g.client)) {
            record.remove_gateway(gone.port);
            changes.push(LunEvent::GatewayFenced { port: gone.port });
        }
        if self.leaving.is_some() {
            record.remove_gateway(me.port);
        }
        // The target has lost power if its last gateway stops, or if all ran on this host before it restarted.
        if record.gateways.is_empty() && (self.leaving.is_some() || has_rebooted) {
            record.power_off();
        }
        if self.may_join(&record, me) {
            if record.device != self.unit.device {
                let revision = std::mem::replace(&mut record, Record::new(self.unit.device)).revision;
                record.revision = revision;
            }
            record.add_gateway(me.clone());
        }
        if record == self.record && self.is_serving() {
            changes.extend(cx.target.prepare_change(self.unit.address(), &mut record).map(|incident| match incident {
                Incident::Preempted { initiator, key } => LunEvent::Preempted { initiator, key },
                Incident::Cleared { initiator } => LunEvent::Cleared { initiator },
            }));
        }
        let has_moved = record.optimized != self.record.optimized && self.record.optimized.is_some();
        changes.extend(record.optimized.filter(|_| has_moved).map(|port| LunEvent::PathOptimized { port }));
        if record == self.record {
            self.convert(lock, Mode::Pr, Flags::NONE, ValueUpdate::Keep, cx);
            self.hold = Hold::Requested;
        } else {
            self.convert(lock, Mode::Pr, Flags::NONE, ValueUpdate::Set(record.seal().into()), cx);
            self.hold = Hold::Storing(Box::new(record), changes);
        }
    }
}
