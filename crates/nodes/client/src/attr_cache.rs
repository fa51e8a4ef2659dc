//! Tracks which inode attributes may be cached, and for how long.
//!
//! After a cacheable reply, the leader tracks this client until the entry expires and sends an invalidation before the
//! attributes change. The expiry counts from the sending of the query, which is never later than the leader's own start
//! time.

use crate::Client;
use crate::events::Event;
use host::node::Effects;
use marks::mark;
use std::collections::BTreeSet;
use types::{InodeId, Nanos, Term};
use wire::ToMds;
use wire::meta::AttrCacheGrant;
use wire::names::ATTR_CACHE_TTL;

/// Maximum number of cached inodes. Beyond it, the whole cache is dropped. The leader may track more than this.
const INODES_MAX: usize = 1 << 17;

/// The set of inodes whose attributes may be cached.
#[derive(Debug, Default)]
pub(crate) struct AttrCache {
    term: Term,
    /// Number of the newest invalidation seen from that term's leader.
    last_invalidation: u64,
    until: Nanos,
    inos: BTreeSet<InodeId>,
    /// The cache generation, which increases whenever entries are invalidated.
    generation: u64,
    /// Invalidations that the front end has not confirmed yet.
    pending_invalidations: BTreeSet<u64>,
}

impl AttrCache {
    fn set_term(&mut self, term: Term) {
        if self.term != term {
            *self = AttrCache { term, generation: self.generation + 1, ..AttrCache::default() };
        }
    }
    /// Starts a new generation. The leader's invalidations are still passed on, because the kernel keeps what it has.
    pub fn next_generation(&mut self) {
        self.generation += 1;
    }
    /// Adds `inos` from the reply to a query first sent at `asked`.
    fn insert(&mut self, kept: AttrCacheGrant, asked: Nanos, inos: Vec<InodeId>, now: Nanos) {
        self.set_term(kept.term);
        if now >= self.until || self.inos.len() + inos.len() > INODES_MAX {
            self.inos.clear();
            self.generation += 1;
        }
        self.last_invalidation = self.last_invalidation.max(kept.invalidations);
        self.until = self.until.max(asked + ATTR_CACHE_TTL);
        self.inos.extend(inos);
    }
    /// How much longer the attributes of an inode may be cached.
    fn time_left(&self, ino: InodeId, now: Nanos, expires: bool) -> Nanos {
        let left = if expires { self.until.since(now) } else { ATTR_CACHE_TTL };
        if self.inos.contains(&ino) { left } else { Nanos::ZERO }
    }
}

impl Client {
    /// Returns how long the attributes received so far for this inode may be served from a cache; zero means not at
    /// all. Further replies extend the time, and [`Event::Forget`] ends it immediately.
    pub fn attr_cache_ttl(&self, ino: InodeId, now: Nanos) -> Nanos {
        let attached = self.attached() && self.attr_cache.term == self.link.term;
        if attached { self.attr_cache.time_left(ino, now, self.cfg.rules.attr_cache_expires) } else { Nanos::ZERO }
    }

    /// Returns the cache generation, which changes whenever cached attributes may have become invalid. Attributes are
    /// current if they were received in the present generation and [`Self::attr_cache_ttl`] is non-zero.
    pub fn cache_generation(&self) -> u64 {
        self.attr_cache.generation
    }
    /// The former name of [`Self::attr_cache_ttl`], kept for existing programs.
    #[doc(hidden)]
    pub fn kept(&self, ino: InodeId, now: Nanos) -> Nanos {
        self.attr_cache_ttl(ino, now)
    }
    /// The former name of [`Self::cache_generation`], kept for existing programs.
    #[doc(hidden)]
    pub fn spell(&self) -> u64 {
        self.cache_generation()
    }
    /// Invalidates all cached attributes because the session has ended.
    pub(crate) fn clear_attr_cache(&mut self) {
        self.attr_cache = AttrCache { generation: self.attr_cache.generation + 1, ..AttrCache::default() };
    }

    /// Records that the attributes of `inos` in a reply from the leader may be cached.
    pub(crate) fn allow_caching(&mut self, kept: AttrCacheGrant, asked: Nanos, inos: Vec<InodeId>) {
        let current = self.attached() && kept.term == self.link.term;
        // A reply that predates an invalidation may contain the invalidated attributes.
        let late = kept.term == self.attr_cache.term && kept.invalidations < self.attr_cache.last_invalidation;
        if !current || (late && self.cfg.rules.invalidated_stays_invalid) {
            mark!("client.cached-late");
            return;
        }
        self.attr_cache.insert(kept, asked, inos, self.now);
    }

