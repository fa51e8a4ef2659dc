//! Cluster discovery input: DNS replies, zone transfers and multicast packets, which any host on the network can send,
//! and bootstrap lists.

use super::Target;
use discovery::dns::message::{Answer, Question, RecordType};
use discovery::dns::transfer::Transfer;
use discovery::zeroconf::browser::Browser;
use discovery::zeroconf::responder::{Responder, Service};
use discovery::{CLUSTERS_MAX, SERVERS_MAX, list};
use std::time::Duration;

/// The DNS message id of every query.
const ID: u16 = 7;
const SRV: &str = "_pstorage._tcp.my-cluster.pstorage.test";
const TXT: &str = "pstorage_clusters.pstorage.test";

pub fn all() -> Vec<Target> {
    vec![
        Target { name: "dns", seeds: answers, fix_up: Some(fix_reply_header), run: answer },
        Target { name: "axfr", seeds: streams, fix_up: None, run: transfer },
        Target { name: "mdns", seeds: packets, fix_up: None, run: packet },
        Target { name: "bslist", seeds: lists, fix_up: None, run: bootstrap },
    ]
}

/// Returns replies from BIND 9 for the example zone in the manual.
fn answers() -> Vec<Vec<u8>> {
    let all: [&[u8]; 3] = [
        include_bytes!("../../corpus/dns/bind-srv"),
        include_bytes!("../../corpus/dns/bind-txt"),
        include_bytes!("../../corpus/dns/bind-nxdomain"),
    ];
    all.map(<[u8]>::to_vec).to_vec()
}
/// Sets the message id and the response flag, without which a reply is ignored.
#[expect(clippy::ptr_arg, reason = "the signature is shared with fix-ups that resize the input")]
fn fix_reply_header(b: &mut Vec<u8>) {
    if let Some(id) = b.get_mut(..2) {
        id.copy_from_slice(&ID.to_be_bytes());
    }
    if let Some(flags) = b.get_mut(2) {
        *flags |= 0x80;
    }
}
fn answer(b: &[u8]) -> Result<(), String> {
    for (name, kind) in [(SRV, RecordType::Srv), (TXT, RecordType::Txt), ("s1.pstorage.test", RecordType::A)] {
        let q = Question::new(ID, name, kind).map_err(|e| e.to_string())?;
        match q.parse_response(b) {
            Some(Ok(Answer::Records(all))) if all.is_empty() => {
                return Err("a reply was accepted with an empty record list".into());
            }
            Some(Err(e)) => drop(e.to_string()),
            _ => {}
        }
    }
    Ok(())
}

fn streams() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../corpus/axfr/bind-zone").to_vec()]
}
/// Parses the input as a stream of length-prefixed DNS messages.
fn transfer(mut b: &[u8]) -> Result<(), String> {
    let (mut t, _) = Transfer::begin(ID, "pstorage.test", None, 0).map_err(|e| e.to_string())?;
    while let Some((len, rest)) = b.split_first_chunk::<2>() {
        let len = usize::from(u16::from_be_bytes(*len)).min(rest.len());
        let (message, rest) = rest.split_at(len);
        if !matches!(t.on_message(message.to_vec(), 0), Ok(false)) {
            break;
        }
        b = rest;
    }
    let zone = t.into_zone();
    let fits = zone.clusters.len() <= CLUSTERS_MAX && zone.clusters.values().all(|s| s.len() <= SERVERS_MAX);
    if fits { Ok(()) } else { Err("the zone exceeds the cluster or server limit".into()) }
}

fn service() -> Service {
    Service { cluster: "mycl".into(), id: 0x1234 << 100, mds: 1, address: ([10, 0, 0, 1], 2510).into() }
}
fn packets() -> Vec<Vec<u8>> {
    let mut r = Responder::new(&service());
    let query = Browser::default().build_query();
    let reply = r.answer(&query, 5353, Duration::ZERO).map(|a| a.bytes);
    [query, r.announcement(false, Duration::ZERO), r.announcement(true, Duration::ZERO)]
        .into_iter()
        .chain(reply)
        .collect()
}
fn packet(b: &[u8]) -> Result<(), String> {
    let mut browser = Browser::default();
    // Add a known service first, so that the input can refer to it.
    browser.on_packet(&Responder::new(&service()).announcement(false, Duration::ZERO), None);
    browser.on_packet(b, Some(1));
    if browser.clusters().iter().any(|c| !discovery::is_valid_cluster_name(&c.name)) {
        return Err("a cluster with an invalid name was accepted".into());
    }
    let query = browser.build_query();
    for port in [5353, 4000] {
        let mut r = Responder::new(&service());
        r.answer(&query, port, Duration::ZERO);
        if let Some(reply) = r.answer(b, port, Duration::from_secs(9))
            && r.answer(&reply.bytes, port, Duration::from_secs(99)).is_some()
        {
            return Err("the responder replied to its own reply".into());
        }
    }
    Ok(())
}

fn lists() -> Vec<Vec<u8>> {
    let all: [&[u8]; 2] =
        [include_bytes!("../../corpus/bslist/manual"), include_bytes!("../../corpus/bslist/separators")];
    all.map(<[u8]>::to_vec).to_vec()
}
fn bootstrap(b: &[u8]) -> Result<(), String> {
    let read = list::parse(&String::from_utf8_lossy(b));
    let texts = |list: &list::List| list.entries.iter().map(|(_, a)| a.to_string()).collect::<Vec<_>>();
    let again = list::parse(&texts(&read).join(";"));
    if texts(&again) == texts(&read) && again.invalid.is_empty() {
        Ok(())
    } else {
        Err(format!("{read:?} round-trips to {again:?}"))
    }
}
