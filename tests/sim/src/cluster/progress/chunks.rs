//! The committed views, with the state of each member as its server really has it.

use super::situation::Situation;
use crate::actor::{HostId, Role, SlotId};
use crate::cluster::{ChunkActor, MetaActor};
use crate::world::World;
use meta_state::{AdminState, ChunkRecord, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, NodeId, SessionId};
use wire::server::Site;

pub struct Server {
    pub slot: SlotId,
    pub host: HostId,
    /// It is `None` below feature level 17.
    pub location: Option<Site>,
    pub state: AdminState,
    pub is_working: bool,
    pub is_full: bool,
    /// The percentage of its capacity that is allocated.
    pub fill: u64,
}

impl Server {
    pub fn site(&self) -> &str {
        self.location.as_ref().map_or("", |site| &site.location[0])
    }

    /// Returns its rack if it has one, and otherwise its host.
    pub fn domain(&self) -> String {
        let rack = self.location.as_ref().map(|site| site.location[2].clone());
        rack.filter(|rack| !rack.is_empty()).unwrap_or_else(|| format!("host{}", self.host.0))
    }
}

pub struct Chunk {
    pub id: ChunkId,
    pub record: ChunkRecord,
    pub tier: u8,
    /// The working servers whose members have every acknowledged write.
    pub current: Vec<CsId>,
    /// The sessions with records on those members that are not known to be on all others.
    pub tail_writers: BTreeSet<SessionId>,
}

impl Chunk {
    pub fn has_absent_member(&self) -> bool {
        self.current.len() < self.record.view.members.len()
    }
}

impl std::fmt::Display for Chunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ChunkRecord { ino, index, norm, min, view, .. } = &self.record;
        let members = Vec::from_iter(view.members.iter().map(|member| member.cs.0));
        let current = Vec::from_iter(self.current.iter().map(|cs| cs.0));
        write!(
            f,
            "chunk {} (index {index} of inode {ino}, {norm}:{min}) on {members:?}, current on {current:?}",
            self.id
        )
    }
}

/// What the checks know about the cluster at one moment.
#[derive(Default)]
pub struct Facts {
    pub servers: BTreeMap<CsId, Server>,
    pub chunks: Vec<Chunk>,
    /// The size of each file's chunks as a power of two. Files with erasure-coded chunks are left out.
    pub chunk_log2: BTreeMap<InodeId, u8>,
    /// The blocked sessions whose fence has not reached all servers.
    pub unsettled: BTreeSet<SessionId>,
    /// The sessions that a forced attach or detach waits for.
    pub displaced: Vec<(InodeId, SessionId)>,
    pub is_repair_paused: bool,
}

impl Facts {
    /// Reads the newest state of the working metadata servers.
    pub fn gather(world: &mut World, situation: &Situation) -> Option<Facts> {
        let applied = |slot: &SlotId| Some((world.node::<MetaActor>(*slot)?.0.applied(), *slot));
        let (_, newest) = situation.working.iter().filter_map(applied).max()?;
        let mut facts = Facts { servers: servers(world, situation), ..Facts::default() };
        facts.read_state(world.node::<MetaActor>(newest)?.0.state());
        for chunk in &mut facts.chunks {
            for member in chunk.record.view.members.clone() {
                let slot = facts.servers.get(&member.cs).filter(|server| server.is_working).map(|server| server.slot);
                if let Some(server) = slot.and_then(|slot| world.node::<ChunkActor>(slot)) {
                    inspect_member(server, chunk, member);
                }
            }
        }
        Some(facts)
    }

    fn read_state(&mut self, state: &State) {
        for (cs, server) in &mut self.servers {
            server.state = state.admin_state(*cs);
            server.location = state.server_location(*cs);
        }
        for id in state.chunks_after(ChunkId::default()) {
            let Some(record) = state.chunk(id) else { continue };
            let Some(layout) = state.inode(record.ino).map(|inode| inode.layout) else { continue };
            self.chunk_log2.insert(record.ino, layout.chunk_log2);
            let (current, tail_writers) = Default::default();
            self.chunks.push(Chunk { id, record, tier: layout.tier, current, tail_writers });
        }
        for ((ino, _), _) in state.stripes().from((InodeId::NONE, 0)) {
            self.chunk_log2.remove(&ino);
        }
        self.unsettled = state.blocked().filter(|(_, block)| !block.settled).map(|(session, _)| session).collect();
        self.displaced = state.attachments().fencing().collect();
        self.is_repair_paused =
            state.setting(wire::jobs::Job::Replicate.pause_setting().name).is_some_and(|v| v == "1");
    }

    pub fn chunks_of(&self, ino: InodeId) -> impl Iterator<Item = &Chunk> + Clone {
        self.chunks.iter().filter(move |chunk| chunk.record.ino == ino)
    }

    pub fn count_domains(&self, servers: impl IntoIterator<Item = CsId>) -> usize {
        BTreeSet::from_iter(servers.into_iter().filter_map(|cs| self.servers.get(&cs)).map(Server::domain)).len()
    }

    /// Whether a takeover can finish with the current members alone (I2, D5).
    pub fn has_min(&self, chunk: &Chunk) -> bool {
        !chunk.has_absent_member() || self.count_domains(chunk.current.iter().copied()) >= chunk.record.min.into()
    }

    /// Whether only an absent member may be able to undo a fenced session's records. See the witnesses of fences.
    pub fn may_await_witness(&self, chunk: &Chunk) -> bool {
        chunk.has_absent_member() && !chunk.tail_writers.is_disjoint(&self.unsettled)
    }
}

fn servers(world: &mut World, situation: &Situation) -> BTreeMap<CsId, Server> {
    let mut servers = BTreeMap::new();
    for slot in world.slots_of(Role::Cs) {
        let Some(NodeId::Cs(cs)) = world.slot(slot).id else { continue };
        let space = world.node::<ChunkActor>(slot).map(|server| server.0.space());
        let server = Server {
            slot,
            host: world.slot(slot).host,
            location: None,
            state: AdminState::Serving,
            is_working: situation.working.contains(&slot),
            is_full: situation.full.contains(&slot),
            fill: space.and_then(|space| (100 * space.allocated).checked_div(space.capacity)).unwrap_or(100),
        };
        servers.insert(cs, server);
    }
    servers
}

fn inspect_member(server: &ChunkActor, chunk: &mut Chunk, member: Member) {
    let Some(replica) = server.0.replica(chunk.id) else { return };
    let is_copied = replica.joining.is_none_or(|joining| joining.copied);
    if replica.replica == member.replica() && is_copied && !replica.unclean && !replica.corrupt {
        chunk.current.push(member.cs);
        if !replica.tail.is_empty() {
            chunk.tail_writers.insert(replica.session);
            chunk
                .tail_writers
                .extend(replica.ops.list().iter().filter(|op| op.record > replica.stable).map(|op| op.op.session));
        }
    }
}
