//! Manages all connections of a process: accepting, dialling, the `Hello` exchange, sending, receiving, and reporting
//! broken connections.

mod auth;
mod congestion;
mod dial;
mod direct;
mod negotiation;
mod parallel;
mod paths;
mod rings;
mod wait;

pub(crate) use dial::STAGGER;
pub(crate) use direct::{Export, Import};
pub(crate) use negotiation::Negotiation;

use crate::address::{Address, Resolver};
use crate::conn::{CloseReason, Conn, Received, SCRATCH_LEN, Stage};
use crate::io_threads::IoThreads;
use crate::key_news::KeyNews;
use crate::log_limit::RateLimitedLog;
use crate::notices::Notices;
use crate::peers::{Dialling, Peers};
use crate::polling::{POLL_ENV, Polling};
use crate::socket;
use crate::stats::Stats;
use host::direct::DirectEvent;
use host::node::{Effects, Input, Node};
use host::run_queue::RunQueue;
use host::wake::Waker;
use rustix::event::epoll;
use rustix::io::Errno;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use trust::TrustManager;
use types::{Nanos, NodeId};
use wire::hello::{Features, Hello};
use wire::paths::PathMsg;
use wire::{Msg, ToMds};

/// A connection must be established and have exchanged `Hello`s within this time.
const HELLO_TIMEOUT: Nanos = Nanos::from_secs(5);
/// How long accepting pauses after the process runs out of descriptors.
const ACCEPT_PAUSE: Nanos = Nanos::from_millis(100);
/// The maximum number of connections accepted per event, so that a flood does not starve existing connections.
const ACCEPT_BATCH: usize = 64;

/// Epoll tokens for descriptors other than connections. A connection's token has its slot index in the low 32 bits and
/// a non-zero generation in the high 32 bits.
const WAKER: u64 = 0;
/// Disk completions.
pub(crate) const DISK: u64 = 1;
/// Descriptors that the loop's caller registered.
pub(crate) const OTHER: u64 = 2;
const LISTENER: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The setup timeout of a connection. It has no effect if the connection is live or closed by then.
    Greeting(u64),
    Backoff(NodeId),
    Accept,
    /// Resends the trust policy and checks certificate expiry.
    Trust,
    /// This attempt to connect has had its head start over the peer's next address.
    Stagger(u64),
    /// Abandons this attempt to connect, because the peer's host has refused one at another address.
    Refused(u64),
    /// Closes a connection that was replaced.
    Drained(u64),
    /// Starts or ends a round of probes of unused addresses.
    Probes,
    /// Frees the shared memory of idle connections.
    IdleRings,
    /// Reports the direct reads to the server of this connection.
    DirectReads(u64),
}

/// A readiness event from [`Links::wait`].
#[derive(Clone, Copy)]
pub(crate) struct Event {
    token: u64,
    read: bool,
    write: bool,
    /// The peer has closed the connection.
    is_hung_up: bool,
}

/// What the links report to the node.
#[allow(clippy::large_enum_variant)] // moved once; a box would cost an allocation for every message
pub(crate) enum Report {
    Input(Input),
    ClientOnlyMessage(NodeId, Msg),
    ScopedMessage(types::Incarnation, std::sync::Arc<str>, Msg),
    Connected(NodeId, Features),
    SameHost(NodeId),
    Direct(DirectEvent),
}
impl Report {
    pub(crate) fn deliver(self, node: &mut impl Node, now: Nanos, fx: &mut Effects) {
        match self {
            Report::Input(input) => node.input(now, input, fx),
            Report::ClientOnlyMessage(peer, message) => node.client_only_message(now, peer, message, fx),
            Report::ScopedMessage(client, key, message) => node.scoped_message(now, client, &key, message, fx),
            Report::Connected(peer, features) => node.connected(peer, features),
            Report::SameHost(peer) => node.found_on_same_host(peer),
            Report::Direct(event) => node.direct_reads(now, event),
        }
    }
}

