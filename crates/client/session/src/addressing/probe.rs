//! Probes addresses with a handshake and a status query. This is how a client or chunk server that has only addresses
//! learns which cluster and metadata server is behind each.

use crate::cluster::{MDS_PORT, client_address, peer_address};
use crate::keys;
use anyhow::{Result, bail};
use net::{AddressBook, BlockingConnection, ConnectionError};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use types::{ClusterId, Incarnation, MdsId, NodeId};
use wire::hello::{Hello, Security};
use wire::{FromMds, Msg, ToMds};

/// The time for each step of a first probe. It is short, because a dead host must not delay the search.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_millis(700);
/// The time for each step of a probe after which a server counts as down rather than slow.
pub const PATIENT_TIMEOUT: Duration = Duration::from_secs(4);

/// A metadata cluster, as described by one of its members.
#[derive(Clone)]
pub struct ClusterInfo {
    pub cluster: ClusterId,
    /// The id and client address of every member.
    pub mds: Vec<(MdsId, SocketAddr)>,
    /// The leader, if the probed member knows it.
    pub leader: Option<MdsId>,
    /// The peer address of the probed member.
    pub probed_address: SocketAddr,
    /// Set if the cluster has a password and the probe had no key. The members and the leader are then unknown.
    pub needs_auth: bool,
    /// The addresses of the multihomed servers. Pass them to [`net::Loop::learn_addresses`].
    pub address_book: AddressBook,
}

/// The identity with which a probe connects.
#[derive(Clone, Copy, Debug)]
pub struct ProbeIdentity {
    me: Incarnation,
    /// Whether to use this host's key for the cluster, if it has one.
    key: bool,
}
impl ProbeIdentity {
    /// Authenticates with this host's key, if it has one.
    pub fn with_key(me: Incarnation) -> ProbeIdentity {
        ProbeIdentity { me, key: true }
    }
    /// Connects without authenticating.
    pub fn without_key(me: Incarnation) -> ProbeIdentity {
        ProbeIdentity { me, key: false }
    }
}

impl ClusterInfo {
    /// Returns the id and peer address of every member.
    pub fn peer_addresses(&self) -> Vec<(MdsId, SocketAddr)> {
        self.mds.iter().map(|(m, a)| (*m, peer_address(*a))).collect()
    }
    /// Returns the peer addresses of all members on all networks.
    pub fn all_peer_addresses(&self) -> Vec<SocketAddr> {
        self.address_book.expand_metadata_servers(self.mds.iter().map(|(_, a)| peer_address(*a)).collect())
    }
    /// Whether this peer address belongs to a member.
    fn has_member(&self, lower: SocketAddr) -> bool {
        self.probed_address == lower || self.all_peer_addresses().contains(&lower)
    }
}

/// The server belongs to another cluster, uses an incompatible protocol, or rejects this host. Retrying will not help.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct Rejected {
    why: String,
    /// The name of the server's cluster, if it differs from the expected one.
    pub name: Option<String>,
}

/// No metadata server responds at the known addresses.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Unreachable {
    pub message: String,
    /// The peer addresses that were tried.
    pub addresses: Vec<SocketAddr>,
}
impl Unreachable {
    pub fn new(name: &str, addresses: &[SocketAddr], why: &str) -> Unreachable {
        let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
        let message = format!(
            "no metadata server of cluster `{name}` is responding{why}; check that one is running and \
                 that the address is correct"
        );
        Unreachable { message, addresses: addresses.to_vec() }
    }
}

/// Several clusters have the requested name, and nothing identifies the intended one.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AmbiguousName(String);

/// Probes all these peer addresses concurrently for the cluster `name`. Results are delivered as they arrive.
pub fn probe_all(
    name: &str,
    addresses: &[SocketAddr],
    identity: ProbeIdentity,
) -> Receiver<(SocketAddr, Result<ClusterInfo>)> {
    probe_all_within(name, addresses, identity, STEP_TIMEOUT)
}

