//! The ideal balanced distribution of data, and the moves that approach it.

use crate::{Domain, Server, Table};
use std::ops::Range;
use types::CsId;
use types::rng::Rng;

/// A difference between a server's usage and its share is tolerated up to 1/33 of its capacity.
const TOLERANCE_DIVISOR: u64 = 33;
/// Above this usage, a surplus is moved even if all deficits are tolerable, as they are when many or large servers share them.
const NEARLY_FULL_PERCENT: u64 = 80;
/// A move must leave its destination less full than its source was by this margin, which is 0.2 % of a capacity.
const MARGIN: i128 = WHOLE / 500;
/// A server's whole capacity, in the unit of [`Balance::offset`].
const WHOLE: i128 = 1 << 32;

/// The balanced distribution of the data that is currently stored.
pub struct Balance {
    /// The bytes that each server would store if the data were balanced.
    shares: Vec<u64>,
    /// Prefix sums of the servers' deficits in bytes. The last element is the total.
    deficit_sums: Vec<u64>,
    /// The same, without the deficits that are tolerated.
    large_deficit_sums: Vec<u64>,
    /// The sum of [`urgent_surplus`] over all servers.
    urgent_surplus: u64,
}

/// A failure domain, and the bytes that it should store.
struct Part {
    slots: Range<usize>,
    capacity: u64,
    share: u64,
}

/// Divides `bytes` among the domains within `slots`, in proportion to their capacities. None gets more than `most`.
fn divide(table: &Table, slots: Range<usize>, domain: Domain, bytes: u64, most: u64) -> Vec<Part> {
    let mut parts: Vec<Part> = vec![];
    for i in slots {
        let capacity = table.server(i).capacity;
        match parts.last_mut() {
            Some(part) if table.domain(domain, part.slots.start) == table.domain(domain, i) => {
                part.capacity += capacity;
                part.slots.end = i + 1;
            }
            _ => parts.push(Part { slots: i..i + 1, capacity, share: 0 }),
        }
    }
    parts.sort_by_key(|part| std::cmp::Reverse(part.capacity));
    let (mut left, mut capacity_left) = (bytes, parts.iter().map(|part| part.capacity).sum::<u64>());
    for part in &mut parts {
        part.share = mul_div(left, part.capacity, capacity_left).min(most).min(part.capacity);
        left -= part.share.min(left);
        capacity_left -= part.capacity;
    }
    parts
}

impl Balance {
    /// Computes the distribution for `replicas` replicas in separate domains. A domain stores at most `1 / replicas` of
    /// all data, and the domains below that limit are equally full.
    pub fn new(table: &Table, domain: Domain, replicas: usize) -> Balance {
        let used = table.used();
        Balance::of(table, divide(table, 0..table.len(), domain, used, used / replicas.max(1) as u64))
    }
    /// Like [`Self::new`], for replicas that are spread evenly over the rooms, and over domains of this kind within each room.
    pub(crate) fn over_rooms(table: &Table, domain: Domain, replicas: usize) -> Balance {
        let (used, per_room) = (table.used(), replicas.div_ceil(table.rooms().max(1)) as u64);
        let one_replica = used / replicas.max(1) as u64;
        let rooms = divide(table, 0..table.len(), Domain::Room, used, one_replica * per_room);
        Balance::of(
            table,
            rooms.into_iter().flat_map(|room| divide(table, room.slots, domain, room.share, one_replica)),
        )
    }
    fn of(table: &Table, parts: impl IntoIterator<Item = Part>) -> Balance {
        let mut shares = vec![0; table.len()];
        for Part { slots, capacity, share } in parts {
            slots.for_each(|i| shares[i] = mul_div(share, table.server(i).capacity, capacity));
        }
        let (mut deficit_sums, mut large_deficit_sums, mut urgent) = (vec![0], vec![0], 0);
        for (i, share) in shares.iter().enumerate() {
            let s = table.server(i);
            debug_assert!(*share <= s.capacity, "a server's share fits its capacity: {s:?}");
            let deficit = share.saturating_sub(s.used);
            let large = if deficit > s.capacity / TOLERANCE_DIVISOR { deficit } else { 0 };
            deficit_sums.push(deficit_sums[i] + deficit);
            large_deficit_sums.push(large_deficit_sums[i] + large);
            urgent += urgent_surplus(s, *share);
        }
        Balance { shares, deficit_sums, large_deficit_sums, urgent_surplus: urgent }
    }
    /// Returns the balanced share in bytes of the server in slot `i`.
    pub(crate) fn share(&self, i: usize) -> u64 {
        self.shares[i]
    }
    /// Returns how far the server in slot `i` would be above its share with `added` more bytes, relative to its capacity.
    fn offset(&self, table: &Table, i: usize, added: u64) -> i128 {
        let s = table.server(i);
        (i128::from(s.used) + i128::from(added) - i128::from(self.shares[i])) * WHOLE / i128::from(s.capacity.max(1))
    }
    /// Returns how many bytes of the servers' deficits have to be filled. 0 means that the data is sufficiently balanced.
    pub fn total_deficit(&self) -> u64 {
        let end = self.shares.len();
        self.urgent_surplus.clamp(self.large_deficit_sums[end], self.deficit_sums[end])
    }
}

