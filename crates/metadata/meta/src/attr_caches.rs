//! Tracks which sessions cache which attributes, and invalidates them before the attributes change.
//!
//! A session may serve attributes from its cache for one second ([`wire::names::ATTR_CACHE_TTL`]) after its request,
//! and further requests extend that time. Entries therefore expire on their own, no fencing is needed, and an
//! unresponsive client delays a change by at most that time. A change is proposed only after all other sessions have
//! dropped the attributes that it affects.

use crate::context::Context;
use crate::sessions::Sessions;
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeMap;
use types::{InodeId, Nanos, SessionId};
use wire::FromMds;

/// The leader's view of [`wire::names::ATTR_CACHE_TTL`]. The client counts from sending its request. The leader counts
/// from its reply, with a margin for 5 % clock drift.
const CACHE_TTL: Nanos = Nanos::from_millis(1_130);
/// How long attributes stay uncacheable after an invalidation. Otherwise sessions that modify an inode in turn would
/// constantly invalidate each other.
const CONTENTION_BACKOFF: Nanos = Nanos::from_secs(1);
/// Maximum number of cached entries over all sessions. Beyond it, further replies are marked uncacheable.
const ENTRIES_MAX: usize = 1 << 20;
/// Interval for resending an unacknowledged invalidation.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(300);

/// An invalidation that the session has not acknowledged yet.
#[derive(Debug)]
struct PendingInvalidation {
    inos: Vec<InodeId>,
    sent: Nanos,
}

#[derive(Debug)]
struct CacheHolder {
    /// The cache generation. It increases when the session's whole cache has expired.
    generation: u32,
    /// The time at which the session's cache expires.
    until: Nanos,
    /// Until this time, the session may cache unknown attributes from an earlier leader.
    unknown_until: Nanos,
    /// Number of invalidations sent so far.
    invalidations: u64,
    pending: BTreeMap<u64, PendingInvalidation>,
}

impl CacheHolder {
    fn new(until: Nanos, unknown_until: Nanos) -> CacheHolder {
        CacheHolder { generation: 0, until, unknown_until, invalidations: 0, pending: BTreeMap::new() }
    }
}

/// An invalidation, by session and number, that must be acknowledged or expire before a change may proceed.
pub(crate) type Wait = (SessionId, u64);

/// An invalidation to send to a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Invalidation {
    pub session: SessionId,
    pub number: u64,
    pub inos: Vec<InodeId>,
}

/// The attribute caches of all sessions.
#[derive(Debug, Default)]
pub(crate) struct AttrCaches {
    /// The cache generation in which each session received an inode's attributes.
    cached: BTreeMap<(InodeId, SessionId), u32>,
    sessions: BTreeMap<SessionId, CacheHolder>,
    /// The number of pending changes of each inode.
    changing: BTreeMap<InodeId, u32>,
    contended: BTreeMap<InodeId, Nanos>,
}

/// Sends invalidations and returns the acknowledgements to wait for.
pub(crate) fn send(cx: &Context, sessions: &Sessions, invalidations: Vec<Invalidation>, fx: &mut Effects) -> Vec<Wait> {
    let waits = invalidations.iter().map(|d| (d.session, d.number)).collect();
    for Invalidation { session, number, inos } in invalidations {
        sessions.send(session, FromMds::InvalidateAttrs { term: cx.term(), number, inos }, fx);
    }
    waits
}

