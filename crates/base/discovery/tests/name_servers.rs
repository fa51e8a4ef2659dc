//! Tests the resolver against in-process DNS servers on loopback, including misbehaving ones, and checks that it meets
//! its deadline.

use discovery::dns::message::{Data, RecordType};
use discovery::dns::resolver::Resolver;
use discovery::dns::{Conf, DnsError, search};
use domain::base::iana::{Class, Rcode, Rtype};
use domain::base::message_builder::AnswerBuilder;
use domain::base::name::ToName;
use domain::base::{Message, MessageBuilder, Name, Serial, Ttl};
use domain::rdata::{A, Cname, Soa, Srv, Txt};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

const ZONE: &str = "pstorage.test";
const ALIASES: [(&str, &str); 4] = [
    ("_pstorage._tcp.my-cluster.alias.test", "middle.alias.test"),
    ("middle.alias.test", "_pstorage._tcp.my-cluster.pstorage.test"),
    ("pstorage_clusters.alias.test", "pstorage_clusters.pstorage.test"),
    ("loop.alias.test", "loop.alias.test"),
];
/// A timeout that no test should reach.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn name(text: &str) -> Name<Vec<u8>> {
    Name::vec_from_str(text).unwrap()
}

/// How a server behaves.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    /// Serves the example zone from the manual.
    Good,
    /// Like `Good`, but truncates every UDP response.
    Truncating,
    /// Responds to every query with this error code.
    FailsWith(Rcode),
    /// Is not authoritative and offers no recursion.
    Lame,
    Silent,
    /// Sends responses to other queries before the real one.
    Spoofing,
    /// Never finishes a zone transfer.
    Endless,
}

