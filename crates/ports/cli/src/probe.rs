//! Asks addresses who they are: one connection, one Hello, one status question. How a client or a chunk server that knows
//! addresses only learns which metadata server stands behind each.

use crate::cluster::{client_address, lower_address};
use crate::keys;
use anyhow::{Result, bail};
use net::{Line, LineError};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use types::{ClusterId, Incarnation, MdsId, NodeId};
use wire::hello::{Hello, Security};
use wire::{FromMds, Msg, ToMds};

const PATIENCE: Duration = Duration::from_millis(700);

/// A group as one of its members describes it.
#[derive(Clone)]
pub struct Group {
    /// Hidden id.
    pub cluster: ClusterId,
    /// All members with their addresses for clients.
    pub mds: Vec<(MdsId, SocketAddr)>,
    /// Who leads, if the member knows.
    pub leader: Option<MdsId>,
    /// The lower port of the member that was asked.
    pub asked: SocketAddr,
    /// It has a password, and whoever asked no key: nothing else is told.
    pub locked: bool,
}

/// Who asks.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    me: Incarnation,
    /// With this host's key for the cluster, if there is one.
    key: bool,
}
impl Asker {
    /// A member of the cluster, if this host is one.
    pub fn with_key(me: Incarnation) -> Asker {
        Asker { me, key: true }
    }
    /// A stranger.
    pub fn without_key(me: Incarnation) -> Asker {
        Asker { me, key: false }
    }
}

impl Group {
    /// Members with their lower ports.
    pub fn lower(&self) -> Vec<(MdsId, SocketAddr)> {
        self.mds.iter().map(|(m, a)| (*m, lower_address(*a))).collect()
    }
    /// Is the metadata server with this lower port one of them?
    fn has(&self, lower: SocketAddr) -> bool {
        self.asked == lower || self.mds.iter().any(|m| m.1 == client_address(lower))
    }
}

/// Who answers belongs to another cluster, or speaks another protocol, or does not let this host in: asking again changes
/// nothing.
#[derive(Debug)]
pub struct Stranger {
    why: String,
    /// The cluster to which it belongs, if it has another name.
    pub name: Option<String>,
}
impl std::fmt::Display for Stranger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}
impl std::error::Error for Stranger {}

/// No metadata server answers at the addresses that are known.
#[derive(Debug)]
pub struct NoAnswer {
    pub message: String,
    /// Their lower ports.
    pub addresses: Vec<SocketAddr>,
}
impl NoAnswer {
    pub fn new(name: &str, addresses: &[SocketAddr], why: &str) -> NoAnswer {
        let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
        let message =
            format!("no metadata server of cluster `{name}` answers{why}; is it running, and is this its address?");
        NoAnswer { message, addresses: addresses.to_vec() }
    }
}
impl std::fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}
impl std::error::Error for NoAnswer {}

/// Several clusters have the name, and nothing says which is meant.
#[derive(Debug)]
pub struct Ambiguous(String);
impl std::fmt::Display for Ambiguous {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}
impl std::error::Error for Ambiguous {}

/// Asks all these addresses (lower ports) at once for the cluster `name`; each answer as it comes.
pub fn ask_all(name: &str, addresses: &[SocketAddr], who: Asker) -> Receiver<(SocketAddr, Result<Group>)> {
    let (tell, answers) = channel();
    for a in addresses {
        let (a, name, told) = (*a, name.to_owned(), tell.clone());
        // Who has heard enough does not listen any more.
        let ask = move || drop(told.send((a, ask(&name, a, who))));
        if let Err(e) = std::thread::Builder::new().name("probe".into()).spawn(ask) {
            let _ = tell.send((a, Err(e.into())));
        }
    }
    answers
}