impl AttrCaches {
    /// Returns the caches at the start of a term.
    pub fn new(cx: &Context) -> AttrCaches {
        let mut caches = AttrCaches::default();
        for (session, _) in cx.state.sessions().filter(|(_, row)| row.may_cache) {
            caches.inherit(session, cx.now);
        }
        caches
    }
    /// Registers a session from an earlier term at the start of this one. It may cache any attributes until the TTL has
    /// passed.
    fn inherit(&mut self, session: SessionId, now: Nanos) {
        self.sessions.insert(session, CacheHolder::new(now + CACHE_TTL, now + CACHE_TTL));
    }
    /// Records that a session may cache any attributes until the TTL has passed, because it has served them under a
    /// directory lease.
    pub fn assume_all_cached(&mut self, session: SessionId, now: Nanos) {
        let holder = self.sessions.entry(session).or_insert_with(|| CacheHolder::new(now, now));
        (holder.until, holder.unknown_until) = (now + CACHE_TTL, now + CACHE_TTL);
    }
    /// Removes a session that has ended, and with it its cache.
    pub fn remove_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// Records that `session` is about to receive and cache the attributes of `inos`. Returns the number of
    /// invalidations sent to it so far, or `None` if it must not cache them.
    pub fn grant(&mut self, session: SessionId, inos: &[InodeId], now: Nanos) -> Option<u64> {
        let barred = |i: &InodeId| self.changing.contains_key(i) || self.contended.get(i).is_some_and(|t| now < *t);
        if inos.is_empty() || inos.iter().any(barred) {
            return None;
        }
        if self.cached.len() + inos.len() > ENTRIES_MAX {
            coverage_point!("names.many-cached");
            self.remove_expired(now);
        }
        if self.cached.len() + inos.len() > ENTRIES_MAX {
            return None;
        }
        let k = self.sessions.entry(session).or_insert_with(|| CacheHolder::new(now, Nanos::ZERO));
        if now >= k.until {
            // The session's cache has expired by its own clock.
            k.generation += 1;
            k.pending.clear();
        }
        k.until = now + CACHE_TTL;
        let generation = k.generation;
        self.cached.extend(inos.iter().map(|i| ((*i, session), generation)));
        Some(k.invalidations)
    }
    fn remove_expired(&mut self, now: Nanos) {
        let sessions = &self.sessions;
        self.cached
            .retain(|(_, s), generation| sessions.get(s).is_some_and(|k| k.generation == *generation && now < k.until));
    }

