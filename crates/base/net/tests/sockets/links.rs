//! Tests that messages between event loops over loopback arrive intact and in order, and that broken connections are
//! reported.
#![allow(clippy::too_many_lines)]

use crate::loops::*;
use host::disk::{Directory, DiskOp};
use host::node::{Effects, Input};
use host::real::{Options, RealDisk};
use net::Loop;
use std::time::{Duration, Instant};
use types::{ClusterId, Incarnation, Nanos};
use wire::Msg;
use wire::hello::Security;

fn echo(n: u32) -> Echo {
    Echo { id: cs(n), aligned: true }
}

#[test]
fn many_small_and_large_messages_arrive_intact_and_in_order() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let (mut it, _) = client_of(1, cs(1025), server.addr);
    let mut wanted = Vec::new();
    for n in 0..100_000u64 {
        wanted.push((n, 0));
        if n % 100 == 0 {
            wanted.push((n, 1 + (n / 100 % 64) as usize));
        }
    }
    let make = |(n, blocks)| if blocks == 0 { small(n) } else { big(n, blocks) };
    let (mut sent, mut checked) = (0, 0);
    until(&mut it, "all answers", |it| {
        while sent < wanted.len() && sent < checked + 1000 {
            let mut fx = Effects::default();
            for w in &wanted[sent..(sent + 100).min(wanted.len())] {
                fx.send.push((cs(1025), make(*w)));
            }
            sent += fx.send.len();
            it.apply(fx);
        }
        for input in std::mem::take(&mut it.node_mut().got) {
            let Input::Message(from, msg) = input else { panic!("{input:?}") };
            assert_eq!(from, cs(1025));
            assert!(msg == make(wanted[checked]), "answer {checked} is wrong");
            checked += 1;
        }
        checked == wanted.len()
    });
    let stats = it.stats();
    assert_eq!((stats.frames_out, stats.frames_in, stats.resets), (101_000, 101_000, 0));
    let (_, theirs, _) = server.stop();
    assert_eq!((theirs.frames_in, theirs.bytes_in), (101_000, stats.bytes_out));
    assert!(theirs.turns < 60_000, "frames must be batched, but the server needed {} iterations", theirs.turns);
}

#[test]
fn payloads_go_to_the_disk_and_back() {
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("loop-{}", std::process::id()));
    std::fs::create_dir_all(&path).unwrap();
    for uring in [host::real::Use::Auto, host::real::Use::Never] {
        let disk = RealDisk::open(&path, Options { uring, ..Options::default() }).unwrap();
        let mut directory = disk.directory();
        let file = directory.create("data", 1 << 20).unwrap();
        let node = Store { id: cs(1025), file, waiting: Vec::new() };
        let server = Server::start(node, hello(cs(1025), 1), |c| c.disk = Some(disk));
        let (mut it, _) = client_of(1, cs(1025), server.addr);
        for n in 0..256 {
            send(&mut it, cs(1025), big(n, 1));
        }
        until(&mut it, "256 answers", |it| it.node().messages() == 256);
        for input in &it.node().got {
            let Input::Message(_, Msg::ReplicaData(m)) = input else { panic!("{input:?}") };
            assert!(Msg::ReplicaData(m.clone()) == big(m.id, 1), "block {}", m.id);
        }
        let (_, stats, cpu) = server.stop();
        assert_eq!(stats.disk_ops, 512);
        assert!(cpu < Nanos::from_secs(2), "the loop spins while the disk works: {} ms", cpu.as_millis());
        directory.remove("data").unwrap();
    }
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn an_idle_loop_sleeps() {
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("idle-{}", std::process::id()));
    std::fs::create_dir_all(&path).unwrap();
    for uring in [host::real::Use::Auto, host::real::Use::Never] {
        let mut disk = RealDisk::open(&path, Options { uring, ..Options::default() }).unwrap();
        disk.submit(host::disk::Tag(1), DiskOp::Create { name: "x".into(), size: 4096 });
        let (mut c, _) = config(hello(client(1), 1));
        c.disk = Some(disk);
        let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
        until(&mut it, "creation", |it| it.node().got.iter().any(|i| matches!(i, Input::Disk(..))));
        let (turns, start) = (it.stats().turns, Instant::now());
        it.turn(Some(Duration::from_millis(100))).unwrap();
        while start.elapsed() < Duration::from_millis(100) {
            it.turn(Some(Duration::from_millis(100))).unwrap();
        }
        assert!(it.stats().turns - turns <= 4, "{} turns", it.stats().turns - turns);
        std::fs::remove_file(path.join("x")).unwrap();
    }
    std::fs::remove_dir_all(&path).unwrap();
}

#[test]
fn deadline_delivers_a_time_input() {
    let (c, _) = config(hello(client(1), 1));
    let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
    let due = it.now() + Nanos::from_millis(30);
    it.node_mut().deadline = due;
    until(&mut it, "the deadline", |it| it.node().got.iter().any(|i| matches!(i, Input::Time)));
    let late = it.now().since(due);
    assert!(late < Nanos::from_secs(5), "late by {} ms", late.as_millis());
}

