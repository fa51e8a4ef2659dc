//! Inspects the simulated processes directly, bypassing the protocol, to find the latest committed views and the state
//! of each replica.

use super::application::file_name;
use super::corruption::Corruption;
use super::servers::{ChunkActor, MetaActor};
use super::{METADATA_SERVERS, SharedRoster};
use crate::actor::{HostId, Role, SlotId};
use crate::block;
use crate::world::World;
use bytes::Bytes;
use meta_state::{AdminState, ROOT, StripeRecord};
use std::collections::{BTreeMap, BTreeSet};
use types::{BLOCK, ChunkId, CsId, Durability, InodeId, Member, Seq};
use wire::names::{MetaOp, MetaOutcome};

/// A chunk as recorded by the metadata cluster.
#[derive(Clone, Debug)]
pub struct Chunk {
    pub(super) id: ChunkId,
    /// The number of its file, if that is a workload file.
    pub file: Option<u32>,
    /// Its inode.
    pub ino: InodeId,
    /// Its index within the file.
    pub index: u32,
    /// Minimum number of members needed to acknowledge a write.
    pub min: u8,
    /// Its writes are durable when they are acknowledged.
    pub is_sync: bool,
    /// Members of its view.
    pub members: Vec<Member>,
}

/// The most recently observed state of the cluster.
#[derive(Default)]
pub struct Survey {
    applied: u64,
    chunks: Vec<Chunk>,
    pub(super) stripes: Vec<(ChunkId, StripeRecord)>,
    /// Slots of chunk servers.
    servers: Vec<SlotId>,
    /// The server id in each slot.
    pub(super) roster: SharedRoster,
    /// Chunk servers that are being drained.
    pub(super) leaving: Vec<CsId>,
    /// Whether each member was clean when its server was last observed.
    clean: BTreeMap<(u32, ChunkId), bool>,
    /// Each member's last record when its server was last observed.
    last: BTreeMap<(u32, ChunkId), Seq>,
    /// Slots whose host lost power since their server was last seen.
    lost_power: BTreeSet<SlotId>,
    /// Slots whose disk has unrepaired corruption.
    pub(super) corrupted: BTreeMap<SlotId, Corruption>,
}

