//! Accepts the connections of peers, and starts a thread for each mirror that is due on this host.

use crate::channel::{Channel, IS_CUT_OFF};
use crate::peers::{self, Peer};
use crate::site::ClusterSite;
use crate::store::{self, Listing};
use crate::{Local, incoming};
use anyhow::{Context, Result};
use mirror::{Side, Status};
use session::cluster::ClusterSpec;
use session::leader::{Leader, require_server_key};
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use volume_admin::Engines;
use volume_admin::volumes::RELEASE_TIMEOUT;
use wire::coordination::query::{Answer, Query};
use wire::volume::mirrors::PEERS_DIRECTORY;

const TICK: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_DELAY: Duration = Duration::from_secs(5);
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// These limits bound the memory. First copies get only half of the senders, so that they cannot delay all other mirrors.
const SENDERS_MAX: usize = 8;
const RECEIVERS_MAX: usize = 32;
const HANDSHAKES_MAX: usize = 128;
const HANDSHAKES_PER_ADDRESS: usize = 32;
const WARNINGS_MAX: usize = 2048;
/// A command can use a new peer before this host has polled the peers again, so a connection from an unknown one waits this long.
const NEW_PEER_TIMEOUT: Duration = POLL_INTERVAL.saturating_mul(4);

/// The peers by the id of the pair. A connection thus causes no work in the cluster before it has authenticated itself.
#[derive(Default)]
struct KnownPeers {
    all: Mutex<BTreeMap<u128, Peer>>,
    replaced: Condvar,
}

impl KnownPeers {
    fn replace(&self, all: Vec<Peer>) {
        *lock(&self.all) = all.into_iter().filter_map(|peer| Some((peer.key().ok()?.facts.cluster.0, peer))).collect();
        self.replaced.notify_all();
    }

    fn wait_for(&self, id: u128, timeout: Duration) -> Option<Peer> {
        let waited = self.replaced.wait_timeout_while(lock(&self.all), timeout, |all| !all.contains_key(&id));
        let (all, _) = waited.unwrap_or_else(PoisonError::into_inner);
        all.get(&id).cloned()
    }
}

/// The source of each connection that has not shown a peer's permanent key.
#[derive(Default)]
struct Handshakes(Mutex<Vec<IpAddr>>);

impl Handshakes {
    /// Returns false if there are too many already.
    fn begin(&self, from: IpAddr) -> bool {
        let mut all = lock(&self.0);
        let is_admitted =
            all.len() < HANDSHAKES_MAX && all.iter().filter(|other| **other == from).count() < HANDSHAKES_PER_ADDRESS;
        all.extend(is_admitted.then_some(from));
        is_admitted
    }

    fn end(&self, from: IpAddr) {
        let mut all = lock(&self.0);
        if let Some(index) = all.iter().position(|other| *other == from) {
            all.swap_remove(index);
        }
    }
}

struct Shared {
    engines: Engines,
    at: ClusterSpec,
    host: String,
    is_stopping: AtomicBool,
    peers: KnownPeers,
    handshakes: Handshakes,
    receivers: AtomicUsize,
    /// The last warning about each subject, which is not repeated.
    warnings: Mutex<BTreeMap<String, String>>,
}

impl Observer for Shared {
    fn warn(&self, text: &str) {
        if self.remember_warning(text, "") {
            tracing::warn!("{}", terminal::escape::text(text));
        }
    }

    fn is_cancelled(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(work).context("failed to start a thread")
}

impl Shared {
    fn local(&self) -> Local<'_> {
        Local { engines: self.engines, at: &self.at, observer: self }
    }

    fn query<T>(&self, read: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
        with_link(&self.at, |link| {
            link.set_deadline(Some(Instant::now() + CONNECT_TIMEOUT));
            read(link)
        })
    }

    /// Returns whether the warning differs from the last one about its subject.
    fn remember_warning(&self, subject: &str, text: &str) -> bool {
        let mut warnings = lock(&self.warnings);
        if warnings.len() >= WARNINGS_MAX {
            warnings.clear();
        }
        warnings.insert(subject.into(), text.into()).as_deref() != Some(text)
    }

    fn log(&self, subject: &str, result: Result<()>) {
        let Err(text) = result.map_err(|e| format!("{e:#}")) else { return drop(lock(&self.warnings).remove(subject)) };
        if self.remember_warning(subject, &text) && !self.is_cancelled() {
            tracing::warn!("{subject}: {}", terminal::escape::text(&text));
        }
    }

