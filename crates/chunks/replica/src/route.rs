//! Chooses how the records of a chunk travel: directly from the holder to each member, or relayed from member to
//! member.
//!
//! Direct sends have the lowest latency. A relayed record crosses the holder's link once instead of once per replica,
//! which suits large records. Members accept records only in order, so all records in flight take the same route.
//! Small records are relayed only within the other sites, so that each crosses the link to such a site once.

use alloc::vec;
use alloc::vec::Vec;
use types::Member;

/// The number of the holder's own site. Without sites, all servers have it.
pub const OWN_SITE: u8 = 0;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Kind {
    #[default]
    Direct,
    /// Directly within the holder's site, and along one chain in each other site.
    PerSite,
    /// Along one chain of all members.
    Chain,
}

/// After this many consecutive records that prefer the other route, in-flight records are drained so that it can
/// switch.
const SWITCH_THRESHOLD: u32 = 8;

/// The current route of one chunk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Route {
    /// Records of at least this many bytes prefer to be relayed. `None` disables relaying.
    pub relay_min_bytes: Option<u32>,
    kind: Kind,
    /// The members with their sites, sorted by site. Empty if all are in the holder's site.
    sites: Vec<(u8, Member)>,
    /// Number of consecutive records that did not take their preferred route.
    mismatches: u32,
}

impl Route {
    pub fn is_relayed(&self) -> bool {
        self.kind != Kind::Direct
    }
    /// Records the sites of the members. No relayed record may be in flight, because this changes the chains.
    pub fn set_sites(&mut self, members: impl Iterator<Item = (u8, Member)> + Clone) {
        self.sites.clear();
        if members.clone().any(|(site, _)| site != OWN_SITE) {
            self.sites.extend(members);
            self.sites.sort_by_key(|(site, _)| *site);
        }
    }
    fn other_sites_with_several(&self) -> impl Iterator<Item = &[(u8, Member)]> {
        self.sites.chunk_by(|a, b| a.0 == b.0).filter(|site| site.len() > 1 && site[0].0 != OWN_SITE)
    }
    /// Returns the chains along which a record is relayed. The other `members` get it directly.
    pub fn chains(&self, members: &[Member]) -> Vec<Vec<Member>> {
        let chain = |part: &[(u8, Member)]| part.iter().map(|(_, member)| *member).collect();
        match self.kind {
            Kind::Direct => vec![],
            Kind::PerSite => self.other_sites_with_several().map(chain).collect(),
            Kind::Chain if self.sites.is_empty() => vec![members.to_vec()],
            Kind::Chain => vec![chain(&self.sites)],
        }
    }
    /// Updates the route for a new record of `bytes` bytes. `idle` means that no other record is in flight.
    pub fn choose(&mut self, bytes: usize, idle: bool) {
        let preferred = match self.relay_min_bytes {
            Some(least) if bytes >= least as usize => Kind::Chain,
            Some(_) if self.other_sites_with_several().next().is_some() => Kind::PerSite,
            _ => Kind::Direct,
        };
        if idle {
            self.kind = preferred;
        }
        self.mismatches = if preferred == self.kind { 0 } else { self.mismatches + 1 };
    }
    /// Whether new records must wait for those in flight, so that the route can switch.
    pub fn is_switching(&self) -> bool {
        self.mismatches >= SWITCH_THRESHOLD
    }
    /// Switches to direct sends. Returns whether records were being relayed.
    pub fn stop_relaying(&mut self) -> bool {
        core::mem::take(&mut self.kind) != Kind::Direct
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_records_follow_a_long_one_for_a_while_and_never_overtake_it() {
        let mut r = Route { relay_min_bytes: Some(8192), ..Route::default() };
        r.choose(8192, true);
        for _ in 0..SWITCH_THRESHOLD {
            assert!(!r.is_switching());
            r.choose(4096, false);
            assert!(r.is_relayed());
        }
        assert!(r.is_switching());
        r.choose(4096, true);
        assert!(!r.is_relayed() && !r.is_switching());
        r.choose(8192, false);
        assert!(!r.is_relayed());
    }
}
