//! Accepts the connections of peers, and starts a thread for each mirror that is due on this host.

use crate::channel::{Channel, IS_CUT_OFF};
use crate::peers::{self, Peer};
use crate::site::ClusterSite;
use crate::store::{self, Listing};
use crate::{Local, incoming};
use anyhow::{Context, Result};
use mirror::{Side, Status};
use service_loop::{Service, Warnings, Workers};
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use volume_admin::Engines;
use volume_admin::volumes::RELEASE_TIMEOUT;
use wire::coordination::query::{Answer, Query};
use wire::volume::mirrors::PEERS_DIRECTORY;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(5);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// These limits bound the memory. First copies get only half of the senders, so that they cannot delay all other mirrors.
const SENDERS_MAX: usize = 8;
const RECEIVERS_MAX: usize = 32;
const HANDSHAKES_MAX: usize = 128;
const HANDSHAKES_PER_ADDRESS: usize = 32;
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
    warnings: Warnings,
}

impl Observer for Shared {
    fn warn(&self, text: &str) {
        self.warnings.warn_once(text);
    }

    fn is_cancelled(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop).context("failed to start a thread")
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

    fn log(&self, subject: &str, result: Result<()>) {
        if !self.is_cancelled() {
            self.warnings.report(subject, result);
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
                Err(_) => std::thread::sleep(ACCEPT_RETRY_DELAY),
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
    fn send(&self, name: &str) -> Result<()> {
        let mut link = Link::open(&self.at, CONNECT_TIMEOUT)?;
        let Some(ino) = store::find(&mut link, name)? else { return Ok(()) };
        if !store::try_lock(&mut link, ino, RELEASE_TIMEOUT)? {
            return Ok(());
        }
        let mut side = ClusterSite::load(self.local(), link, name, ino)?;
        if side.site.status().due_since(&self.host).is_some() {
            self.log(&format!("mirror {name}"), ClusterSite::record(&mut side, Side::advance));
        }
        side.site.close()
    }
}

struct Run {
    is_first_copy: bool,
}

struct MirrorService {
    shared: Arc<Shared>,
    address: Option<SocketAddr>,
    /// When to try to listen. `None` once that has succeeded.
    listen_at: Option<Instant>,
    peers_version: Option<u64>,
}

/// Sends and receives until `should_stop`. Without `address`, it listens on all addresses, at the port of the setting `mirror.port`.
pub fn serve(
    engines: Engines,
    at: &ClusterSpec,
    address: Option<SocketAddr>,
    should_stop: impl Fn() -> bool,
) -> Result<()> {
    let shared = Arc::new(Shared {
        engines,
        at: at.clone(),
        host: session::node::name(at)?,
        is_stopping: AtomicBool::new(false),
        peers: KnownPeers::default(),
        handshakes: Handshakes::default(),
        receivers: AtomicUsize::new(0),
        warnings: Warnings::default(),
    });
    let service = MirrorService { shared, address, listen_at: Some(Instant::now()), peers_version: None };
    service_loop::run(at, service, should_stop);
    Ok(())
}

impl Service for MirrorService {
    type Run = Run;

    const FAILURE: &str = "cannot run mirrors, and will keep trying";
    const NOUN: &str = "mirror";
    const RETRY_DELAY: Duration = POLL_INTERVAL;
    const STOP_TIMEOUT: Duration = Duration::from_secs(5);
    const POLLS_AFTER_RUN: bool = true;

    fn poll(&mut self, leader: &mut Leader, workers: &mut Workers<Run>) -> Result<Duration> {
        let shared = &*self.shared;
        if let Answer::Version(version) = leader.query(&Query::DirectoryVersion { name: PEERS_DIRECTORY.into() })?
            && version != self.peers_version
        {
            shared.peers.replace(shared.query(|link| peers::list(link, shared))?);
            self.peers_version = version;
        }
        if self.listen_at.is_some_and(|time| time <= Instant::now()) {
            let result = self.listen();
            self.listen_at = result.is_err().then(|| Instant::now() + LISTEN_RETRY_DELAY);
            shared.log("cannot receive", result);
        }
        let idle = Listing::read(leader)?.mirrors.into_iter().filter(|status| !status.is_running);
        let mut due = Vec::from_iter(idle.filter_map(|status| Some((status.due_since(&shared.host)?, status))));
        due.sort_by_key(|(time, _)| *time);
        for (_, status) in due {
            self.start(&status, workers)?;
        }
        Ok(POLL_INTERVAL)
    }

    fn cancel(&mut self) {
        self.shared.is_stopping.store(true, Relaxed);
    }

    fn on_polled(&mut self, has_succeeded: bool) {
        IS_CUT_OFF.store(!has_succeeded, Relaxed);
    }

    fn has_other_work(&self) -> bool {
        self.shared.receivers.load(Relaxed) > 0
    }
}

impl MirrorService {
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
        spawn("mirror-accept", move || shared.accept_all(&listener))
    }

    fn start(&self, status: &Status, workers: &mut Workers<Run>) -> Result<()> {
        let is_first_copy = status.mirror.complete.is_none();
        let first_copies = workers.runs().filter(|run| run.is_first_copy).count();
        if !has_free_sender(workers.count(), first_copies, is_first_copy) {
            return Ok(());
        }
        let shared = self.shared.clone();
        let name = status.name.clone();
        workers.start(&status.name, Run { is_first_copy }, move || shared.send(&name))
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
            std::thread::sleep(Duration::from_millis(100));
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