/// A peer whose `Hello` was accepted.
struct Greeted {
    hello: Box<Hello>,
    /// This side has dialled it at one of its own network addresses.
    is_on_host: bool,
}

pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) queue: usize,
}

pub(crate) struct Links {
    epoll: OwnedFd,
    waker: Waker,
    hello: Hello,
    listeners: Vec<(OwnedFd, SocketAddr)>,
    accepting: bool,
    dial: bool,
    limits: Limits,
    conns: Vec<Option<Box<Conn>>>,
    generation: u32,
    free: Vec<usize>,
    /// Connections with something to send.
    dirty: Vec<u64>,
    /// Connections with a long send queue.
    congested: BTreeSet<u64>,
    peers: Peers,
    resolver: Resolver,
    timers: BTreeSet<(Nanos, Timer)>,
    scratch: Vec<u8>,
    trust: Option<Box<TrustManager>>,
    /// The most recently accepted connections. A connection that drops out of this queue is closed if it is still
    /// unauthenticated.
    recently_accepted: VecDeque<u64>,
    /// The trust policy has changed, so a connected host may have been revoked.
    policy_changed: bool,
    pub(crate) io_threads: IoThreads,
    pub(crate) paths: paths::Paths,
    pub(crate) rings: rings::RingPoller,
    pub(crate) direct: direct::Direct,
    polling: Polling,
    run_queue: RunQueue,
    pub(crate) uses_shared_memory: bool,
    pub(crate) notices: Notices,
    pub(crate) key_news: KeyNews,
    pub(crate) log: RateLimitedLog,
    pub(crate) stats: Stats,
}

fn index(token: u64) -> usize {
    (token & 0xffff_ffff) as usize
}

