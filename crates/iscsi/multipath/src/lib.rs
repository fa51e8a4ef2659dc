//! Keeps the gateways of a SCSI logical unit consistent. See `docs/internals/protocols/multipath.md`.
//!
//! A [`Coordinator`] is a state machine between a [`scsi::Target::shared`] and the host agent. Its driver passes it the
//! agent's notices and the node's lease, calls [`Coordinator::advance`] after every input to either of them, and carries out
//! the [`Event`]s.
#![forbid(unsafe_code)]

mod member;
mod peers;
mod requests;

pub use requests::Agent;

use block::Handle;
use member::{Context, Member};
use requests::Requests;
use scsi::{Gateway, Lun, Record, Target};
use std::collections::{BTreeMap, BTreeSet};
use types::{Incarnation, Nanos};
use wire::coordination::Notice;
use wire::volume::LunEvent;

pub use scsi::{LOCKSPACE_PREFIX, RECORD_RESOURCE};

/// After a stall of this length, initiators may have repeated through another path what this gateway has yet to read.
const STALL_LIMIT: Nanos = Nanos::from_secs(5);

marks::switches! {
    /// The safety rules of a gateway. All are on in production; the simulator disables one at a time.
    MultipathRules {
    /// A gateway gives up its lock on the record only after its requests to storage have finished.
    gateways_drain,
    /// A gateway that has gone without leaving is fenced before the record changes.
    gateways_are_fenced,
    /// A gateway runs commands only while its node's lease is valid.
    gateways_need_leases,
    }
}

/// A logical unit whose device is open.
#[derive(Clone, Debug)]
pub struct Unit {
    pub lun: u8,
    pub t10_dev_id: String,
    pub device: [u8; 16],
    pub handle: Handle,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The unit cannot be served, and the coordinator has dropped it. The driver may add it again later.
    Refused { handle: Handle, reason: String },
    /// The driver must fence this client of the storage, and then call [`Coordinator::on_fenced`].
    Fence(Incarnation),
    /// This gateway has changed the record in a way that belongs in the cluster's event log.
    Changed { lun: u8, event: LunEvent },
}

/// Why the gateway must drop its requests, its storage session and its connection to the agent at once. The other gateways
/// then fence it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    #[error("the storage of LUN {0} does not respond, and another gateway waits for its requests")]
    Blocking(u8),
    #[error("the storage of LUN {0} does not respond, and an aborted write could overwrite newer data")]
    AbortedWrite(u8),
    #[error("it did not run for {0} s")]
    Stalled(u64),
    #[error("the shared state of LUN {0} cannot be used: {1}")]
    State(u8, String),
}

pub struct Coordinator {
    me: Gateway,
    rules: MultipathRules,
    /// By an id that is never reused. One that is leaving may have the LUN of a later one.
    members: BTreeMap<u64, Member>,
    last_id: u64,
    /// The members that may have something to do although the target has no change for them.
    active: BTreeSet<u64>,
    requests: Requests,
    lease_end: Nanos,
    has_lease: bool,
    last_advance: Nanos,
    /// The clients whose fence was requested, and whether it is complete.
    fences: BTreeMap<u64, bool>,
    events: Vec<Event>,
    failure: Option<Failure>,
}

impl Coordinator {
    pub fn new(me: Gateway, rules: MultipathRules) -> Coordinator {
        Coordinator {
            me,
            rules,
            members: BTreeMap::new(),
            last_id: 0,
            active: BTreeSet::new(),
            requests: Requests::default(),
            lease_end: Nanos::ZERO,
            has_lease: false,
            last_advance: Nanos::NEVER,
            fences: BTreeMap::new(),
            events: Vec::new(),
            failure: None,
        }
    }

    /// Joins the lockspace of a unit that the target has attached.
    pub fn add(&mut self, unit: Unit) {
        self.last_id += 1;
        self.members.insert(self.last_id, Member::new(self.last_id, unit));
        self.active.insert(self.last_id);
    }

