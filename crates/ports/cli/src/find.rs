//! Finds the metadata servers of a cluster by its name. What is written down on this host is asked first; when nobody answers
//! there, DNS and then multicast are asked, while the others are tried again. What answers is believed only if it is of the right
//! cluster.

use crate::cluster::{At, bootstrap_list, parse_bootstrap};
use crate::known;
use crate::probe::{Ambiguous, Asker, Group, NoAnswer, Stranger, probe};
use anyhow::{Result, anyhow};
use discovery::dns::resolver::Resolver;
use discovery::dns::{Conf, conf, search};
use discovery::{Clue, zeroconf};
use std::fmt;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use types::ClusterId;

/// A way to look a name up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Way {
    /// `clusters/NAME/bs.list`.
    List,
    /// SRV and TXT records.
    Dns,
    /// Multicast.
    Zeroconf,
}
impl Way {
    /// In the order in which they are tried.
    pub const ALL: [Way; 3] = [Way::List, Way::Dns, Way::Zeroconf];
}

/// DNS may take so long for one name.
const DNS: Duration = Duration::from_millis(2500);
/// So long multicast is listened to: a question, and once more what may have been lost.
pub const ZEROCONF: Duration = Duration::from_millis(2300);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(30);
/// A key that signs zone transfers, as `tsig-keygen` writes it.
const TRANSFER_KEY: &str = "/etc/pstorage/transfer.key";

/// What this host knows of its DNS.
pub fn dns() -> Conf {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let mut c = Conf::parse(&text, &crate::make::host_name());
    if let Ok(text) = std::fs::read_to_string(TRANSFER_KEY) {
        c.key = conf::parse_key(&text);
        if c.key.is_none() {
            eprintln!("pstorage: `{TRANSFER_KEY}` holds no key and is not used; write one with `tsig-keygen`");
        }
    }
    c
}

/// The group of the cluster that `at` names. What is known and silent is tried for `patience`.
pub fn find(at: &At, who: Asker, patience: Duration) -> Result<Group> {
    let name = at.name()?;
    if !at.bootstrap.is_empty() {
        // The last word: this is also how one of two clusters with one name is chosen, so nothing else may take its place.
        let near = parse_bootstrap(&at.bootstrap)?;
        return Search { name, near, want: None, ways: &[], who }.run(patience);
    }
    let known = known::read(name);
    let near = written_down(name, &at.ways, known.iter().flat_map(|k| k.mds.clone()));
    let want = known.as_ref().map(|k| k.id);
    let found = Search { name, near, want, ways: &at.ways, who }.run(patience);
    match known {
        Some(k) => found.map_err(|e| {
            if !e.is::<Stranger>() {
                return e;
            }
            let (id, path) = (k.id.0, k.path.display());
            anyhow!("{e:#}. This host stays with the cluster `{name}` that it knows ({id:032x}); if that one is gone for good, remove `{path}`")
        }),
        None => found,
    }
}

/// Where the cluster should be by what stands on this host: its bootstrap list, and then what is `remembered`.
pub fn written_down(name: &str, ways: &[Way], remembered: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut near = if ways.contains(&Way::List) { bootstrap_list(name) } else { vec![] };
    for a in remembered {
        if !near.contains(&a) {
            near.push(a);
        }
    }
    near
}

/// A search for one cluster.
pub struct Search<'a> {
    /// Its name.
    pub name: &'a str,
    /// Lower ports that are written down on this host.
    pub near: Vec<SocketAddr>,
    /// Its id, if it is known.
    pub want: Option<ClusterId>,
    /// What may be asked besides.
    pub ways: &'a [Way],
    /// Who asks.
    pub who: Asker,
}

impl Search<'_> {
    /// Searches for `patience`, and at least until every way was tried once.
    pub fn run(&self, patience: Duration) -> Result<Group> {
        let begun = Instant::now();
        let mut far: Option<Receiver<Result<Group>>> = None;
        let mut nowhere: Option<anyhow::Error> = None;
        loop {
            let wrong = match self.near[..] {
                [] => None,
                _ => match probe(self.name, &self.near, self.want, self.who) {
                    Ok(g) => return Ok(g),
                    Err(e) if e.is::<Ambiguous>() => return Err(e),
                    Err(e) => Some(e),
                },
            };
            match far.get_or_insert_with(|| self.far()).recv_timeout(PAUSE) {
                Ok(Ok(g)) => return Ok(g),
                Ok(Err(e)) if e.is::<Ambiguous>() => return Err(e),
                Ok(Err(e)) => nowhere = Some(e),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => std::thread::sleep(PAUSE),
            }
            let Some(tried) = &nowhere else { continue };
            let over = begun.elapsed() >= patience;
            match wrong {
                Some(e) if over || e.is::<Stranger>() => return Err(both(e, tried)),
                Some(_) => {}
                None => {
                    // It may still be starting, or the network is.
                    if over || !tried.downcast_ref::<Nowhere>().is_some_and(|n| n.again) {
                        return Err(nowhere.take().expect("it was there two lines above"));
                    }
                    (far, nowhere) = (None, None);
                }
            }
        }
    }

    /// Asks the network, on a thread of its own.
    fn far(&self) -> Receiver<Result<Group>> {
        let (tell, told) = channel();
        // A cluster that is written down with loopback addresses is of this host: nobody else knows it.
        let own = !self.near.is_empty() && self.near.iter().all(|a| a.ip().is_loopback());
        let ways = if own { vec![] } else { self.ways.to_vec() };
        let (name, want, who) = (self.name.to_owned(), self.want, self.who);
        let ask = {
            let tell = tell.clone();
            move || drop(tell.send(ask_network(&name, &ways, want, who)))
        };
        if let Err(e) = std::thread::Builder::new().name("find".into()).spawn(ask) {
            let _ = tell.send(Err(e.into()));
        }
        told
    }
}

