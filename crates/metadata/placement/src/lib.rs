//! Replica placement: puts the replicas of a chunk in separate failure domains and fills servers evenly.
//!
//! A [`Table`] is built from server reports and can be reused for many decisions. It reads no clock and derives all
//! randomness from the given seed. Two servers are sampled in proportion to their capacity, and the less full one is
//! chosen ("The power of two choices in randomized load balancing", Mitzenmacher 2001). This keeps servers evenly full
//! without an explicit target, and an empty server among many full ones receives at most twice its share of new data.
//!
//! A domain with more than its share of the total capacity (more than a third, for three replicas) is chosen first.
//! Sampling alone would choose it too rarely, and the other domains would fill up before it.

mod balance;
mod domains;
mod invariants;
mod rooms;
mod table;
#[cfg(test)]
mod tests;
mod tiers;

pub use balance::{Balance, Replicas};
pub use domains::{Domains, Position, Spread, without};
pub use table::{Server, Site, Table};
pub use tiers::{Rule, Tiers};
use types::CsId;
use types::rng::Rng;

/// A kind of failure domain, from the narrowest to the widest. A domain should hold at most one replica of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Domain {
    /// One server.
    Disk,
    /// All servers of a host.
    Host,
    /// All hosts of a rack.
    Rack,
    /// All racks of a row.
    Row,
    /// All rows of a room.
    Room,
}

/// All kinds of domain, from the narrowest to the widest.
pub const DOMAINS: [Domain; 5] = [Domain::Disk, Domain::Host, Domain::Rack, Domain::Row, Domain::Room];

impl Domain {
    /// Converts the domain number of a layout. Unknown numbers map to the widest domain.
    pub fn from_layout(number: u8) -> Domain {
        DOMAINS.get(usize::from(number)).copied().unwrap_or(Domain::Room)
    }
}

impl Table {
    /// Chooses up to `n` more servers for a chunk that has replicas on `members`. Each is in a domain without a
    /// replica, as long as such a domain has an `open` server. After that, narrower kinds of domain are tried, down to
    /// disks. Rooms get equal numbers of replicas.
    pub fn choose(
        &self,
        n: usize,
        domain: Domain,
        members: &[CsId],
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Vec<CsId> {
        self.choose_among(&[self], n, (domain, domain == Domain::Room), members, open, seed)
    }
    /// Like `choose`, but samples from `groups`. Each group is a table of the same servers in which only some have
    /// capacity. Earlier groups are preferred, but a separate domain in a later group beats a shared domain in an
    /// earlier one. With `uses_rooms`, an even spread over the rooms comes before both.
    fn choose_among(
        &self,
        groups: &[&Table],
        n: usize,
        (domain, uses_rooms): (Domain, bool),
        members: &[CsId],
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Vec<CsId> {
        let mut rng = Rng::new(seed);
        let mut taken: Vec<usize> = members.iter().filter_map(|cs| self.position(*cs)).collect();
        let known = taken.len();
        let uses_rooms = uses_rooms && self.rooms() > 1;
        for d in DOMAINS.into_iter().rev().filter(|d| if uses_rooms { *d == Domain::Room } else { *d <= domain }) {
            for group in groups {
                while taken.len() < known + n && self.has_free_domain(d, &taken) {
                    let free = |i: usize| !self.shares_domain(d, &taken, i) && open(self.server(i).cs);
                    let heavy = group.heavy_domains(d, known + n - taken.len(), &taken);
                    let mut ranges = heavy.into_iter().chain(std::iter::once(0..self.len()));
                    let Some(i) = ranges.find_map(|range| group.sample(range, &mut rng, free)) else { break };
                    taken.push(i);
                }
            }
        }
        while uses_rooms
            && taken.len() < known + n
            && let Some(slot) = self.sample_evenly(groups, domain, &taken, &open, &mut rng)
        {
            taken.push(slot);
        }
        if cfg!(debug_assertions) {
            self.check_choice(groups, &taken, known, &open);
            self.check_spread(groups, if uses_rooms { Domain::Room } else { domain }, &taken, known, &open);
        }
        let mut chosen: Vec<CsId> = taken[known..].iter().map(|i| self.server(*i).cs).collect();
        // The first replica has more work than the others. Rotate randomly, because the order of selection depends on
        // domain sizes and names.
        let first = rng.scaled_below(chosen.len().max(1) as u64) as usize;
        chosen.rotate_left(first);
        chosen
    }
    /// Returns the number of distinct domains that contain these servers. A server that is not in the table counts as
    /// its own domain.
    pub fn spread(&self, domain: Domain, members: &[CsId]) -> usize {
        let at: Vec<usize> = members.iter().filter_map(|cs| self.position(*cs)).collect();
        let own = (0..at.len()).filter(|k| !self.shares_domain(domain, &at[..*k], at[*k])).count();
        members.len() - at.len() + own
    }
    /// Returns true if all these servers are in different domains.
    pub fn is_spread(&self, domain: Domain, members: &[CsId]) -> bool {
        self.spread(domain, members) == members.len()
    }
}