    /// Leaves the lockspace of a unit that the target no longer has. With `is_deleted`, no gateway will serve it again.
    pub fn remove(&mut self, handle: Handle, is_deleted: bool) {
        for (id, member) in self.members.iter_mut().filter(|(_, member)| member.unit().handle == handle) {
            member.leave(is_deleted);
            self.active.insert(*id);
        }
    }

    /// Sets the time until which the locks may be relied on.
    pub fn set_lease(&mut self, end: Nanos) {
        self.lease_end = end;
    }

    fn check_lease(&mut self, now: Nanos, target: &mut Target) {
        let has_lease = now < self.lease_end || !self.rules.gateways_need_leases;
        if std::mem::replace(&mut self.has_lease, has_lease) != has_lease {
            self.active.extend(self.members.keys());
            self.members.values().filter(|_| !has_lease).for_each(|member| member.pause(target));
        }
    }

    pub fn on_notice(&mut self, notice: Notice, target: &mut Target) {
        let Some((id, update)) = self.requests.route(notice) else { return };
        let Some(member) = self.members.get_mut(&id) else { return };
        self.active.insert(id);
        if let Err(reason) = member.on_update(update, &self.me, target, &mut self.events) {
            self.failure.get_or_insert(Failure::State(member.unit().lun, reason));
        }
    }

    pub fn on_fenced(&mut self, client: Incarnation) {
        self.fences.entry(client.0).and_modify(|is_complete| *is_complete = true);
        self.active.extend(self.members.keys());
    }

    /// Takes all steps that are possible now. Call it at least once per second, and between receiving a command and giving
    /// it to the target, because the process may have been frozen at any point before. After an error, the coordinator must
    /// not be used again.
    pub fn advance(&mut self, now: Nanos, target: &mut Target, agent: &mut dyn Agent) -> Result<(), Failure> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let stall = now.since(std::mem::replace(&mut self.last_advance, now));
        if stall > STALL_LIMIT && self.has_peers() {
            return Err(Failure::Stalled(stall.0 / 1_000_000_000));
        }
        self.check_lease(now, target);
        if target.has_unfinished_changes() {
            self.active
                .extend(self.members.iter().filter(|(_, member)| member.is_concerned(target)).map(|(id, _)| *id));
        }
        for id in std::mem::take(&mut self.active) {
            let Some(mut member) = self.members.remove(&id) else { continue };
            // Two members with one lockspace would have the same lock names.
            let is_earlier = |other: &Member| other.unit().t10_dev_id == member.unit().t10_dev_id;
            if self.members.range(..id).any(|(_, other)| is_earlier(other)) {
                self.active.insert(id);
                self.members.insert(id, member);
                continue;
            }
            let Coordinator { me, requests, fences, events, .. } = self;
            let (has_lease, rules) = (self.has_lease, self.rules);
            let mut cx = Context { now, me, rules, has_lease, target, agent, requests, fences, events };
            self.active.extend(member.advance(&mut cx)?.then_some(id));
            match member.has_left() {
                true => self.requests.forget(id),
                false => _ = self.members.insert(id, member),
            }
        }
        let members = &self.members;
        self.fences.retain(|client, _| members.values().any(|member| member.knows(*client)));
        Ok(())
    }

    /// Whether a step waits for time to pass or for storage. The driver then calls [`Self::advance`] a few times per second.
    pub fn is_busy(&self) -> bool {
        !self.active.is_empty()
    }

    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Whether every unit has been joined or refused.
    pub fn has_joined(&self) -> bool {
        self.members.values().all(|member| !member.is_joining())
    }

    /// Whether every lockspace has been left.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The latest record of each unit that this gateway serves.
    pub fn records(&self) -> impl Iterator<Item = (u8, &Record)> {
        self.members.values().filter_map(|member| Some((member.unit().lun, member.served_record()?)))
    }

    /// Whether an initiator could continue through another gateway.
    pub fn has_peers(&self) -> bool {
        self.records().any(|(_, record)| record.gateways.len() > 1)
    }
}

impl Unit {
    fn address(&self) -> Lun {
        Lun::new(self.lun)
    }
}
