//! Tests of the attribute cache together with the session and the front end.

use super::Client;
use crate::config::ClientConfig;
use crate::event::Event;
use crate::op::ClientOp;
use host::node::Effects;
use types::{Incarnation, InodeId, MdsId, Nanos, SessionId, Term};
use wire::meta::AttrCacheGrant;
use wire::{FromMds, Msg, ToMds};

const X: InodeId = InodeId(7);
const Y: InodeId = InodeId(8);
const LEADER: MdsId = MdsId(1);
fn at(ms: u64) -> Nanos {
    Nanos::from_millis(10_000 + ms)
}
fn grant(term: u64, invalidations: u64) -> AttrCacheGrant {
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
fn allow_caching(c: &mut Client, grant: AttrCacheGrant, sent: Nanos, inos: Vec<InodeId>) {
    c.attr_cache.allow(grant, sent, inos, &c.session, &c.env);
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
    c.on_mds_message(LEADER, FromMds::InvalidateAttrs { term: Term(term), number, inos: vec![ino] }, &mut fx);
    confirmed(fx)
}

#[test]
fn cached_attributes_expire_a_second_after_the_last_query() {
    let mut c = client(3);
    allow_caching(&mut c, grant(3, 0), at(0), vec![X]);
    assert_eq!(c.attr_cache_ttl(X, at(400)), Nanos::from_millis(600));
    assert_eq!(c.attr_cache_ttl(Y, at(400)), Nanos::ZERO);
    let generation = c.cache_generation();
    c.env.advance_clock(at(900));
    allow_caching(&mut c, grant(3, 0), at(800), vec![Y]);
    assert_eq!(
        (c.attr_cache_ttl(X, at(1_700)), c.cache_generation()),
        (Nanos::from_millis(100), generation),
        "a reply extends all entries"
    );
    assert_eq!(c.attr_cache_ttl(X, at(1_800)), Nanos::ZERO);
    c.env.advance_clock(at(1_900));
    allow_caching(&mut c, grant(3, 0), at(1_850), vec![Y]);
    assert!(
        c.attr_cache_ttl(X, at(1_900)) == Nanos::ZERO
            && c.attr_cache_ttl(Y, at(1_900)) > Nanos::ZERO
            && c.cache_generation() > generation
    );
}

#[test]
fn replies_from_an_old_term_or_before_an_invalidation_are_not_cached() {
    let mut c = client(3);
    allow_caching(&mut c, grant(2, 0), at(0), vec![X]);
    assert_eq!(c.attr_cache_ttl(X, at(1)), Nanos::ZERO, "the reply is from an earlier term");
    allow_caching(&mut c, grant(3, 1), at(0), vec![Y]);
    assert_eq!(invalidate(&mut c, 3, 2, X), [2], "the inode is not cached, so the invalidation is confirmed at once");
    allow_caching(&mut c, grant(3, 1), at(0), vec![X]);
    assert_eq!(c.attr_cache_ttl(X, at(1)), Nanos::ZERO);
    assert!(c.attr_cache_ttl(Y, at(1)) > Nanos::ZERO);
    assert_eq!(invalidate(&mut c, 2, 3, Y), [], "an invalidation from an earlier term is ignored");
    c.end_session();
    assert_eq!(c.attr_cache_ttl(Y, at(1)), Nanos::ZERO);
}

#[test]
fn invalidations_are_confirmed_only_after_the_front_end_has_applied_them() {
    let mut c = client(3);
    allow_caching(&mut c, grant(3, 0), at(0), vec![X]);
    let generation = c.cache_generation();
    assert_eq!(invalidate(&mut c, 3, 1, X), []);
    assert!(c.attr_cache_ttl(X, at(1)) == Nanos::ZERO && c.cache_generation() > generation);
    assert_eq!(invalidate(&mut c, 3, 1, X), [], "a repeated request waits too");
    assert_eq!(invalidate(&mut c, 3, 2, X), [], "the kernel may still have the attributes cached");
    let event = |number| Event::Forget { number, inos: vec![X] };
    assert_eq!(c.events(), [event(1), event(2)]);
    let mut fx = Effects::default();
    c.start(0, ClientOp::Forgotten { number: 1 }, &mut fx);
    c.start(0, ClientOp::Forgotten { number: 1 }, &mut fx);
    c.start(0, ClientOp::Forgotten { number: 2 }, &mut fx);
    assert_eq!(confirmed(fx), [1, 2]);
    assert_eq!(invalidate(&mut c, 3, 1, X), [1], "a repeated request is confirmed again");
}
