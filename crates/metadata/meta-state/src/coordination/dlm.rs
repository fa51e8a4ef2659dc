//! The lock manager. Each resource is one row with its value block and its locks, and each lock has a row under its owner
//! that names the resource. Only counts are kept in memory besides.

mod deadlock;
mod resource;
mod spaces;

use super::nodes::Nodes;
use super::{CoordinationRules, Output, allocate};
use crate::events::messages;
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, OWNED_LOCK, RESOURCE, Row, RowError, prefix_end, system};
use resource::{Lock, Notices, Resource};
use serde::{Deserialize, Serialize};
use spaces::Spaces;
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::locks::{
    DEFAULT_VALUE_LEN, Flags, LockId, LockOp, Mode, NAME_MAX, PROGRAM_LOCKS_MAX, RESOURCE_LOCKS_MAX,
    RESOURCE_VALUE_BYTES_MAX, SpaceId, ValueUpdate,
};
use wire::coordination::query::{LockInfo, ResourceInfo, SpaceInfo};
use wire::coordination::{HostId, Limit, Notice, Owner, ProgramId, Refusal, Reply};

/// The program of orphan locks. An orphan in NL blocks nothing, and belongs to node 0.
pub(super) const ORPHAN: ProgramId = ProgramId(0);

#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub owner: Owner,
    pub pid: u32,
    pub number: u64,
    pub is_memory_full: bool,
}

/// Whose locks are released.
#[derive(Clone, Copy)]
pub(super) enum Departed {
    Program(Owner),
    Node(HostId),
}

impl Departed {
    fn includes(self, other: Owner) -> bool {
        match self {
            Departed::Program(owner) => owner == other,
            Departed::Node(host) => host == other.host,
        }
    }

    /// Returns the start of its keys in a table that is ordered by owner.
    fn prefix(self, table: u8) -> KeyBuf {
        match self {
            Departed::Program(owner) => KeyBuf::table(table).u32(owner.host.0).u32(owner.program.0),
            Departed::Node(host) => KeyBuf::table(table).u32(host.0),
        }
    }
}

/// Identifies a resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct Place {
    space: SpaceId,
    name: String,
}
impl Row for Place {}

impl Place {
    fn new(space: SpaceId, name: &str) -> Result<Place, Refusal> {
        let is_valid = (1..=NAME_MAX).contains(&name.len());
        is_valid.then(|| Place { space, name: name.into() }).ok_or(Refusal::Name(NAME_MAX as u32))
    }

    fn from_key(mut key: KeyReader<'_>) -> Option<Place> {
        Place::new(SpaceId(key.u32()?), str::from_utf8(key.rest()).ok()?).ok()
    }

    fn key(&self) -> KeyBuf {
        KeyBuf::table(RESOURCE).u32(self.space.0).raw(self.name.as_bytes())
    }
}

fn owned_key(owner: Owner, id: LockId) -> KeyBuf {
    Departed::Program(owner).prefix(OWNED_LOCK).u64(id.0)
}

fn place_of<K: Kv>(kv: &K, owner: Owner, id: LockId) -> Option<Place> {
    table::get(kv, &owned_key(owner, id))
}

fn load<K: Kv>(kv: &K, place: &Place) -> Resource {
    table::get(kv, &place.key()).unwrap_or_default()
}

/// A resource that is being changed. Dropping it discards the changes.
struct Edit {
    place: Place,
    resource: Resource,
    /// The numbers of its locks and of its waiting locks before the change.
    before: (u64, u64),
    notices: Notices,
}

impl Edit {
    fn new<K: Kv>(kv: &K, place: Place) -> Edit {
        let resource = load(kv, &place);
        Edit { before: (resource.locks.len() as u64, resource.waiting() as u64), place, resource, notices: vec![] }
    }

