//! The invariants of placement decisions.

use crate::{Domain, Table};
use types::CsId;

impl Table {
    /// Checks that the slots in `taken` from `known` on, which have been chosen, are distinct and usable.
    pub(crate) fn check_choice(&self, groups: &[&Table], taken: &[usize], known: usize, open: impl Fn(CsId) -> bool) {
        for (k, slot) in taken.iter().enumerate().skip(known) {
            let cs = self.server(*slot).cs;
            debug_assert!(!taken[..k].contains(slot), "each replica has its own server: {cs}");
            debug_assert!(self.is_usable(groups, *slot, &open), "a chosen server is open, in an allowed tier: {cs}");
        }
    }

    /// Checks that those slots share a domain only if no other was left.
    pub(crate) fn check_spread(
        &self,
        groups: &[&Table],
        domain: Domain,
        taken: &[usize],
        known: usize,
        open: impl Fn(CsId) -> bool,
    ) {
        let is_shared = |k: usize| self.shares_domain(domain, &taken[..k], taken[k]);
        let is_free = |slot: usize| !self.shares_domain(domain, taken, slot) && self.is_usable(groups, slot, &open);
        debug_assert!(
            !(known..taken.len()).any(is_shared)
                || !self.has_free_domain(domain, taken)
                || !(0..self.len()).any(is_free),
            "replicas share a failure domain only if no other has an open server: {domain:?}"
        );
    }

    fn is_usable(&self, groups: &[&Table], slot: usize, open: impl Fn(CsId) -> bool) -> bool {
        groups.iter().any(|group| group.server(slot).capacity > 0) && open(self.server(slot).cs)
    }

    /// Checks the move of one of the replicas on `members`, and returns it.
    pub(crate) fn checked_move(&self, domain: Domain, members: &[CsId], from: CsId, to: CsId) -> (CsId, CsId) {
        let moved = || Vec::from_iter(members.iter().map(|cs| if *cs == from { to } else { *cs }));
        debug_assert!(
            members.contains(&from) && !members.contains(&to),
            "a replica moves from a member to another server: {members:?}, {from} to {to}"
        );
        debug_assert!(
            self.spread(domain, &moved()) >= self.spread(domain, members),
            "a move does not reduce the number of failure domains: {members:?}, {from} to {to}"
        );
        (from, to)
    }
}
