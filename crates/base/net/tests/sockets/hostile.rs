//! Tests that peers that send garbage, stall, do not read, or open many connections do not affect other peers.

use crate::loops::*;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use types::NodeId;
use types::rng::Rng;
use wire::Msg;

fn echo(n: u32) -> Echo {
    Echo { id: cs(n), aligned: false }
}
fn bytes_of(msg: &Msg) -> Vec<u8> {
    let e = msg.encode();
    [&e.head[..], &e.payload[..]].concat()
}
fn greeting(node: NodeId) -> Vec<u8> {
    bytes_of(&Msg::Hello(Box::new(hello(node, 77))))
}
/// Reads until the other side closes the connection, and returns the number of bytes received.
fn read_until_closed(s: &mut TcpStream) -> usize {
    s.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut all = 0;
    let mut buf = [0; 65536];
    loop {
        match s.read(&mut buf) {
            Ok(0) => return all,
            Ok(n) => all += n,
            Err(e) if e.kind() == std::io::ErrorKind::ConnectionReset => return all,
            Err(e) => panic!("not closed: {e}"),
        }
    }
}
fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect(addr).unwrap()
}

#[test]
fn garbage_and_partial_frames_do_not_affect_other_peers() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let (mut it, _) = client_of(1, cs(1025), server.addr);
    let mut asked = 0;
    let mut ask = |it: &mut net::Loop<Collector>| {
        asked += 1;
        send(it, cs(1025), big(asked, 3));
        until(it, "answer", |it| it.node().messages() as u64 == asked);
    };
    ask(&mut it);
    let mut rng = Rng::new(1);
    let mut halves = Vec::new();
    for round in 0..300u64 {
        let mut s = connect(server.addr);
        let mut frame = bytes_of(&big(round, 2));
        let mut hi = greeting(client(1000 + round));
        let junk: Vec<u8> = (0..rng.below(500)).map(|_| rng.next() as u8).collect();
        let sent = match round % 6 {
            // Noise from the first byte.
            0 => s.write_all(&junk),
            // A corrupt Hello.
            1 => {
                let i = rng.index(hi.len());
                hi[i] ^= 1 << rng.below(8);
                s.write_all(&hi)
            }
            // A good Hello, then noise.
            2 => s.write_all(&[hi, junk].concat()),
            // A valid Hello, then a frame with one flipped bit in its header or body.
            3 => {
                let i = rng.index(frame.len() - 8192);
                frame[i] ^= 1 << rng.below(8);
                s.write_all(&[hi, frame].concat())
            }
            // A good Hello, then half a frame.
            4 => {
                frame.truncate(rng.index(frame.len()));
                s.write_all(&[hi, frame].concat())
            }
            // No Hello at all.
            _ => s.write_all(&frame),
        };
        sent.unwrap();
        if matches!(round % 6, 1 | 3 | 5) {
            read_until_closed(&mut s);
        } else if round % 2 == 0 {
            halves.push(s);
        }
        if round % 30 == 0 {
            ask(&mut it);
        }
    }
    ask(&mut it);
    assert_eq!(it.stats().resets, 0);
    drop(halves);
    ask(&mut it);
    let (_, stats, _) = server.stop();
    assert!(stats.refused >= 150, "{}", stats.refused);
}

#[test]
fn clients_and_probes_leave_without_a_log_line() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let leave_after = |bytes: &[u8]| {
        let mut s = connect(server.addr);
        s.write_all(bytes).unwrap();
        s.shutdown(std::net::Shutdown::Write).unwrap();
        read_until_closed(&mut s);
    };
    leave_after(&[]);
    leave_after(&greeting(client(5)));
    leave_after(&[&greeting(client(6))[..], &bytes_of(&small(1))[..10]].concat());
    leave_after(&greeting(cs(1026)));
    let lines = server.lines.clone();
    server.stop();
    assert!(has_line(&lines, "closed in the middle of a frame") && has_line(&lines, "cs1026 at"), "{lines:?}");
    assert_eq!(lines.lock().unwrap().len(), 2, "{lines:?}");
}

#[test]
fn each_refusal_names_peer_and_reason() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let hi = greeting(client(5));
    let flipped = |mut bytes: Vec<u8>, at: usize| {
        bytes[at] ^= 1;
        bytes
    };
    let unknown = wire::frame::FrameHeader { opcode: 99, body_len: 0, payload_len: 0, body_crc: 0 }.encode();
    let cases = [
        (vec![0; 64], "refused: invalid frame: wrong magic number"),
        (flipped(hi.clone(), 4), "refused: invalid frame: unsupported version 0"),
        (flipped(hi.clone(), 20), "refused: invalid frame: header checksum mismatch"),
        (flipped(hi.clone(), hi.len() - 1), "refused: invalid frame: body checksum mismatch"),
        (bytes_of(&small(1)), "refused: received a message before the peer's Hello"),
        ([&hi[..], &flipped(bytes_of(&small(1)), 70)].concat(), "refused: invalid frame: body checksum mismatch"),
        ([&hi[..], &unknown].concat(), "refused: invalid frame: invalid value in field `opcode`"),
    ];
    for (bytes, reason) in cases {
        let greeted = bytes.starts_with(&hi) && bytes.len() > hi.len();
        let mut s = connect(server.addr);
        let who = s.local_addr().unwrap();
        s.write_all(&bytes).unwrap();
        read_until_closed(&mut s);
        let who = if greeted { format!("client5 at {who}") } else { who.to_string() };
        let line = format!("connection with {who} {reason}");
        assert!(has_line(&server.lines, &line), "`{line}` is not in {:?}", server.lines);
    }
    server.stop();
}

