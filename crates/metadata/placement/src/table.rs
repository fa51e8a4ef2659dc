//! The server table. It is sorted by location, so that every failure domain is a contiguous range.

use crate::{DOMAINS, Domain};
use std::cmp::Reverse;
use std::ops::Range;
use types::CsId;
use types::rng::Rng;

/// Unit of capacity for sampling weights. It keeps the sum over all servers far below 2^64.
const UNIT: u64 = 1 << 20;
/// Number of random samples to try before falling back to a full scan for eligible servers.
const SAMPLES_MAX: usize = 32;
/// Number of largest domains tracked for each kind. It must cover the replica count of a chunk.
const LARGEST_DOMAINS_MAX: usize = 16;

/// The location of a server: room, row, rack and host. Racks with the same name in different rows are different racks.
pub type Site<'a> = [&'a str; 4];

/// A server's capacity and usage.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    /// The server id.
    pub cs: CsId,
    /// Capacity in bytes.
    pub capacity: u64,
    /// Used bytes.
    pub used: u64,
}

impl Server {
    fn is_emptier_than(&self, other: &Server) -> bool {
        u128::from(self.used) * u128::from(other.capacity) < u128::from(other.used) * u128::from(self.capacity)
    }
    fn weight(&self) -> u64 {
        self.capacity.div_ceil(UNIT)
    }
}

/// Returns how many leading components of a [`Site`] identify a domain of this kind: all for a host, one for a room.
fn site_prefix_len(d: Domain) -> usize {
    DOMAINS.len() - (d as usize).max(1)
}

struct Slot {
    server: Server,
    /// The server's domain number for each kind of domain.
    domains: [u32; DOMAINS.len()],
}

/// All servers that are candidates for placement.
pub struct Table {
    slots: Vec<Slot>,
    /// Prefix sums of the slots' weights. The last element is the total.
    weight_sums: Vec<u64>,
    /// Server ids with their slots, sorted by id.
    ids: Vec<(CsId, usize)>,
    /// The largest domains of each kind, in descending order of capacity.
    largest: [Vec<Range<usize>>; DOMAINS.len()],
}

