//! A bounded read cache for runs of data-area blocks, keyed by location, with CLOCK (second chance) eviction.
//!
//! A run is cached in the buffer it was read into, without copying. It is admitted only on its second read, and only if
//! that read comes soon enough that the run would still have been cached. Sequential scans and working sets much larger
//! than the cache therefore cost nothing and evict nothing.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use types::BLOCK;

struct Run {
    data: Bytes,
    /// The run has been accessed since the clock hand last passed it.
    used: bool,
}
fn blocks(data: &[u8]) -> u32 {
    (data.len() / BLOCK as usize) as u32
}

/// Cached runs never overlap. Code that writes to or frees a location must invalidate it here first.
pub(crate) struct Cache {
    /// The capacity. This field, `cached` and `offered` are counted in blocks.
    limit: u64,
    cached: u64,
    offered: u64,
    runs: BTreeMap<u64, Run>,
    clock: VecDeque<u64>,
    /// Runs that were not admitted, indexed by a hash of their location: (location, value of `offered` at that time).
    seen: Vec<(u64, u64)>,
}
impl Cache {
    pub fn new(bytes: usize) -> Cache {
        let limit = bytes / BLOCK as usize;
        let seen = vec![(0, 0); 2 * limit];
        Cache { limit: limit as u64, cached: 0, offered: 0, runs: BTreeMap::new(), clock: VecDeque::new(), seen }
    }
    /// A cache whose size changes starts empty.
    pub fn resize(&mut self, bytes: usize) {
        if (bytes / BLOCK as usize) as u64 != self.limit {
            *self = Cache::new(bytes);
        }
    }
    /// Returns `count` blocks starting at `loc` if a single cached run contains them all.
    pub fn get(&mut self, loc: u64, count: u32) -> Option<Bytes> {
        let (first, run) = self.runs.range_mut(..=loc).next_back()?;
        (loc + u64::from(count) <= first + u64::from(blocks(&run.data))).then(|| {
            let skip = (loc - first) as u32;
            run.used = true;
            run.data.slice((skip * BLOCK) as usize..((skip + count) * BLOCK) as usize)
        })
    }
    /// Offers `data`, just read from the blocks starting at `loc`, for admission to the cache.
    pub fn offer(&mut self, loc: u64, data: &Bytes) {
        let count = blocks(data);
        if u64::from(count) * 4 > self.limit || !self.check_recently_seen(loc, count) {
            return;
        }
        self.invalidate(loc, count);
        self.cached += u64::from(count);
        while self.cached > self.limit {
            let Some(old) = self.clock.pop_front() else { break };
            match self.runs.get_mut(&old).map(|run| std::mem::take(&mut run.used)) {
                Some(true) => self.clock.push_back(old),
                Some(false) => self.invalidate(old, 1),
                None => {}
            }
        }
        self.runs.insert(loc, Run { data: data.clone(), used: false });
        self.clock.push_back(loc);
        // Invalidated runs leave stale entries in the clock. Rebuild it when there are too many.
        if self.clock.len() > 2 * self.runs.len() + 64 {
            self.clock = self.runs.keys().copied().collect();
        }
    }
    fn check_recently_seen(&mut self, loc: u64, count: u32) -> bool {
        self.offered += u64::from(count);
        // Fibonacci hashing (Knuth, volume 3, 6.4): locations are often multiples of a power of two.
        let slot = (u64::from((loc as u32).wrapping_mul(0x9e37_79b9)) * self.seen.len() as u64) >> 32;
        let seen = &mut self.seen[slot as usize];
        let lately = seen.0 != 0 && self.offered - seen.1 <= self.limit;
        // On a hash collision the earlier run keeps the slot. Otherwise two runs could displace each other forever.
        if !lately {
            *seen = (loc, self.offered);
        } else if seen.0 == loc {
            *seen = (0, 0);
            return true;
        }
        false
    }
    /// Removes every run that overlaps the `len` blocks starting at `loc`.
    pub fn invalidate(&mut self, loc: u64, len: u32) {
        while let Some((&first, run)) = self.runs.range(..loc + u64::from(len)).next_back()
            && first + u64::from(blocks(&run.data)) > loc
        {
            self.cached -= u64::from(blocks(&run.data));
            self.runs.remove(&first);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer_twice(c: &mut Cache, loc: u64, count: u8) {
        let data: Bytes = (0..count).flat_map(|b| [b; BLOCK as usize]).collect();
        c.offer(loc, &data);
        c.offer(loc, &data);
    }

    #[test]
    fn a_run_serves_subranges_and_is_invalidated_as_a_whole() {
        let mut c = Cache::new(16 * 4096);
        offer_twice(&mut c, 10, 4);
        assert_eq!(c.get(12, 2).map(|b| (b[0], b[8191], b.len())), Some((2, 3, 8192)));
        assert!(c.get(9, 2).is_none() && c.get(13, 2).is_none());
        c.invalidate(9, 1);
        c.invalidate(14, 1);
        assert!(c.get(10, 4).is_some());
        c.invalidate(13, 1);
        assert!(c.get(10, 1).is_none() && c.cached == 0);
    }

    #[test]
    fn size_is_bounded_and_hot_runs_stay() {
        let mut c = Cache::new(16 * 4096);
        offer_twice(&mut c, 10, 1);
        for i in 0..1000 {
            c.offer(100 + i % 100, &vec![0; 4096].into());
        }
        assert_eq!(c.cached, 1, "a sequential scan is not cached");
        for i in 0..1000 {
            assert!(c.get(10, 1).is_some());
            offer_twice(&mut c, 1000 + 2 * i, 2);
            assert!(c.cached <= 16 && c.clock.len() < 100);
        }
        assert_eq!(c.cached, 15);
        let mut off = Cache::new(0);
        offer_twice(&mut off, 1, 1);
        assert!(off.get(1, 1).is_none());
    }
}