impl Survey {
    /// Returns the chunks of the workload's files.
    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }
    /// Returns the slot of a member's server.
    pub fn slot(&self, m: Member) -> Option<SlotId> {
        self.slot_of(m.cs)
    }
    pub(super) fn slot_of(&self, cs: CsId) -> Option<SlotId> {
        let at = self.roster.borrow().ids.iter().position(|other| *other == cs)?;
        self.servers.get(at).copied()
    }
    /// Returns true if the server's disk has failed permanently, or was wiped.
    pub(super) fn is_gone(&self, world: &World, cs: CsId) -> bool {
        self.slot_of(cs).is_some_and(|slot| world.slot(slot).disk_failed)
            || self.roster.borrow().wiped.iter().any(|(wiped, _)| *wiped == cs)
    }

    /// Updates the survey. Servers that are down keep their last observed state.
    pub fn refresh(&mut self, world: &mut World, files: u32) {
        self.servers = world.slots_of(Role::Cs);
        for at in std::mem::take(&mut self.roster.borrow_mut().renewed) {
            self.lost_power.remove(&self.servers[at]);
            self.corrupted.remove(&self.servers[at]);
        }
        let ids = self.roster.borrow().ids.clone();
        for slot in world.slots_of(Role::Mds) {
            let Some(m) = world.node::<MetaActor>(slot) else { continue };
            let state = m.0.state();
            let applied = state.position().index;
            if applied < self.applied {
                continue;
            }
            self.applied = applied;
            self.chunks.clear();
            let stripes = state.stripes().from((InodeId::NONE, 0));
            self.stripes = stripes.filter_map(|(_, id)| Some((id, state.stripe(id)?))).collect();
            self.leaving = ids.iter().copied().filter(|cs| state.admin_state(*cs) == AdminState::Releasing).collect();
            let named = (0..files).filter_map(|file| {
                match state.query(&MetaOp::Lookup { parent: ROOT, name: file_name(file) }) {
                    Ok(MetaOutcome::Attr { attr, .. }) => Some((Some(file), attr.ino)),
                    _ => None,
                }
            });
            let retained = state.file_snapshots().after(InodeId::NONE).filter(|(_, file)| file.is_removed);
            for (file, ino) in named.chain(retained.map(|(ino, _)| (None, ino))) {
                let is_sync = state.inode(ino).is_some_and(|inode| inode.layout.durability == Durability::Sync);
                for (index, id, record) in state.all_chunks(ino) {
                    let (min, members) = (record.min, record.view.members.clone());
                    self.chunks.push(Chunk { id, file, ino, index, min, is_sync, members });
                }
            }
        }
        for (i, slot) in self.servers.clone().into_iter().enumerate() {
            let Some(s) = world.node::<ChunkActor>(slot) else { continue };
            for c in &self.chunks {
                for m in c.members.iter().filter(|m| ids.get(i) == Some(&m.cs)) {
                    let clean = match s.0.replica(c.id) {
                        // A fully resynced member of a committed view learns of its membership only from the next
                        // request that names it as a member.
                        Some(stored) => {
                            stored.replica == m.replica() && !stored.unclean && stored.joining.is_none_or(|j| j.copied)
                        }
                        // A missing replica has simply not been written yet, unless the host lost power. In that case
                        // it may have been lost entirely, and the server reports it so until it is recreated.
                        None => !self.lost_power.contains(&slot) && c.id > s.0.store().server().absent_mark,
                    };
                    self.clean.insert((m.cs.0, c.id), clean);
                    self.last.insert((m.cs.0, c.id), s.0.replica(c.id).map_or(Seq(0), |stored| stored.last));
                }
            }
            if s.0.is_ready() {
                self.lost_power.remove(&slot);
            }
        }
        self.prune_repaired(world);
    }
    /// Returns true if the server held a clean replica of the chunk when last observed.
    pub(super) fn has_clean_replica(&self, chunk: ChunkId, m: Member) -> bool {
        self.clean.get(&(m.cs.0, chunk)) == Some(&true)
    }

    /// Records that these hosts lose power. Their replicas count as unhealthy until they are observed again.
    pub fn record_power_loss(&mut self, world: &World, hosts: &[HostId]) {
        let dark = self.servers.iter().filter(|s| hosts.contains(&world.slot(**s).host));
        self.lost_power.extend(dark.copied().collect::<Vec<_>>());
    }

    /// Returns true if the member's server is running.
    pub fn is_running(&self, world: &World, m: Member) -> bool {
        self.slot(m).is_some_and(|s| world.is_up(s))
    }
    /// Returns true if this member would still hold all acknowledged writes after `hosts` lost power.
    pub fn is_healthy(&self, world: &World, chunk: &Chunk, m: Member, hosts: &[HostId]) -> bool {
        let Some(slot) = self.slot(m) else { return false };
        let s = world.slot(slot);
        let known = self.clean.get(&(m.cs.0, chunk.id)).copied().unwrap_or(false);
        known
            && !self.corrupted.contains_key(&slot)
            && !s.disk_failed
            && !hosts.contains(&s.host)
            && (world.is_up(slot) || !self.lost_power.contains(&slot))
    }
    /// Returns true if the member is healthy and has every record that any other member has. A lagging member is not
    /// enough, because the writer may drop it as unresponsive and acknowledge writes without it.
    pub fn is_up_to_date(&self, world: &World, chunk: &Chunk, m: Member, hosts: &[HostId]) -> bool {
        let last = |m: &Member| self.last.get(&(m.cs.0, chunk.id)).copied();
        self.is_healthy(world, chunk, m, hosts) && chunk.members.iter().all(|o| last(o) <= last(&m))
    }

    /// Checks that no repair or cleanup is outstanding.
    pub fn settled(&self, world: &mut World, clients: u64) -> Result<(), String> {
        let mut leader = None;
        for slot in world.slots_of(Role::Mds) {
            if let Some(m) = world.node::<MetaActor>(slot)
                && m.0.is_leader()
            {
                leader = Some(slot);
            }
        }
        let m = leader.and_then(|l| world.node::<MetaActor>(l)).ok_or("there is no metadata leader")?;
        if m.0.tasks_in_progress() > 0 {
            return Err(format!("{} takeovers and joins are in progress", m.0.tasks_in_progress()));
        }
        if let Some(slot) = self.corrupted.keys().next() {
            return Err(format!("the corruption on the disk of {} is not repaired", world.slot(*slot).name));
        }
        let m = leader.and_then(|l| world.node::<MetaActor>(l)).ok_or("there is no metadata leader")?;
        let counts = m.0.state().counts();
        if counts.degraded > 0 || counts.joining > 0 {
            return Err(format!(
                "{} chunks are under-replicated and {} joins are in progress",
                counts.degraded, counts.joining
            ));
        }
        if let Some((id, _)) = m.0.state().members().find(|(_, member)| member.leaving) {
            return Err(format!("metadata server {id} has not left"));
        }
        if let Some(c) = m.0.state().surplus().next() {
            return Err(format!("chunk {c} is over-replicated"));
        }
        let gone = |slot: &SlotId| world.slot(*slot).disk_failed;
        let mut away: Vec<CsId> =
            self.servers.iter().zip(&self.roster.borrow().ids).filter(|(s, _)| gone(s)).map(|x| *x.1).collect();
        away.extend(self.roster.borrow().wiped.iter().map(|(cs, _)| *cs));
        let m = leader.and_then(|l| world.node::<MetaActor>(l)).ok_or("there is no metadata leader")?;
        for (cs, why) in away
            .iter()
            .map(|cs| (cs, "has failed permanently"))
            .chain(self.leaving.iter().map(|cs| (cs, "is being drained")))
        {
            let replicas = m.0.state().replicas_on(*cs);
            if replicas > 0 {
                return Err(format!("{replicas} replicas remain on chunk server {cs}, which {why}"));
            }
        }
        if let Some((ino, _, lock)) = m.0.state().locks().held().next() {
            return Err(format!("inode {ino}: {lock:?} is still held, but no application owns it"));
        }
        if m.0.state().locks().waits().next().is_some() {
            return Err("a lock request is still waiting".into());
        }
        if m.0.state().is_reap_due() {
            return Err("the state of ended sessions has not been cleaned up".into());
        }
        if counts.sessions > clients {
            return Err(format!("{} sessions exist for {clients} clients", counts.sessions));
        }
        for slot in self.servers.clone() {
            let name = world.slot(slot).name.clone();
            if let Some(s) = world.node::<ChunkActor>(slot)
                && !(s.0.is_ready() && s.0.is_idle())
            {
                return Err(format!("{name} is not ready or not idle"));
            }
        }
        for c in &self.chunks {
            let mut records = BTreeSet::new();
            for m in &c.members {
                let server = self.slot(*m).and_then(|s| world.node::<ChunkActor>(s));
                records.extend(server.and_then(|s| s.0.replica(c.id)).map(|stored| stored.last));
            }
            if records.len() > 1 {
                return Err(format!("members of {:?} {:?} differ: {records:?}", c.id, c.members));
            }
        }
        // A server whose disk failed permanently may never have been observed with a chunk created shortly before.
        let gone = |m: &Member| self.slot(*m).is_some_and(|s| world.slot(s).disk_failed);
        let clean = |m: &Member, c: &Chunk| self.clean.get(&(m.cs.0, c.id)).copied().unwrap_or_else(|| gone(m));
        let unclean = |c: &&Chunk| !c.members.iter().all(|m| clean(m, c));
        match self.chunks.iter().find(unclean) {
            Some(c) => Err(format!("{:?} {:?} has a member that is not clean", c.id, c.members)),
            None => Ok(()),
        }
    }

    /// Checks that all members of each chunk are identical and intact, and that the metadata servers' states agree and
    /// are consistent.
    pub fn inspect(&self, world: &mut World, ranges: &[(u32, u32)], chunk_blocks: u32) -> Result<(), String> {
        for c in &self.chunks {
            // A server whose disk failed permanently stays a member of chunks that have not been written since.
            let mut members = c.members.clone();
            let is_down = |m: &Member| self.slot(*m).is_some_and(|s| world.node::<ChunkActor>(s).is_none());
            if let Some(down) = members.iter().position(is_down) {
                members.remove(down);
            }
            let locate = |m: &Member| {
                let slot = self.slot(*m).ok_or_else(|| format!("{m:?} is on an unknown server"))?;
                world.node::<ChunkActor>(slot).map(|_| (*m, slot)).ok_or_else(|| format!("the server of {m:?} is down"))
            };
            let members = members.iter().map(locate).collect::<Result<Vec<_>, _>>()?;
            let used = ranges.iter().flat_map(|(first, count)| *first..first + count);
            let used: Vec<u32> = used.filter(|b| b / chunk_blocks == c.index).map(|b| b % chunk_blocks).collect();
            used.iter().try_for_each(|b| compare_block(world, c.id, &members, *b))?;
        }
        let mut hashes: BTreeMap<u64, u64> = BTreeMap::new();
        for slot in world.slots_of(Role::Mds) {
            let Some(m) = world.node::<MetaActor>(slot) else { continue };
            let state = m.0.state();
            state.check().map_err(|e| format!("metadata state: {e}"))?;
            let (at, hash) = (state.position().index, state.hash());
            if *hashes.entry(at).or_insert(hash) != hash {
                return Err(format!("metadata servers have different states at index {at}"));
            }
        }
        if hashes.is_empty() {
            return Err(format!("none of the {METADATA_SERVERS} metadata servers is running"));
        }
        Ok(())
    }
}

