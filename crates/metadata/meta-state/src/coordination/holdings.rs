//! Decides whether a node that has lost its agent or its lease has to be fenced.

use super::dlm::{Departed, ORPHAN};
use super::{Coordination, Output, RELEASES_PER_COMMAND};
use crate::kv::Kv;
use std::collections::BTreeSet;
use wire::coordination::locks::Mode;
use wire::coordination::{HostId, NodeIdentity, Predecessor};

impl Coordination {
    /// Whether the node has any lock, membership or HA manager.
    pub fn has_holdings(&self, host: HostId) -> bool {
        self.dlm.locks_on(host) > 0 || self.groups.has_members_on(host) || self.ha.manager_of(host).is_some()
    }

    /// Whether one command can release all locks of the node.
    fn has_few_locks(&self, host: HostId) -> bool {
        self.dlm.locks_on(host) <= RELEASES_PER_COMMAND as u64
    }

    /// Whether the node's locks and memberships protect nothing that needs its fence, apart from the locks in the lockspaces
    /// that `is_exempt` names.
    pub fn programs_stand_by<K: Kv>(&self, kv: &K, host: HostId, is_exempt: impl Fn(&str) -> bool) -> bool {
        let exempt = self.dlm.spaces().filter(|space| is_exempt(&space.name));
        let exempt: BTreeSet<_> = exempt.filter_map(|space| self.dlm.space_id(&space.name)).collect();
        let is_harmless = |(space, _, granted): (_, _, Option<Mode>)| {
            granted.is_none_or(|mode| mode == Mode::Nl) || exempt.contains(&space)
        };
        self.has_few_locks(host)
            && self.dlm.locks_of(kv, host).all(is_harmless)
            && !self.groups.has_member_to_fence_on(host)
    }

    /// Whether nothing that the node has lets it change what other nodes would take over.
    pub(super) fn is_standing_by<K: Kv>(&self, kv: &K, host: HostId) -> bool {
        self.programs_stand_by(kv, host, |_| false) && (self.ha.manager_of(host).is_none() || self.ha.is_idle(host))
    }

    /// Returns what a new agent with this identity would take over, if it may.
    pub fn predecessor<K: Kv>(&self, kv: &K, identity: &NodeIdentity) -> Option<Predecessor> {
        let (host, node) = self.nodes.by_name(&identity.name)?;
        (node.is_online() && node.identity.boot == identity.boot && self.has_few_locks(host)).then(|| {
            let pids = self.dlm.locks_of(kv, host).filter_map(|(_, pid, _)| pid).chain(self.groups.pids_on(host));
            let pids = pids.collect::<BTreeSet<_>>().into_iter().collect();
            Predecessor { agent: node.agent, pids }
        })
    }

    /// Releases the locks of the node's programs as their exits would. The node must have few locks.
    pub(super) fn release_programs<K: Kv>(&mut self, kv: &mut K, host: HostId, out: &mut Output) {
        let owners: Vec<_> = self.dlm.owners().filter(|owner| owner.host == host && owner.program != ORPHAN).collect();
        for owner in owners {
            self.dlm.release(kv, Departed::Program(owner), &mut { usize::MAX }, self.rules, out);
        }
    }
}