    fn accept_all(self: Arc<Self>, listener: &TcpListener) {
        while !self.is_cancelled() {
            match listener.accept() {
                Ok((socket, from))
                    if !IS_CUT_OFF.load(Relaxed)
                        && self.receivers.load(Relaxed) < RECEIVERS_MAX
                        && self.handshakes.begin(from.ip()) =>
                {
                    let (shared, subject) = (self.clone(), format!("connection from {}", from.ip().to_canonical()));
                    if spawn("mirror-receive", move || shared.log(&subject, shared.receive(socket, from.ip()))).is_err()
                    {
                        self.handshakes.end(from.ip());
                    }
                }
                // The sender tries another host.
                Ok(_) => {}
                Err(_) => std::thread::sleep(TICK),
            }
        }
    }

    fn receive(&self, socket: TcpStream, from: IpAddr) -> Result<()> {
        let accepted = Channel::accept(socket, |id| self.peers.wait_for(id, NEW_PEER_TIMEOUT));
        let (channel, peer) = accepted.inspect_err(|_| self.handshakes.end(from))?;
        // A token authenticates even after its use, so it must not occupy a receiver.
        if channel.identity.role != trust::Role::Server {
            let result = incoming::serve(self.local(), channel, &peer);
            self.handshakes.end(from);
            return result;
        }
        self.handshakes.end(from);
        let is_admitted = self.receivers.fetch_add(1, Relaxed) < RECEIVERS_MAX;
        let result = if is_admitted { incoming::serve(self.local(), channel, &peer) } else { Ok(()) };
        self.receivers.fetch_sub(1, Relaxed);
        result
    }

    /// Runs a mirror, unless another host is running it or just has.
    fn send(&self, name: &str, subject: &str) -> Result<()> {
        let mut link = Link::open(&self.at, CONNECT_TIMEOUT)?;
        let Some(ino) = store::find(&mut link, name)? else { return Ok(()) };
        if !store::try_lock(&mut link, ino, RELEASE_TIMEOUT)? {
            return Ok(());
        }
        let mut side = ClusterSite::load(self.local(), link, name, ino)?;
        if side.site.status().due_since(&self.host).is_some() {
            self.log(subject, ClusterSite::record(&mut side, Side::advance));
        }
        side.site.close()
    }
}

struct Run {
    thread: JoinHandle<()>,
    is_first_copy: bool,
}

struct Service {
    shared: Arc<Shared>,
    address: Option<SocketAddr>,
    /// When to try to listen. `None` once that has succeeded.
    listen_at: Option<Instant>,
    leader: Option<Leader>,
    peers_version: Option<u64>,
    runs: BTreeMap<String, Run>,
}

/// Sends and receives until `should_stop`. Without `address`, it listens on all addresses, at the port of the setting `mirror.port`.
pub fn serve(
    engines: Engines,
    at: &ClusterSpec,
    address: Option<SocketAddr>,
    should_stop: impl Fn() -> bool,
) -> Result<()> {
    let (is_stopping, peers, handshakes, receivers, warnings) = Default::default();
    let host = session::node::name(at)?;
    let shared =
        Arc::new(Shared { engines, at: at.clone(), host, is_stopping, peers, handshakes, receivers, warnings });
    let mut next_poll = Instant::now();
    let mut service = Service {
        shared: shared.clone(),
        address,
        listen_at: Some(next_poll),
        leader: None,
        peers_version: None,
        runs: BTreeMap::new(),
    };
    while !should_stop() {
        if service.collect_finished() || Instant::now() >= next_poll {
            let result = service.poll();
            IS_CUT_OFF.store(result.is_err(), Relaxed);
            shared.log("cannot run mirrors, and will keep trying", result);
            next_poll = Instant::now() + POLL_INTERVAL;
        }
        std::thread::sleep(TICK);
    }
    shared.is_stopping.store(true, Relaxed);
    let started = Instant::now();
    while service.runs.len() + shared.receivers.load(Relaxed) > 0 && started.elapsed() < STOP_TIMEOUT {
        std::thread::sleep(TICK);
        service.collect_finished();
    }
    Ok(())
}

impl Service {
    /// Returns whether a run has ended.
    fn collect_finished(&mut self) -> bool {
        self.runs.extract_if(.., |_, run| run.thread.is_finished()).count() > 0
    }

