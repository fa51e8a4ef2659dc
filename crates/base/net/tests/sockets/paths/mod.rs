//! Tests of servers with several addresses. Two loopback addresses stand for two networks.

use crate::loops::*;
use host::node::Input;
use net::{AddressBook, BlockingConnection, Loop};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::time::Duration;
use types::{MdsId, NodeId};
use wire::{DataCtl, Msg};

const MDS: NodeId = NodeId::Mds(MdsId(1));

/// The addresses of a server. Each test has its own `host` numbers, so that it cuts no other test's connections.
fn addresses(host: u8) -> [IpAddr; 2] {
    [[127, 81, 0, host].into(), [127, 81, 1, host].into()]
}
fn multihomed(id: NodeId, host: u8) -> Server<Echo> {
    let [first, second] = addresses(host);
    let listen = vec![SocketAddr::new(first, 0)];
    Server::multihomed(Echo { id, aligned: true }, hello(id, 1), &[second], |config| config.listen = listen)
}

/// Makes all sockets of this process at or to `ip` drop incoming packets silently, or accept them again. It needs no
/// privileges: the kernel drops packets whose TTL is below `IP_MINTTL`.
fn set_cut(ip: IpAddr, is_cut: bool) {
    set_cut_where(ip, is_cut, |_| true);
}
fn set_cut_where(ip: IpAddr, is_cut: bool, is_wanted: fn(BorrowedFd<'_>) -> bool) {
    let minimum: libc::c_int = if is_cut { 255 } else { 0 };
    for entry in std::fs::read_dir("/proc/self/fd").unwrap() {
        let number = entry.unwrap().file_name().to_str().unwrap().parse().unwrap();
        // SAFETY: if another thread closes the descriptor, the calls below fail or see an address that does not match.
        let fd = unsafe { BorrowedFd::borrow_raw(number) };
        let ends = [rustix::net::getsockname(fd).ok(), rustix::net::getpeername(fd).ok().flatten()];
        if is_wanted(fd)
            && ends.into_iter().flatten().any(|end| SocketAddr::try_from(end).is_ok_and(|end| end.ip() == ip))
        {
            let (value, len) = ((&raw const minimum).cast(), size_of_val(&minimum) as libc::socklen_t);
            // SAFETY: `value` points to `len` bytes.
            unsafe { libc::setsockopt(number, libc::IPPROTO_IP, libc::IP_MINTTL, value, len) };
        }
    }
}

fn path(it: &Loop<Collector>, to: NodeId) -> Option<IpAddr> {
    Some(it.peer(to)?.1?.ip())
}
/// The numbers of the messages that have come back.
fn echoed(it: &Loop<Collector>) -> BTreeSet<u64> {
    let number = |input: &Input| match input {
        Input::Message(_, Msg::ReplicaData(m)) => Some(m.id),
        Input::Message(_, Msg::Data(DataCtl::Stable(request))) => Some(request.stamp),
        _ => None,
    };
    it.node().got.iter().filter_map(number).collect()
}

#[test]
fn a_connection_moves_off_each_failed_path_without_losing_a_message() {
    let server = multihomed(cs(1025), 1);
    let (mut it, lines) = client_of(1, cs(1025), server.addr);
    send(&mut it, cs(1025), small(0));
    until(&mut it, "the first reply", |it| it.node().messages() > 0);
    let mut sent = 1;
    for _ in 0..2 {
        for n in sent..sent + 200 {
            send(&mut it, cs(1025), big(n, 16));
        }
        // The cut comes with requests and replies in flight.
        until(&mut it, "some replies", |it| echoed(it).len() as u64 > sent);
        let failed = path(&it, cs(1025)).unwrap();
        set_cut(failed, true);
        send(&mut it, cs(1025), small(sent + 200));
        sent += 201;
        until(&mut it, "all replies", |it| echoed(it).len() as u64 == sent);
        assert_ne!(path(&it, cs(1025)), Some(failed));
        assert!(has_line(&lines, &format!("moved from {failed} to ")));
        set_cut(failed, false);
    }
    assert_eq!((it.stats().resets, server.stop().1.resets), (0, 0));
}

#[test]
fn an_idle_connection_moves_too_and_the_lost_address_is_reported() {
    let (server, [first, second]) = (multihomed(MDS, 2), addresses(2));
    let (mut it, _) = client_of(1, MDS, server.addr);
    send(&mut it, MDS, small(0));
    until(&mut it, "the reply", |it| it.node().messages() > 0);
    set_cut(first, true);
    it.probe_paths(true);
    until(&mut it, "the move", |it| path(it, MDS) == Some(second));
    until(&mut it, "the replaced connection to be closed", |it| it.connections() == 1);
    until(&mut it, "the report", |it| it.unreachable_addresses() == 1);
    assert_eq!(it.probe_paths(true), [net::PathEvent { server: MDS, address: first, is_reachable: false }]);
    server.stop();
}

#[test]
fn a_server_is_reached_at_an_address_that_a_metadata_server_passes_on() {
    let (server, [first, second]) = (multihomed(cs(1025), 3), addresses(3));
    let (mut config, _) = config(hello(MDS, 1));
    (config.listen, config.addresses) = (vec![([127, 0, 0, 1], 0).into()], vec![(cs(1025), server.addr.to_string())]);
    let mut mds = Loop::new(Collector::new(MDS), config).unwrap();
    send(&mut mds, cs(1025), small(0));
    until(&mut mds, "the addresses", |mds| !mds.address_book().is_empty());
    set_cut(first, true);

    let (mut it, _) = client_of(1, cs(1025), server.addr);
    let address = vec![(MDS, mds.local_addrs()[0].to_string())];
    it.apply(host::node::Effects { address, ..Default::default() });
    send(&mut it, cs(1025), small(0));
    send(&mut it, MDS, small(0));
    until(&mut it, "the reply", |it| mds.turn(Some(Duration::ZERO)).is_ok() && it.node().messages() > 0);
    assert_eq!((path(&it, cs(1025)), it.node().resets()), (Some(second), 0));

    let both = [server.addr, SocketAddr::new(second, server.addr.port())];
    let mut line = BlockingConnection::open_any(&both, Duration::from_secs(10), None).unwrap();
    line.send(&Msg::Hello(Box::new(hello(client(2), 2)))).unwrap();
    line.send(&small(7)).unwrap();
    assert!(matches!(line.receive().unwrap(), Msg::Hello(_)));
    assert_eq!(line.receive().unwrap(), small(7));
    let mut expected = AddressBook::default();
    expected.insert(cs(1025), vec![first, second]);
    assert_eq!((&line.address_book, it.address_book()), (&expected, &expected));
    server.stop();
}

#[test]
fn a_refusal_on_one_network_is_not_hidden_by_the_silence_of_another() {
    let [first, second] = addresses(4);
    let silent = std::net::TcpListener::bind((first, 0)).unwrap();
    set_cut(first, true);
    let (mut it, lines) = client_of(1, MDS, silent.local_addr().unwrap());
    let mut book = AddressBook::default();
    book.insert(MDS, vec![first, second]);
    it.learn_addresses(&book);
    send(&mut it, MDS, small(0));
    until(&mut it, "the reset", |it| it.node().resets() > 0);
    assert!(has_line(&lines, "one address refuses connections"), "{lines:?}");
}

#[test]
fn a_stalled_connection_to_a_single_address_is_dialled_again_until_it_is_replaced() {
    let [only, _] = addresses(5);
    let listen = vec![SocketAddr::new(only, 0)];
    let server = Server::start(Echo { id: MDS, aligned: true }, hello(MDS, 1), |config| config.listen = listen);
    let (mut it, lines) = client_of(1, MDS, server.addr);
    it.redial_stalled_connections();
    send(&mut it, MDS, small(0));
    until(&mut it, "the reply", |it| it.node().messages() > 0);
    set_cut(only, true);
    send(&mut it, MDS, small(1));
    until(&mut it, "a second attempt beside the connection", |it| it.connections() >= 3);
    // The old connection stays cut, so only a new one can deliver the message.
    set_cut_where(only, false, |fd| rustix::net::sockopt::socket_acceptconn(fd) == Ok(true));
    until(&mut it, "the second reply", |it| echoed(it).len() == 2);
    assert!(has_line(&lines, "was reopened after a network outage"));
    assert_eq!((it.stats().resets, server.stop().1.resets), (0, 0));
}
