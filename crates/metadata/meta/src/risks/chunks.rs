//! Counts the existing chunks that depend on each host and disk. It walks the index of replicas, and reads no chunk record.

use super::topology::Topology;
use crate::budget::{Budget, ENTRIES_PER_UNIT};
use meta_state::ReplicaIndex;
use std::collections::BTreeSet;
use types::{ChunkId, CsId, Nanos};

/// The chunks that a failure would affect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Affected {
    pub lost: u64,
    pub blocked: u64,
}

/// A count, which may take several steps. Chunks that change meanwhile are counted in their old or new state.
#[derive(Debug)]
pub(super) struct Count {
    topology: Topology,
    down: BTreeSet<CsId>,
    pub started: Nanos,
    /// One entry for each finished domain of the topology.
    finished: Vec<Affected>,
    current: Affected,
    next_chunk: ChunkId,
}

fn down(topology: &Topology) -> BTreeSet<CsId> {
    topology.cs.iter().filter(|server| !server.is_running).map(|server| server.id).collect()
}

impl Count {
    pub fn new(topology: Topology, started: Nanos) -> Count {
        let down = down(&topology);
        Count { topology, down, started, finished: Vec::new(), current: Affected::default(), next_chunk: ChunkId::NONE }
    }

    pub fn is_valid_for(&self, topology: &Topology) -> bool {
        self.topology.domains == topology.domains && self.down == down(topology)
    }

    /// Returns the result for the domain with this index.
    pub fn of(&self, domain: usize) -> Affected {
        self.finished.get(domain).copied().unwrap_or_default()
    }

    /// Continues until the budget is spent. Returns true at the end.
    pub fn step(&mut self, index: &ReplicaIndex, budget: &mut Budget) -> bool {
        while let Some(domain) = self.topology.domains.get(self.finished.len()) {
            if budget.is_spent() {
                return false;
            }
            let (mut chunks, mut visited) = (index.overlaps([&domain.cs, &BTreeSet::new()], self.next_chunk), 0);
            while visited < budget.left() * ENTRIES_PER_UNIT
                && let Some(overlap) = chunks.next()
            {
                let (redundancy, here) = (overlap.redundancy, overlap.members_on[0]);
                let elsewhere = redundancy.members - here;
                let down = self.down.iter().filter(|cs| index.member_on(**cs, overlap.chunk).is_some());
                let (down_here, down_elsewhere) =
                    down.fold((0, 0), |(here, elsewhere), cs| match domain.cs.contains(cs) {
                        true => (here + 1, elsewhere),
                        false => (here, elsewhere + 1),
                    });
                // The failure changes nothing for a chunk that cannot be written as it is.
                let is_writable = redundancy.members - down_here - down_elsewhere >= redundancy.min;
                self.current.lost += u64::from(elsewhere == 0);
                self.current.blocked +=
                    u64::from(elsewhere > 0 && is_writable && elsewhere - down_elsewhere < redundancy.min);
                visited += 1 + self.down.len();
            }
            budget.charge(1 + visited / ENTRIES_PER_UNIT);
            self.next_chunk = chunks.next().map_or_else(
                || {
                    self.finished.push(std::mem::take(&mut self.current));
                    ChunkId::NONE
                },
                |next| next.chunk,
            );
        }
        true
    }
}
