//! Back-pressure, the handshake timeout and the connection limit.

use crate::client::*;
use crate::fixture::{Fixture, assert_contains, log};
use gateway::Server;
use nbd::Config;

fn reads(count: u64, length: u32) -> Vec<u8> {
    (0..count).flat_map(|cookie| request(READ, 0, cookie, 0, length)).collect()
}

#[track_caller]
fn assert_submitted(fixture: &Fixture, count: usize) {
    fixture.wait_until(|| fixture.storage().requests.len() >= count);
    fixture.settle();
    assert_eq!(fixture.storage().requests.len(), count);
    assert_eq!(fixture.server().deadline(), None, "a throttled connection must not be polled");
}

#[test]
fn requests_beyond_the_limit_wait_for_a_stalled_backend() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture).simple();
    fixture.storage().hold();
    client.send(&reads(3000, 1));
    assert_submitted(&fixture, 256);
    fixture.poll_after(3600);
    fixture.storage().release();
    let mut cookies: Vec<_> = (0..3000).map(|_| client.reply(1).cookie).collect();
    cookies.sort_unstable();
    assert!(cookies.into_iter().eq(0..3000));
}

#[test]
fn a_client_that_does_not_read_only_stops_itself() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture).simple();
    client.send(&reads(5, 16 << 20));
    assert_submitted(&fixture, 2);
    assert_eq!(Client::connect(&fixture).simple().call(READ, 0, 0, 1).data, [0]);
    fixture.wait_until(|| fixture.server().connections().open == 1);
    assert_eq!(client.reply(16 << 20).error, 0);
    assert_submitted(&fixture, 4);
    drop(client);
    fixture.wait_until_idle();
    assert_eq!(fixture.storage().requests.len(), 4);
}

#[test]
fn a_large_request_waits_until_it_fits() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture).simple();
    client.send(&reads(2, 24 << 20));
    assert_submitted(&fixture, 1);
    assert_eq!(client.reply(24 << 20).error, 0);
    assert_submitted(&fixture, 2);
}

#[test]
fn every_connection_keeps_a_share_when_the_memory_is_used_up() {
    let fixture = Fixture::new();
    let mut clients: Vec<_> = (0..10).map(|_| Client::connect(&fixture).simple()).collect();
    fixture.storage().hold();
    for client in &mut clients[..8] {
        client.send(&reads(3, 16 << 20));
    }
    assert_submitted(&fixture, 16);
    clients[8].send(&reads(10, 256 << 10));
    assert_submitted(&fixture, 20);
    clients[9].send(&reads(2, 32 << 20));
    assert_submitted(&fixture, 21);
}

#[test]
fn a_slow_client_times_out_but_a_slow_backend_does_not() {
    let fixture = Fixture::new();
    let (mut slow, mut waiting) = (Client::connect(&fixture), Client::connect(&fixture));
    let mut idle = Client::connect(&fixture).simple();
    fixture.storage().hold();
    waiting.send(&option(OPT_GO, &export("disk")));
    slow.send(&option(OPT_STRUCTURED_REPLY, &[]));
    // Activity does not extend the time.
    fixture.poll_after(2);
    assert_eq!(slow.option_replies(OPT_STRUCTURED_REPLY), [(ACK, vec![])]);
    fixture.poll_after(11);
    assert_contains(&log(), "the handshake did not finish within 10 s");
    slow.assert_closed();
    fixture.storage().release();
    assert_eq!(waiting.option_replies(OPT_GO).pop(), Some((ACK, vec![])));
    assert_eq!(idle.call(FLUSH, 0, 0, 0).error, 0);
}

#[test]
fn at_the_connection_limit_an_unfinished_handshake_gives_way() {
    let fixture = Fixture::with(Config { max_connections: 2, ..Config::default() });
    let (first, idle) = (Client::connect(&fixture).simple(), Client::connect(&fixture));
    let mut second = Client::connect(&fixture).simple();
    idle.assert_closed();
    Client::silent(&fixture).assert_closed();
    assert_contains(&log(), "the limit of 2 connections is reached");
    assert_eq!(second.call(FLUSH, 0, 0, 0).error, 0);
    drop(first);
    fixture.wait_until(|| fixture.server().connections().open == 1);
    assert_eq!(Client::connect(&fixture).simple().call(FLUSH, 0, 0, 0).error, 0);
    assert_eq!(fixture.server().connections().rejected, 2);
}