#[test]
fn peer_exit_is_reported_and_its_restart_is_reconnected() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let addr = server.addr;
    let (mut it, lines) = client_of(1, cs(1025), addr);
    send(&mut it, cs(1025), small(1));
    until(&mut it, "first answer", |it| it.node().messages() == 1);
    assert_eq!(it.peer(cs(1025)).unwrap().0.incarnation, Incarnation(1));
    server.stop();
    until(&mut it, "reset", |it| it.node().resets() == 1);
    assert!(has_line(&lines, "connection with cs1025 at 127.0.0.1") && has_line(&lines, "closed by the peer"));
    assert!(it.peer(cs(1025)).is_none());

    // Messages sent during the backoff are dropped, and the node gets a single reset when it ends.
    send(&mut it, cs(1025), small(2));
    send(&mut it, cs(1025), small(3));
    until(&mut it, "reset for the dropped ones", |it| it.node().resets() == 2);
    assert_eq!(it.stats().dropped, 2);

    // With no listener, each attempt is refused immediately, followed by a backoff of 10, 20, 40 ms and so on.
    let start = Instant::now();
    for n in 3..10 {
        send(&mut it, cs(1025), small(n));
        until(&mut it, "refusal", |it| it.node().resets() as u64 == n);
    }
    let refusals = lines.lock().unwrap().iter().filter(|line| line.contains("refused")).count();
    assert_eq!(refusals, 1, "{lines:?}");
    let took = start.elapsed();
    assert!(took > Duration::from_millis(40), "no backoff: {took:?}");

    let again = Server::start(echo(1025), hello(cs(1025), 2), |c| c.listen = vec![addr]);
    until(&mut it, "a reply from the new incarnation", |it| {
        if it.node().resets() > 0 {
            it.node_mut().got.clear();
            send(it, cs(1025), small(99));
        }
        it.node().messages() >= 1
    });
    assert_eq!(it.peer(cs(1025)).unwrap().0.incarnation, Incarnation(2));
    again.stop();
}

#[test]
fn unroutable_messages_are_dropped_and_own_messages_loop_back() {
    let (c, _) = config(hello(client(1), 1));
    let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
    send(&mut it, cs(1), small(1));
    send(&mut it, client(1), small(2));
    until(&mut it, "own message", |it| it.node().messages() == 1);
    assert!(matches!(&it.node().got[0], Input::Message(from, m) if *from == client(1) && *m == small(2)));
    assert_eq!((it.stats().dropped, it.node().got.len()), (1, 1));

    // Names are resolved in the background. An invalid name causes a reset.
    let fx = Effects { address: vec![(cs(1), "no such host.invalid:1".into())], ..Effects::default() };
    it.apply(fx);
    send(&mut it, cs(1), small(3));
    until(&mut it, "reset", |it| it.node().resets() == 1);

    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let name = format!("localhost:{}", server.addr.port());
    it.apply(Effects { address: vec![(cs(1025), name)], ..Effects::default() });
    send(&mut it, cs(1025), small(4));
    until(&mut it, "answer by name", |it| it.node().messages() == 2);

    // A process with `dial` disabled does not connect, even if it knows the address.
    let (mut c, _) = config(hello(client(2), 2));
    c.dial = false;
    c.addresses = vec![(cs(1025), server.addr.to_string())];
    let mut shy = Loop::new(Collector::new(client(2)), c).unwrap();
    send(&mut shy, cs(1025), small(5));
    shy.turn(Some(Duration::from_millis(50))).unwrap();
    assert_eq!((shy.stats().dropped, shy.connections()), (1, 0));
    server.stop();
}

