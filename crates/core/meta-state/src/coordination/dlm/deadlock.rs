//! Finds cycles of waits across resources and lockspaces.
//!
//! A waiting lock depends on the lock ahead of it in the queue, and on the granted locks that conflict with it. A granted
//! lock depends on the waits that block its program.

use super::resource::Resource;
use super::{Place, load, place_of};
use crate::kv::Kv;
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::Owner;
use wire::coordination::locks::{Flags, LockId};

/// The search gives up after looking at this many locks, so that it cannot stall the servers.
const STEPS_MAX: usize = 100_000;

type Wait = (Owner, LockId);

/// Whether `start`, which has just been queued in `resource`, depends on itself. `blocking` holds the waits that block
/// their programs, including `start` if it does.
pub(super) fn closes_cycle<K: Kv>(
    kv: &K,
    blocking: &BTreeSet<Wait>,
    start: Wait,
    (place, resource): (&Place, &Resource),
) -> bool {
    let mut resources = BTreeMap::from([(place.clone(), Visited::new(resource.clone()))]);
    let (mut seen, mut stack, mut steps) = (BTreeSet::new(), vec![(start, place.clone())], 0);
    while let Some((wait, place)) = stack.pop().filter(|_| steps < STEPS_MAX) {
        let visited = resources.entry(place.clone()).or_insert_with(|| Visited::new(load(kv, &place)));
        let Visited { resource, queue, ranks, holders } = &*visited;
        let Some(&rank) = ranks.get(&wait) else { continue };
        let lock = &resource.locks[queue[rank]];
        steps += 1 + holders.len();
        let ahead = rank.checked_sub(1).filter(|_| !lock.flags.has(Flags::UNORDERED));
        let ahead = ahead.map(|rank| &resource.locks[queue[rank]]).map(|ahead| (ahead.owner, ahead.id));
        let holders = holders.iter().map(|position| &resource.locks[*position]);
        let holders = holders.filter(|holder| (holder.owner, holder.id) != wait && holder.blocks(lock));
        let blocked = holders.flat_map(|h| blocking.range((h.owner, LockId(0))..=(h.owner, LockId(u64::MAX))));
        for next in blocked.copied().chain(ahead) {
            if next == start {
                return true;
            } else if seen.insert(next) {
                let place = if ranks.contains_key(&next) { Some(place.clone()) } else { place_of(kv, next.0, next.1) };
                stack.extend(place.map(|place| (next, place)));
            }
        }
    }
    false
}

struct Visited {
    resource: Resource,
    queue: Vec<usize>,
    /// The index of each waiting lock in `queue`.
    ranks: BTreeMap<Wait, usize>,
    holders: Vec<usize>,
}

impl Visited {
    fn new(resource: Resource) -> Visited {
        let (queue, locks) = (resource.queue(), &resource.locks);
        let ranks = queue.iter().enumerate().map(|(rank, i)| ((locks[*i].owner, locks[*i].id), rank)).collect();
        let holders = (0..locks.len()).filter(|i| locks[*i].granted.is_some()).collect();
        Visited { resource, queue, ranks, holders }
    }
}
