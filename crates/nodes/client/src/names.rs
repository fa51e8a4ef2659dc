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
use wire::meta::Kept;
use wire::names::KEPT;

/// Maximum number of cached inodes. Beyond it, the whole cache is dropped. The leader may track more than this.
const MOST: usize = 1 << 17;

/// The set of inodes whose attributes may be cached.
#[derive(Debug, Default)]
pub(crate) struct Keeping {
    term: Term,
    /// Number of the newest invalidation seen from that term's leader.
    forgets: u64,
    until: Nanos,
    inos: BTreeSet<InodeId>,
    /// The cache generation, which increases whenever entries are invalidated.
    spell: u64,
    /// Invalidations that the front end has not confirmed yet.
    asked: BTreeSet<u64>,
}

impl Keeping {
    fn of_term(&mut self, term: Term) {
        if self.term != term {
            *self = Keeping { term, spell: self.spell + 1, ..Keeping::default() };
        }
    }
    /// Adds `inos` from the reply to a query first sent at `asked`.
    fn told(&mut self, kept: Kept, asked: Nanos, inos: Vec<InodeId>, now: Nanos) {
        self.of_term(kept.term);
        if now >= self.until || self.inos.len() + inos.len() > MOST {
            self.inos.clear();
            self.spell += 1;
        }
        self.forgets = self.forgets.max(kept.forgets);
        self.until = self.until.max(asked + KEPT);
        self.inos.extend(inos);
    }
    /// How much longer the attributes of an inode may be cached.
    fn left(&self, ino: InodeId, now: Nanos, expires: bool) -> Nanos {
        let left = if expires { self.until.since(now) } else { KEPT };
        if self.inos.contains(&ino) { left } else { Nanos::ZERO }
    }
}

impl Client {
    /// Returns how long the attributes received so far for this inode may be served from a cache; zero means not at
    /// all. Further replies extend the time, and [`Event::Forget`] ends it immediately.
    pub fn kept(&self, ino: InodeId, now: Nanos) -> Nanos {
        let attached = self.attached() && self.keeping.term == self.link.term;
        if attached { self.keeping.left(ino, now, self.cfg.rules.kept_lapses) } else { Nanos::ZERO }
    }

    /// Returns the cache generation, which changes whenever cached attributes may have become invalid. Attributes are
    /// current if they were received in the present generation and [`Self::kept`] is non-zero.
    pub fn spell(&self) -> u64 {
        self.keeping.spell
    }
    /// Invalidates all cached attributes because the session has ended.
    pub(crate) fn keep_nothing(&mut self) {
        self.keeping = Keeping { spell: self.keeping.spell + 1, ..Keeping::default() };
    }

    /// Records that the attributes of `inos` in a reply from the leader may be cached.
    pub(crate) fn may_keep(&mut self, kept: Kept, asked: Nanos, inos: Vec<InodeId>) {
        let current = self.attached() && kept.term == self.link.term;
        // A reply that predates an invalidation may contain the invalidated attributes.
        let late = kept.term == self.keeping.term && kept.forgets < self.keeping.forgets;
        if !current || (late && self.cfg.rules.forgotten_stays_forgotten) {
            mark!("client.kept-late");
            return;
        }
        self.keeping.told(kept, asked, inos, self.now);
    }

