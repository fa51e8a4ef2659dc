//! Calculates how much data fits into the servers' space under a [`Plan`].
//!
//! A domain takes one replica of a chunk, so of `n` bytes of data it takes at most `n` bytes, however large it is. The data fits if
//! these contributions add up to `n` for each replica.

use crate::plan::{Domain, Plan, Zone};
use crate::topology::sum;

/// The space of each domain of a plan.
pub(crate) struct Supply {
    replicas: u128,
    zones: Vec<ZoneSupply>,
}

struct ZoneSupply {
    most: u128,
    fewest: u128,
    /// The space of the `most` largest domains.
    largest: Vec<u64>,
    /// The space of all others. If one of them is larger than the data, the largest ones take all replicas anyway.
    rest: u64,
    wider: Vec<Vec<u64>>,
}

impl Plan {
    /// `space` returns the bytes of the server at a position in the report.
    pub fn supply(&self, space: impl Fn(usize) -> u64) -> Supply {
        let sizes = |domains: &Vec<Domain>| Vec::from_iter(domains.iter().map(|d| sum(d.iter().map(|i| space(*i)))));
        let measure = |zone: &Zone| {
            let mut largest = sizes(&zone.domains);
            if zone.most < largest.len() {
                largest.select_nth_unstable_by(zone.most, |a, b| b.cmp(a));
            }
            let rest = sum(largest.drain(zone.most..));
            let wider = zone.wider.iter().map(sizes).collect();
            ZoneSupply { most: zone.most as u128, fewest: zone.fewest as u128, largest, rest, wider }
        };
        Supply { replicas: self.replicas as u128, zones: self.zones.iter().map(measure).collect() }
    }
}

impl Supply {
    /// Returns the raw bytes that would have to be added in the right domains for all replicas of `data` bytes to fit.
    pub fn lacking(&self, data: u64) -> u64 {
        let mut placed = 0;
        let mut lacking_in_zones = 0;
        for zone in &self.zones {
            let offered = sum(zone.largest.iter().map(|space| data.min(*space)));
            let taken = (u128::from(offered) + u128::from(zone.rest)).min(zone.most * u128::from(data));
            let in_wider = zone.wider.iter().map(|kind| sum(kind.iter().map(|space| data.saturating_sub(*space))));
            let below_share = (zone.fewest * u128::from(data)).saturating_sub(taken);
            placed += taken;
            lacking_in_zones += below_share.max(in_wider.max().unwrap_or(0).into());
        }
        let lacking = (self.replicas * u128::from(data)).saturating_sub(placed).max(lacking_in_zones);
        u64::try_from(lacking).unwrap_or(u64::MAX)
    }

    pub fn largest_domain(&self) -> u64 {
        self.zones.iter().flat_map(|zone| &zone.largest).copied().max().unwrap_or(0)
    }

    /// Returns the most data that fits.
    pub fn data(&self) -> u64 {
        let mut low = 0;
        let mut high = sum(self.zones.iter().flat_map(|zone| zone.largest.iter().copied().chain([zone.rest])));
        while low < high {
            let middle = high - (high - low) / 2;
            if self.lacking(middle) == 0 {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        low
    }
}