#[test]
fn frames_for_a_peer_that_never_greets_are_bounded() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (mut c, lines) = config(hello(client(1), 1));
    c.max_queue = 1 << 20;
    c.addresses = vec![(cs(9), listener.local_addr().unwrap().to_string())];
    let mut it = net::Loop::new(Collector::new(client(1)), c).unwrap();
    send(&mut it, cs(9), big(1, 128));
    send(&mut it, cs(9), big(2, 200));
    until(&mut it, "connection", |it| it.connections() == 1);
    assert_eq!(it.node().resets(), 0);
    send(&mut it, cs(9), big(3, 1));
    until(&mut it, "reset", |it| it.node().resets() == 1);
    assert!(has_line(&lines, "failed to reach cs9: ") && it.connections() == 0, "{lines:?}");
}

#[test]
fn lengths_from_an_unknown_peer_allocate_nothing() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    for (body, payload) in [(80 << 20, 0), (100, 17 << 20), (20 << 10, 0)] {
        let header = wire::frame::FrameHeader { opcode: 1, body_len: body, payload_len: payload, body_crc: 0 };
        let mut s = connect(server.addr);
        s.write_all(&header.encode()).unwrap();
        read_until_closed(&mut s);
    }
    assert!(has_line(&server.lines, "invalid value in field `Hello length`"), "{:?}", server.lines);
    server.stop();
}

#[test]
fn second_hello_is_refused_and_silent_peer_times_out() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |_| {});
    let mut s = connect(server.addr);
    s.write_all(&greeting(client(5))).unwrap();
    s.write_all(&greeting(client(6))).unwrap();
    read_until_closed(&mut s);
    assert!(has_line(&server.lines, "client5 at 127.0.0.1") && has_line(&server.lines, "a second Hello"));
    let start = Instant::now();
    let mut silent = connect(server.addr);
    read_until_closed(&mut silent);
    let took = start.elapsed();
    assert!(took > Duration::from_secs(4) && took < Duration::from_secs(30), "{took:?}");
    assert!(has_line(&server.lines, "timed out waiting for the peer's Hello"));
    server.stop();
}

#[test]
fn peer_that_does_not_read_is_disconnected() {
    let most = 4 << 20;
    let server = Server::start(echo(1025), hello(cs(1025), 1), |c| c.max_queue = most);
    let (mut it, _) = client_of(1, cs(1025), server.addr);
    let mut slow = connect(server.addr);
    slow.write_all(&greeting(client(66))).unwrap();
    // Request 1 MiB a hundred times and never read the replies.
    for n in 0..100 {
        if slow.write_all(&bytes_of(&read(n, 256))).is_err() {
            break;
        }
    }
    let end = Instant::now() + Duration::from_secs(5);
    while !has_line(&server.lines, "send queue overflow") {
        assert!(Instant::now() < end, "{:?}", server.lines);
        send(&mut it, cs(1025), small(1));
        let had = it.node().messages();
        until(&mut it, "answer while the other one is slow", |it| it.node().messages() > had);
    }
    assert_eq!(it.stats().resets, 0);
    // The peer received only what was already in the socket, not the queued data.
    assert!(read_until_closed(&mut slow) < 100 << 20);
    let (_, stats, _) = server.stop();
    assert_eq!(stats.resets, 1);
}

#[test]
fn connections_beyond_the_limit_are_refused() {
    let server = Server::start(echo(1025), hello(cs(1025), 1), |c| c.max_connections = 10);
    let (mut it, _) = client_of(1, cs(1025), server.addr);
    send(&mut it, cs(1025), small(1));
    until(&mut it, "answer", |it| it.node().messages() == 1);
    let mut crowd: Vec<TcpStream> = (0..9).map(|_| connect(server.addr)).collect();
    let mut late = connect(server.addr);
    assert_eq!(read_until_closed(&mut late), 0);
    assert!(has_line(&server.lines, "refused: the limit of 10 connections is reached"));
    send(&mut it, cs(1025), small(2));
    until(&mut it, "answer", |it| it.node().messages() == 2);
    // Closing connections makes the server accept new ones again.
    crowd.clear();
    let end = Instant::now() + Duration::from_secs(5);
    loop {
        let mut s = connect(server.addr);
        s.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        if s.read(&mut [0; 64]).is_ok_and(|n| n > 0) {
            break;
        }
        assert!(Instant::now() < end);
    }
    server.stop();
}
