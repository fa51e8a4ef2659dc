//! Counts chunks by state. A member whose server is down stays in the view until a write drops it, so the state of a chunk
//! also depends on which servers can be reached.

use meta_state::{ReplicaSet, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId};

/// The state of a chunk, by its reachable replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChunkState {
    Healthy,
    /// The only replicas it lacks are on servers that are expected back.
    Standby,
    Degraded,
    /// The chunk has only the minimum number of replicas that a write needs.
    Urgent,
    Blocked,
    Offline,
}

impl ChunkState {
    /// `awaited` replicas are unreachable, but their servers are not declared offline yet.
    fn of(set: &ReplicaSet, reachable: usize, awaited: usize) -> ChunkState {
        let (norm, min) = (usize::from(set.norm), usize::from(set.min));
        match reachable {
            0 => ChunkState::Offline,
            n if n < min => ChunkState::Blocked,
            n if n >= norm => ChunkState::Healthy,
            n if n + awaited >= norm => ChunkState::Standby,
            n if n == min => ChunkState::Urgent,
            _ => ChunkState::Degraded,
        }
    }
}

/// Every chunk is counted in exactly one state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Census {
    pub healthy: u64,
    pub standby: u64,
    pub degraded: u64,
    pub urgent: u64,
    pub blocked: u64,
    pub offline: u64,
    /// Chunks of any state with exactly one reachable replica. These are also counted in one of the other fields.
    pub single: u64,
}

impl Census {
    /// While servers are down, takes time in proportion to the number of replica sets. Of the `unreachable` servers, the
    /// `offline` ones are no longer waited for. The `unclean` replicas may lack acknowledged writes, so they count as
    /// unreachable until they are verified.
    pub fn take(
        state: &State,
        unreachable: &BTreeSet<CsId>,
        offline: &BTreeSet<CsId>,
        unclean: &BTreeSet<(CsId, ChunkId)>,
    ) -> Census {
        if unreachable.is_empty() && unclean.is_empty() {
            let (counts, urgent) = (state.counts(), state.urgent() as u64);
            let (healthy, degraded, single) = (counts.healthy, counts.degraded - urgent, counts.single);
            return Census { healthy, degraded, urgent, single, ..Census::default() };
        }
        let mut census = Census::default();
        let mut counted_apart: BTreeMap<ReplicaSet, u64> = BTreeMap::new();
        for id in unclean.iter().map(|(_, id)| *id).collect::<BTreeSet<_>>() {
            let Some(set) = state.chunk(id).map(|chunk| ReplicaSet::of(&chunk)) else { continue };
            census.add(&set, 1, |cs| unreachable.contains(cs) || unclean.contains(&(*cs, id)), offline);
            *counted_apart.entry(set).or_default() += 1;
        }
        for (set, chunks) in state.replica_sets() {
            let chunks = chunks - counted_apart.get(set).unwrap_or(&0);
            census.add(set, chunks, |cs| unreachable.contains(cs), offline);
        }
        census
    }

    fn add(&mut self, set: &ReplicaSet, chunks: u64, is_down: impl Fn(&CsId) -> bool, offline: &BTreeSet<CsId>) {
        let down = || set.servers.iter().filter(|cs| is_down(cs));
        let (reachable, awaited) =
            (set.servers.len() - down().count(), down().filter(|cs| !offline.contains(cs)).count());
        *self.count(ChunkState::of(set, reachable, awaited)) += chunks;
        self.single += if reachable == 1 { chunks } else { 0 };
    }

    fn count(&mut self, state: ChunkState) -> &mut u64 {
        match state {
            ChunkState::Healthy => &mut self.healthy,
            ChunkState::Standby => &mut self.standby,
            ChunkState::Degraded => &mut self.degraded,
            ChunkState::Urgent => &mut self.urgent,
            ChunkState::Blocked => &mut self.blocked,
            ChunkState::Offline => &mut self.offline,
        }
    }
}
