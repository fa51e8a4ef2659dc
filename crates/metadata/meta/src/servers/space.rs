//! Computes how much data the chunk servers can store.

use super::ChunkServers;
use crate::context::Context;
use meta_state::{ROOT, StripeTotals};
use std::collections::BTreeMap;
use types::Layout;

impl ChunkServers {
    /// Returns the total and the free space for files with this layout, in bytes.
    pub fn space(&self, cx: &Context, layout: &Layout) -> (u64, u64) {
        let rule = cx.rule(layout);
        let usable_servers = self.servers.iter().filter(|(cs, s)| {
            s.is_running(cx.now)
                && self.sites().admits(cx, **cs)
                && s.admin_state.is_in_service()
                && rule.allows(s.tier())
        });
        let (total, free): (Vec<u64>, Vec<u64>) = usable_servers
            .clone()
            .map(|(_, s)| {
                let usable = s.space.capacity.saturating_sub(s.reserved);
                let free = if s.last_error.is_empty() { s.free() } else { 0 };
                (usable, free)
            })
            .unzip();
        let norm = rule.replicas.min(self.sites().new_replicas_max(cx, rule, &[]));
        let replicas = |space: Vec<u64>| {
            let mut sites: BTreeMap<_, u64> = BTreeMap::new();
            for ((cs, _), bytes) in usable_servers.clone().zip(&space).filter(|_| rule.has_sites) {
                *sites.entry(cx.state.sites().site_of(*cs)).or_default() += bytes;
            }
            placeable(space, norm, rule.min).min(placeable_in_sites(sites.into_values().collect(), norm))
        };
        // Stripes count with their content, so encoding adds to the total as much as to the free space.
        let StripeTotals { content_blocks, stored_blocks, .. } = cx.state.stripes().totals();
        let gained =
            content_blocks.saturating_sub(stored_blocks / u64::from(layout.norm.max(1))) * u64::from(types::BLOCK);
        (replicas(total) + gained, replicas(free))
    }

    /// Like [`Self::space`], for the layout of the root directory.
    pub fn default_space(&self, cx: &Context) -> (u64, u64) {
        cx.state.inode(ROOT).map_or((0, 0), |root| self.space(cx, &root.layout))
    }
}

/// Returns the bytes that can be stored with `norm` replicas that are spread evenly over sites with this much space.
fn placeable_in_sites(sites: Vec<u64>, norm: usize) -> u64 {
    match sites.len() {
        ..2 => u64::MAX,
        count if norm <= count => placeable(sites, norm, norm.min(2)),
        count => {
            let share = |space: &u64| space / (norm / count) as u64;
            // With three sites, the other two continue when one is full.
            let with_space = sites.iter().filter(|space| **space > 0);
            if with_space.clone().count() < 2 { 0 } else { with_space.map(share).min().unwrap_or(0) }
        }
    }
}

/// Returns the bytes that can be stored with `norm` replicas on distinct servers. If fewer servers have space, the
/// replica count drops to their number, but not below `min`.
fn placeable(mut space: Vec<u64>, norm: usize, min: usize) -> u64 {
    space.retain(|s| *s > 0);
    if space.len() < min {
        return 0;
    }
    space.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = norm.min(space.len());
    // The k largest servers hold at most one replica of everything each, so the others must hold the remaining
    // replicas.
    let most = |k: usize| space[k..].iter().fold(0, |sum: u64, s| sum.saturating_add(*s)) / (replicas - k) as u64;
    (0..replicas).map(most).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::{placeable, placeable_in_sites};

    #[test]
    fn the_smaller_site_limits_the_space() {
        assert_eq!([1, 2, 3, 4].map(|norm| placeable_in_sites(vec![100, 20], norm)), [120, 20, 20, 10]);
        assert_eq!([1, 2, 4].map(|norm| placeable_in_sites(vec![100, 0], norm)), [100, 0, 0]);
        assert_eq!(placeable_in_sites(vec![100, 50, 0], 3), 50);
    }

    /// Reference implementation that places one unit at a time on the emptiest servers.
    fn greedy(mut space: Vec<u64>, replicas: usize) -> u64 {
        let mut n = 0;
        loop {
            space.sort_unstable_by(|a, b| b.cmp(a));
            if space.len() < replicas || space[..replicas].contains(&0) {
                return n;
            }
            space[..replicas].iter_mut().for_each(|s| *s -= 1);
            n += 1;
        }
    }

    #[test]
    fn placeable_space_requires_distinct_servers() {
        assert_eq!(placeable(vec![10, 10, 10], 3, 2), 10);
        assert_eq!(placeable(vec![100, 10, 10], 2, 1), 20, "the large server cannot hold two replicas of a chunk");
        assert_eq!(placeable(vec![30, 30, 30], 2, 2), 45);
        assert_eq!(placeable(vec![10, 20, 0], 3, 2), 10, "two servers are enough to write");
        assert_eq!(placeable(vec![10, 0, 0], 3, 2), 0);
        assert_eq!(placeable(vec![], 3, 2), 0);
        let mut rng = types::rng::Rng::new(7);
        for _ in 0..500 {
            let mut next = || rng.below(40) + 1;
            let replicas = (next() % 3 + 1) as usize;
            let space: Vec<u64> = (0..3 + next() % 4).map(|_| next()).collect();
            assert_eq!(placeable(space.clone(), replicas, 1), greedy(space, replicas));
        }
    }
}
