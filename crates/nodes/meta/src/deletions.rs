//! Asks the chunk servers to delete the replicas that have a tombstone.

use crate::MetaServer;
use crate::budget::Budget;
use host::node::Effects;
use types::{CsId, Nanos};

/// The time between the starts of two passes over the servers.
const PASS_INTERVAL: Nanos = Nanos::from_millis(500);
/// The number of tombstones of one server that a pass examines.
const TOMBSTONES_PER_SERVER: usize = 256;
/// Deciding on a tombstone takes this many lookups.
const TOMBSTONE_COST: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Deletions {
    next_pass: Nanos,
    /// The server at which the current pass continues.
    next_server: Option<CsId>,
}

pub(crate) fn sweep(m: &mut MetaServer, fx: &mut Effects) {
    let Some(pass) = m.leader.as_mut().map(|l| &mut l.deletions) else { return };
    if pass.next_server.is_none() && m.now >= pass.next_pass {
        (pass.next_server, pass.next_pass) = (Some(CsId::default()), m.now + PASS_INTERVAL);
    }
    let (mut next, mut budget) = (pass.next_server, Budget::new(m.options.turn_budget));
    while let Some(from) = next.filter(|_| !budget.is_spent()) {
        let running = m.servers.range_mut(from..).find(|(_, s)| s.registered && !s.is_dead(m.now));
        next = running.as_ref().map(|(cs, _)| CsId(cs.0 + 1));
        let Some((&cs, server)) = running else { break };
        let mut all = m.state.tombstones_from(cs, server.next_deletion);
        let batch: Vec<_> = all.by_ref().take(TOMBSTONES_PER_SERVER).collect();
        server.next_deletion = all.next().map(|(chunk, replica, _)| (chunk, replica)).unwrap_or_default();
        budget.charge(1 + TOMBSTONE_COST * batch.len());
        for (chunk, replica, _) in batch.into_iter().filter(|(.., obsolete_since)| obsolete_since.is_some()) {
            m.delete(cs, chunk, replica, fx);
        }
    }
    m.leader.iter_mut().for_each(|l| l.deletions.next_server = next);
}