/// Returns the bytes that must leave a server before it is close to its share, or no longer nearly full.
fn urgent_surplus(server: &Server, share: u64) -> u64 {
    let tolerated = share + server.capacity / TOLERANCE_DIVISOR;
    server.used.saturating_sub(tolerated.max(mul_div(server.capacity, NEARLY_FULL_PERCENT, 100)))
}

/// The replicas or shards of which one may be moved.
#[derive(Clone, Copy)]
pub struct Replicas<'a> {
    pub members: &'a [CsId],
    /// The member that must stay.
    pub kept: Option<CsId>,
    /// Returns the size of a member's replica.
    pub bytes: &'a dyn Fn(CsId) -> u64,
}

/// Returns `of` × `n` / `d`, or 0 if `d` is 0.
fn mul_div(of: u64, n: u64, d: u64) -> u64 {
    (u128::from(of) * u128::from(n)).checked_div(u128::from(d)).map_or(0, |x| u64::try_from(x).unwrap_or(u64::MAX))
}

impl Table {
    fn used(&self) -> u64 {
        (0..self.len()).map(|i| self.server(i).used).sum()
    }
    /// Returns the member that is furthest above its share, or least below it.
    pub fn fullest(&self, balance: &Balance, members: &[CsId]) -> Option<CsId> {
        let at = members.iter().filter_map(|cs| self.position(*cs));
        at.max_by_key(|i| balance.offset(self, *i, 0)).map(|i| self.server(i).cs)
    }
    /// Picks a move `(from, to)` that improves the balance: from the member furthest above its share to an `open`
    /// server below its share, in a domain that has no other replica. Returns `None` if no such move is found.
    ///
    /// The destination must end up less full than the source was. Otherwise the new replica would be dropped or moved back.
    pub fn rebalance(
        &self,
        balance: &Balance,
        domain: Domain,
        Replicas { members, kept, bytes }: Replicas,
        open: impl Fn(CsId) -> bool,
        seed: u64,
    ) -> Option<(CsId, CsId)> {
        let at: Vec<usize> = members.iter().filter_map(|cs| self.position(*cs)).collect();
        // Any surplus counts, because each server of a large cluster has only a tiny part of a new server's share.
        let over = |i: &usize| Some(self.server(*i).cs) != kept && self.server(*i).used > balance.shares[*i];
        let from = at.iter().copied().filter(over).max_by_key(|i| balance.offset(self, *i, 0))?;
        let others: Vec<usize> = at.iter().copied().filter(|i| *i != from).collect();
        let is_urgent = urgent_surplus(self.server(from), balance.shares[from]) > 0;
        let deficit_sums = if is_urgent { &balance.deficit_sums } else { &balance.large_deficit_sums };
        let (all, moved) = (deficit_sums[self.len()], bytes(self.server(from).cs));
        let mut rng = Rng::new(seed);
        for _ in 0..16 {
            if all == 0 {
                return None;
            }
            let x = rng.scaled_below(all);
            let i = deficit_sums.partition_point(|b| *b <= x) - 1;
            let improves = balance.offset(self, i, moved) + MARGIN <= balance.offset(self, from, 0);
            if improves && !at.contains(&i) && !self.shares_domain(domain, &others, i) && open(self.server(i).cs) {
                return Some(self.checked_move(domain, members, self.server(from).cs, self.server(i).cs));
            }
        }
        None
    }
}
