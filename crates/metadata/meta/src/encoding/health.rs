//! Which shards can be read, from the states of their servers and from what those have reported.

use crate::context::Context;
use crate::salvage::is_given_up;
use crate::servers::ChunkServers;
use meta_state::{State, StripeRecord};
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, ReplicaId};

/// What is wrong with a shard, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    /// Its server runs, and does not have it.
    Missing,
    /// Its server is down, and the operator does not expect it back.
    GivenUp,
    /// Its server has been down for so long that it is rebuilt elsewhere.
    Offline,
    /// Some of its blocks may be corrupt.
    Damaged,
    /// Its server is being drained.
    Draining,
    /// Its server is offline, but recovery is suspended.
    Suspended,
    /// Its server is down, and expected back.
    Awaited,
}

impl Fault {
    pub fn is_readable(self) -> bool {
        matches!(self, Fault::Damaged | Fault::Draining)
    }

    pub fn is_gone(self) -> bool {
        matches!(self, Fault::Missing | Fault::GivenUp)
    }

    pub fn needs_rebuild(self) -> bool {
        !matches!(self, Fault::Suspended | Fault::Awaited)
    }
}

/// The servers with shards on which all of them have a fault.
pub(super) type ServerFaults = BTreeMap<CsId, Fault>;

pub(super) fn server_faults(cx: &Context, servers: &ChunkServers) -> ServerFaults {
    let offline = servers.offline(cx);
    let fault = |cs: CsId| match (servers.is_running(cx, cs), servers.is_leaving(cs)) {
        (true, is_leaving) => is_leaving.then_some(Fault::Draining),
        _ if !cs.is_some() || is_given_up(cx, servers, cs) => Some(Fault::GivenUp),
        (false, true) => Some(Fault::Offline),
        (false, false) => Some(if offline.contains(&cs) { Fault::Suspended } else { Fault::Awaited }),
    };
    cx.state.stripes().servers().filter_map(|cs| Some((cs, fault(cs)?))).collect()
}

/// The faults of single shards.
#[derive(Default)]
pub(super) struct ShardHealth {
    faults: BTreeMap<(ChunkId, CsId), Fault>,
    /// The chunk from which each server's inventory continues.
    inventories: BTreeMap<CsId, ChunkId>,
    /// Counts the shards that were found missing.
    pub version: u64,
}

impl ShardHealth {
    pub fn on_inventory(
        &mut self,
        state: &State,
        cs: CsId,
        (part, is_last): (u32, bool),
        all: &[(ChunkId, ReplicaId)],
        unusable: &[ChunkId],
    ) {
        let end = all.last().filter(|_| !is_last).map_or(ChunkId(u64::MAX), |(chunk, _)| *chunk);
        let from =
            self.inventories.insert(cs, ChunkId(end.0.saturating_add(1))).filter(|_| part > 0).unwrap_or_default();
        for (stripe, shard) in state.stripes().shards_on(cs, from).take_while(|(stripe, _)| *stripe <= end) {
            if all.binary_search(&(stripe, shard)).is_err() || unusable.binary_search(&stripe).is_ok() {
                self.version += u64::from(self.faults.insert((stripe, cs), Fault::Missing) != Some(Fault::Missing));
            } else if self.faults.get(&(stripe, cs)) == Some(&Fault::Missing) {
                self.clear(stripe, cs);
            }
        }
    }

    pub fn on_damaged(&mut self, state: &State, cs: CsId, stripes: &[ChunkId]) {
        for stripe in stripes.iter().filter(|stripe| state.stripes().shard_on(cs, **stripe).is_some()) {
            self.faults.entry((*stripe, cs)).or_insert(Fault::Damaged);
        }
    }

    pub fn clear(&mut self, stripe: ChunkId, cs: CsId) {
        self.faults.remove(&(stripe, cs));
    }

    /// Forgets the faults of those shards of a stripe that the metadata no longer has.
    pub fn prune(&mut self, state: &State, stripe: ChunkId) {
        let all = (stripe, CsId::NONE)..=(stripe, CsId(u32::MAX));
        self.faults.extract_if(all, |(_, cs), _| state.stripes().shard_on(*cs, stripe).is_none()).for_each(drop);
    }

    /// Returns the first stripe from `from` on in which a single shard has a fault.
    pub fn next_faulty(&self, from: ChunkId) -> Option<ChunkId> {
        self.faults.range((from, CsId::NONE)..).next().map(|((stripe, _), _)| *stripe)
    }

    pub fn is_missing(&self, stripe: ChunkId, cs: CsId) -> bool {
        self.faults.get(&(stripe, cs)) == Some(&Fault::Missing)
    }

    /// Returns the servers on which some shard is missing.
    pub fn servers_with_gaps(&self) -> BTreeSet<CsId> {
        self.faults.iter().filter(|(_, fault)| **fault == Fault::Missing).map(|((_, cs), _)| *cs).collect()
    }

    /// Returns the fault of each shard.
    pub fn of(&self, servers: &ServerFaults, stripe: ChunkId, record: &StripeRecord) -> Vec<Option<Fault>> {
        let fault = |cs| match (servers.get(&cs).copied(), self.faults.get(&(stripe, cs)).copied()) {
            (Some(Fault::Draining) | None, Some(own)) => Some(own),
            (of_server, _) => of_server,
        };
        record.servers().map(fault).collect()
    }
}

/// Returns the server of each shard, or [`CsId::NONE`] if it cannot be read.
pub(super) fn readable_servers(record: &StripeRecord, faults: &[Option<Fault>]) -> Vec<CsId> {
    record
        .servers()
        .zip(faults)
        .map(|(cs, fault)| if fault.is_none_or(Fault::is_readable) { cs } else { CsId::NONE })
        .collect()
}

/// Returns how many more shards may fail, or `None` if too few are left.
pub(super) fn spare(record: &StripeRecord, faults: &[Option<Fault>]) -> Option<usize> {
    faults.iter().filter(|fault| fault.is_none_or(Fault::is_readable)).count().checked_sub(record.scheme().data.into())
}