#[test]
fn incompatible_peers_are_refused_and_both_sides_log_the_reason() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let mut name = hello(client(1), 1);
    name.name = "other".into();
    let mut id = hello(client(2), 2);
    id.cluster = ClusterId(0x2222);
    let mut version = hello(client(3), 3);
    (version.min, version.max) = (7, 9);
    let mut feature = hello(client(4), 4);
    feature.incompat = 1 << 40;
    let mut security = hello(client(5), 5);
    security.security = Security::Sealed;
    let twin = hello(cs(1025), 6);
    let cases = [
        (name, "belongs to cluster `other`, not `test`", "belongs to cluster `test`, not `other`"),
        (id, "another cluster that is also called `test`", "another cluster that is also called `test`"),
        (version, "client3 supports versions 7 to 9, this program supports 2 to 2", "closed by the peer"),
        (feature, "client4 requires 0x10000000000", "closed by the peer"),
        (security, "uses Sealed, this side uses None", "uses None, this side uses Sealed"),
        (twin, "identifies as cs1025, which is this process's own id", "identifies as cs1025"),
    ];
    for (mine, theirs_says, ours_says) in cases {
        let (mut c, lines) = config(mine.clone());
        // A peer with the server's own id cannot address the server by that id.
        let server_id = if mine.node == cs(1025) { cs(1026) } else { cs(1025) };
        c.addresses = vec![(server_id, server.addr.to_string())];
        let mut it = Loop::new(Collector::new(mine.node), c).unwrap();
        send(&mut it, server_id, small(1));
        until(&mut it, "refusal", |it| it.node().resets() == 1);
        assert_eq!(it.node().messages(), 0);
        assert!(has_line(&lines, ours_says), "{lines:?}");
        let end = Instant::now() + Duration::from_secs(5);
        while !has_line(&server.lines, theirs_says) {
            assert!(Instant::now() < end, "`{theirs_says}` is not in {:?}", server.lines);
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    // A different node is listening at the address.
    let (mut it, lines) = client_of(9, cs(4000), server.addr);
    send(&mut it, cs(4000), small(1));
    until(&mut it, "refusal", |it| it.node().resets() == 1);
    assert!(has_line(&lines, "expected cs4000 at this address but reached cs1025"), "{lines:?}");
    // A client that does not know the cluster id yet is accepted.
    let mut unknown = hello(client(8), 8);
    unknown.cluster = ClusterId::NONE;
    let (mut c, _) = config(unknown);
    c.addresses = vec![(cs(1025), server.addr.to_string())];
    let mut it = Loop::new(Collector::new(client(8)), c).unwrap();
    send(&mut it, cs(1025), small(1));
    until(&mut it, "answer", |it| it.node().messages() == 1);
    server.stop();
}

#[test]
fn a_peer_stays_connected_when_its_older_connection_ends() {
    let (mut c, _) = config(hello(cs(5), 1));
    c.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let mut it = Loop::new(Collector::new(cs(5)), c).unwrap();
    let addr = it.local_addrs()[0];
    let peers = [1, 2].map(|messages| {
        let (mut peer, _) = client_of(1, cs(5), addr);
        send(&mut peer, cs(5), small(1));
        until(&mut it, "a message", |it| {
            peer.turn(Some(Duration::from_millis(1))).unwrap();
            it.node().messages() == messages
        });
        peer
    });
    for (closed, peer) in (1..).zip(peers) {
        drop(peer);
        until(&mut it, "a reset", |it| it.node().resets() == closed);
        assert_eq!(it.node().is_connected, closed == 1);
    }
}

#[test]
fn new_incarnation_resets_the_old_one_before_its_first_message() {
    let (mut c, _) = config(hello(client(1), 1));
    c.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
    let addr = it.local_addrs()[0];
    let dial = |incarnation: u64| {
        let (mut c, _) = config(hello(cs(5), incarnation));
        c.addresses = vec![(client(1), addr.to_string())];
        let mut peer = Loop::new(Collector::new(cs(5)), c).unwrap();
        send(&mut peer, client(1), small(incarnation));
        peer
    };
    let mut old = dial(1);
    until(&mut it, "old incarnation", |it| {
        old.turn(Some(Duration::from_millis(1))).unwrap();
        it.node().messages() == 1
    });
    let mut new = dial(2);
    until(&mut it, "new incarnation", |it| {
        new.turn(Some(Duration::from_millis(1))).unwrap();
        it.node().messages() == 2
    });
    let kinds: Vec<bool> = it.node().got.iter().map(|i| matches!(i, Input::Reset(_))).collect();
    assert_eq!(kinds, [false, true, false]);
    assert_eq!(it.connections(), 1);
    until(&mut old, "a reset for the old incarnation", |old| old.node().resets() == 1);
    // Messages for the node now go to its new incarnation.
    send(&mut it, cs(5), small(50));
    until(&mut new, "message", |new| {
        it.turn(Some(Duration::from_millis(1))).unwrap();
        new.node().messages() == 1
    });
}

#[test]
fn another_thread_wakes_and_stops() {
    let (c, _) = config(hello(client(1), 1));
    let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
    it.turn(Some(Duration::ZERO)).unwrap();
    let stop = it.stop_handle();
    let start = Instant::now();
    let (checked, may_stop) = std::sync::mpsc::channel();
    let thread = std::thread::spawn({
        let stop = stop.clone();
        move || {
            std::thread::sleep(Duration::from_millis(30));
            stop.wake();
            may_stop.recv().unwrap();
            std::thread::sleep(Duration::from_millis(30));
            stop.stop();
        }
    });
    it.turn(Some(Duration::from_secs(20))).unwrap();
    assert!(!stop.is_set());
    checked.send(()).unwrap();
    it.run().unwrap();
    assert!(stop.is_set() && start.elapsed() < Duration::from_secs(10));
    thread.join().unwrap();
}

#[test]
fn a_fatal_node_ends_the_loop_with_its_reason() {
    let (c, lines) = config(hello(client(1), 1));
    let mut it = Loop::new(Collector::new(client(1)), c).unwrap();
    let fx = Effects { log: vec!["last line".into()], fatal: Some("disk gone".into()), ..Effects::default() };
    it.apply(fx);
    assert_eq!(it.turn(None).unwrap_err().to_string(), "disk gone");
    assert_eq!(it.run().unwrap_err().to_string(), "disk gone");
    assert!(has_line(&lines, "last line"));
}