/// Asks addresses (lower ports) for the cluster `name`, the one with the id `want` if that is known. The error is a
/// [`Stranger`] when all of them answer for something else, and [`Ambiguous`] when several clusters of that name answer.
pub fn probe(name: &str, addresses: &[SocketAddr], want: Option<ClusterId>, who: Asker) -> Result<Group> {
    let answers = ask_all(name, addresses, who);
    // Each step of a conversation has its limit; one that takes many small steps has this one.
    let until = Instant::now() + PATIENCE * 4;
    let mut open = addresses.to_vec();
    let mut groups: Vec<Group> = vec![];
    let mut why = vec![];
    let (mut strangers, mut refused) = (0, 0);
    while !open.is_empty() {
        let Ok((a, answer)) = answers.recv_timeout(until.saturating_duration_since(Instant::now())) else {
            why.extend(open.iter().map(|a| format!("{a}: no whole answer in time")));
            break;
        };
        open.retain(|o| *o != a);
        match answer {
            Ok(g) if want.is_some_and(|w| w != g.cluster) => {
                strangers += 1;
                let (is, wanted) = (g.cluster.0, want.unwrap_or(ClusterId::NONE).0);
                why.push(format!(
                    "{a}: another cluster is called `{name}` too, with another id ({is:032x}, not {wanted:032x})"
                ));
            }
            Ok(g) if want.is_some() => return Ok(g),
            Ok(g) => {
                // Whoever is of the same group says the same.
                open.retain(|o| !g.has(*o));
                if groups.iter().all(|known| known.cluster != g.cluster) {
                    groups.push(g);
                }
            }
            Err(e) => {
                strangers += usize::from(e.is::<Stranger>());
                refused += usize::from(matches!(e.downcast_ref(), Some(LineError::Refused(_))));
                why.push(format!("{a}: {e:#}"));
            }
        }
    }
    if groups.len() > 1 {
        return Err(ambiguous(name, &groups).into());
    }
    if let Some(g) = groups.pop() {
        return Ok(g);
    }
    why.sort();
    let why = why.join("; ").replace("`auth-node`", &format!("`pstorage -c {name} auth-node`"));
    if strangers == addresses.len() {
        let why = format!("{why}; name the cluster that runs there, or other addresses");
        return Err(Stranger { why, name: None }.into());
    }
    if refused > 0 {
        return Err(Stranger {
            why: format!("this host and cluster `{name}` do not come together ({why})"),
            name: None,
        }
        .into());
    }
    Err(NoAnswer::new(name, addresses, &why).into())
}

/// Says which clusters share a name.
pub fn ambiguous(name: &str, groups: &[Group]) -> Ambiguous {
    let each: Vec<String> = groups.iter().map(|g| format!("{:032x} at {}", g.cluster.0, g.asked)).collect();
    Ambiguous(format!(
        "{} clusters are called `{name}`: {}; choose one by an address of it with -b ADDR[:PORT], then this host stays with it",
        groups.len(),
        each.join(", ")
    ))
}

/// Connects to a metadata server and exchanges Hellos. There is no line if the cluster has a password and the asker no key.
pub fn greet(name: &str, lower: SocketAddr, who: Asker, patience: Duration) -> Result<(Option<Line>, Box<Hello>)> {
    let trust = if who.key { keys::keeper(name)? } else { None };
    let mut line = Line::open(client_address(lower), patience, trust.as_ref())?;
    let me = trust.as_ref().map_or(who.me, |t| trust::admission::client_id(&t.key().facts.host, who.me));
    let mut hello = Hello::new(ClusterId::NONE, name, NodeId::Client(me), me);
    if trust.is_some() {
        hello.security = Security::Sealed;
    }
    line.send(&Msg::Hello(Box::new(hello.clone())))?;
    for _ in 0..8 {
        let Msg::Hello(h) = line.receive()? else { continue };
        if trust.is_none() && h.name == name && h.security == Security::Sealed {
            return Ok((None, h));
        }
        if let Err(why) = h.accept(&hello) {
            let other = (h.name != name).then_some(h.name);
            return Err(Stranger { why, name: other }.into());
        }
        if !matches!(h.node, NodeId::Mds(_)) {
            bail!("{} is no metadata server", h.node);
        }
        return Ok((Some(line), h));
    }
    bail!("answers something else")
}

fn ask(name: &str, lower: SocketAddr, who: Asker) -> Result<Group> {
    let (line, hello) = greet(name, lower, who, PATIENCE)?;
    let cluster = hello.cluster;
    let Some(mut line) = line else {
        return Ok(Group { cluster, mds: vec![], leader: None, asked: lower, locked: true });
    };
    line.send(&Msg::ToMds(ToMds::Status { id: 1 }))?;
    for _ in 0..8 {
        if let Msg::FromMds(FromMds::Status { report, .. }) = line.receive()? {
            let mds = report.mds.iter().filter_map(|m| Some((m.id, m.addr.parse().ok()?))).collect();
            let leader = report.mds.iter().find(|m| m.leader).map(|m| m.id);
            return Ok(Group { cluster, mds, leader, asked: lower, locked: false });
        }
    }
    bail!("answers something else")
}
