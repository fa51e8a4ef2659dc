//! The check of `mds.alloc.strict_domains` for the other systems. It needs only the committed state, and holds under any fault.

use crate::cluster::space::views::{Chunk, Views};
use meta_state::State;
use std::collections::{BTreeMap, BTreeSet};
use types::CsId;

/// Follows one leader. The cluster must have no sites, and must keep more hosts in service than any MIN.
#[derive(Default)]
pub struct HostChecker {
    views: Views,
    /// The hosts that the simulator has given the servers.
    hosts: BTreeMap<CsId, String>,
}

impl HostChecker {
    pub fn check(&mut self, state: &State) -> Result<(), String> {
        if state.position().index == self.views.applied {
            return Ok(());
        }
        // The first call finds all chunks, and the first hosts may get replicas before the others have registered.
        let known_hosts = BTreeSet::from_iter(self.hosts.values()).len();
        for change in self.views.update(state, 0) {
            let chunk = &change.after;
            for cs in chunk.servers() {
                self.hosts.extend(state.server(cs).map(|server| (cs, server.host)));
            }
            let count = |chunk: &Chunk| BTreeSet::from_iter(chunk.servers().map(|cs| self.hosts.get(&cs))).len();
            let needed = change.before.as_ref().map_or(chunk.min, count).min(chunk.min);
            if known_hosts > chunk.min && count(chunk) < needed && !change.is_reset() {
                return Err(format!("min domains: {chunk} accepts writes on {} hosts", count(chunk)));
            }
        }
        Ok(())
    }
}
