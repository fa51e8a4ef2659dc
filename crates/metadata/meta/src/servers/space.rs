//! Computes how much data the chunk servers can store.

use super::ChunkServers;
use crate::context::Context;
use capacity::Capacity;
use meta_state::ROOT;
use placement::Rule;
use std::cell::RefCell;
use types::{Layout, Nanos};

/// Up to this many servers, the space is calculated for each query. The cost grows with the servers, and so do the clients that ask.
const UNCACHED_SERVERS_MAX: usize = 32;
/// Shorter than the interval at which the servers report their space.
const CACHE_LIFETIME: Nanos = Nanos::from_millis(500);
const CACHED_RULES_MAX: usize = 64;

/// The latest results in a large cluster.
#[derive(Default)]
pub(super) struct SpaceCache {
    since: Nanos,
    results: Vec<(Rule, Capacity)>,
}

impl SpaceCache {
    fn get(cache: &RefCell<SpaceCache>, now: Nanos, rule: Rule, calculate: impl FnOnce() -> Capacity) -> Capacity {
        let mut cache = cache.borrow_mut();
        if now.since(cache.since) >= CACHE_LIFETIME || cache.results.len() >= CACHED_RULES_MAX {
            *cache = SpaceCache { since: now, results: Vec::new() };
        }
        if let Some((_, known)) = cache.results.iter().find(|(other, _)| *other == rule) {
            return *known;
        }
        let result = calculate();
        cache.results.push((rule, result));
        result
    }
}

impl ChunkServers {
    /// Returns the space for files with this layout.
    pub fn capacity(&self, cx: &Context, layout: &Layout) -> Capacity {
        let calculate = || Capacity::of(&self.space_report(cx), layout);
        if self.servers.len() <= UNCACHED_SERVERS_MAX {
            return calculate();
        }
        SpaceCache::get(&self.term.space, cx.now, cx.rule(layout), calculate)
    }

    /// Returns the total and the free space for files with this layout, in bytes.
    pub fn space(&self, cx: &Context, layout: &Layout) -> (u64, u64) {
        let Capacity { total, free, .. } = self.capacity(cx, layout);
        (total, free)
    }

    /// Like [`Self::capacity`], for the layout of the root directory.
    pub fn default_capacity(&self, cx: &Context) -> Capacity {
        self.capacity(cx, &cx.state.inode(ROOT).map(|root| root.layout).unwrap_or_default())
    }

    /// Like [`Self::space`], for the layout of the root directory.
    pub fn default_space(&self, cx: &Context) -> (u64, u64) {
        cx.state.inode(ROOT).map_or((0, 0), |root| self.space(cx, &root.layout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_reused_only_for_its_rule_and_for_a_moment() {
        let cache = RefCell::default();
        let free = |millis, norm, calculated| {
            let rule = Rule::of(&Layout { norm, ..Layout::default() }, false);
            SpaceCache::get(&cache, Nanos::from_millis(millis), rule, || Capacity::from_totals(9, calculated)).free
        };
        assert_eq!([free(1000, 3, 1), free(1499, 3, 2), free(1499, 2, 3), free(1500, 3, 4)], [1, 1, 3, 4]);
    }
}