type Records = Vec<(&'static str, Rtype, Box<dyn Fn(&mut AnswerBuilder<Vec<u8>>, &Name<Vec<u8>>) + Send + Sync>)>;

/// The example zone from the manual.
fn zone() -> Records {
    let mut all: Records = vec![];
    for (cluster, servers) in [("my-cluster", &["s3", "s4", "s1"][..]), ("my-second-cluster", &["s4", "s2"])] {
        for s in servers {
            let owner: &'static str = format!("_pstorage._tcp.{cluster}.{ZONE}").leak();
            let target = format!("{s}.{ZONE}");
            all.push((
                owner,
                Rtype::SRV,
                Box::new(move |b, o| b.push((o, 3600, Srv::new(0, 1, 2510, name(&target)))).unwrap()),
            ));
        }
    }
    for n in 1..=4u8 {
        let owner: &'static str = format!("s{n}.{ZONE}").leak();
        let ip = Ipv4Addr::new(192, 168, 100, n);
        all.push((owner, Rtype::A, Box::new(move |b, o| b.push((o, 3600, A::new(ip))).unwrap())));
    }
    for strings in [&["cluster1,cluster2", "cluster3,cluster4"][..], &["cluster5"], &["cluster5", "cluster6"]] {
        let text: Vec<u8> = strings.iter().flat_map(|s| [&[s.len() as u8], s.as_bytes()].concat()).collect();
        let data = Txt::from_octets(text).unwrap();
        all.push((
            "pstorage_clusters.pstorage.test",
            Rtype::TXT,
            Box::new(move |b, o| b.push((o, 300, &data)).unwrap()),
        ));
    }
    all
}

fn soa(b: &mut AnswerBuilder<Vec<u8>>) {
    let t = Ttl::from_secs(1);
    b.push((name(ZONE), 300, Soa::new(name(ZONE), name(ZONE), Serial(1), t, t, t, t))).unwrap();
}

fn answer(behavior: Behavior, zone: &Records, query: &[u8], tcp: bool) -> Vec<u8> {
    let m = Message::from_slice(query).unwrap();
    let q = m.sole_question().unwrap();
    let code = if let Behavior::FailsWith(c) = behavior { c } else { Rcode::NOERROR };
    let mut b = MessageBuilder::new_vec().start_answer(m, code).unwrap();
    b.header_mut().set_ra(behavior != Behavior::Lame);
    if matches!(behavior, Behavior::FailsWith(_) | Behavior::Lame) {
        return b.finish();
    }
    if behavior == Behavior::Truncating && !tcp {
        b.header_mut().set_tc(true);
        return b.finish();
    }
    if let Some((owner, to)) = ALIASES.iter().find(|(owner, _)| q.qname().name_eq(&name(owner))) {
        b.push((name(owner), 300, Cname::new(name(to)))).unwrap();
        return b.finish();
    }
    let whole = q.qtype() == Rtype::AXFR;
    if whole {
        soa(&mut b);
    }
    let mut found = false;
    for (owner, kind, push) in zone {
        if whole || (q.qname().name_eq(&name(owner)) && *kind == q.qtype()) {
            found = true;
            push(&mut b, &name(owner));
        }
    }
    if whole && behavior != Behavior::Endless {
        soa(&mut b);
    }
    if !found {
        b.header_mut().set_rcode(Rcode::NXDOMAIN);
    }
    b.finish()
}

/// Starts a server that runs until the process exits.
fn server(behavior: Behavior) -> SocketAddr {
    let zone = Arc::new(zone());
    // UDP and TCP need the same port, and the UDP one may already be in use.
    let (udp, tcp) = (0..100)
        .find_map(|_| {
            let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
            Some((UdpSocket::bind(tcp.local_addr().unwrap()).ok()?, tcp))
        })
        .expect("failed to find a port that is free for both UDP and TCP");
    let at = tcp.local_addr().unwrap();
    let records = zone.clone();
    std::thread::spawn(move || {
        let mut buffer = [0; 1500];
        while let Ok((n, from)) = udp.recv_from(&mut buffer) {
            if behavior == Behavior::Silent {
                continue;
            }
            let good = answer(behavior, &records, &buffer[..n], false);
            if behavior == Behavior::Spoofing {
                let mut other = good.clone();
                other[0] ^= 0x55;
                let mut b = MessageBuilder::new_vec().question();
                b.header_mut().set_id(Message::from_slice(&buffer[..n]).unwrap().header().id());
                b.header_mut().set_qr(true);
                b.push((name("_pstorage._tcp.evil.test"), Rtype::SRV, Class::IN)).unwrap();
                for lie in [other, b.finish(), vec![1, 2, 3], b"\0".repeat(12)] {
                    udp.send_to(&lie, from).unwrap();
                }
            }
            udp.send_to(&good, from).unwrap();
        }
    });
    std::thread::spawn(move || {
        for mut s in tcp.incoming().flatten() {
            let mut len = [0; 2];
            s.read_exact(&mut len).unwrap();
            let mut query = vec![0; usize::from(u16::from_be_bytes(len))];
            s.read_exact(&mut query).unwrap();
            if behavior == Behavior::Silent {
                std::thread::sleep(LONG_TIMEOUT);
            }
            let mut all = answer(behavior, &zone, &query, true);
            loop {
                let len = (all.len() as u16).to_be_bytes();
                let sent = s.write_all(&[&len[..], &all].concat());
                if behavior != Behavior::Endless || sent.is_err() {
                    break;
                }
                // Later messages omit the SOA record, which would end the transfer.
                all = answer(Behavior::Good, &zone, &query, true);
                let head = Message::from_slice(&all).unwrap().header().id();
                let mut b = MessageBuilder::new_vec().answer();
                b.header_mut().set_id(head);
                b.header_mut().set_qr(true);
                (0..400).for_each(|i| zone[i % 5].2(&mut b, &name(zone[i % 5].0)));
                all = b.finish();
            }
        }
    });
    at
}

fn conf(servers: &[Behavior]) -> Conf {
    let servers = servers.iter().map(|m| server(*m)).collect();
    Conf { servers, domains: vec!["nothing.test".into(), ZONE.into()], key: None }
}
fn found(all: &search::Found) -> Vec<(String, Vec<String>)> {
    let mut out: Vec<_> = all.candidates.iter().map(|c| (c.name.clone(), texts(&c.addresses))).collect();
    out.sort();
    out
}
fn texts(all: &[SocketAddr]) -> Vec<String> {
    let mut out: Vec<String> = all.iter().map(SocketAddr::to_string).collect();
    out.sort();
    out
}

#[test]
fn example_clusters_resolve() {
    for behavior in [Behavior::Good, Behavior::Truncating] {
        let conf = conf(&[behavior]);
        let r = Resolver::new(&conf, Instant::now() + LONG_TIMEOUT);
        let first = search::find(&r, "my-cluster");
        let all = ["192.168.100.1:2510", "192.168.100.3:2510", "192.168.100.4:2510"];
        assert_eq!(texts(&first.candidates[0].addresses), all, "{:?}", first.errors);
        assert_eq!(texts(&search::find(&r, "my-second-cluster").candidates[0].addresses).len(), 2);
        let none = search::find(&r, "other");
        assert!(none.candidates.is_empty() && none.errors.iter().all(|t| t.error == DnsError::NoName), "{none:?}");
    }
}

#[test]
fn txt_lists_and_zone_transfers_find_all_clusters() {
    let conf = conf(&[Behavior::Good]);
    let r = Resolver::new(&conf, Instant::now() + LONG_TIMEOUT);
    let all = found(&search::list(&r));
    let names: Vec<&str> = all.iter().map(|a| a.0.as_str()).collect();
    let listed = ["cluster1", "cluster2", "cluster3", "cluster4", "cluster5", "cluster6"];
    assert_eq!(names, [&listed[..], &["my-cluster", "my-second-cluster"]].concat());
    assert_eq!((all[0].1.len(), all[6].1.len(), all[7].1.len()), (0, 3, 2));
}

#[test]
fn failing_server_is_skipped_and_named_in_the_error() {
    let name = format!("_pstorage._tcp.my-cluster.{ZONE}");
    let wrong = [
        (Behavior::FailsWith(Rcode::SERVFAIL), DnsError::ServerFailure),
        (Behavior::FailsWith(Rcode::REFUSED), DnsError::Refused),
        (Behavior::Lame, DnsError::NotAuthoritative),
        (Behavior::Silent, DnsError::Timeout),
    ];
    for (behavior, fault) in wrong {
        let alone = conf(&[behavior]);
        let e = Resolver::new(&alone, Instant::now() + LONG_TIMEOUT).query(&name, RecordType::Srv).unwrap_err();
        assert_eq!((e.error.clone(), e.server), (fault, Some(alone.servers[0])));
        assert!(e.to_string().starts_with("DNS server 127.0.0.1, SRV `_pstorage._tcp.my-cluster"), "{e}");
        let two = conf(&[behavior, Behavior::Good]);
        let found = Resolver::new(&two, Instant::now() + LONG_TIMEOUT).query(&name, RecordType::Srv).unwrap();
        assert_eq!(found.len(), 3);
    }
    let lying = conf(&[Behavior::Spoofing]);
    let found = Resolver::new(&lying, Instant::now() + LONG_TIMEOUT).query(&name, RecordType::Srv).unwrap();
    assert!(found.iter().all(|d| matches!(d, Data::Server(s) if s.target.ends_with(ZONE))) && found.len() == 3);
}

#[test]
fn endless_transfer_is_aborted_and_keeps_partial_results() {
    let conf = conf(&[Behavior::Endless]);
    let r = Resolver::new(&conf, Instant::now() + Duration::from_millis(500));
    let (zone, trouble) = r.transfer(conf.servers[0], ZONE);
    assert_eq!(zone.clusters.len(), 2);
    assert!(matches!(trouble.unwrap().error, DnsError::Timeout | DnsError::TransferTooLarge(_)));
}

#[test]
fn aliases_are_followed_in_the_seventh_search_domain() {
    let text = "search a.test b.test c.test d.test e.test f.test alias.test";
    let conf = Conf { servers: vec![server(Behavior::Good)], ..Conf::parse(text, "host") };
    let resolver = Resolver::new(&conf, Instant::now() + LONG_TIMEOUT);
    assert_eq!(search::find(&resolver, "my-cluster").candidates[0].addresses.len(), 3);
    assert_eq!(resolver.query("pstorage_clusters.alias.test", RecordType::Txt).unwrap().len(), 3);
    let error = resolver.query("loop.alias.test", RecordType::Srv).unwrap_err().error;
    assert_eq!(error, DnsError::Alias("loop.alias.test".into()));
}