/// Checks that block `b` of a chunk is intact and the same on all members.
fn compare_block(world: &mut World, chunk: ChunkId, members: &[(Member, SlotId)], b: u32) -> Result<(), String> {
    let Some(((first, slot), others)) = members.split_first() else { return Ok(()) };
    let (data, crc) = read_block(world, *slot, chunk, b)?;
    if crc != checksum::crc32c(&data) {
        return Err(format!("{chunk:?} {first:?}: block {b} does not match its checksum"));
    }
    if let block::Seen::Torn(v, at) = block::read(&data) {
        return Err(format!("{chunk:?} {first:?}: block {b} is torn: value {v} up to byte {at}"));
    }
    for (other, slot) in others {
        let (other_data, other_crc) = read_block(world, *slot, chunk, b)?;
        if other_data != data || other_crc != crc {
            return Err(format!("{chunk:?}: replicas {first:?} and {other:?} differ in block {b} or its checksum"));
        }
    }
    Ok(())
}

/// Reads a block and its stored checksum directly from a chunk server's disk.
fn read_block(world: &mut World, slot: SlotId, chunk: ChunkId, b: u32) -> Result<(Bytes, u32), String> {
    let mut disk = world.slot(slot).disk.memory.clone();
    let server = &world.node::<ChunkActor>(slot).ok_or("the chunk server is down")?.0;
    if server.replica(chunk).is_none() {
        let zeros = Bytes::from_static(&[0; BLOCK as usize]);
        return Ok((zeros.clone(), checksum::crc32c(&zeros)));
    }
    match server.store().read_blocking(&mut disk, chunk, b * BLOCK, BLOCK).map_err(|e| e.to_string())? {
        (data, crcs) if crcs.len() == 1 => Ok((data, crcs[0])),
        (_, crcs) => Err(format!("{chunk:?}: block {b} has {} checksums", crcs.len())),
    }
}