    /// Starts with the resource of a lock, and returns the lock's position too.
    fn of_lock<K: Kv>(kv: &K, owner: Owner, id: LockId) -> Result<(Edit, usize), Refusal> {
        let edit = Edit::new(kv, place_of(kv, owner, id).ok_or(Refusal::NoLock)?);
        let position = edit.resource.position(owner, id).ok_or(Refusal::NoLock)?;
        Ok((edit, position))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Dlm {
    spaces: Spaces,
    /// The number of locks of each owner that has any.
    counts: BTreeMap<Owner, u32>,
    /// The waiting requests with [`Flags::BLOCKS_PROGRAM`].
    blocking: BTreeSet<(Owner, LockId)>,
}

impl Dlm {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Dlm, RowError> {
        let mut dlm = Dlm { spaces: Spaces::open(kv)?, ..Dlm::default() };
        table::read_all::<Resource, K>(kv, RESOURCE, |k, resource| {
            let space = dlm.spaces.by_id.get_mut(&Place::from_key(k)?.space)?;
            space.resources += u64::from(!resource.locks.is_empty());
            space.locks += resource.locks.len() as u64;
            space.waiting += resource.waiting() as u64;
            for lock in resource.locks {
                *dlm.counts.entry(lock.owner).or_default() += 1;
                let is_blocking = lock.requested.is_some() && lock.flags.has(Flags::BLOCKS_PROGRAM);
                dlm.blocking.extend(is_blocking.then_some((lock.owner, lock.id)));
            }
            Some(())
        })?;
        table::read_all::<Place, K>(kv, OWNED_LOCK, |mut k, place| {
            Place::new(place.space, &place.name).ok().and(k.u64()).and(k.u64()).and(k.end(()))
        })?;
        Ok(dlm)
    }

    /// Returns the lockspaces in order of their names.
    pub fn spaces(&self) -> impl Iterator<Item = &SpaceInfo> {
        self.spaces.by_name.values().filter_map(|id| self.spaces.by_id.get(id))
    }

    pub fn space_id(&self, name: &str) -> Option<SpaceId> {
        self.spaces.by_name.get(name).copied()
    }

    /// Returns a lockspace's resources whose names are not below `first`.
    pub fn resources<'a, K: Kv>(
        kv: &'a K,
        nodes: &'a Nodes,
        space: SpaceId,
        first: &str,
    ) -> impl Iterator<Item = ResourceInfo> + use<'a, K> {
        let prefix = || KeyBuf::table(RESOURCE).u32(space.0);
        let first = prefix().raw(&first.as_bytes()[..first.len().min(NAME_MAX + 1)]);
        let describe = |lock: &Lock| LockInfo {
            node: nodes.get(lock.owner.host).map(|node| node.identity.name.clone()),
            pid: (lock.owner.program != ORPHAN).then_some(lock.pid),
            granted: lock.granted,
            requested: lock.requested,
            is_persistent: lock.flags.has(Flags::PERSISTENT),
        };
        kv.range(&first, prefix_end(&prefix()).as_deref()).filter_map(move |(key, value)| {
            let Resource { value, mut locks } = table::decode(&key, &value).ok()?;
            locks.sort_by_key(|lock| (lock.requested.is_some(), lock.granted.is_none()));
            let name = Place::from_key(KeyReader::new(&key))?.name;
            Some(ResourceInfo { name, value, locks: locks.iter().map(describe).collect() })
        })
    }

    fn counts_on(&self, host: HostId) -> impl Iterator<Item = (&Owner, &u32)> {
        self.counts.range(Owner { host, program: ORPHAN }..=Owner { host, program: ProgramId(u32::MAX) })
    }

    pub fn locks_on(&self, host: HostId) -> u64 {
        self.counts_on(host).map(|(_, count)| u64::from(*count)).sum()
    }

    /// Returns the lockspace, the process and the granted mode of each lock of a node. An orphan has no process.
    pub(super) fn locks_of<K: Kv>(
        &self,
        kv: &K,
        host: HostId,
    ) -> impl Iterator<Item = (SpaceId, Option<u32>, Option<Mode>)> {
        let places: BTreeSet<Place> =
            table::scan::<Place, K>(kv, &Departed::Node(host).prefix(OWNED_LOCK)).map(|(_, place)| place).collect();
        places.into_iter().flat_map(move |place| {
            let own = load(kv, &place).locks.into_iter().filter(move |lock| lock.owner.host == host);
            own.map(move |lock| (place.space, (lock.owner.program != ORPHAN).then_some(lock.pid), lock.granted))
        })
    }

