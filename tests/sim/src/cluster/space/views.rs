//! Follows the committed views of all chunks.

use meta_state::State;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Member, View};

#[derive(Clone, Debug)]
pub struct Chunk {
    pub id: ChunkId,
    pub ino: InodeId,
    pub index: u32,
    pub norm: usize,
    pub min: usize,
    pub view: View,
    /// The servers that have had a member or a joining replica in an earlier view.
    pub former: BTreeSet<CsId>,
    /// When its view or its NORM last changed.
    pub changed_at: u64,
}

impl Chunk {
    pub fn servers(&self) -> impl Iterator<Item = CsId> + Clone {
        self.view.members.iter().map(|member| member.cs)
    }
}

impl std::fmt::Display for Chunk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let servers = Vec::from_iter(self.servers().map(|cs| cs.0));
        write!(f, "chunk {} ({}:{}) on {servers:?}", self.id, self.norm, self.min)
    }
}

pub struct Change {
    /// `None` for a new chunk.
    pub before: Option<Chunk>,
    pub after: Chunk,
}

impl Change {
    /// Returns the server on which a join has begun.
    pub fn begun_join(&self) -> Option<CsId> {
        let earlier = self.before.as_ref()?.view.joiner;
        self.after.view.joiner.filter(|joiner| Some(*joiner) != earlier).map(|joiner| joiner.cs)
    }

    /// Returns the server whose joining replica has become a member.
    pub fn finished_join(&self) -> Option<CsId> {
        let joiner = self.before.as_ref()?.view.joiner?;
        self.after.view.has(joiner).then_some(joiner.cs)
    }

    /// Returns the servers that have got a member without a join, as in a new chunk or a takeover.
    pub fn added_directly(&self) -> Vec<CsId> {
        let is_new = |cs: &CsId| self.before.as_ref().is_none_or(|before| before.view.on(*cs).is_none());
        self.after.servers().filter(is_new).filter(|cs| Some(*cs) != self.finished_join()).collect()
    }

    /// Returns the members whose servers have left the view.
    pub fn dropped(&self) -> Vec<Member> {
        let members = self.before.iter().flat_map(|before| &before.view.members);
        members.copied().filter(|member| self.after.servers().all(|cs| cs != member.cs)).collect()
    }

    /// Whether no member has stayed, which happens only after all have lost power.
    pub fn is_reset(&self) -> bool {
        self.before.as_ref().is_some_and(|before| !before.view.members.iter().any(|m| self.after.view.has(*m)))
    }
}

#[derive(Default)]
pub struct Views {
    /// The log index up to which the changes are known.
    pub applied: u64,
    pub chunks: BTreeMap<ChunkId, Chunk>,
}

impl Views {
    /// Returns what has changed since the last call. A view has one proposed change at a time, so a caller that passes every
    /// state between two turns of a server misses none.
    pub fn update(&mut self, state: &State, now: u64) -> Vec<Change> {
        self.applied = state.position().index;
        let mut changes = Vec::new();
        for id in state.chunks_after(ChunkId::default()) {
            let Some(record) = state.chunk(id) else { continue };
            let norm = usize::from(record.norm);
            let min = usize::from(record.min);
            let is_same = |old: &Chunk| old.view.ver == record.view.ver && old.norm == norm && old.min == min;
            if self.chunks.get(&id).is_some_and(is_same) {
                continue;
            }
            let mut former = BTreeSet::new();
            if let Some(old) = self.chunks.get(&id) {
                former.extend(&old.former);
                former.extend(old.servers());
                former.extend(old.view.joiner.map(|joiner| joiner.cs));
            }
            let after = Chunk {
                id,
                ino: record.ino,
                index: record.index,
                norm,
                min,
                view: record.view,
                former,
                changed_at: now,
            };
            changes.push(Change { before: self.chunks.insert(id, after.clone()), after });
        }
        changes
    }
}