    fn poll(&mut self) -> Result<()> {
        let shared = self.shared.clone();
        require_server_key(shared.at.name()?)?;
        let mut leader = self.leader.take().map_or_else(|| Leader::open(&shared.at), Ok)?;
        if let Answer::Version(version) = leader.query(&Query::DirectoryVersion { name: PEERS_DIRECTORY.into() })?
            && version != self.peers_version
        {
            shared.peers.replace(shared.query(|link| peers::list(link, &*shared))?);
            self.peers_version = version;
        }
        if self.listen_at.is_some_and(|time| time <= Instant::now()) {
            let result = self.listen();
            self.listen_at = result.is_err().then(|| Instant::now() + FAILURE_DELAY);
            shared.log("cannot receive", result);
        }
        let idle = Listing::read(&mut leader)?.mirrors.into_iter().filter(|status| !status.is_running);
        self.leader = Some(leader);
        let mut due = Vec::from_iter(idle.filter_map(|status| Some((status.due_since(&shared.host)?, status))));
        due.sort_by_key(|(time, _)| *time);
        due.into_iter().try_for_each(|(_, status)| self.start(status))
    }

    fn listen(&self) -> Result<()> {
        let addresses = match self.address {
            Some(address) => vec![address],
            None => {
                let port = self.shared.query(peers::port)?;
                vec![(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()]
            }
        };
        let listener = TcpListener::bind(&addresses[..])
            .with_context(|| format!("cannot listen on {} (see the setting `mirror.port`)", addresses[0]))?;
        tracing::info!("the mirror service is listening on {}", listener.local_addr()?);
        let shared = self.shared.clone();
        spawn("mirror-accept", move || shared.accept_all(&listener)).map(drop)
    }

    fn start(&mut self, Status { name, mirror, .. }: Status) -> Result<()> {
        let is_first_copy = mirror.complete.is_none();
        let first_copies = self.runs.values().filter(|run| run.is_first_copy).count();
        if self.runs.contains_key(&name) || !has_free_sender(self.runs.len(), first_copies, is_first_copy) {
            return Ok(());
        }
        let (shared, own, subject) = (self.shared.clone(), name.clone(), format!("mirror {name}"));
        let thread = spawn("mirror-send", move || {
            if let Err(error) = shared.send(&own, &subject) {
                shared.log(&subject, Err(error));
                // The cluster has no record of this failure, so nothing else delays the next attempt.
                std::thread::sleep(FAILURE_DELAY);
            }
        })?;
        self.runs.insert(name, Run { thread, is_first_copy });
        Ok(())
    }
}

/// `first_copies` counts those of the `running` transfers whose mirrors have no complete point yet.
fn has_free_sender(running: usize, first_copies: usize, is_first_copy: bool) -> bool {
    running < SENDERS_MAX && (!is_first_copy || first_copies < SENDERS_MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_use_up_the_handshakes() {
        let handshakes = Handshakes::default();
        let address = |host: u8| IpAddr::from([192, 0, 2, host]);
        let admitted = |host| (0..1000).filter(|_| handshakes.begin(address(host))).count();
        assert_eq!([1, 2, 3, 4, 5].map(admitted), [32, 32, 32, 32, 0]);
        handshakes.end(address(5));
        assert_eq!(admitted(5), 0);
        handshakes.end(address(1));
        assert_eq!([2, 5].map(admitted), [0, 1]);
    }

    #[test]
    fn a_connection_waits_for_a_peer_that_has_just_been_added() {
        let (peer, _) = Peer::invited("east", &[], &["127.0.0.1:2513".into()], 0).unwrap();
        let id = peer.key().unwrap().facts.cluster.0;
        let peers = KnownPeers::default();
        assert!(peers.wait_for(id, Duration::ZERO).is_none());
        std::thread::scope(|scope| {
            let connection = scope.spawn(|| peers.wait_for(id, Duration::from_secs(600)));
            std::thread::sleep(TICK);
            peers.replace(vec![peer]);
            assert_eq!(connection.join().unwrap().unwrap().name, "east");
        });
    }

    #[test]
    fn first_copies_leave_half_of_the_senders_to_the_other_mirrors() {
        for (running, first_copies, expected) in
            [(3, 3, [true, true]), (4, 4, [false, true]), (7, 3, [true, true]), (8, 0, [false, false])]
        {
            let found = [true, false].map(|is_first_copy| has_free_sender(running, first_copies, is_first_copy));
            assert_eq!(found, expected, "{running} {first_copies}");
        }
    }
}
