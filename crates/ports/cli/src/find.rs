//! Finds the metadata servers of a cluster by name.
//!
//! Locally stored addresses are probed first. If none responds, DNS and then multicast are queried while the local
//! addresses are retried. A reply is accepted only if it comes from the expected cluster.

use crate::cluster::{At, bootstrap_list, parse_bootstrap};
use crate::known;
use crate::probe::{Ambiguous, Asker, Group, NoAnswer, Stranger, probe};
use anyhow::{Result, anyhow};
use discovery::dns::resolver::Resolver;
use discovery::dns::{Conf, conf, search};
use discovery::{Clue, zeroconf};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use types::ClusterId;

/// A method of resolving a cluster name to metadata server addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Way {
    /// The bootstrap list `clusters/NAME/bs.list`.
    List,
    /// DNS SRV and TXT records.
    Dns,
    /// Multicast DNS.
    Zeroconf,
}
impl Way {
    /// All methods, in the order in which they are tried.
    pub const ALL: [Way; 3] = [Way::List, Way::Dns, Way::Zeroconf];
}

/// Time limit for resolving one name through DNS.
const DNS: Duration = Duration::from_millis(2500);
/// Time to listen for multicast replies, enough for one query and one retransmission.
pub const ZEROCONF: Duration = Duration::from_millis(2300);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(30);
/// The TSIG key for zone transfers, in the format written by `tsig-keygen`.
const TRANSFER_KEY: &str = "/etc/pstorage/transfer.key";

/// Reads this host's resolver configuration and zone transfer key.
pub fn dns() -> Conf {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let mut c = Conf::parse(&text, &crate::make::host_name());
    if let Ok(text) = std::fs::read_to_string(TRANSFER_KEY) {
        c.key = conf::parse_key(&text);
        if c.key.is_none() {
            eprintln!(
                "pstorage: ignoring `{TRANSFER_KEY}` because it contains no valid key; generate one with \
                 `tsig-keygen`"
            );
        }
    }
    c
}

/// Finds the cluster described by `at`. Known addresses that do not respond are retried for up to `timeout`.
pub fn find(at: &At, identity: Asker, timeout: Duration) -> Result<Group> {
    let name = at.name()?;
    if !at.bootstrap.is_empty() {
        // `-b` is authoritative. It is also how users choose between clusters with the same name, so there is no
        // fallback.
        let near = parse_bootstrap(&at.bootstrap)?;
        return Search { name, near, want: None, ways: &[], who: identity }.run(timeout);
    }
    let known = known::read(name);
    let near = written_down(name, &at.ways, known.iter().flat_map(|k| k.mds.clone()));
    let want = known.as_ref().map(|k| k.id);
    let found = Search { name, near, want, ways: &at.ways, who: identity }.run(timeout);
    match known {
        Some(k) => found.map_err(|e| {
            if !e.is::<Stranger>() {
                return e;
            }
            let (id, path) = (k.id.0, k.path.display());
            anyhow!(
                "{e:#}. This host is bound to cluster `{name}` with id {id:032x}; if that cluster no longer \
                 exists, remove `{path}`"
            )
        }),
        None => found,
    }
}

/// Returns the locally stored addresses of a cluster: its bootstrap list, followed by the `remembered` ones.
pub fn written_down(name: &str, methods: &[Way], remembered: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut near = if methods.contains(&Way::List) { bootstrap_list(name) } else { vec![] };
    for a in remembered {
        if !near.contains(&a) {
            near.push(a);
        }
    }
    near
}

/// A search for one cluster.
pub struct Search<'a> {
    /// The cluster name.
    pub name: &'a str,
    /// Peer addresses stored on this host.
    pub near: Vec<SocketAddr>,
    /// The expected cluster id, if known.
    pub want: Option<ClusterId>,
    /// Discovery methods to use in addition to the local addresses.
    pub ways: &'a [Way],
    /// The identity to present to the servers.
    pub who: Asker,
}

impl Search<'_> {
    /// Searches for `timeout`, but at least until every method has been tried once.
    pub fn run(&self, timeout: Duration) -> Result<Group> {
        let started = Instant::now();
        let mut network: Option<Receiver<Result<Group>>> = None;
        let mut network_error: Option<anyhow::Error> = None;
        loop {
            let local_error = match self.near[..] {
                [] => None,
                _ => match probe(self.name, &self.near, self.want, self.who) {
                    Ok(g) => return Ok(g),
                    Err(e) if e.is::<Ambiguous>() => return Err(e),
                    Err(e) => Some(e),
                },
            };
            match network.get_or_insert_with(|| self.far()).recv_timeout(PAUSE) {
                Ok(Ok(g)) => return Ok(g),
                Ok(Err(e)) if e.is::<Ambiguous>() => return Err(e),
                Ok(Err(e)) => network_error = Some(e),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => std::thread::sleep(PAUSE),
            }
            let Some(tried) = &network_error else { continue };
            let timed_out = started.elapsed() >= timeout;
            match local_error {
                Some(e) if timed_out || e.is::<Stranger>() => return Err(both(e, tried)),
                Some(_) => {}
                None => {
                    // The cluster or the network may still be starting.
                    if timed_out || !tried.downcast_ref::<Nowhere>().is_some_and(|n| n.again) {
                        return Err(network_error.take().expect("the network search error was checked above"));
                    }
                    (network, network_error) = (None, None);
                }
            }
        }
    }

    /// Starts DNS and multicast discovery on a separate thread.
    fn far(&self) -> Receiver<Result<Group>> {
        let (sender, receiver) = channel();
        // A cluster with only loopback addresses is local to this host, so the network cannot know it.
        let own = !self.near.is_empty() && self.near.iter().all(|a| a.ip().is_loopback());
        let methods = if own { vec![] } else { self.ways.to_vec() };
        let (name, want, identity) = (self.name.to_owned(), self.want, self.who);
        let ask = {
            let sender = sender.clone();
            move || drop(sender.send(ask_network(&name, &methods, want, identity)))
        };
        if let Err(e) = std::thread::Builder::new().name("find".into()).spawn(ask) {
            let _ = sender.send(Err(e.into()));
        }
        receiver
    }
}

