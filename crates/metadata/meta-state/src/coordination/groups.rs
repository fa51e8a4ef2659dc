//! Service groups: their members and ports, and the stop, start and finish of each change.

use super::{CoordinationRules, Output, allocate};
use crate::events::messages;
use crate::kv::Kv;
use crate::table::{self, GROUP, KeyBuf, Row, RowError, system};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use wire::coordination::groups::{GROUPS_MAX, GroupEvent, GroupOp, GroupOptions, MEMBERS_MAX, Member, NAME_MAX, View};
use wire::coordination::query::{GroupInfo, MemberState, Phase};
use wire::coordination::{Epoch, HostId, Limit, NodeIdentity, Notice, Owner, Refusal, Reply, SNAPSHOT_GROUP_PREFIX};

pub(super) struct Caller<'a> {
    pub owner: Owner,
    pub pid: u32,
    pub node: &'a NodeIdentity,
    pub ports: &'a RangeInclusive<u16>,
    pub is_memory_full: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Entry {
    member: Member,
    state: MemberState,
    is_candidate: bool,
}

impl Entry {
    /// Whether it has been part of a view, and so may have used the shared state.
    fn has_started(&self) -> bool {
        matches!(self.state, MemberState::Ready | MemberState::Awaited | MemberState::Failed)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Group {
    port: Option<u16>,
    options: GroupOptions,
    phase: Phase,
    change: u64,
    active: Option<(Owner, Epoch)>,
    /// Oldest first.
    entries: Vec<Entry>,
    joined: Vec<Member>,
    left: Vec<Member>,
    failed: Vec<Member>,
}
impl Row for Group {}

impl Group {
    fn entry(&mut self, owner: Owner) -> Result<&mut Entry, Refusal> {
        self.entries.iter_mut().find(|entry| entry.member.owner == owner).ok_or(Refusal::NotMember)
    }

    fn has(&self, state: MemberState) -> bool {
        self.entries.iter().any(|entry| entry.state == state)
    }

    /// Sends an event to the members and watchers. Unless it is the last of its change, the members must confirm it.
    fn announce(&mut self, name: &str, event: &GroupEvent, out: &mut Output) {
        for entry in &mut self.entries {
            match entry.state {
                MemberState::Ready | MemberState::Awaited if self.phase == Phase::Running => {
                    entry.state = MemberState::Ready;
                }
                MemberState::Ready | MemberState::Awaited => entry.state = MemberState::Awaited,
                MemberState::Watching => {}
                MemberState::Reserved | MemberState::Joining | MemberState::Failed => continue,
            }
            out.notices.push((entry.member.owner, Notice::Group { group: name.into(), event: event.clone() }));
        }
    }

    /// Stops the members. Changes that arrive before the start are merged into it.
    fn begin_change(&mut self, name: &str, out: &mut Output) {
        if self.phase != Phase::Stopping {
            (self.phase, self.change) = (Phase::Stopping, self.change.saturating_add(1));
            self.announce(name, &GroupEvent::Stop { change: self.change }, out);
        }
    }

    fn depart(&mut self, name: &str, owner: Owner, has_failed: bool, out: &mut Output) {
        let Some(entry) = self.entries.extract_if(.., |entry| entry.member.owner == owner).next() else { return };
        if !entry.has_started() {
            return;
        }
        if has_failed && entry.state != MemberState::Failed {
            out.changes.incidents.push(messages::member_exited(entry.member.pid, &entry.member.node, name));
        }
        self.active.take_if(|(active, _)| *active == owner);
        self.joined.retain(|member| member.owner != owner);
        let list = if has_failed { &mut self.failed } else { &mut self.left };
        // Only a member that keeps stopping without ever starting lets a list grow this long.
        list.drain(..list.len().saturating_sub(MEMBERS_MAX));
        list.push(entry.member);
        self.begin_change(name, out);
    }

    /// Passes the barriers that no member holds up any longer.
    fn advance<K: Kv>(&mut self, kv: &mut K, name: &str, rules: CoordinationRules, out: &mut Output) {
        if self.phase == Phase::Stopping
            && !(self.has(MemberState::Awaited) && rules.start_waits_for_stops)
            && !(self.has(MemberState::Failed) && rules.start_waits_for_fences)
        {
            self.start(kv, name, out);
        }
        if self.phase == Phase::Starting && !(self.has(MemberState::Awaited) && rules.finish_waits_for_starts) {
            (self.phase, self.joined, self.left, self.failed) = (Phase::Running, vec![], vec![], vec![]);
            self.announce(name, &GroupEvent::Finish { change: self.change }, out);
        }
    }

    fn start<K: Kv>(&mut self, kv: &mut K, name: &str, out: &mut Output) {
        for entry in self.entries.iter_mut().filter(|entry| entry.state == MemberState::Joining) {
            entry.state = MemberState::Ready;
            self.joined.push(entry.member.clone());
        }
        let members = || self.entries.iter().filter(|entry| entry.has_started() && entry.state != MemberState::Failed);
        if self.options.elect
            && !members().any(|entry| self.active.is_some_and(|(active, _)| active == entry.member.owner))
            && let Some(Entry { member, .. }) = members().find(|entry| entry.is_candidate)
        {
            let epoch = Epoch(allocate(kv, system::NEXT_EPOCH));
            self.active = Some((member.owner, epoch));
            out.changes.incidents.push(messages::member_activated(member.pid, &member.node, name, epoch));
        }
        let view = View {
            members: members().map(|entry| entry.member.clone()).collect(),
            joined: self.joined.clone(),
            left: self.left.clone(),
            failed: self.failed.clone(),
            active: self.active,
            port: self.port.unwrap_or_default(),
        };
        self.phase = Phase::Starting;
        self.announce(name, &GroupEvent::Start { change: self.change, view }, out);
    }

    /// Records a confirmation, unless its step has been superseded.
    fn confirm(&mut self, owner: Owner, phase: Phase, change: u64) -> Result<(), Refusal> {
        let is_current = (self.phase, self.change) == (phase, change);
        let entry = self.entry(owner)?;
        if is_current && entry.state == MemberState::Awaited {
            entry.state = MemberState::Ready;
        }
        Ok(())
    }

    fn describe(&self, name: &str) -> GroupInfo {
        let Group { port, options, phase, change, active, .. } = *self;
        let members = self.entries.iter().map(|entry| (entry.member.clone(), entry.state)).collect();
        GroupInfo { name: name.into(), port, options, phase, change, active, members }
    }
}

/// All groups. One exists while it has a member, a reservation or a watcher.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Groups(BTreeMap<String, Group>);

impl Groups {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Groups, RowError> {
        let mut groups = Groups::default();
        table::read_all::<Group, K>(kv, GROUP, |k, group| {
            let name = str::from_utf8(k.rest()).ok().filter(|name| name.len() <= NAME_MAX)?;
            groups.0.insert(name.into(), group);
            Some(())
        })?;
        Ok(groups)
    }

    pub fn get(&self, name: &str) -> Option<GroupInfo> {
        self.0.get(name).map(|group| group.describe(name))
    }

    /// Returns the groups whose names sort after `name`.
    pub fn after(&self, name: &str) -> impl Iterator<Item = GroupInfo> {
        self.0.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(name, group)| group.describe(name))
    }

    pub fn phases(&self) -> impl ExactSizeIterator<Item = Phase> {
        self.0.values().map(|group| group.phase)
    }

    /// Returns the node of every member of every group.
    pub fn member_hosts(&self) -> impl Iterator<Item = HostId> {
        self.0.values().flat_map(|g| &g.entries).filter(|entry| entry.has_started()).map(|e| e.member.owner.host)
    }

    pub(super) fn memberships_on(&self, host: HostId) -> usize {
        self.member_hosts().filter(|other| *other == host).count()
    }

    pub(super) fn has_members_on(&self, host: HostId) -> bool {
        self.member_hosts().any(|other| other == host)
    }

    /// Whether the node has a member other than a snapshot server, which its successor fences by itself.
    pub(super) fn has_member_to_fence_on(&self, host: HostId) -> bool {
        let is_store_id = |id: &str| id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let groups =
            self.0.iter().filter(|(name, _)| !name.strip_prefix(SNAPSHOT_GROUP_PREFIX).is_some_and(is_store_id));
        groups.flat_map(|(_, group)| &group.entries).any(|entry| entry.member.owner.host == host && entry.has_started())
    }

    pub(super) fn pids_on(&self, host: HostId) -> impl Iterator<Item = u32> {
        let entries = self.0.values().flat_map(|group| &group.entries);
        entries
            .filter(move |entry| entry.member.owner.host == host && entry.has_started())
            .map(|entry| entry.member.pid)
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = Owner> {
        self.0.values().flat_map(|group| &group.entries).map(|entry| entry.member.owner)
    }

    pub(super) fn port_on(&self, name: &str, host: HostId) -> Result<u16, Refusal> {
        let group = self.0.get(name).ok_or(Refusal::NoGroup)?;
        let is_bound = |state| matches!(state, MemberState::Joining | MemberState::Ready | MemberState::Awaited);
        let is_served = group.entries.iter().any(|entry| entry.member.owner.host == host && is_bound(entry.state));
        group.port.filter(|_| is_served).ok_or(Refusal::NotServed)
    }

    pub(super) fn apply<K: Kv>(
        &mut self,
        kv: &mut K,
        caller: &Caller<'_>,
        op: &GroupOp,
        rules: CoordinationRules,
        out: &mut Output,
    ) -> Result<Reply, Refusal> {
        let (name, mut reply) = (op.group(), Reply::Done);
        let existing = self.0.get_mut(name).ok_or(Refusal::NotMember);
        match *op {
            GroupOp::Reserve { options, .. } => reply = self.add(kv, caller, name, Some(options))?,
            GroupOp::Watch { .. } => reply = self.add(kv, caller, name, None)?,
            GroupOp::Join { is_candidate, .. } => {
                let group = existing?;
                let entry = group.entry(caller.owner)?;
                if entry.state != MemberState::Reserved {
                    return Err(Refusal::AlreadyMember);
                }
                (entry.state, entry.is_candidate) = (MemberState::Joining, is_candidate);
                group.begin_change(name, out);
            }
            GroupOp::Leave { .. } => {
                let group = existing?;
                group.entry(caller.owner)?;
                group.depart(name, caller.owner, false, out);
            }
            GroupOp::Stopped { change, .. } => existing?.confirm(caller.owner, Phase::Stopping, change)?,
            GroupOp::Started { change, .. } => existing?.confirm(caller.owner, Phase::Starting, change)?,
            GroupOp::Resolve { .. } => return Ok(reply),
        }
        self.advance_and_store(kv, name, rules, out);
        Ok(reply)
    }

    /// Adds a reservation, or without `options` a watcher.
    fn add<K: Kv>(
        &mut self,
        kv: &mut K,
        caller: &Caller<'_>,
        name: &str,
        options: Option<GroupOptions>,
    ) -> Result<Reply, Refusal> {
        if !(1..=NAME_MAX).contains(&name.len()) {
            return Err(Refusal::Name(NAME_MAX as u32));
        }
        let mut group = match self.0.get(name) {
            Some(group) => group.clone(),
            None if self.0.len() >= GROUPS_MAX => return Err(Limit::Groups.into()),
            None if caller.is_memory_full => return Err(Limit::Memory.into()),
            None => Group::default(),
        };
        if group.entry(caller.owner).is_ok() {
            return Err(Refusal::AlreadyMember);
        } else if group.entries.len() >= MEMBERS_MAX {
            return Err(Limit::Members.into());
        }
        let (mut state, mut reply) = (MemberState::Watching, Reply::Done);
        if let Some(options) = options {
            let mut members = group.entries.iter().filter(|entry| entry.state != MemberState::Watching);
            if options != group.options && members.clone().next().is_some() {
                return Err(Refusal::Options(group.options));
            }
            if let Some(other) = members.find(|e| options.one_per_node && e.member.owner.host == caller.owner.host) {
                return Err(Refusal::NodeTaken { pid: other.member.pid });
            }
            let port = group.port.map_or_else(|| self.allocate_port(kv, caller.ports), Ok)?;
            (group.options, group.port, state) = (options, Some(port), MemberState::Reserved);
            reply = Reply::Reserved { port, addresses: caller.node.addresses.clone() };
        }
        let member = Member { owner: caller.owner, node: caller.node.name.clone(), pid: caller.pid };
        group.entries.push(Entry { member, state, is_candidate: false });
        self.0.insert(name.into(), group);
        Ok(reply)
    }

    /// Uses the range in rotation, so that a group whose port is taken on some host gets another when it is recreated.
    fn allocate_port<K: Kv>(&self, kv: &mut K, ports: &RangeInclusive<u16>) -> Result<u16, Limit> {
        let used: BTreeSet<u16> = self.0.values().filter_map(|group| group.port).collect();
        let last = table::counter(kv, system::LAST_GROUP_PORT, 0);
        let later = ports.clone().filter(|port| u64::from(*port) > last);
        let port = later.chain(ports.clone()).find(|port| *port > 0 && !used.contains(port)).ok_or(Limit::Ports)?;
        table::set_counter(kv, system::LAST_GROUP_PORT, port.into());
        Ok(port)
    }

    /// Stops the groups of a node that is about to be fenced. They start again when its members are removed.
    pub(super) fn suspend<K: Kv>(&mut self, kv: &mut K, host: HostId, rules: CoordinationRules, out: &mut Output) {
        for name in self.names_with(|owner| owner.host == host) {
            let Some(group) = self.0.get_mut(&name) else { continue };
            group.entries.retain(|entry| entry.member.owner.host != host || entry.has_started());
            let members = group.entries.iter_mut().filter(|entry| entry.member.owner.host == host);
            if members.map(|entry| entry.state = MemberState::Failed).count() > 0 {
                group.begin_change(&name, out);
            }
            self.advance_and_store(kv, &name, rules, out);
        }
    }

    /// Removes programs from all groups, as failed.
    pub(super) fn remove<K: Kv>(
        &mut self,
        kv: &mut K,
        is_gone: impl Fn(Owner) -> bool,
        rules: CoordinationRules,
        out: &mut Output,
    ) {
        for name in self.names_with(&is_gone) {
            let Some(group) = self.0.get_mut(&name) else { continue };
            let gone: Vec<Owner> = group.entries.iter().map(|e| e.member.owner).filter(|o| is_gone(*o)).collect();
            gone.into_iter().for_each(|owner| group.depart(&name, owner, true, out));
            self.advance_and_store(kv, &name, rules, out);
        }
    }

    fn names_with(&self, is_wanted: impl Fn(Owner) -> bool) -> Vec<String> {
        let has_one = |group: &Group| group.entries.iter().any(|entry| is_wanted(entry.member.owner));
        self.0.iter().filter(|(_, group)| has_one(group)).map(|(name, _)| name.clone()).collect()
    }

    fn advance_and_store<K: Kv>(&mut self, kv: &mut K, name: &str, rules: CoordinationRules, out: &mut Output) {
        let Some(group) = self.0.get_mut(name) else { return };
        group.advance(kv, name, rules, out);
        group.port.take_if(|_| group.entries.iter().all(|entry| entry.state == MemberState::Watching));
        let key = KeyBuf::table(GROUP).raw(name.as_bytes());
        if group.entries.is_empty() {
            kv.delete(&key);
            self.0.remove(name);
        } else {
            table::put(kv, &key, group);
        }
    }
}