    pub(super) fn has_programs_on(&self, host: HostId) -> bool {
        self.counts_on(host).any(|(owner, _)| owner.program != ORPHAN)
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = Owner> {
        self.counts.keys().copied()
    }

    pub(super) fn apply<K: Kv>(
        &mut self,
        kv: &mut K,
        caller: Caller,
        op: &LockOp,
        rules: CoordinationRules,
        out: &mut Output,
    ) -> Result<Reply, Refusal> {
        let owner = caller.owner;
        let (edit, reply) = match *op {
            LockOp::OpenSpace { ref name, value_len } => return self.spaces.join(kv, owner, name, value_len),
            LockOp::CloseSpace(space) => return self.spaces.leave(kv, owner, space),
            LockOp::Lock { flags, .. } | LockOp::Convert { flags, .. } if !flags.are_known() => {
                return Err(Refusal::Flags);
            }
            LockOp::Lock { space, ref name, mode, flags } => {
                let (id, mut edit) = (LockId(caller.number), Edit::new(kv, Place::new(space, name)?));
                self.check_new_lock(kv, caller, &edit)?;
                let lock = Lock::new(owner, id, caller.pid, flags);
                let result = match flags.has(Flags::ADOPT) {
                    true => self.adopt(kv, &mut edit.resource, lock, mode),
                    false => edit.resource.request(lock, mode, rules),
                };
                let reply = self.review(kv, &edit, (owner, id), (mode, flags), result, rules, out)?;
                self.own(kv, owner, id, &edit.place);
                (edit, reply)
            }
            LockOp::Convert { lock: id, mode, flags, ref update } => {
                let (mut edit, position) = Edit::of_lock(kv, owner, id)?;
                self.check_update(caller, &edit, update)?;
                let result = edit.resource.convert(position, (mode, flags), update, rules);
                let reply = self.review(kv, &edit, (owner, id), (mode, flags), result, rules, out)?;
                (edit, reply)
            }
            LockOp::Unlock { lock: id, ref update, force } => {
                let (mut edit, position) = Edit::of_lock(kv, owner, id)?;
                self.check_update(caller, &edit, update)?;
                let mut lock = edit.resource.unlock(position, update);
                if lock.requested.is_some() {
                    force.then_some(()).ok_or(Refusal::Busy)?;
                    edit.notices.push(lock.cancel());
                }
                self.disown(kv, &lock);
                (edit, Reply::Done)
            }
            LockOp::Cancel(id) => {
                let (mut edit, position) = Edit::of_lock(kv, owner, id)?;
                let lock = &mut edit.resource.locks[position];
                lock.requested.ok_or(Refusal::NotWaiting)?;
                edit.notices.push(lock.cancel());
                if lock.granted.is_none() {
                    self.disown(kv, &edit.resource.locks.remove(position));
                }
                (edit, Reply::Done)
            }
        };
        self.commit(kv, edit, rules, out);
        Ok(reply)
    }

    fn check_new_lock<K: Kv>(&self, kv: &K, caller: Caller, edit: &Edit) -> Result<(), Refusal> {
        if !Spaces::is_open(kv, caller.owner, edit.place.space) {
            Err(Refusal::NoSpace)
        } else if kv.get(&owned_key(caller.owner, LockId(caller.number))).is_some() {
            Err(Refusal::Busy)
        } else if self.counts.get(&caller.owner).is_some_and(|count| *count >= PROGRAM_LOCKS_MAX) {
            Err(Limit::ProgramLocks.into())
        } else if edit.resource.locks.len() >= RESOURCE_LOCKS_MAX
            || edit.resource.locks.len() * self.value_len(&edit.place) as usize >= RESOURCE_VALUE_BYTES_MAX
        {
            Err(Limit::ResourceLocks.into())
        } else if caller.is_memory_full && edit.resource.locks.is_empty() {
            Err(Limit::Memory.into())
        } else {
            Ok(())
        }
    }

    fn value_len(&self, place: &Place) -> u32 {
        self.spaces.by_id.get(&place.space).map_or(0, |space| space.value_len)
    }

    fn check_update(&self, caller: Caller, edit: &Edit, update: &ValueUpdate) -> Result<(), Refusal> {
        let (len, present) = (self.value_len(&edit.place), edit.resource.value.bytes.len());
        match update {
            ValueUpdate::Set(bytes) if bytes.len() > len as usize => Err(Refusal::ValueLength(len)),
            ValueUpdate::Set(bytes)
                if caller.is_memory_full && bytes.len() > present.max(DEFAULT_VALUE_LEN as usize) =>
            {
                Err(Limit::Memory.into())
            }
            _ => Ok(()),
        }
    }

    fn adopt<K: Kv>(
        &mut self,
        kv: &mut K,
        resource: &mut Resource,
        mut lock: Lock,
        mode: Mode,
    ) -> Result<Reply, Refusal> {
        let is_orphan = |other: &Lock| other.owner.program == ORPHAN;
        let Some(position) = resource.locks.iter().position(|l| is_orphan(l) && l.granted == Some(mode)) else {
            return Err(if resource.locks.iter().any(is_orphan) { Refusal::OrphanMode } else { Refusal::NoOrphan });
        };
        let grant = lock.grant(mode, &resource.value);
        self.disown(kv, &std::mem::replace(&mut resource.locks[position], lock));
        Ok(Reply::Granted(grant))
    }

    /// Handles what the result of a request means beyond its resource.
    fn review<K: Kv>(
        &mut self,
        kv: &mut K,
        edit: &Edit,
        wait: (Owner, LockId),
        (mode, flags): (Mode, Flags),
        mut result: Result<Reply, Refusal>,
        rules: CoordinationRules,
        out: &mut Output,
    ) -> Result<Reply, Refusal> {
        if result == Ok(Reply::Queued) {
            self.blocking.extend(flags.has(Flags::BLOCKS_PROGRAM).then_some(wait));
            // Nothing depends on a request at the end of the queue, unless its program is blocked with other locks.
            let is_last = edit.resource.queue().last().copied() == edit.resource.position(wait.0, wait.1);
            let is_needed = !is_last || flags.has(Flags::BLOCKS_PROGRAM) && self.counts.contains_key(&wait.0);
            let may_close = is_needed && !self.blocking.is_empty() && rules.lock_cycles_refused;
            if may_close && deadlock::closes_cycle(kv, &self.blocking, wait, (&edit.place, &edit.resource)) {
                self.blocking.remove(&wait);
                result = Err(Refusal::Deadlock);
            }
        }
        if result == Err(Refusal::Deadlock) {
            out.changes.incidents.push(messages::lock_deadlock(mode, &edit.place.name, self.space_name(&edit.place)));
        } else if result == Err(Refusal::WouldBlock) && flags.has(Flags::NOTIFY_HOLDERS) {
            let mut unchanged = Edit::new(kv, edit.place.clone());
            unchanged.resource.notify_holders(wait, mode, &mut unchanged.notices);
            self.commit(kv, unchanged, rules, out);
        }
        result
    }

    fn space_name(&self, place: &Place) -> &str {
        self.spaces.by_id.get(&place.space).map_or("", |space| &space.name)
    }

    fn own<K: Kv>(&mut self, kv: &mut K, owner: Owner, id: LockId, place: &Place) {
        table::put(kv, &owned_key(owner, id), place);
        *self.counts.entry(owner).or_default() += 1;
    }

    fn disown<K: Kv>(&mut self, kv: &mut K, lock: &Lock) {
        kv.delete(&owned_key(lock.owner, lock.id));
        self.blocking.remove(&(lock.owner, lock.id));
        match self.counts.get_mut(&lock.owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(&lock.owner),
        }
    }

    /// Serves the resource's queues and stores it. It is removed, with its value block, once it has no locks.
    fn commit<K: Kv>(&mut self, kv: &mut K, edit: Edit, rules: CoordinationRules, out: &mut Output) {
        let Edit { place, mut resource, before: (locks, waiting), mut notices } = edit;
        resource.serve_queues(rules, &mut notices);
        for (owner, notice) in &notices {
            if let Notice::Completed { lock, .. } = notice {
                self.blocking.remove(&(*owner, *lock));
            }
        }
        out.notices.append(&mut notices);
        match resource.locks.is_empty() {
            true => _ = kv.delete(&place.key()),
            false => table::put(kv, &place.key(), &resource),
        }
        self.spaces.update(kv, place.space, |space| {
            space.resources = space.resources + u64::from(!resource.locks.is_empty()) - u64::from(locks > 0);
            space.locks = space.locks + resource.locks.len() as u64 - locks;
            space.waiting = space.waiting + resource.waiting() as u64 - waiting;
        });
    }

    /// Releases locks on up to `budget` resources. Returns true, and closes the lockspaces, once none is left.
    ///
    /// A persistent lock becomes an orphan. That of a fenced node is lowered to NL, which keeps the value block.
    pub(super) fn release<K: Kv>(
        &mut self,
        kv: &mut K,
        departed: Departed,
        budget: &mut usize,
        rules: CoordinationRules,
        out: &mut Output,
    ) -> bool {
        loop {
            let first = table::scan::<Place, K>(kv, &departed.prefix(OWNED_LOCK)).next();
            let Some((key, place)) = first.map(|(key, place)| (key.into_owned(), place)) else { break };
            let Some(rest) = budget.checked_sub(1) else { return false };
            *budget = rest;
            kv.delete(&key);
            let mut edit = Edit::new(kv, place);
            let locks: Vec<Lock> = edit.resource.locks.extract_if(.., |lock| departed.includes(lock.owner)).collect();
            for lock in locks {
                self.disown(kv, &lock);
                let kept = lock.granted.filter(|_| lock.flags.has(Flags::PERSISTENT));
                let kept = kept.map(|mode| if matches!(departed, Departed::Node(_)) { Mode::Nl } else { mode });
                if lock.granted.is_some_and(Mode::is_writer) && kept != lock.granted && rules.dead_writers_invalidate {
                    self.invalidate(&mut edit, out);
                }
                if let Some(mode) = kept {
                    let host = if mode == Mode::Nl { HostId(0) } else { lock.owner.host };
                    let (owner, id) = (Owner { host, program: ORPHAN }, LockId(allocate(kv, system::NEXT_ORPHAN)));
                    let mut orphan = Lock::new(owner, id, 0, Flags::PERSISTENT);
                    orphan.granted = Some(mode);
                    edit.resource.locks.push(orphan);
                    self.own(kv, owner, id, &edit.place);
                }
            }
            self.commit(kv, edit, rules, out);
        }
        self.close_spaces(kv, departed);
        true
    }

    fn invalidate(&self, edit: &mut Edit, out: &mut Output) {
        // A value that was never stored is not worth an event.
        if !std::mem::replace(&mut edit.resource.value.is_invalid, true) && edit.resource.value.sequence > 0 {
            out.changes.incidents.push(messages::value_invalidated(&edit.place.name, self.space_name(&edit.place)));
        }
    }

    pub(super) fn close_spaces<K: Kv>(&mut self, kv: &mut K, departed: Departed) {
        self.spaces.leave_all(kv, departed);
    }

    /// Releases the orphans on a resource.
    pub(super) fn purge<K: Kv>(
        &mut self,
        kv: &mut K,
        space: SpaceId,
        name: &str,
        rules: CoordinationRules,
        out: &mut Output,
    ) {
        let Ok(place) = Place::new(space, name) else { return };
        let mut edit = Edit::new(kv, place);
        for orphan in edit.resource.locks.extract_if(.., |lock| lock.owner.program == ORPHAN).collect::<Vec<_>>() {
            self.disown(kv, &orphan);
            if orphan.granted.is_some_and(Mode::is_writer) {
                self.invalidate(&mut edit, out);
            }
        }
        self.commit(kv, edit, rules, out);
    }

    /// Marks every value block as invalid, because restored metadata may lack later values.
    pub(super) fn invalidate_all<K: Kv>(&mut self, kv: &mut K) {
        let all: Vec<_> = table::scan::<Resource, K>(kv, &[RESOURCE]).map(|(k, row)| (k.into_owned(), row)).collect();
        for (key, mut resource) in all {
            resource.value.is_invalid = true;
            table::put(kv, &key, &resource);
        }
    }

    /// Checks that granted locks are compatible, and that the two tables name the same locks.
    pub(super) fn check<K: Kv>(&self, kv: &K) -> Result<(), String> {
        for (key, resource) in table::scan::<Resource, K>(kv, &[RESOURCE]) {
            let place = Place::from_key(KeyReader::new(&key));
            let mut modes: Vec<Mode> = resource.locks.iter().filter_map(|lock| lock.granted).collect();
            modes.sort_unstable();
            if modes.split_last().is_some_and(|(highest, rest)| rest.iter().any(|mode| !mode.is_compatible(*highest))) {
                return Err(format!("{place:?} has incompatible locks {modes:?}"));
            }
            if resource.locks.is_empty() || resource.locks.iter().any(|l| place_of(kv, l.owner, l.id) != place) {
                return Err(format!("{place:?} has no lock, or one that its owner does not list"));
            }
        }
        let listed = table::scan::<Place, K>(kv, &[OWNED_LOCK]).count() as u64;
        match listed == self.spaces().map(|space| space.locks).sum::<u64>() {
            true => Ok(()),
            false => Err("an owner lists a lock that does not exist".into()),
        }
    }
}