    /// Handles the leader's request to invalidate cached attributes.
    pub(crate) fn forget(&mut self, term: Term, number: u64, inos: Vec<InodeId>, fx: &mut Effects) {
        if !self.attached() || term != self.link.term {
            return; // The current leader will repeat the request if it is needed.
        }
        let now = self.now;
        let k = &mut self.keeping;
        k.of_term(term);
        k.forgets = k.forgets.max(number);
        if k.asked.contains(&number) {
            return;
        }
        let lapsed = now >= k.until;
        let known = inos.iter().filter(|i| k.inos.remove(i)).count();
        k.spell += u64::from(known > 0);
        // An earlier invalidation of the same inodes may still be in progress in the front end.
        if (known > 0 && !lapsed) || !k.asked.is_empty() {
            mark!("client.forget");
            k.asked.insert(number);
            self.events.push(Event::Forget { number, inos });
            return;
        }
        self.say_forgot(number, fx);
    }
    /// Handles the front end's confirmation of an [`Event::Forget`].
    pub(crate) fn forgotten(&mut self, number: u64, fx: &mut Effects) {
        if self.keeping.asked.remove(&number) {
            self.say_forgot(number, fx);
        }
    }
    fn say_forgot(&mut self, number: u64, fx: &mut Effects) {
        let (session, incarnation, term) = (self.link.session, self.cfg.incarnation, self.keeping.term);
        self.tell_leader(ToMds::Forgot { session, incarnation, term, number }, fx);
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
    fn kept(term: u64, forgets: u64) -> Kept {
        Kept { term: Term(term), forgets }
    }

    /// Returns a client that is attached in the given term.
    fn client(term: u64) -> Client {
        let mut c = Client::new(ClientConfig::new(vec![LEADER], Incarnation(1), 0), at(0));
        let (session, term) = (SessionId(5), Term(term));
        let (settled, gone, servers) = (types::LeaseEpoch::NONE, vec![], vec![]);
        let m = FromMds::AttachOk { session, term, settled, gone, servers, stamp: at(0).0 };
        c.mds_says(LEADER, m, &mut Effects::default());
        assert!(c.attached());
        c
    }
    /// Returns the numbers of the invalidations that the client has confirmed.
    fn said(fx: Effects) -> Vec<u64> {
        let number = |m| match m {
            Msg::ToMds(ToMds::Forgot { number, .. }) => Some(number),
            _ => None,
        };
        fx.send.into_iter().filter_map(|(_, m)| number(m)).collect()
    }
    fn forget(c: &mut Client, term: u64, number: u64, ino: InodeId) -> Vec<u64> {
        let mut fx = Effects::default();
        c.forget(Term(term), number, vec![ino], &mut fx);
        said(fx)
    }

    #[test]
    fn cached_attributes_expire_a_second_after_the_last_query() {
        let mut c = client(3);
        c.may_keep(kept(3, 0), at(0), vec![X]);
        assert_eq!(c.kept(X, at(400)), Nanos::from_millis(600));
        assert_eq!(c.kept(Y, at(400)), Nanos::ZERO);
        let generation = c.spell();
        c.now = at(900);
        c.may_keep(kept(3, 0), at(800), vec![Y]);
        assert_eq!(
            (c.kept(X, at(1_700)), c.spell()),
            (Nanos::from_millis(100), generation),
            "a reply extends all entries"
        );
        assert_eq!(c.kept(X, at(1_800)), Nanos::ZERO);
        c.now = at(1_900);
        c.may_keep(kept(3, 0), at(1_850), vec![Y]);
        assert!(c.kept(X, at(1_900)) == Nanos::ZERO && c.kept(Y, at(1_900)) > Nanos::ZERO && c.spell() > generation);
    }

    #[test]
    fn replies_from_an_old_term_or_before_an_invalidation_are_not_cached() {
        let mut c = client(3);
        c.may_keep(kept(2, 0), at(0), vec![X]);
        assert_eq!(c.kept(X, at(1)), Nanos::ZERO, "the reply is from an earlier term");
        c.may_keep(kept(3, 1), at(0), vec![Y]);
        assert_eq!(forget(&mut c, 3, 2, X), [2], "the inode is not cached, so the invalidation is confirmed at once");
        c.may_keep(kept(3, 1), at(0), vec![X]);
        assert_eq!(c.kept(X, at(1)), Nanos::ZERO);
        assert!(c.kept(Y, at(1)) > Nanos::ZERO);
        assert_eq!(forget(&mut c, 2, 3, Y), [], "an invalidation from an earlier term is ignored");
        c.end_session();
        assert_eq!(c.kept(Y, at(1)), Nanos::ZERO);
    }

    #[test]
    fn invalidations_are_confirmed_only_after_the_front_end_has_applied_them() {
        let mut c = client(3);
        c.may_keep(kept(3, 0), at(0), vec![X]);
        let generation = c.spell();
        assert_eq!(forget(&mut c, 3, 1, X), []);
        assert!(c.kept(X, at(1)) == Nanos::ZERO && c.spell() > generation);
        assert_eq!(forget(&mut c, 3, 1, X), [], "a repeated request waits too");
        assert_eq!(forget(&mut c, 3, 2, X), [], "the kernel may still have the attributes cached");
        let event = |number| Event::Forget { number, inos: vec![X] };
        assert_eq!(c.events(), [event(1), event(2)]);
        let mut fx = Effects::default();
        c.forgotten(1, &mut fx);
        c.forgotten(1, &mut fx);
        c.forgotten(2, &mut fx);
        assert_eq!(said(fx), [1, 2]);
        assert_eq!(forget(&mut c, 3, 1, X), [1], "a repeated request is confirmed again");
    }
}
