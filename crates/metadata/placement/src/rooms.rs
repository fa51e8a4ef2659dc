//! Spreads replicas evenly over rooms when there are more replicas than rooms. One in each room is not enough then, because a split
//! of three and one does not survive the loss of the first room.

use crate::{DOMAINS, Domain, Table};
use types::CsId;
use types::rng::Rng;

impl Table {
    pub(crate) fn rooms(&self) -> usize {
        self.len().checked_sub(1).map_or(0, |last| self.domain(Domain::Room, last) as usize + 1)
    }

    /// Counts the slots of `taken` that are in the room of `slot`.
    fn count_in_room(&self, taken: &[usize], slot: usize) -> usize {
        taken.iter().filter(|other| self.domain(Domain::Room, **other) == self.domain(Domain::Room, slot)).count()
    }

    /// Counts the pairs of members that share a room. An even spread has the fewest.
    pub(crate) fn pairs_in_rooms(&self, members: &[CsId]) -> usize {
        let slots = Vec::from_iter(members.iter().filter_map(|cs| self.position(*cs)));
        (0..slots.len()).map(|k| self.count_in_room(&slots[..k], slots[k])).sum()
    }

    /// The result of [`Self::pairs_in_rooms`] for an even spread.
    pub(crate) fn fewest_pairs_in_rooms(&self, replicas: usize) -> usize {
        (0..replicas).map(|earlier| earlier / self.rooms().max(1)).sum()
    }

    /// Samples a slot from the rooms that have the fewest of `taken` and an `open` server. Within those rooms, it prefers a
    /// separate domain of the kind `domain`, and then an earlier group.
    pub(crate) fn sample_evenly(
        &self,
        groups: &[&Table],
        domain: Domain,
        taken: &[usize],
        open: impl Fn(CsId) -> bool,
        rng: &mut Rng,
    ) -> Option<usize> {
        let mut counts = Vec::from_iter(taken.iter().map(|slot| self.count_in_room(taken, *slot)));
        counts.sort_unstable();
        counts.dedup();
        for count in counts {
            for d in DOMAINS.into_iter().rev().filter(|d| *d <= domain && self.has_free_domain(*d, taken)) {
                let is_free = |slot| {
                    self.count_in_room(taken, slot) == count
                        && !self.shares_domain(d, taken, slot)
                        && open(self.server(slot).cs)
                };
                if let Some(slot) = groups.iter().find_map(|group| group.sample(0..self.len(), rng, is_free)) {
                    return Some(slot);
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use crate::{Domain, Replicas, Rule, Server, Tiers};
    use types::CsId;

    const SITES: Rule = Rule { domain: Domain::Host, has_sites: true, tier: 0, strict: false, replicas: 4, min: 2 };
    const ROOMS: Rule = Rule { domain: Domain::Room, has_sites: false, ..SITES };

    /// Builds a server for each word, which is its room and its host. The `empty` server has no data.
    fn tiers(hosts: &str, empty: Option<u32>) -> Tiers {
        let server = |n| Server { cs: CsId(n), capacity: 100 << 30, used: if empty == Some(n) { 0 } else { 50 << 30 } };
        Tiers::new(&Vec::from_iter(
            hosts.split(' ').zip(0..).map(|(host, n)| ([&host[..1], "", "", host], 0, server(n))),
        ))
    }

    fn rooms_of(hosts: &str, servers: &[CsId]) -> String {
        let mut rooms = Vec::from_iter(servers.iter().map(|cs| &hosts[3 * cs.0 as usize..][..1]));
        rooms.sort_unstable();
        rooms.concat()
    }

    #[test]
    fn replicas_are_split_evenly_and_use_separate_hosts() {
        for (hosts, replicas, rooms, separate) in [
            ("a1 a2 a3 a4 b1 b2 b3 b4", 4, "aabb", 4),
            ("a1 a1 a1 a2 a3 a4 b1 b1 b2", 4, "aabb", 4),
            ("a1 a2 a3 b1 b1", 4, "aabb", 3),
            ("a1 a2 a3 a4 b1", 4, "aaab", 4),
            ("a1 a2 a3 a4 b1", 2, "ab", 2),
            ("a1 a2 a3 a4 b1 b2 c1 c2", 6, "aabbcc", 6),
        ] {
            let tiers = tiers(hosts, None);
            for (rule, seed) in [SITES, ROOMS].into_iter().cycle().zip(0..400) {
                let rule = Rule { replicas, ..rule };
                let chosen = tiers.choose(replicas, rule, &[], |_| true, seed);
                assert_eq!((&*rooms_of(hosts, &chosen), tiers.spread(Domain::Host, &chosen)), (rooms, separate));
                assert_eq!(tiers.relocate(rule, &chosen, |_| true, seed), None);
            }
        }
    }

    #[test]
    fn an_uneven_split_is_corrected_and_balancing_stays_within_a_room() {
        let hosts = "a1 a2 a3 b1 b2 b3";
        for rule in [SITES, ROOMS] {
            let mut tiers = tiers(hosts, Some(5));
            let (from, to) = tiers.relocate(rule, &[0, 1, 2, 3].map(CsId), |_| true, 1).unwrap();
            let dropped = tiers.worst(rule, &[0, 1, 2, 3, 4].map(CsId), None).unwrap();
            assert_eq!([from, to, dropped].map(|cs| rooms_of(hosts, &[cs])), ["a", "b", "a"]);

            let mut tiers = self::tiers("a1 a2 b1 b2 b3", Some(4));
            let replicas = Replicas { members: &[0, 1, 2, 3].map(CsId), kept: None, bytes: &|_| 1 << 20 };
            assert_eq!(tiers.rebalance(rule, replicas, |_| true, 1), Some(CsId(4)));
            assert!(matches!(tiers.worst(rule, &[0, 1, 2, 3, 4].map(CsId), None), Some(CsId(2 | 3))));
        }
    }
}
