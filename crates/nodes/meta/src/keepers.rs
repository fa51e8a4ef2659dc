//! Tracks which sessions cache which attributes, and invalidates them before the attributes change.
//!
//! A session may serve attributes from its cache for one second ([`wire::names::ATTR_CACHE_TTL`]) after its request,
//! and further requests extend that time. Entries therefore expire on their own, no fencing is needed, and an
//! unresponsive client delays a change by at most that time. A change is proposed only after all other sessions have
//! dropped the attributes that it affects.

use marks::mark;
use std::collections::BTreeMap;
use types::{InodeId, Nanos, SessionId};

/// The leader's view of [`wire::names::ATTR_CACHE_TTL`]. The client counts from sending its request. The leader counts
/// from its reply, with a margin for 5 % clock drift.
const KEPT: Nanos = Nanos::from_millis(1_130);
/// How long attributes stay uncacheable after an invalidation. Otherwise sessions that modify an inode in turn would
/// constantly invalidate each other.
const CONTENDED: Nanos = Nanos::from_secs(1);
/// Maximum number of cached entries over all sessions. Beyond it, further replies are marked uncacheable.
const MOST: usize = 1 << 20;
/// Interval for resending an unacknowledged invalidation.
const AGAIN: Nanos = Nanos::from_millis(300);

/// An invalidation that the session has not acknowledged yet.
#[derive(Debug)]
struct Demand {
    inos: Vec<InodeId>,
    sent: Nanos,
}

#[derive(Debug)]
struct Keeper {
    /// The cache generation. It increases when the session's whole cache has expired.
    spell: u32,
    /// The time at which the session's cache expires.
    until: Nanos,
    /// Until this time, the session may cache unknown attributes from an earlier leader.
    anything: Nanos,
    /// Number of invalidations sent so far.
    forgets: u64,
    open: BTreeMap<u64, Demand>,
}
impl Keeper {
    fn new(until: Nanos, anything: Nanos) -> Keeper {
        Keeper { spell: 0, until, anything, forgets: 0, open: BTreeMap::new() }
    }
}

/// An invalidation, by session and number, that must be acknowledged or expire before a change may proceed.
pub(crate) type Wait = (SessionId, u64);

/// An invalidation to send to a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Forget {
    pub session: SessionId,
    pub number: u64,
    pub inos: Vec<InodeId>,
}

/// The attribute caches of all sessions.
#[derive(Debug, Default)]
pub(crate) struct Keepers {
    /// The cache generation in which each session received an inode's attributes.
    told: BTreeMap<(InodeId, SessionId), u32>,
    sessions: BTreeMap<SessionId, Keeper>,
    /// The number of pending changes of each inode.
    changing: BTreeMap<InodeId, u32>,
    contended: BTreeMap<InodeId, Nanos>,
}