impl Links {
    pub(crate) fn new(
        hello: Hello,
        listen: &[SocketAddr],
        extra_addresses: &[IpAddr],
        dial: bool,
        limits: Limits,
        waker: Waker,
        log: RateLimitedLog,
        trust: Option<TrustManager>,
    ) -> io::Result<Links> {
        let first = listen.first().filter(|_| !extra_addresses.is_empty());
        let own = first.map_or_else(Vec::new, |first| [&[first.ip()], extra_addresses].concat());
        crate::check_addresses(&own).map_err(|why| io::Error::other(format!("invalid addresses: {why}")))?;
        let poll_setting = std::env::var_os(POLL_ENV).map(|value| value.to_string_lossy().into_owned());
        let run_queue = RunQueue::default();
        let mut me = Links {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            resolver: Resolver::new(waker.clone()),
            waker,
            hello,
            listeners: Vec::new(),
            accepting: false,
            dial,
            limits,
            conns: Vec::new(),
            generation: 0,
            free: Vec::new(),
            dirty: Vec::new(),
            congested: BTreeSet::new(),
            peers: Peers::default(),
            timers: BTreeSet::new(),
            scratch: vec![0; SCRATCH_LEN],
            trust: trust.map(Box::new),
            recently_accepted: VecDeque::new(),
            policy_changed: false,
            io_threads: IoThreads::from_environment()?,
            paths: paths::Paths::new(own),
            rings: rings::RingPoller::default(),
            direct: direct::Direct::from_environment()?,
            polling: Polling::new(poll_setting.as_deref(), run_queue.cpus()).map_err(io::Error::other)?,
            run_queue,
            uses_shared_memory: negotiation::is_enabled(negotiation::SHARED_MEMORY_ENV)?,
            notices: Notices::default(),
            key_news: KeyNews::default(),
            log,
            stats: Stats::default(),
        };
        me.set_hello_security();
        me.watch(me.waker.as_fd(), WAKER)?;
        for addr in listen {
            me.listeners.extend(socket::listen_on_all(*addr, extra_addresses)?);
        }
        me.set_accepting(true)?;
        Ok(me)
    }
    /// Registers `fd` so that it is reported as `token` when it is readable.
    pub(crate) fn watch(&self, fd: BorrowedFd<'_>, token: u64) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, fd, epoll::EventData::new_u64(token), epoll::EventFlags::IN)?)
    }
    /// Returns a descriptor that is readable while a connection needs a turn.
    pub(crate) fn epoll(&self) -> BorrowedFd<'_> {
        if !self.rings.is_nested.replace(true) {
            self.waker.wake();
        }
        self.epoll.as_fd()
    }
    /// Reverses [`Self::watch`].
    pub(crate) fn unwatch(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, fd)?)
    }
    fn set_accepting(&mut self, on: bool) -> Result<(), Errno> {
        let flags = if on { epoll::EventFlags::IN } else { epoll::EventFlags::empty() };
        for (i, (fd, _)) in self.listeners.iter().enumerate() {
            let data = epoll::EventData::new_u64(LISTENER + i as u64);
            match epoll::modify(&self.epoll, fd, data, flags) {
                Err(Errno::NOENT) => epoll::add(&self.epoll, fd, data, flags)?,
                r => r?,
            }
        }
        self.accepting = on;
        Ok(())
    }
    /// The listen addresses.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.iter().map(|l| l.1).collect()
    }
    /// The id of this process's node.
    pub(crate) fn own_id(&self) -> NodeId {
        self.hello.node
    }
    /// Replaces the `Hello` for future connections.
    pub(crate) fn set_hello(&mut self, hello: Hello) {
        self.hello = hello;
        self.set_hello_security();
    }
    /// The `Hello` and remote address of the newest live connection to `node`.
    pub(crate) fn peer(&self, node: NodeId) -> Option<(&Hello, Option<SocketAddr>)> {
        let conn = self.conn(*self.peers.get(node)?.live.last()?)?;
        Some((conn.hello.as_deref()?, conn.remote))
    }
    /// The number of connections in any stage.
    pub(crate) fn connections(&self) -> usize {
        self.conns.len() - self.free.len()
    }

    /// The time at which [`Self::expire`] next has work to do.
    pub(crate) fn deadline(&self) -> Nanos {
        self.timers.first().map_or(Nanos::NEVER, |t| t.0).min(self.paths.next_check)
    }

    fn conn(&self, token: u64) -> Option<&Conn> {
        let c = self.conns.get(index(token))?.as_deref()?;
        (c.token == token).then_some(c)
    }
    fn conn_mut(&mut self, token: u64) -> Option<&mut Conn> {
        let c = self.conns.get_mut(index(token))?.as_deref_mut()?;
        (c.token == token).then_some(c)
    }
    /// Removes a connection from its slot so that it can be borrowed alongside `self`. [`Self::put`] returns it.
    fn take(&mut self, token: u64) -> Option<Box<Conn>> {
        self.conn(token)?;
        self.conns[index(token)].take()
    }
    fn put(&mut self, conn: Box<Conn>) {
        let i = index(conn.token);
        self.conns[i] = Some(conn);
    }
    fn update_interest(&mut self, conn: &mut Conn) -> Result<(), Errno> {
        if let Some(rings) = conn.transport.rings() {
            self.rings.start_polling(conn.token, rings);
            return Ok(());
        }
        let mut flags = epoll::EventFlags::IN;
        if conn.wants_write {
            flags |= epoll::EventFlags::OUT;
        }
        epoll::modify(&self.epoll, &conn.transport, epoll::EventData::new_u64(conn.token), flags)
    }
    fn add(&mut self, mut conn: Conn, now: Nanos) -> Result<u64, Errno> {
        self.generation = self.generation.wrapping_add(1).max(1);
        let i = self.free.last().copied().unwrap_or(self.conns.len());
        conn.token = u64::from(self.generation) << 32 | i as u64;
        conn.wants_write = conn.stage == Stage::Connecting;
        let mut flags = epoll::EventFlags::IN;
        if conn.wants_write {
            flags |= epoll::EventFlags::OUT;
        }
        epoll::add(&self.epoll, &conn.transport, epoll::EventData::new_u64(conn.token), flags)?;
        let token = conn.token;
        if i == self.conns.len() {
            self.conns.push(None);
        } else {
            self.free.pop();
        }
        self.conns[i] = Some(Box::new(conn));
        self.timers.insert((now + HELLO_TIMEOUT, Timer::Greeting(token)));
        Ok(token)
    }

    /// Handles one event, passing inputs for the node to `sink`.
    pub(crate) fn handle(&mut self, event: Event, now: Nanos, sink: &mut impl FnMut(Report)) {
        match event.token {
            WAKER => {
                self.waker.drain();
                for (node, text, found) in self.resolver.take() {
                    self.on_resolved(node, &text, found, now, sink);
                }
            }
            DISK | OTHER => {}
            t if t < 1 << 32 => self.accept((t - LISTENER) as usize, now),
            token => {
                if event.write {
                    self.on_writable(token, now, sink);
                }
                if event.read {
                    self.on_readable(token, now, sink);
                }
            }
        }
    }

    fn accept(&mut self, listener: usize, now: Nanos) {
        for _ in 0..ACCEPT_BATCH {
            let (fd, remote) = match socket::accept(&self.listeners[listener].0) {
                Ok(x) => x,
                Err(Errno::AGAIN) => return,
                Err(e @ (Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS)) => {
                    self.log.write_limited(
                        now,
                        &format!("failed to accept a connection: {e}; raise the limit of open files (ulimit -n)"),
                    );
                    if self.set_accepting(false).is_ok() {
                        self.timers.insert((now + ACCEPT_PAUSE, Timer::Accept));
                    }
                    return;
                }
                // This connection failed while it was in the backlog. The next one may be fine.
                Err(_) => continue,
            };
            if self.connections() >= self.limits.connections {
                let from = remote.map_or_else(String::new, |a| format!(" from {a}"));
                let most = self.limits.connections;
                self.log.write_limited(
                    now,
                    &format!("connection{from} refused: the limit of {most} connections is reached"),
                );
                self.stats.refused += 1;
                continue;
            }
            let stage = if self.trust.is_some() { Stage::Handshaking } else { Stage::Greeting };
            match self.add(Conn::new(fd, None, remote, stage), now) {
                Ok(token) if self.trust.is_some() => self.track_half_open(token, now),
                Ok(token) => self.send_hello(token),
                Err(e) => self.log.write_limited(now, &format!("failed to accept a connection: {e}")),
            }
        }
    }
    fn send_hello(&mut self, token: u64) {
        if let Some(mut conn) = self.take(token) {
            let hello = self.hello_for(&conn);
            self.push_frame(&mut conn, &hello);
            self.put(conn);
        }
    }
    /// Queues a frame that concerns only this connection, which has been removed from its slot.
    fn push_frame(&mut self, conn: &mut Conn, msg: &Msg) {
        conn.queue.push(msg.encode());
        if !std::mem::replace(&mut conn.dirty, true) {
            self.dirty.push(conn.token);
        }
    }
    fn mark_dirty(&mut self, token: u64) {
        if let Some(c) = self.conn_mut(token)
            && !c.dirty
        {
            c.dirty = true;
            self.dirty.push(token);
        }
    }

    fn on_writable(&mut self, token: u64, now: Nanos, sink: &mut impl FnMut(Report)) {
        let guarded = self.trust.is_some();
        let Some(c) = self.conn_mut(token) else { return };
        if c.stage == Stage::Connecting {
            match socket::check_connected(&c.transport) {
                Ok(()) if guarded => self.begin_handshake(token),
                Ok(()) => {
                    c.stage = Stage::Greeting;
                    self.send_hello(token);
                }
                Err(e) => return self.on_connect_failed(token, e, now, sink),
            }
            self.keep_attempt(token);
        }
        self.mark_dirty(token);
    }

    fn on_readable(&mut self, token: u64, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(mut conn) = self.take(token) else { return };
        if conn.stage == Stage::Connecting {
            return self.put(conn);
        }
        if !conn.transport.is_tcp() {
            self.polling.note_local_activity();
        }
        if conn.is_replaced
            && let Err(why) = self.check_replaced(&conn)
        {
            self.put(conn);
            return self.close(token, why, now, sink);
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let result = conn.receive(&mut scratch, |conn, got| match (conn.peer(), got) {
            (_, Received::Handshake(bytes)) => self.on_handshake_bytes(conn, bytes),
            (None, Received::Msg(m)) if conn.stage == Stage::Unauthenticated => {
                self.on_unauthenticated_message(conn, m, now)
            }
            (None, Received::Msg(m)) if conn.stage == Stage::Negotiating => match m {
                Msg::Path(PathMsg::Memory(m)) => self.on_memory_message(conn, m, now, sink),
                _ => Err(negotiation::unexpected()),
            },
            (None, Received::Msg(Msg::Hello(h))) => self.on_hello(conn, h, now, sink),
            (Some(_), Received::Msg(m)) if conn.is_client_only() && !auth::is_allowed(conn, &m) => {
                Err(auth::forbidden(conn))
            }
            (from, Received::Msg(Msg::Trust(m))) => self.on_trust_message(conn, from, m),
            (None, _) => Err(CloseReason::Rejected("received a message before the peer's Hello".into())),
            (Some(_), Received::Msg(Msg::Hello(_))) => Err(CloseReason::Rejected("received a second Hello".into())),
            (Some(node), Received::Msg(Msg::Path(PathMsg::Direct(m)))) => {
                self.on_direct_message(conn, node, m, now, sink)
            }
            (Some(node), Received::Msg(Msg::Path(m))) => {
                self.on_path_message(conn, node, m, now);
                Ok(())
            }
            (Some(_), Received::Msg(Msg::ToMds(ToMds::Death { node, .. }))) if !conn.may_speak_for(node) => {
                Err(CloseReason::Rejected(format!("the peer reported the exit of {node}, which runs on another host")))
            }
            (Some(node), Received::Msg(msg)) => {
                self.stats.frames_in += 1;
                sink(match (conn.is_client_only(), conn.scope(), node) {
                    (false, ..) => Report::Input(Input::Message(node, msg)),
                    (true, Some((key, _)), NodeId::Client(client)) => Report::ScopedMessage(client, key.clone(), msg),
                    (true, ..) => Report::ClientOnlyMessage(node, msg),
                });
                Ok(())
            }
        });
        let result = result.and_then(|n| self.switch_if_agreed(&mut conn, now, sink).map(|()| n));
        self.scratch = scratch;
        self.put(conn);
        match result {
            Ok(n) => self.stats.bytes_in += n as u64,
            Err(why) => self.close(token, why, now, sink),
        }
        if std::mem::take(&mut self.policy_changed) {
            self.disconnect_revoked(now, sink);
        }
    }

    /// Validates the peer's `Hello`. `conn` has been removed from its slot.
    fn on_hello(
        &mut self,
        conn: &mut Conn,
        hello: Box<Hello>,
        now: Nanos,
        sink: &mut impl FnMut(Report),
    ) -> Result<(), CloseReason> {
        hello.check_compatible(&self.hello).map_err(CloseReason::Rejected)?;
        let node = hello.node;
        if let Some(facts) = conn.facts() {
            trust::admission::authorize_node(facts, node).map_err(|e| CloseReason::Rejected(e.to_string()))?;
        }
        if node == self.hello.node {
            return Err(CloseReason::Rejected(format!(
                "the peer identifies as {node}, which is this process's own id"
            )));
        }
        if let Some(dialled) = conn.dialled
            && dialled != node
        {
            return Err(CloseReason::Rejected(format!(
                "expected {dialled} at this address but reached {node}; the address is wrong"
            )));
        }
        let is_on_host =
            conn.dialled.is_some() && conn.remote.is_some_and(|at| socket::is_own_address(&conn.transport, at.ip()));
        let peer = Greeted { hello, is_on_host };
        match peer.hello.features().contains(Features::SHARED_MEMORY) && self.offers_shared_memory(conn) {
            true => self.negotiate(conn, peer, now, sink),
            false => self.make_live(conn, peer, now, sink),
        }
        Ok(())
    }

    /// Starts using a connection, which has been removed from its slot.
    fn make_live(&mut self, conn: &mut Conn, peer: Greeted, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Greeted { hello, is_on_host } = peer;
        let node = hello.node;
        // Any earlier incarnation of this node has exited, even if its connection still looks open. The local node gets
        // the reset before the first message of the new incarnation.
        let live = self.peers.get(node).map_or_else(Vec::new, |p| p.live.clone());
        for old in live {
            if self.conn(old).and_then(|c| c.hello.as_ref()).is_some_and(|h| h.incarnation != hello.incarnation) {
                self.close(old, CloseReason::Lost("replaced by a new incarnation of the same node".into()), now, sink);
            }
        }
        conn.stage = Stage::Live;
        conn.receiver.mark_greeted();
        conn.since = now;
        let features = hello.features();
        conn.hello = Some(hello);
        let peer = self.peers.entry(node);
        peer.live.push(conn.token);
        peer.is_known_unreachable = false;
        if peer.dialling == Dialling::Conn(conn.token) {
            peer.dialling = Dialling::No;
            peer.address.iter_mut().for_each(|address| address.prefer(conn.remote));
        }
        self.greet_paths(conn, node, now);
        let peer = self.peers.entry(node);
        let news = self.trust.as_ref().and_then(|t| t.policy_message()).map(|m| Msg::Trust(m).encode());
        news.into_iter().for_each(|f| conn.queue.push(f));
        std::mem::take(&mut peer.held).readable_with(features).for_each(|f| conn.queue.push_message(f));
        if !conn.dirty && !conn.queue.is_empty() {
            conn.dirty = true;
            self.dirty.push(conn.token);
        }
        if std::mem::take(&mut peer.reset_pending) {
            self.reset(node, sink);
        }
        sink(Report::Connected(node, features));
        if is_on_host {
            sink(Report::SameHost(node));
        }
    }

    fn reset(&mut self, node: NodeId, sink: &mut impl FnMut(Report)) {
        self.stats.resets += 1;
        sink(Report::Input(Input::Reset(node)));
        // After an outage, the old connection can end later than its replacement has begun.
        let newest = self.peers.get(node).and_then(|peer| self.conn(*peer.live.last()?)?.hello.as_ref());
        if let Some(hello) = newest {
            sink(Report::Connected(node, hello.features()));
        }
    }

    /// Closes a connection, logs the reason, and notifies the node if the connection was live.
    fn close(&mut self, token: u64, why: CloseReason, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(mut conn) = self.take(token) else { return };
        self.free.push(index(token));
        self.congested.remove(&token);
        if conn.is_replaced {
            return socket::discard_unsent(&conn.transport);
        }
        // Peers of a multihomed server probe its addresses, and abandon the slower of two attempts to connect.
        let is_probe = conn.dialled.is_none() && !conn.has_received && !matches!(why, CloseReason::Rejected(_));
        if is_probe && self.paths.is_multihomed() {
            return;
        }
        if !matches!(conn.stage, Stage::Live | Stage::Connecting) {
            // Best effort: send any queued `Hello`, so that the peer can log the reason too.
            let _ = conn.send();
        }
        let is_refused = self.record_refusal(&conn, &why, now);
        let is_ordinary = !is_refused && matches!(why, CloseReason::Closed(_)) && conn.may_be_closed_by_peer();
        let why = match why {
            CloseReason::Rejected(why) => {
                self.stats.refused += 1;
                format!("connection with {} refused: {why}", conn.name())
            }
            CloseReason::Closed(why) => format!("connection with {} ended: {why}", conn.name()),
            CloseReason::Lost(why) => format!("connection with {} ended: {why}", conn.name()),
        };
        if is_ordinary {
            tracing::debug!("{why}");
        } else if conn.peer().is_some() || conn.dialled.is_none() {
            self.log.write_limited(now, &why);
        }
        if let Some(node) = conn.peer() {
            let peer = self.peers.entry(node);
            peer.live.retain(|t| *t != token);
            peer.record_disconnect(conn.since, now);
            self.reset(node, sink);
            self.peers.remove_if_idle(node);
        } else if let Some(node) = conn.dialled {
            // Continue with the host name's next address, if there is one.
            let has_answered = conn.stage != Stage::Connecting;
            drop(conn);
            if let Some(peer) = self.peers.get_mut(node) {
                peer.is_known_unreachable &= !has_answered;
                peer.earlier_attempts.retain(|t| *t != token);
            }
            if self.peers.get(node).is_some_and(|p| p.dialling == Dialling::Conn(token)) {
                self.try_next(node, &why, now, sink);
            }
        }
    }

    /// Queues `msg` on the newest connection to `node`, dialling if there is none. The message is dropped if the node
    /// has no known address, is in reconnect backoff, or lacks a feature that the message requires.
    pub(crate) fn send(&mut self, node: NodeId, msg: &Msg, now: Nanos, sink: &mut impl FnMut(Report)) {
        let most = self.limits.queue;
        let Some(peer) = self.peers.get_mut(node) else {
            self.stats.dropped += 1;
            return;
        };
        if let Some(&token) = peer.live.last() {
            let conn = self.conn_mut(token).expect("a peer's live connections exist until they are closed");
            if conn.hello.as_ref().is_some_and(|h| !h.features().contains(msg.required_features())) {
                self.stats.dropped += 1;
                return;
            }
            if conn.queue.is_stuck(most, now) {
                let why =
                    format!("send queue overflow: the peer is not reading and {} bytes are queued", conn.queue.bytes());
                return self.close(token, CloseReason::Rejected(why), now, sink);
            }
            conn.queue.push_message(msg.encode());
            direct::count_request(conn, msg, now);
            if let Some(watch) = &mut conn.watch {
                watch.on_message(now);
                let due = watch.due();
                self.paths.next_check = self.paths.next_check.min(due);
            }
            self.stats.frames_out += 1;
            return self.mark_dirty(token);
        }
        if peer.dialling == Dialling::No {
            if peer.address.is_none() || !self.dial {
                self.stats.dropped += 1;
                return;
            }
            if now < peer.retry_at {
                self.stats.dropped += 1;
                if !std::mem::replace(&mut peer.reset_pending, true) {
                    self.timers.insert((peer.retry_at, Timer::Backoff(node)));
                }
                return;
            }
            peer.held.push(msg);
            self.stats.frames_out += 1;
            return self.begin_dial(node, now, sink);
        }
        if peer.held.bytes() > most {
            let why = format!("failed to reach {node}: {} bytes are queued for it", peer.held.bytes());
            return self.fail_dial(node, &why, now, sink);
        }
        peer.held.push(msg);
        self.stats.frames_out += 1;
    }

    /// Sets the address of `node`. Existing connections stay open.
    pub(crate) fn set_address(&mut self, node: NodeId, text: String) {
        let peer = self.peers.entry(node);
        if peer.address.as_ref().is_none_or(|a| a.text != text) {
            peer.set_address(Address::new(text));
        }
    }

    /// Fires all timers that are due.
    pub(crate) fn expire(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        if now >= self.paths.next_check {
            self.check_paths(now, sink);
        }
        while let Some((at, timer)) = self.timers.first().copied() {
            if at > now {
                return;
            }
            self.timers.pop_first();
            match timer {
                Timer::Greeting(token) => {
                    let late = match self.conn(token).map(|c| c.stage) {
                        // Redialling starts new attempts without end, so the oldest one limits them all.
                        Some(Stage::Connecting) if self.paths.redials => {
                            self.give_up(token, "timed out while connecting", now, sink);
                            continue;
                        }
                        Some(Stage::Connecting) => CloseReason::Lost("timed out while connecting".into()),
                        Some(Stage::Greeting) => CloseReason::Rejected("timed out waiting for the peer's Hello".into()),
                        Some(Stage::Negotiating) => CloseReason::Lost("timed out setting up shared memory".into()),
                        Some(Stage::Handshaking) => CloseReason::Rejected("the TLS handshake timed out".into()),
                        Some(Stage::Unauthenticated) if self.extend_login_deadline(token, now) => continue,
                        Some(Stage::Unauthenticated) => {
                            CloseReason::Lost("timed out waiting for the peer to authenticate".into())
                        }
                        Some(Stage::Live) | None => continue,
                    };
                    self.close(token, late, now, sink);
                }
                Timer::Backoff(node) => {
                    if self.peers.get_mut(node).is_some_and(|p| std::mem::take(&mut p.reset_pending)) {
                        self.reset(node, sink);
                        self.peers.remove_if_idle(node);
                    }
                }
                Timer::Stagger(token) => self.stagger(token, now, sink),
                Timer::Refused(token) => {
                    self.give_up(token, "one address refuses connections, and the others do not respond", now, sink);
                }
                Timer::Drained(token) => self.close(token, CloseReason::Lost("replaced".into()), now, sink),
                Timer::Probes => self.step_probes(now),
                Timer::IdleRings => self.release_idle_rings(now),
                Timer::DirectReads(token) => self.report_direct_reads(token),
                Timer::Trust => self.check_certificates(now, sink),
                Timer::Accept => {
                    if self.set_accepting(true).is_err() {
                        self.timers.insert((now + ACCEPT_PAUSE, Timer::Accept));
                    }
                }
            }
        }
    }

    /// Flushes all send queues, with one system call per connection if its socket accepts everything.
    pub(crate) fn flush(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        self.send_in_parallel();
        let mut dirty = std::mem::take(&mut self.dirty);
        for token in dirty.drain(..) {
            let Some(mut conn) = self.take(token) else { continue };
            conn.dirty = false;
            let is_connecting = conn.stage == Stage::Connecting;
            let sent = if is_connecting || conn.is_replaced { Ok(0) } else { conn.send() };
            if conn.queue.retains_much() {
                conn.forget_acknowledged();
            }
            self.note_queue(&conn);
            let wants_write = is_connecting || (!conn.queue.is_empty() && !conn.is_replaced);
            let changed = std::mem::replace(&mut conn.wants_write, wants_write) != wants_write;
            let updated = if changed { self.update_interest(&mut conn) } else { Ok(()) };
            if !conn.transport.is_tcp() {
                self.schedule_ring_release(now);
                self.polling.note_local_activity();
            }
            self.put(conn);
            match sent.and_then(|n| updated.map(|()| n).map_err(|e| CloseReason::Lost(e.to_string()))) {
                Ok(n) => self.stats.bytes_out += n as u64,
                Err(why) => self.close(token, why, now, sink),
            }
        }
        // Closing normally marks nothing dirty: a message to a disconnected peer starts a dial, and a dial is never
        // dirty.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        self.prepare_nested_wait();
    }
    /// Whether [`Self::flush`] has work to do.
    pub(crate) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }
}
