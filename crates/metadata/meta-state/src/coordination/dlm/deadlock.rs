//! Finds cycles of waits across resources and lockspaces.
//!
//! A waiting lock depends on the locks ahead of it in the queue. It also depends on the programs that hold a conflicting
//! lock, or will hold one before its turn. A program depends on the waits that block it.

use super::resource::{Lock, Resource};
use super::{Place, load, place_of};
use crate::kv::Kv;
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::Owner;
use wire::coordination::locks::{Flags, LockId, Mode};

/// The search gives up after looking at this many locks, so that it cannot stall the servers.
const STEPS_MAX: usize = 50_000;

type Wait = (Owner, LockId);
/// For each mode, whether a lock that is granted in it blocks a certain request.
type Blockers = [bool; 6];

/// Whether `start`, which has just been queued in `resource`, depends on itself. `blocking` holds the waits that block
/// their programs, including `start` if it does.
pub(super) fn closes_cycle<K: Kv>(
    kv: &K,
    blocking: &BTreeSet<Wait>,
    start: Wait,
    (place, resource): (&Place, &Resource),
) -> bool {
    let mut resources = BTreeMap::from([(place.clone(), Visited::new(resource.clone()))]);
    let (mut seen_waits, mut seen_owners) = (BTreeSet::new(), BTreeSet::new());
    let (mut stack, mut steps) = (vec![(start, Some(place.clone()))], 0);
    while let Some((wait, place)) = stack.pop().filter(|_| steps < STEPS_MAX) {
        let Some(place) = place.or_else(|| place_of(kv, wait.0, wait.1)) else { continue };
        let visited = resources.entry(place.clone()).or_insert_with(|| Visited::new(load(kv, &place)));
        let (ahead, owners) = visited.expand(wait, &mut steps);
        let owners = owners.into_iter().filter(|owner| seen_owners.insert(*owner));
        let blocked = owners.flat_map(|owner| blocking.range((owner, LockId(0))..=(owner, LockId(u64::MAX))));
        let ahead = ahead.into_iter().map(|next| (next, Some(place.clone())));
        for (next, place) in blocked.map(|next| (*next, None)).chain(ahead).take(STEPS_MAX) {
            if next == start {
                return true;
            }
            steps += 1;
            stack.extend(seen_waits.insert(next).then_some((next, place)));
        }
    }
    false
}

/// A resource, and how much of it the search has covered.
struct Visited {
    resource: Resource,
    queue: Vec<usize>,
    /// The index of each waiting lock in `queue`.
    ranks: BTreeMap<Wait, usize>,
    /// The number of locks at the head of the queue that were returned as dependencies.
    returned: usize,
    /// For each kind of request: whether the holders were checked against it, and how much of the queue.
    checked: BTreeMap<Blockers, (bool, usize)>,
}

fn id(lock: &Lock) -> Wait {
    (lock.owner, lock.id)
}

impl Visited {
    fn new(resource: Resource) -> Visited {
        let queue = resource.queue();
        let ranks = queue.iter().enumerate().map(|(rank, i)| (id(&resource.locks[*i]), rank)).collect();
        Visited { resource, queue, ranks, returned: 0, checked: BTreeMap::new() }
    }

    /// Returns the waits and the programs that `wait` depends on, without those that were returned for other waits.
    fn expand(&mut self, wait: Wait, steps: &mut usize) -> (Vec<Wait>, Vec<Owner>) {
        let Some(&rank) = self.ranks.get(&wait) else { return Default::default() };
        let (locks, lock) = (&self.resource.locks, &self.resource.locks[self.queue[rank]]);
        let blockers = Mode::ALL.map(|granted| lock.acceptable_modes().all(|mode| !mode.is_compatible(granted)));
        let blocks = |mode: Mode| blockers[mode as usize];
        let (has_checked_holders, checked) = self.checked.entry(blockers).or_default();
        let mut owners = Vec::new();
        if !*has_checked_holders {
            // A conversion leaves out its own lock, which may block other requests.
            *has_checked_holders = !lock.granted.is_some_and(blocks);
            *steps += locks.len();
            owners.extend(locks.iter().filter(|l| id(l) != wait && l.granted.is_some_and(blocks)).map(|l| l.owner));
        }
        let end = if lock.flags.has(Flags::UNORDERED) { 0 } else { rank };
        let advance = |mark: &mut usize| {
            let first = std::mem::replace(mark, end.max(*mark)).min(end);
            self.queue[first..end].iter().map(|position| &locks[*position])
        };
        owners.extend(advance(checked).filter(|other| other.acceptable_modes().all(blocks)).map(|other| other.owner));
        (advance(&mut self.returned).map(id).collect(), owners)
    }
}