impl Keepers {
    /// Registers a session from an earlier term at the start of this one. It may cache any attributes until the TTL has
    /// passed.
    pub fn inherit(&mut self, session: SessionId, now: Nanos) {
        self.sessions.insert(session, Keeper::new(now + KEPT, now + KEPT));
    }
    /// Removes a session that has ended, and with it its cache.
    pub fn ended(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Records that `session` is about to receive and cache the attributes of `inos`. Returns the number of
    /// invalidations sent to it so far, or `None` if it must not cache them.
    pub fn tell(&mut self, session: SessionId, inos: &[InodeId], now: Nanos) -> Option<u64> {
        let barred = |i: &InodeId| self.changing.contains_key(i) || self.contended.get(i).is_some_and(|t| now < *t);
        if inos.is_empty() || inos.iter().any(barred) {
            return None;
        }
        if self.told.len() + inos.len() > MOST {
            mark!("names.many-kept");
            self.sweep_told(now);
        }
        if self.told.len() + inos.len() > MOST {
            return None;
        }
        let k = self.sessions.entry(session).or_insert_with(|| Keeper::new(now, Nanos::ZERO));
        if now >= k.until {
            // The session's cache has expired by its own clock.
            k.spell += 1;
            k.open.clear();
        }
        k.until = now + KEPT;
        let generation = k.spell;
        self.told.extend(inos.iter().map(|i| ((*i, session), generation)));
        Some(k.forgets)
    }
    fn sweep_told(&mut self, now: Nanos) {
        let sessions = &self.sessions;
        self.told.retain(|(_, s), generation| sessions.get(s).is_some_and(|k| k.spell == *generation && now < k.until));
    }

    /// Makes `inos` uncacheable until [`Self::end_change`].
    pub fn begin(&mut self, inos: &[InodeId]) {
        inos.iter().for_each(|i| *self.changing.entry(*i).or_default() += 1);
    }
    /// Records that a change of `inos` has finished.
    pub fn done(&mut self, inos: &[InodeId]) {
        for i in inos {
            let left = self.changing.get(i).map_or(0, |n| n.saturating_sub(1));
            match left {
                0 => self.changing.remove(i),
                n => self.changing.insert(*i, n),
            };
        }
    }

    /// Returns the invalidations of `inos` for all sessions except `requester`. The result is empty if no other session
    /// caches them.
    pub fn demand(&mut self, requester: SessionId, inos: &[InodeId], now: Nanos) -> Vec<Forget> {
        let mut invalidations = vec![];
        for (session, k) in self.sessions.iter_mut().filter(|(s, k)| **s != requester && now < k.until) {
            let is_cached = |i: &&InodeId| now < k.anything || self.told.get(&(**i, *session)) == Some(&k.spell);
            let cached: Vec<InodeId> = inos.iter().filter(is_cached).copied().collect();
            if cached.is_empty() {
                continue;
            }
            k.forgets += 1;
            k.open.insert(k.forgets, Demand { inos: cached.clone(), sent: now });
            invalidations.push(Forget { session: *session, number: k.forgets, inos: cached });
        }
        if !invalidations.is_empty() {
            mark!("names.forget");
            self.contended.retain(|_, t| now < *t);
            self.contended.extend(invalidations.iter().flat_map(|d| &d.inos).map(|i| (*i, now + CONTENDED)));
        }
        invalidations
    }
    /// Records that the session acknowledged invalidation `number`.
    pub fn forgot(&mut self, session: SessionId, number: u64) {
        let Some(demand) = self.sessions.get_mut(&session).and_then(|k| k.open.remove(&number)) else { return };
        for i in demand.inos {
            self.told.remove(&(i, session));
        }
    }
    /// Returns true if the invalidation was acknowledged or the session's cache has expired.
    pub fn is_over(&self, (session, number): Wait, now: Nanos) -> bool {
        self.sessions.get(&session).is_none_or(|k| now >= k.until || !k.open.contains_key(&number))
    }

    /// Returns the invalidations that are due to be resent.
    pub fn again(&mut self, now: Nanos) -> Vec<Forget> {
        let mut due = vec![];
        for (session, k) in self.sessions.iter_mut().filter(|(_, k)| now < k.until) {
            for (number, d) in k.open.iter_mut().filter(|(_, d)| now.since(d.sent) >= AGAIN) {
                d.sent = now;
                due.push(Forget { session: *session, number: *number, inos: d.inos.clone() });
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);
    const X: InodeId = InodeId(10);
    const Y: InodeId = InodeId(11);
    fn at(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    #[test]
    fn change_invalidates_other_sessions_and_suspends_caching() {
        let mut k = Keepers::default();
        assert_eq!(k.tell(B, &[X, Y], at(0)), Some(0));
        k.begin(&[X]);
        let d = k.demand(A, &[X], at(10));
        assert_eq!(d, [Forget { session: B, number: 1, inos: vec![X] }]);
        assert!(!k.is_over((B, 1), at(11)));
        assert_eq!(k.tell(B, &[X], at(12)), None, "a change is pending");
        assert_eq!(k.tell(B, &[Y], at(12)), Some(1));
        k.forgot(B, 1);
        assert!(k.is_over((B, 1), at(13)));
        k.done(&[X]);
        assert_eq!(k.tell(B, &[X], at(500)), None, "the inode is contended");
        assert!(k.tell(B, &[X], at(1_100)).is_some());
        assert_eq!(k.demand(B, &[X, Y], at(1_101)), [], "the requester's own cache is not invalidated");
    }

    #[test]
    fn a_second_change_waits_for_the_same_session_too() {
        let mut k = Keepers::default();
        k.tell(B, &[X], at(0));
        k.begin(&[X]);
        k.begin(&[X]);
        assert_eq!(k.demand(A, &[X], at(1)).len(), 1);
        assert_eq!(k.demand(A, &[X], at(2)), [Forget { session: B, number: 2, inos: vec![X] }]);
        k.forgot(B, 1);
        k.done(&[X]);
        assert_eq!(k.tell(B, &[X], at(2_000)), None, "the second change is still pending");
        assert!(!k.is_over((B, 2), at(3)));
        k.forgot(B, 2);
        k.forgot(B, 2);
        assert!(k.is_over((B, 2), at(3)));
    }

    #[test]
    fn unresponsive_session_delays_a_change_only_until_its_cache_expires() {
        let mut k = Keepers::default();
        k.tell(B, &[X], at(0));
        assert_eq!(k.demand(A, &[X], at(100)).len(), 1);
        assert_eq!(k.again(at(200)), []);
        assert_eq!(k.again(at(400)).len(), 1);
        assert!(!k.is_over((B, 1), at(1_129)) && k.is_over((B, 1), at(1_130)));
        assert_eq!(k.demand(A, &[X], at(1_130)), [], "the cache has expired");
        // A new generation contains only the newly granted inodes.
        k.tell(B, &[Y], at(1_200));
        assert_eq!(k.demand(A, &[X], at(1_201)), []);
        assert_eq!(k.demand(A, &[Y], at(1_201)).len(), 1);
    }

    #[test]
    fn unknown_caches_from_an_earlier_leader_are_invalidated() {
        let mut k = Keepers::default();
        k.inherit(B, at(0));
        assert_eq!(k.demand(A, &[Y], at(1)).len(), 1);
        assert_eq!(k.tell(B, &[X], at(5)), Some(1));
        assert_eq!(k.demand(A, &[InodeId(99)], at(10)).len(), 1, "the inherited cache has not expired yet");
        assert_eq!(k.demand(A, &[InodeId(99)], at(1_131)), []);
        k.inherit(B, at(2_000));
        k.ended(B);
        assert_eq!(k.demand(A, &[X], at(2_001)), []);
    }

    #[test]
    fn memory_is_bounded() {
        let mut k = Keepers::default();
        let many: Vec<InodeId> = (0..1 << 19).map(InodeId).collect();
        assert!(k.tell(A, &many, at(0)).is_some() && k.tell(B, &many, at(0)).is_some());
        assert_eq!(k.tell(A, &[InodeId(1 << 20)], at(1)), None);
        assert!(k.tell(A, &[InodeId(1 << 20)], at(5_000)).is_some(), "expired entries are evicted");
    }
}