/// Like [`probe_all`], with a time limit for each step.
pub fn probe_all_within(
    name: &str,
    addresses: &[SocketAddr],
    identity: ProbeIdentity,
    step: Duration,
) -> Receiver<(SocketAddr, Result<ClusterInfo>)> {
    let (sender, answers) = channel();
    for a in addresses {
        let (a, name, thread_sender) = (*a, name.to_owned(), sender.clone());
        // The receiver is dropped once the caller has seen enough replies.
        let ask = move || drop(thread_sender.send((a, probe_either_port(&name, a, identity, step))));
        if let Err(e) = std::thread::Builder::new().name("probe".into()).spawn(ask) {
            let _ = sender.send((a, Err(e.into())));
        }
    }
    answers
}

/// Probes peer addresses for the cluster `name`, which must have the id `want` if that is given. Fails with
/// [`Rejected`] if all servers belong to other clusters or one rejects this host, and with [`AmbiguousName`] if several
/// clusters of that name reply.
pub fn probe(
    name: &str,
    addresses: &[SocketAddr],
    want: Option<ClusterId>,
    identity: ProbeIdentity,
) -> Result<ClusterInfo> {
    probe_within(name, addresses, want, identity, STEP_TIMEOUT)
}

/// Like [`probe`], with a time limit for each step. Once one server has replied, the others get only the usual time.
pub(crate) fn probe_within(
    name: &str,
    addresses: &[SocketAddr],
    want: Option<ClusterId>,
    identity: ProbeIdentity,
    step: Duration,
) -> Result<ClusterInfo> {
    let answers = probe_all_within(name, addresses, identity, step);
    // Each step of a probe has its own timeout. This deadline bounds a server that sends its reply in many small
    // pieces.
    let mut until = Instant::now() + step * 4;
    let mut open = addresses.to_vec();
    let mut groups: Vec<ClusterInfo> = vec![];
    let mut why = vec![];
    let (mut rejections, mut refused) = (0, 0);
    while !open.is_empty() {
        let Ok((a, answer)) = answers.recv_timeout(until.saturating_duration_since(Instant::now())) else {
            why.extend(open.iter().map(|a| format!("{a}: timed out waiting for a complete reply")));
            break;
        };
        open.retain(|o| *o != a);
        match answer {
            Ok(g) if want.is_some_and(|w| w != g.cluster) => {
                rejections += 1;
                let (is, wanted) = (g.cluster.0, want.unwrap_or(ClusterId::NONE).0);
                why.push(format!(
                    "{a}: this is a different cluster that is also named `{name}` (id {is:032x}, expected \
                     {wanted:032x})"
                ));
            }
            Ok(g) if want.is_some() => return Ok(g),
            Ok(g) => {
                // Other members of the same cluster would give the same reply.
                open.retain(|o| !g.has_member(*o));
                if step > STEP_TIMEOUT {
                    until = until.min(Instant::now() + STEP_TIMEOUT);
                }
                if groups.iter().all(|known| known.cluster != g.cluster) {
                    groups.push(g);
                }
            }
            Err(e) => {
                rejections += usize::from(e.is::<Rejected>());
                refused += usize::from(e.downcast_ref().is_some_and(ConnectionError::is_refusal));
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
    let mut why = why.join("; ");
    if keys::is_scoped(name) {
        let revoked = wire::trust::RejectReason::Revoked.to_string();
        why = why.replace(&revoked, net::SCOPED_KEY_REVOKED);
    }
    let why = why.replace("`auth login`", &format!("`pstorage -c {name} auth login`"));
    if rejections == addresses.len() {
        let why = format!("{why}; correct the cluster name or the addresses");
        return Err(Rejected { why, name: None }.into());
    }
    if refused > 0 {
        return Err(
            Rejected { why: format!("failed to authenticate with cluster `{name}` ({why})"), name: None }.into()
        );
    }
    Err(Unreachable::new(name, addresses, &why).into())
}

/// Builds the error that lists the clusters sharing a name.
pub fn ambiguous(name: &str, groups: &[ClusterInfo]) -> AmbiguousName {
    let each: Vec<String> = groups.iter().map(|g| format!("{:032x} at {}", g.cluster.0, g.probed_address)).collect();
    AmbiguousName(format!(
        "{} clusters are named `{name}`: {}; choose one by passing its address with -b ADDR[:PORT], and this \
         host will remember the choice",
        groups.len(),
        each.join(", ")
    ))
}

/// Connects to a metadata server and exchanges `Hello` messages. Returns no connection if the cluster has a password
/// and the probe has no key. `lower` holds the server's peer addresses.
pub fn handshake(
    name: &str,
    lower: &[SocketAddr],
    identity: ProbeIdentity,
    timeout: Duration,
) -> Result<(Option<BlockingConnection>, Box<Hello>)> {
    let addresses: Vec<SocketAddr> = lower.iter().copied().map(client_address).collect();
    let (line, ours, theirs) = exchange_hellos(name, &addresses, ClusterId::NONE, identity, timeout)?;
    if ours.security != Security::Sealed && theirs.name == name && theirs.security == Security::Sealed {
        return Ok((None, theirs));
    }
    if let Err(why) = theirs.check_compatible(&ours) {
        let other = (theirs.name != name).then_some(theirs.name);
        return Err(Rejected { why, name: other }.into());
    }
    if !matches!(theirs.node, NodeId::Mds(_)) {
        bail!("{} is not a metadata server", theirs.node);
    }
    Ok((Some(line), theirs))
}

/// Connects to any server as a client. Returns the connection, this side's `Hello` and the server's, which is unchecked.
pub(crate) fn exchange_hellos(
    name: &str,
    addresses: &[SocketAddr],
    cluster: ClusterId,
    identity: ProbeIdentity,
    timeout: Duration,
) -> Result<(BlockingConnection, Hello, Box<Hello>)> {
    let trust = if identity.key { keys::keeper(name)? } else { None };
    let mut line = BlockingConnection::open_any(addresses, timeout, trust.as_ref())?;
    let me = trust.as_ref().map_or(identity.me, |t| trust::admission::client_id(&t.key().facts.host, identity.me));
    let mut hello = Hello::new(cluster, name, NodeId::Client(me), me);
    if trust.is_some() {
        hello.security = Security::Sealed;
    }
    line.send(&Msg::Hello(Box::new(hello.clone())))?;
    for _ in 0..8 {
        if let Msg::Hello(theirs) = line.receive()? {
            return Ok((line, hello, theirs));
        }
    }
    bail!("unexpected reply to the handshake")
}

/// `status` shows the upper port of each metadata server, so people pass that one too.
fn probe_either_port(name: &str, given: SocketAddr, identity: ProbeIdentity, step: Duration) -> Result<ClusterInfo> {
    probe_one(name, given, identity, step).or_else(|e| {
        if given.port() == MDS_PORT || !matches!(e.downcast_ref(), Some(ConnectionError::Io(_))) {
            return Err(e);
        }
        probe_one(name, peer_address(given), identity, step).map_err(|second| match second.downcast_ref() {
            Some(ConnectionError::Io(_)) => e,
            _ => second,
        })
    })
}

fn probe_one(name: &str, lower: SocketAddr, identity: ProbeIdentity, step: Duration) -> Result<ClusterInfo> {
    // A server replies on the newest connection of a client. With a shared id, a slow probe would exchange replies with
    // a probe of the server's other address, or with the caller's own connection.
    let identity = ProbeIdentity { me: Incarnation(host::random::nonzero_u64()?), ..identity };
    let (line, hello) = handshake(name, &[lower], identity, step)?;
    let cluster = hello.cluster;
    let Some(mut line) = line else {
        return Ok(ClusterInfo {
            cluster,
            mds: vec![],
            leader: None,
            probed_address: lower,
            needs_auth: true,
            address_book: AddressBook::default(),
        });
    };
    line.send(&Msg::ToMds(ToMds::Status { id: 1 }))?;
    for _ in 0..8 {
        if let Msg::FromMds(FromMds::Status { report, .. }) = line.receive()? {
            let mds = report.mds.iter().filter_map(|m| Some((m.id, m.addr.parse().ok()?))).collect();
            let leader = report.mds.iter().find(|m| m.leader).map(|m| m.id);
            return Ok(ClusterInfo {
                cluster,
                mds,
                leader,
                probed_address: lower,
                needs_auth: false,
                address_book: line.address_book,
            });
        }
    }
    bail!("unexpected reply to the status query")
}