/// The reason with what the network said, if it was asked.
fn both(e: anyhow::Error, tried: &anyhow::Error) -> anyhow::Error {
    match tried.downcast_ref::<Nowhere>() {
        Some(n) if !n.said.is_empty() && !e.is::<Stranger>() => {
            let message = format!("{e:#} Others were asked too: {}", n.said.join("; "));
            NoAnswer { message, addresses: silent_addresses(&e).to_vec() }.into()
        }
        _ => e,
    }
}

/// Whether a search failed because the cluster's servers are down, and not because it is unknown or refuses this host.
pub fn is_down(e: &anyhow::Error) -> bool {
    e.is::<NoAnswer>() || e.downcast_ref::<Nowhere>().is_some_and(|n| !n.silent.is_empty())
}

/// The lower ports at which such a search got no answer.
pub fn silent_addresses(e: &anyhow::Error) -> &[SocketAddr] {
    let listed = e.downcast_ref::<NoAnswer>().map(|n| &n.addresses);
    listed.or(e.downcast_ref::<Nowhere>().map(|n| &n.silent)).map_or(&[], Vec::as_slice)
}

/// No way led to the cluster.
#[derive(Debug, Default)]
pub struct Nowhere {
    name: String,
    said: Vec<String>,
    /// Somebody named its metadata servers.
    named: bool,
    /// Where they were said to be, if none answered.
    silent: Vec<SocketAddr>,
    /// It may be worth asking again in a moment.
    again: bool,
}
impl fmt::Display for Nowhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Nowhere { name, said, named, .. } = self;
        let why = if said.is_empty() { "it has no bootstrap list".into() } else { said.join("; ") };
        if *named {
            return write!(
                f,
                "cluster `{name}` was found, but none of its metadata servers answers ({why}): start one, or name one that runs \
                 with -b ADDR[:PORT]"
            );
        }
        write!(
            f,
            "cluster `{name}` is not known on this host or its network ({why}): name a running metadata server with \
             -b ADDR[:PORT], or see `pstorage discover` for the clusters there are"
        )
    }
}
impl std::error::Error for Nowhere {}

fn ask_network(name: &str, ways: &[Way], want: Option<ClusterId>, who: Asker) -> Result<Group> {
    let mut nowhere = Nowhere { name: name.into(), ..Nowhere::default() };
    if ways.contains(&Way::Dns) {
        let conf = dns();
        let found = search::find(&Resolver::new(&conf, Instant::now() + DNS), name);
        if conf.domains.is_empty() {
            nowhere.said.push("DNS: /etc/resolv.conf names no domain to `search`".into());
        }
        nowhere.again |= found.troubles.iter().any(|t| !t.fault.is_final());
        nowhere.said.extend(found.troubles.iter().map(ToString::to_string));
        if let Some(g) = nowhere.try_at("DNS", addresses(&found.clues, name), want, who)? {
            return Ok(g);
        }
    }
    if ways.contains(&Way::Zeroconf) {
        let mut tried = vec![];
        let mut met = None;
        let heard = zeroconf::browse(Instant::now() + ZEROCONF, |clues| {
            let new: Vec<SocketAddr> = addresses(clues, name).into_iter().filter(|a| !tried.contains(a)).collect();
            // Without an id all have to be heard, because there may be two of that name.
            if want.is_some() && !new.is_empty() {
                tried.extend(&new);
                met = probe(name, &new, want, who).ok();
            }
            met.is_some()
        });
        if let Some(g) = met {
            return Ok(g);
        }
        match heard.map(|clues| addresses(&clues, name)) {
            Err(e) => nowhere.said.push(e),
            Ok(all) if all.is_empty() => nowhere.said.push("nobody announces it by multicast".into()),
            Ok(all) => {
                if let Some(g) = nowhere.try_at("multicast", all, want, who)? {
                    return Ok(g);
                }
            }
        }
    }
    Err(nowhere.into())
}

impl Nowhere {
    fn try_at(
        &mut self,
        way: &str,
        addresses: Vec<SocketAddr>,
        want: Option<ClusterId>,
        who: Asker,
    ) -> Result<Option<Group>> {
        if addresses.is_empty() {
            return Ok(None);
        }
        match probe(&self.name, &addresses, want, who) {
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

/// Where the clues lead for this very name.
fn addresses(clues: &[Clue], name: &str) -> Vec<SocketAddr> {
    clues.iter().filter(|c| c.name == name).flat_map(|c| c.addresses.clone()).collect()
}