/// Adds the results of network discovery, if it ran, to the error `e`.
fn both(e: anyhow::Error, tried: &anyhow::Error) -> anyhow::Error {
    match tried.downcast_ref::<Nowhere>() {
        Some(n) if !n.said.is_empty() && !e.is::<Stranger>() => {
            let message = format!("{e:#}. Network discovery also failed: {}", n.said.join("; "));
            NoAnswer { message, addresses: silent_addresses(&e).to_vec() }.into()
        }
        _ => e,
    }
}

/// Whether a search failed because the cluster's servers are down, as opposed to the cluster being unknown or rejecting
/// this host.
pub fn is_down(e: &anyhow::Error) -> bool {
    e.is::<NoAnswer>() || e.downcast_ref::<Nowhere>().is_some_and(|n| !n.silent.is_empty())
}

/// Returns the peer addresses that did not respond during a failed search.
pub fn silent_addresses(e: &anyhow::Error) -> &[SocketAddr] {
    let listed = e.downcast_ref::<NoAnswer>().map(|n| &n.addresses);
    listed.or(e.downcast_ref::<Nowhere>().map(|n| &n.silent)).map_or(&[], Vec::as_slice)
}

/// No discovery method found a responding metadata server.
#[derive(Debug, Default, thiserror::Error)]
#[error("{}", self.message())]
pub struct Nowhere {
    name: String,
    said: Vec<String>,
    /// Whether any method returned addresses for the cluster.
    named: bool,
    /// The addresses that were found but did not respond.
    silent: Vec<SocketAddr>,
    /// Whether the failure may be temporary.
    again: bool,
}
impl Nowhere {
    fn message(&self) -> String {
        let Nowhere { name, said, named, .. } = self;
        let why = if said.is_empty() { "it has no bootstrap list".into() } else { said.join("; ") };
        if *named {
            return format!(
                "cluster `{name}` was found, but none of its metadata servers responds ({why}); start one, or specify a \
                 running one with -b ADDR[:PORT]"
            );
        }
        format!(
            "cluster `{name}` not found on this host or its network ({why}); specify a running metadata server with \
             -b ADDR[:PORT], or run `pstorage discover` to list clusters"
        )
    }
}

fn ask_network(name: &str, methods: &[Way], want: Option<ClusterId>, identity: Asker) -> Result<Group> {
    let mut error = Nowhere { name: name.into(), ..Nowhere::default() };
    if methods.contains(&Way::Dns) {
        let conf = dns();
        let found = search::find(&Resolver::new(&conf, Instant::now() + DNS), name);
        if conf.domains.is_empty() {
            error.said.push("DNS: /etc/resolv.conf has no `search` domain".into());
        }
        error.again |= found.troubles.iter().any(|t| !t.fault.is_final());
        error.said.extend(found.troubles.iter().map(ToString::to_string));
        if let Some(g) = error.try_at("DNS", addresses(&found.clues, name), want, identity)? {
            return Ok(g);
        }
    }
    if methods.contains(&Way::Zeroconf) {
        let mut tried = vec![];
        let mut found_cluster = None;
        let heard = zeroconf::browse(Instant::now() + ZEROCONF, |clues| {
            let new: Vec<SocketAddr> = addresses(clues, name).into_iter().filter(|a| !tried.contains(a)).collect();
            // Without a known id, wait for all replies, because two clusters may share the name.
            if want.is_some() && !new.is_empty() {
                tried.extend(&new);
                found_cluster = probe(name, &new, want, identity).ok();
            }
            found_cluster.is_some()
        });
        if let Some(g) = found_cluster {
            return Ok(g);
        }
        match heard.map(|clues| addresses(&clues, name)) {
            Err(e) => error.said.push(e),
            Ok(all) if all.is_empty() => error.said.push("no multicast announcement received".into()),
            Ok(all) => {
                if let Some(g) = error.try_at("multicast", all, want, identity)? {
                    return Ok(g);
                }
            }
        }
    }
    Err(error.into())
}

impl Nowhere {
    fn try_at(
        &mut self,
        way: &str,
        addresses: Vec<SocketAddr>,
        want: Option<ClusterId>,
        identity: Asker,
    ) -> Result<Option<Group>> {
        if addresses.is_empty() {
            return Ok(None);
        }
        match probe(&self.name, &addresses, want, identity) {
            Ok(g) => Ok(Some(g)),
            Err(e) if e.is::<Ambiguous>() => Err(e),
            Err(e) => {
                (self.named, self.again) = (true, !e.is::<Stranger>());
                self.silent = silent_addresses(&e).to_vec();
                self.said.push(format!("{way}: {e:#}"));
                Ok(None)
            }
        }
    }
}

/// Returns the addresses that discovery found for exactly this name.
fn addresses(clues: &[Clue], name: &str) -> Vec<SocketAddr> {
    clues.iter().filter(|c| c.name == name).flat_map(|c| c.addresses.clone()).collect()
}
