//! Counts the existing chunks that depend on each site, host and disk. It walks the index of replicas. Only with strict
//! domains does it also read each chunk's record, once.

use super::topology::Topology;
use crate::budget::{Budget, ENTRIES_PER_UNIT};
use crate::context::Context;
use crate::servers::{ChunkServers, servers_of};
use meta_state::{ReplicaIndex, State};
use std::collections::BTreeSet;
use types::{ChunkId, CsId, InodeId, Nanos};

/// The chunks that a failure would affect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Affected {
    pub lost: u64,
    /// Those of the lost chunks whose files ask for one replica.
    pub unreplicated: u64,
    pub blocked: u64,
    /// The stripes that would be unreadable. They are counted only for sites.
    pub stripes: u64,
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
    next_stripe: (InodeId, u32),
    /// The last chunk whose failure domains have been examined.
    last_examined: ChunkId,
}

fn down(topology: &Topology) -> BTreeSet<CsId> {
    topology.cs.iter().filter(|server| !server.is_running).map(|server| server.id).collect()
}

impl Count {
    pub fn new(topology: Topology, started: Nanos) -> Count {
        let down = down(&topology);
        Count {
            topology,
            down,
            started,
            finished: Vec::new(),
            current: Affected::default(),
            next_chunk: ChunkId::NONE,
            next_stripe: Default::default(),
            last_examined: ChunkId::NONE,
        }
    }

    pub fn is_valid_for(&self, topology: &Topology) -> bool {
        self.topology.domains == topology.domains
            && self.topology.has_strict_domains == topology.has_strict_domains
            && self.down == down(topology)
    }

    /// Returns the result for the domain with this index.
    pub fn of(&self, domain: usize) -> Affected {
        self.finished.get(domain).copied().unwrap_or_default()
    }

    /// Continues until the budget is spent. Returns true at the end.
    pub fn step(&mut self, cx: &Context, servers: &ChunkServers, budget: &mut Budget) -> bool {
        self.count_chunks(cx.state.replicas(), budget)
            && self.count_crowded_chunks(cx, servers, budget)
            && self.count_stripes(&cx.state, budget)
    }

    /// Adds the chunks that a failure would leave with enough replicas, but in too few hosts or racks.
    fn count_crowded_chunks(&mut self, cx: &Context, servers: &ChunkServers, budget: &mut Budget) -> bool {
        let placing = servers.placing(cx);
        for chunk in cx.state.chunks_after(self.last_examined).take_while(|_| self.topology.has_strict_domains) {
            if !budget.take() {
                return false;
            }
            self.last_examined = chunk;
            let Some(record) = cx.state.chunk(chunk).filter(|record| record.min > 1) else { continue };
            let (rule, members) = (cx.rule_of(chunk), servers_of(&record.view));
            let running = Vec::from_iter(members.iter().copied().filter(|cs| !self.down.contains(cs)));
            if placing.spread(rule.domain, &running) == running.len()
                || placing.lacks_domains(rule, &members, &running, None)
            {
                continue;
            }
            budget.charge(self.topology.domains.len() / ENTRIES_PER_UNIT);
            for (domain, affected) in self.topology.domains.iter().zip(&mut self.finished) {
                let kept = Vec::from_iter(running.iter().copied().filter(|cs| !domain.cs.contains(cs)));
                let lost_site = domain.site.as_ref().and(domain.cs.first().copied());
                let is_blocked = (rule.min..running.len()).contains(&kept.len())
                    && placing.lacks_domains(rule, &members, &kept, lost_site);
                affected.blocked += u64::from(is_blocked);
            }
        }
        true
    }

    fn count_stripes(&mut self, state: &State, budget: &mut Budget) -> bool {
        let Some(first_site) = self.topology.domains.iter().position(|domain| domain.site.is_some()) else {
            return true;
        };
        for (place, stripe) in state.stripes().from(self.next_stripe) {
            if budget.is_spent() {
                self.next_stripe = place;
                return false;
            }
            budget.charge(1);
            let Some(record) = state.stripe(stripe) else { continue };
            for (site, affected) in self.topology.domains.iter().zip(&mut self.finished).skip(first_site) {
                let left =
                    record.servers().filter(|cs| cs.is_some() && !site.cs.contains(cs) && !self.down.contains(cs));
                affected.stripes += u64::from(
                    left.count() < usize::from(record.scheme().data)
                        && record.servers().any(|cs| site.cs.contains(&cs)),
                );
            }
        }
        true
    }

    fn count_chunks(&mut self, index: &ReplicaIndex, budget: &mut Budget) -> bool {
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
                self.current.unreplicated += u64::from(elsewhere == 0 && redundancy.norm == 1);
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