    /// Handles the leader's request to invalidate cached attributes.
    pub(crate) fn on_invalidate(&mut self, term: Term, number: u64, inos: Vec<InodeId>, fx: &mut Effects) {
        if !self.attached() || term != self.link.term {
            return; // The current leader will repeat the request if it is needed.
        }
        let now = self.now;
        let k = &mut self.attr_cache;
        k.set_term(term);
        k.last_invalidation = k.last_invalidation.max(number);
        if k.pending_invalidations.contains(&number) {
            return;
        }
        let lapsed = now >= k.until;
        let known = inos.iter().filter(|i| k.inos.remove(i)).count();
        k.generation += u64::from(known > 0);
        // An earlier invalidation of the same inodes may still be in progress in the front end.
        if (known > 0 && !lapsed) || !k.pending_invalidations.is_empty() {
            mark!("client.invalidate");
            k.pending_invalidations.insert(number);
            self.events.push(Event::Forget { number, inos });
            return;
        }
        self.confirm_invalidation(number, fx);
    }
    /// Handles the front end's confirmation of an [`Event::Forget`].
    pub(crate) fn on_invalidation_done(&mut self, number: u64, fx: &mut Effects) {
        if self.attr_cache.pending_invalidations.remove(&number) {
            self.confirm_invalidation(number, fx);
        }
    }
    fn confirm_invalidation(&mut self, number: u64, fx: &mut Effects) {
        let (session, incarnation, term) = (self.link.session, self.cfg.incarnation, self.attr_cache.term);
        self.send_to_leader(ToMds::InvalidateAck { session, incarnation, term, number }, fx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClientConfig;
    use types::{Incarnation, MdsId, SessionId};
    use wire::{FromMds, Msg};

    const X: InodeId = InodeId(7);
    const Y: InodeId = InodeId(8);
    const LEADER: MdsId = MdsId(1);
    fn at(ms: u64) -> Nanos {
        Nanos::from_millis(10_000 + ms)
    }
    fn kept(term: u64, invalidations: u64) -> AttrCacheGrant {
        AttrCacheGrant { term: Term(term), invalidations }
    }

    /// Returns a client that is attached in the given term.
    fn client(term: u64) -> Client {
        let mut c = Client::new(ClientConfig::new(vec![LEADER], Incarnation(1), 0), at(0));
        let (session, term) = (SessionId(5), Term(term));
        let (settled, revoked, servers) = (types::LeaseEpoch::NONE, vec![], vec![]);
        let m = FromMds::AttachOk { session, term, settled, revoked, servers, stamp: at(0).0 };
        c.on_mds_message(LEADER, m, &mut Effects::default());
        assert!(c.attached());
        c
    }
    /// Returns the numbers of the invalidations that the client has confirmed.
    fn confirmed(fx: Effects) -> Vec<u64> {
        let number = |m| match m {
            Msg::ToMds(ToMds::InvalidateAck { number, .. }) => Some(number),
            _ => None,
        };
        fx.send.into_iter().filter_map(|(_, m)| number(m)).collect()
    }
    fn invalidate(c: &mut Client, term: u64, number: u64, ino: InodeId) -> Vec<u64> {
        let mut fx = Effects::default();
        c.on_invalidate(Term(term), number, vec![ino], &mut fx);
        confirmed(fx)
    }

    #[test]
    fn cached_attributes_expire_a_second_after_the_last_query() {
        let mut c = client(3);
        c.allow_caching(kept(3, 0), at(0), vec![X]);
        assert_eq!(c.attr_cache_ttl(X, at(400)), Nanos::from_millis(600));
        assert_eq!(c.attr_cache_ttl(Y, at(400)), Nanos::ZERO);
        let generation = c.cache_generation();
        c.now = at(900);
        c.allow_caching(kept(3, 0), at(800), vec![Y]);
        assert_eq!(
            (c.attr_cache_ttl(X, at(1_700)), c.cache_generation()),
            (Nanos::from_millis(100), generation),
            "a reply extends all entries"
        );
        assert_eq!(c.attr_cache_ttl(X, at(1_800)), Nanos::ZERO);
        c.now = at(1_900);
        c.allow_caching(kept(3, 0), at(1_850), vec![Y]);
        assert!(
            c.attr_cache_ttl(X, at(1_900)) == Nanos::ZERO
                && c.attr_cache_ttl(Y, at(1_900)) > Nanos::ZERO
                && c.cache_generation() > generation
        );
    }

    #[test]
    fn replies_from_an_old_term_or_before_an_invalidation_are_not_cached() {
        let mut c = client(3);
        c.allow_caching(kept(2, 0), at(0), vec![X]);
        assert_eq!(c.attr_cache_ttl(X, at(1)), Nanos::ZERO, "the reply is from an earlier term");
        c.allow_caching(kept(3, 1), at(0), vec![Y]);
        assert_eq!(
            invalidate(&mut c, 3, 2, X),
            [2],
            "the inode is not cached, so the invalidation is confirmed at once"
        );
        c.allow_caching(kept(3, 1), at(0), vec![X]);
        assert_eq!(c.attr_cache_ttl(X, at(1)), Nanos::ZERO);
        assert!(c.attr_cache_ttl(Y, at(1)) > Nanos::ZERO);
        assert_eq!(invalidate(&mut c, 2, 3, Y), [], "an invalidation from an earlier term is ignored");
        c.end_session();
        assert_eq!(c.attr_cache_ttl(Y, at(1)), Nanos::ZERO);
    }

    #[test]
    fn invalidations_are_confirmed_only_after_the_front_end_has_applied_them() {
        let mut c = client(3);
        c.allow_caching(kept(3, 0), at(0), vec![X]);
        let generation = c.cache_generation();
        assert_eq!(invalidate(&mut c, 3, 1, X), []);
        assert!(c.attr_cache_ttl(X, at(1)) == Nanos::ZERO && c.cache_generation() > generation);
        assert_eq!(invalidate(&mut c, 3, 1, X), [], "a repeated request waits too");
        assert_eq!(invalidate(&mut c, 3, 2, X), [], "the kernel may still have the attributes cached");
        let event = |number| Event::Forget { number, inos: vec![X] };
        assert_eq!(c.events(), [event(1), event(2)]);
        let mut fx = Effects::default();
        c.on_invalidation_done(1, &mut fx);
        c.on_invalidation_done(1, &mut fx);
        c.on_invalidation_done(2, &mut fx);
        assert_eq!(confirmed(fx), [1, 2]);
        assert_eq!(invalidate(&mut c, 3, 1, X), [1], "a repeated request is confirmed again");
    }
}
