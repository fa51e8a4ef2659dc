//! Tracks which inode attributes may be cached, and for how long.
//!
//! After a cacheable reply, the leader tracks this client until the entry expires and sends an invalidation before the
//! attributes change. The expiry counts from the sending of the query, which is never later than the leader's own start
//! time.

mod details;

pub use details::DetailsCache;

use crate::env::Env;
use crate::event::Event;
use crate::session::Session;
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeSet;
use types::{InodeId, Nanos, Term};
use wire::ToMds;
use wire::meta::AttrCacheGrant;
use wire::names::ATTR_CACHE_TTL;

/// Maximum number of cached inodes. Beyond it, the whole cache is dropped. The leader may track more than this.
const INODES_MAX: usize = 1 << 17;
/// How long after its expiry the cache is freed.
const FREE_AFTER: Nanos = Nanos::from_secs(10);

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
    /// Until then, the front end may have cached inodes that are not in `inos`.
    unknown_until: Nanos,
}

impl AttrCache {
    /// How much longer the attributes of an inode may be cached.
    pub fn time_left(&self, ino: InodeId, now: Nanos, session: &Session, env: &Env) -> Nanos {
        if !session.is_attached_in(self.term) || !self.inos.contains(&ino) {
            return Nanos::ZERO;
        }
        if env.rules().attr_cache_expires { self.until.since(now) } else { ATTR_CACHE_TTL }
    }
    pub fn generation(&self) -> u64 {
        self.generation
    }
    /// Starts a new generation. The leader's invalidations are still passed on, because the kernel keeps what it has.
    pub fn next_generation(&mut self) {
        self.generation += 1;
    }
    /// Invalidates all cached attributes.
    pub fn clear(&mut self) {
        let unknown_until = self.unknown_until.max(self.until);
        *self = AttrCache { generation: self.generation + 1, unknown_until, ..AttrCache::default() };
    }
    /// Frees a cache that has long expired. It is small, but each of its scattered allocations keeps a page resident.
    pub fn tick(&mut self, now: Nanos) {
        if !self.inos.is_empty() && now.since(self.until) >= FREE_AFTER {
            self.inos.clear();
            self.generation += 1;
        }
    }
    /// Passes on every invalidation until this time, because the front end has cached attributes under a directory lease.
    pub fn assume_all_cached(&mut self, until: Nanos) {
        self.unknown_until = self.unknown_until.max(until);
    }
    fn set_term(&mut self, term: Term) {
        if self.term != term {
            self.clear();
            self.term = term;
        }
    }

    /// Records that the attributes of `inos` may be cached, from the reply to a query first sent at `sent`.
    pub fn allow(&mut self, grant: AttrCacheGrant, sent: Nanos, inos: Vec<InodeId>, session: &Session, env: &Env) {
        // A reply that predates an invalidation may contain the invalidated attributes.
        let is_late = grant.term == self.term && grant.invalidations < self.last_invalidation;
        if !session.is_attached_in(grant.term) || (is_late && env.rules().invalidated_stays_invalid) {
            coverage_point!("client.cached-late");
            return;
        }
        self.set_term(grant.term);
        if env.now() >= self.until || self.inos.len() + inos.len() > INODES_MAX {
            self.inos.clear();
            self.generation += 1;
        }
        self.last_invalidation = self.last_invalidation.max(grant.invalidations);
        self.until = self.until.max(sent + ATTR_CACHE_TTL);
        self.inos.extend(inos);
    }

    /// Handles the leader's request to invalidate cached attributes.
    pub fn on_invalidate(
        &mut self,
        term: Term,
        number: u64,
        inos: Vec<InodeId>,
        session: &mut Session,
        env: &mut Env,
        fx: &mut Effects,
    ) {
        if !session.is_attached_in(term) {
            return; // The current leader will repeat the request if it is needed.
        }
        self.set_term(term);
        self.last_invalidation = self.last_invalidation.max(number);
        if self.pending_invalidations.contains(&number) {
            return;
        }
        let has_expired = env.now() >= self.until;
        let removed = inos.iter().filter(|ino| self.inos.remove(ino)).count();
        self.generation += u64::from(removed > 0);
        // An earlier invalidation of the same inodes may still be in progress in the front end.
        if (removed > 0 && !has_expired) || env.now() < self.unknown_until || !self.pending_invalidations.is_empty() {
            coverage_point!("client.invalidate");
            self.pending_invalidations.insert(number);
            return env.notify(Event::Forget { number, inos });
        }
        self.confirm_invalidation(number, session, env.now(), fx);
    }
    /// Handles the front end's confirmation of an [`Event::Forget`].
    pub fn on_invalidation_done(&mut self, number: u64, session: &mut Session, now: Nanos, fx: &mut Effects) {
        if self.pending_invalidations.remove(&number) {
            self.confirm_invalidation(number, session, now, fx);
        }
    }
    fn confirm_invalidation(&self, number: u64, link: &mut Session, now: Nanos, fx: &mut Effects) {
        let (session, incarnation) = link.identity();
        link.send(ToMds::InvalidateAck { session, incarnation, term: self.term, number }, now, fx);
    }
}