impl Table {
    /// Builds a table from servers with unique ids, in any order. A server with zero capacity is never chosen.
    pub fn new<'a>(servers: impl IntoIterator<Item = (Site<'a>, Server)>) -> Table {
        let mut all: Vec<(Site, Server)> = servers.into_iter().collect();
        all.sort_unstable_by_key(|(site, s)| (*site, s.cs));
        let mut slots: Vec<Slot> = Vec::with_capacity(all.len());
        let mut weight_sums = vec![0];
        let mut sum = 0u64;
        for (i, (site, server)) in all.iter().enumerate() {
            let mut domains = slots.last().map_or([0; DOMAINS.len()], |s| s.domains);
            for d in DOMAINS {
                let new =
                    i > 0 && (d == Domain::Disk || all[i - 1].0[..site_prefix_len(d)] != site[..site_prefix_len(d)]);
                domains[d as usize] += u32::from(new);
            }
            sum = sum.saturating_add(server.weight());
            weight_sums.push(sum);
            slots.push(Slot { server: *server, domains });
        }
        let mut ids: Vec<(CsId, usize)> = slots.iter().enumerate().map(|(i, s)| (s.server.cs, i)).collect();
        ids.sort_unstable();
        debug_assert!(ids.is_sorted_by(|a, b| a.0 < b.0), "each server is listed once");
        let largest = DOMAINS.map(|d| {
            let mut ranges: Vec<Range<usize>> =
                slots.chunk_by(|a, b| a.domains[d as usize] == b.domains[d as usize]).map(|c| 0..c.len()).collect();
            let mut at = 0;
            for r in &mut ranges {
                *r = at..at + r.end;
                at = r.end;
            }
            ranges.sort_by_key(|r| Reverse(weight_sums[r.end] - weight_sums[r.start]));
            ranges.truncate(LARGEST_DOMAINS_MAX);
            ranges
        });
        Table { slots, weight_sums, ids, largest }
    }
    /// Adds `bytes` that are about to be written to the server's usage.
    pub fn reserve(&mut self, cs: CsId, bytes: u64) {
        if let Some(i) = self.position(cs) {
            let s = &mut self.slots[i].server;
            s.used = s.used.saturating_add(bytes);
        }
    }
    /// Returns the number of the domain of kind `d` that contains slot `i`.
    pub(crate) fn domain(&self, d: Domain, i: usize) -> u32 {
        self.slots[i].domains[d as usize]
    }
    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }
    pub(crate) fn server(&self, i: usize) -> &Server {
        &self.slots[i].server
    }
    pub(crate) fn position(&self, cs: CsId) -> Option<usize> {
        self.ids.binary_search_by_key(&cs, |x| x.0).ok().map(|k| self.ids[k].1)
    }
    /// Returns true if any of `taken` is in the same domain as slot `i`.
    pub(crate) fn shares_domain(&self, d: Domain, taken: &[usize], i: usize) -> bool {
        taken.iter().any(|t| self.slots[*t].domains[d as usize] == self.slots[i].domains[d as usize])
    }
    /// Returns true if some domain of this kind contains none of `taken`.
    pub(crate) fn has_free_domain(&self, d: Domain, taken: &[usize]) -> bool {
        let all = self.slots.last().map_or(0, |s| s.domains[d as usize] as usize + 1);
        (0..taken.len()).filter(|k| !self.shares_domain(d, &taken[..*k], taken[*k])).count() < all
    }
    /// Returns the domains so large that they must receive one of the `n` remaining replicas to keep the data balanced.
    /// Domains that contain one of `taken` are excluded.
    pub(crate) fn heavy_domains(&self, d: Domain, n: usize, taken: &[usize]) -> Vec<Range<usize>> {
        let weight = |r: &Range<usize>| self.weight_sums[r.end] - self.weight_sums[r.start];
        let free = |r: &&Range<usize>| !self.shares_domain(d, taken, r.start);
        // Capacity in domains that already have a replica is not available.
        let mut occupied: Vec<u32> = taken.iter().map(|t| self.slots[*t].domains[d as usize]).collect();
        occupied.sort_unstable();
        occupied.dedup();
        let range = |g: u32| {
            let start = self.slots.partition_point(|s| s.domains[d as usize] < g);
            start..self.slots.partition_point(|s| s.domains[d as usize] <= g)
        };
        let total = self.weight_sums[self.len()] - occupied.into_iter().map(|g| weight(&range(g))).sum::<u64>();
        let share = |r: &&Range<usize>| u128::from(weight(r)) * n as u128 >= u128::from(total);
        self.largest[d as usize].iter().filter(free).take_while(share).cloned().collect()
    }
    /// Samples two eligible servers from a range in proportion to their capacity and returns the less full one. Returns
    /// `None` if no server is eligible.
    pub(crate) fn sample(&self, range: Range<usize>, rng: &mut Rng, eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let all = self.weight_sums[range.end] - self.weight_sums[range.start];
        if all == 0 {
            return None;
        }
        let mut one = None;
        for _ in 0..SAMPLES_MAX {
            let at = self.weight_sums[range.start] + rng.scaled_below(all);
            let i = self.weight_sums.partition_point(|b| *b <= at) - 1;
            if !eligible(i) {
                continue;
            }
            match one {
                None => one = Some(i),
                Some(o) => return Some(if self.server(i).is_emptier_than(self.server(o)) { i } else { o }),
            }
        }
        one.or_else(|| self.sample_by_scan(range, rng, eligible))
    }
    /// Like `sample`, but scans the range first. Used when few servers are eligible.
    fn sample_by_scan(&self, range: Range<usize>, rng: &mut Rng, eligible: impl Fn(usize) -> bool) -> Option<usize> {
        let those: Vec<usize> = range.filter(|i| self.server(*i).weight() > 0 && eligible(*i)).collect();
        let all: u64 = those.iter().map(|i| self.server(*i).weight()).sum();
        let mut pick = || {
            let mut at = rng.scaled_below(all);
            those.iter().copied().find(|i| {
                let w = self.server(*i).weight();
                let here = at < w;
                at = at.saturating_sub(w);
                here
            })
        };
        if those.is_empty() {
            return None;
        }
        let (a, b) = (pick()?, pick()?);
        Some(if self.server(b).is_emptier_than(self.server(a)) { b } else { a })
    }
}