    /// Makes `inos` uncacheable until [`Self::end_change`].
    pub fn begin_change(&mut self, inos: &[InodeId]) {
        inos.iter().for_each(|i| *self.changing.entry(*i).or_default() += 1);
    }
    /// Records that a change of `inos` has finished.
    pub fn end_change(&mut self, inos: &[InodeId]) {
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
    pub fn invalidate(&mut self, requester: SessionId, inos: &[InodeId], now: Nanos) -> Vec<Invalidation> {
        let mut invalidations = vec![];
        for (session, k) in self.sessions.iter_mut().filter(|(s, k)| **s != requester && now < k.until) {
            let is_cached =
                |i: &&InodeId| now < k.unknown_until || self.cached.get(&(**i, *session)) == Some(&k.generation);
            let cached: Vec<InodeId> = inos.iter().filter(is_cached).copied().collect();
            if cached.is_empty() {
                continue;
            }
            k.invalidations += 1;
            k.pending.insert(k.invalidations, PendingInvalidation { inos: cached.clone(), sent: now });
            invalidations.push(Invalidation { session: *session, number: k.invalidations, inos: cached });
        }
        if !invalidations.is_empty() {
            coverage_point!("names.invalidate");
            self.contended.retain(|_, t| now < *t);
            self.contended.extend(invalidations.iter().flat_map(|d| &d.inos).map(|i| (*i, now + CONTENTION_BACKOFF)));
        }
        invalidations
    }
    /// Records that the session acknowledged invalidation `number`.
    pub fn acknowledge(&mut self, session: SessionId, number: u64) {
        let Some(demand) = self.sessions.get_mut(&session).and_then(|k| k.pending.remove(&number)) else { return };
        for i in demand.inos {
            self.cached.remove(&(i, session));
        }
    }
    /// Returns true if the invalidation was acknowledged or the session's cache has expired.
    pub fn is_invalidated(&self, (session, number): Wait, now: Nanos) -> bool {
        self.sessions.get(&session).is_none_or(|k| now >= k.until || !k.pending.contains_key(&number))
    }

    /// Returns the invalidations that are due to be resent.
    pub fn due_for_retry(&mut self, now: Nanos) -> Vec<Invalidation> {
        let mut due = vec![];
        for (session, k) in self.sessions.iter_mut().filter(|(_, k)| now < k.until) {
            for (number, d) in k.pending.iter_mut().filter(|(_, d)| now.since(d.sent) >= RETRY_INTERVAL) {
                d.sent = now;
                due.push(Invalidation { session: *session, number: *number, inos: d.inos.clone() });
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
        let mut k = AttrCaches::default();
        assert_eq!(k.grant(B, &[X, Y], at(0)), Some(0));
        k.begin_change(&[X]);
        let d = k.invalidate(A, &[X], at(10));
        assert_eq!(d, [Invalidation { session: B, number: 1, inos: vec![X] }]);
        assert!(!k.is_invalidated((B, 1), at(11)));
        assert_eq!(k.grant(B, &[X], at(12)), None, "a change is pending");
        assert_eq!(k.grant(B, &[Y], at(12)), Some(1));
        k.acknowledge(B, 1);
        assert!(k.is_invalidated((B, 1), at(13)));
        k.end_change(&[X]);
        assert_eq!(k.grant(B, &[X], at(500)), None, "the inode is contended");
        assert!(k.grant(B, &[X], at(1_100)).is_some());
        assert_eq!(k.invalidate(B, &[X, Y], at(1_101)), [], "the requester's own cache is not invalidated");
    }

    #[test]
    fn a_second_change_waits_for_the_same_session_too() {
        let mut k = AttrCaches::default();
        k.grant(B, &[X], at(0));
        k.begin_change(&[X]);
        k.begin_change(&[X]);
        assert_eq!(k.invalidate(A, &[X], at(1)).len(), 1);
        assert_eq!(k.invalidate(A, &[X], at(2)), [Invalidation { session: B, number: 2, inos: vec![X] }]);
        k.acknowledge(B, 1);
        k.end_change(&[X]);
        assert_eq!(k.grant(B, &[X], at(2_000)), None, "the second change is still pending");
        assert!(!k.is_invalidated((B, 2), at(3)));
        k.acknowledge(B, 2);
        k.acknowledge(B, 2);
        assert!(k.is_invalidated((B, 2), at(3)));
    }

    #[test]
    fn unresponsive_session_delays_a_change_only_until_its_cache_expires() {
        let mut k = AttrCaches::default();
        k.grant(B, &[X], at(0));
        assert_eq!(k.invalidate(A, &[X], at(100)).len(), 1);
        assert_eq!(k.due_for_retry(at(200)), []);
        assert_eq!(k.due_for_retry(at(400)).len(), 1);
        assert!(!k.is_invalidated((B, 1), at(1_129)) && k.is_invalidated((B, 1), at(1_130)));
        assert_eq!(k.invalidate(A, &[X], at(1_130)), [], "the cache has expired");
        // A new generation contains only the newly granted inodes.
        k.grant(B, &[Y], at(1_200));
        assert_eq!(k.invalidate(A, &[X], at(1_201)), []);
        assert_eq!(k.invalidate(A, &[Y], at(1_201)).len(), 1);
    }

    #[test]
    fn unknown_caches_from_an_earlier_leader_are_invalidated() {
        let mut k = AttrCaches::default();
        k.inherit(B, at(0));
        assert_eq!(k.invalidate(A, &[Y], at(1)).len(), 1);
        assert_eq!(k.grant(B, &[X], at(5)), Some(1));
        assert_eq!(k.invalidate(A, &[InodeId(99)], at(10)).len(), 1, "the inherited cache has not expired yet");
        assert_eq!(k.invalidate(A, &[InodeId(99)], at(1_131)), []);
        k.inherit(B, at(2_000));
        k.remove_session(B);
        assert_eq!(k.invalidate(A, &[X], at(2_001)), []);
    }

    #[test]
    fn memory_is_bounded() {
        let mut k = AttrCaches::default();
        let many: Vec<InodeId> = (0..1 << 19).map(InodeId).collect();
        assert!(k.grant(A, &many, at(0)).is_some() && k.grant(B, &many, at(0)).is_some());
        assert_eq!(k.grant(A, &[InodeId(1 << 20)], at(1)), None);
        assert!(k.grant(A, &[InodeId(1 << 20)], at(5_000)).is_some(), "expired entries are evicted");
    }
}
