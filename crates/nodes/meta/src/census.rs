//! Counts chunks by state. The replicated state counts the members of each view; a member whose server is down is still in the
//! view until a write drops it, so these counts are corrected for the servers that cannot be reached.

use meta_state::{ChunkRecord, State};
use std::collections::BTreeSet;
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
    fn of(chunk: &ChunkRecord, reachable: usize, awaited: usize) -> ChunkState {
        let (norm, min) = (usize::from(chunk.norm), usize::from(chunk.min));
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
    /// Takes time in proportion to the replicas on the `unreachable` servers, of which `offline` are no longer waited for.
    /// The `unclean` replicas may lack acknowledged writes, so they count as unreachable until they are verified.
    pub fn take(
        state: &State,
        unreachable: &BTreeSet<CsId>,
        offline: &BTreeSet<CsId>,
        unclean: &BTreeSet<(CsId, ChunkId)>,
    ) -> Census {
        let (counts, urgent) = (state.counts(), state.urgent() as u64);
        let (healthy, degraded, single) = (counts.healthy, counts.degraded - urgent, counts.single);
        let mut census = Census { healthy, degraded, urgent, single, ..Census::default() };
        let on_unreachable = unreachable.iter().flat_map(|cs| state.chunks_on(*cs, ChunkId::NONE).map(|c| (*cs, c)));
        for (cs, id) in on_unreachable.chain(unclean.iter().copied().filter(|(cs, _)| !unreachable.contains(cs))) {
            let Some(chunk) = state.chunk(id) else { continue };
            let is_down = |cs: &CsId| unreachable.contains(cs) || unclean.contains(&(*cs, id));
            let down = || chunk.view.members.iter().map(|m| m.cs).filter(is_down);
            // A chunk with several such replicas is counted with the first of them.
            if down().min() != Some(cs) {
                continue;
            }
            let members = chunk.view.members.len();
            let (reachable, awaited) = (members - down().count(), down().filter(|cs| !offline.contains(cs)).count());
            let counted = match chunk.is_degraded() {
                false => ChunkState::Healthy,
                true if chunk.spare() == 0 => ChunkState::Urgent,
                true => ChunkState::Degraded,
            };
            *census.count(counted) -= 1;
            *census.count(ChunkState::of(&chunk, reachable, awaited)) += 1;
            census.single = census.single + u64::from(reachable == 1) - u64::from(members == 1);
        }
        census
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
