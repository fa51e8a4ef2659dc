//! Connections with multihomed servers: announcing addresses, and moving a connection off a failed network path.
//!
//! The old connection stays open until the new one is live. The frames that the peer's kernel has not acknowledged are
//! then sent again, so the node sees no reset, and at worst duplicated or reordered messages.

use super::{Links, Report, Timer};
use crate::address_book::{AddressBook, to_wire};
use crate::conn::{CloseReason, Conn};
use crate::path_watch::{PathWatch, Pings, Verdict};
use crate::peers::Dialling;
use crate::redundancy::{Outages, Probe, ROUND};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::AsFd;
use types::{Nanos, NodeId};
use wire::Msg;
use wire::hello::Features;
use wire::paths::PathMsg;

/// How long a replaced connection is still read. Its socket may hold frames that were acknowledged to the peer.
const DRAIN_TIME: Nanos = Nanos::from_secs(2);
/// How long a connection must be stalled before its only address is dialled again. TCP repairs one lost packet sooner.
const REDIAL_AFTER: Nanos = Nanos::from_millis(400);

/// The state of a process that concerns multihoming.
pub(crate) struct Paths {
    /// This process's addresses, if it has several.
    own: Vec<IpAddr>,
    pub(crate) book: AddressBook,
    /// When the earliest [`PathWatch`] is due.
    pub(super) next_check: Nanos,
    /// See [`crate::Loop::redial_stalled_connections`].
    pub(crate) redials: bool,
    /// Whether the unused addresses of peers are probed.
    pub(crate) is_probing: bool,
    is_round_scheduled: bool,
    probes: Vec<Probe>,
    pub(crate) outages: Outages,
}

impl Paths {
    pub(super) fn new(own: Vec<IpAddr>) -> Paths {
        Paths {
            own,
            book: AddressBook::default(),
            next_check: Nanos::NEVER,
            redials: false,
            is_probing: false,
            is_round_scheduled: false,
            probes: Vec::new(),
            outages: Outages::default(),
        }
    }
    pub(super) fn is_multihomed(&self) -> bool {
        !self.own.is_empty()
    }
    fn announce(&self, conn: &mut Conn) {
        conn.queue.push(Msg::Path(PathMsg::Own { connection: conn.token, addresses: to_wire(&self.own) }).encode());
    }
    /// Starts watching a connection that may be replaced. Shared memory has no path that could fail.
    fn watch(&mut self, conn: &mut Conn) {
        if !conn.transport.is_tcp() {
            return;
        }
        conn.watch = Some(PathWatch::default());
        conn.queue.start_retaining();
        self.next_check = Nanos::ZERO;
    }
}

fn has_feature(conn: &Conn) -> bool {
    conn.hello.as_ref().is_some_and(|hello| hello.features().contains(Features::PATHS))
}

impl Links {
    /// Announces addresses on a connection that has just become live, and lets it replace those on a failed path.
    pub(super) fn greet_paths(&mut self, conn: &mut Conn, node: NodeId, now: Nanos) {
        if !has_feature(conn) {
            return;
        }
        let peer = self.peers.entry(node);
        let replaced = if conn.dialled.is_some() { std::mem::take(&mut peer.replacing) } else { Vec::new() };
        let announces = self.paths.is_multihomed() || (self.paths.redials && conn.dialled.is_some());
        if announces || peer.address.as_ref().is_some_and(|a| a.has_alternatives()) {
            self.paths.watch(conn);
        }
        if announces {
            self.paths.announce(conn);
        }
        if matches!(self.hello.node, NodeId::Mds(_)) && !self.paths.book.is_empty() {
            let entries = self.paths.book.iter().map(|(server, all)| (server, to_wire(all))).collect();
            conn.queue.push(Msg::Path(PathMsg::Others(entries)).encode());
        }
        for old in replaced {
            if let Some(connection) = self.conn(old).filter(|old| !old.is_replaced).and_then(|old| old.announced_as) {
                conn.queue.push(Msg::Path(PathMsg::Replace { connection }).encode());
                self.replace(old, conn, node, now);
            }
        }
    }

    /// Handles a message on a live connection, which has been removed from its slot.
    pub(super) fn on_path_message(&mut self, conn: &mut Conn, from: NodeId, msg: PathMsg, now: Nanos) {
        match &msg {
            _ if conn.is_replaced => return,
            PathMsg::Replace { connection } => {
                if self.peers.get(from).is_some_and(|peer| peer.live.contains(connection)) {
                    self.replace(*connection, conn, from, now);
                }
                return;
            }
            PathMsg::Own { connection, addresses } if addresses.is_empty() || !conn.is_client_only() => {
                // A peer that redials needs this side's number for the connection.
                let has_announced = self.paths.is_multihomed() || conn.dialled.is_some() || conn.announced_as.is_some();
                if addresses.is_empty() && !has_announced {
                    self.paths.announce(conn);
                    if !std::mem::replace(&mut conn.dirty, true) {
                        self.dirty.push(conn.token);
                    }
                }
                (conn.announced_as, conn.is_peer_multihomed) = (Some(*connection), !addresses.is_empty());
                self.paths.watch(conn);
                self.schedule_round(now);
            }
            PathMsg::Others(_) => {}
            PathMsg::Own { .. } | PathMsg::Ping | PathMsg::Memory(_) | PathMsg::Direct(_) => return,
        }
        let news = match &msg {
            PathMsg::Own { addresses, .. } => Some(PathMsg::Others(vec![(from, addresses.clone())])),
            _ => None,
        };
        let mut book = std::mem::take(&mut self.paths.book);
        let is_first_hand = |server| server == from || server == self.hello.node || self.announcing(server).is_some();
        let changed = book.apply(from, msg, is_first_hand);
        self.paths.book = book;
        for server in &changed {
            self.extend_dial(*server, now);
        }
        // Only first-hand announcements are passed on, so that none circulates among the metadata servers.
        if let Some(news) = news.filter(|_| !changed.is_empty() && matches!(self.hello.node, NodeId::Mds(_))) {
            let news = Msg::Path(news).encode();
            for other in self.conns.iter_mut().flatten().filter(|other| has_feature(other)) {
                other.queue.push(news.clone());
                if !std::mem::replace(&mut other.dirty, true) {
                    self.dirty.push(other.token);
                }
            }
        }
    }

    /// The newest connection with `server`, if the server has announced its addresses on it.
    fn announcing(&self, server: NodeId) -> Option<&Conn> {
        self.conn(*self.peers.get(server)?.live.last()?).filter(|conn| conn.announced_as.is_some())
    }

    /// Moves the traffic of the connection `old` to `new`, which has been removed from its slot.
    fn replace(&mut self, old: u64, new: &mut Conn, node: NodeId, now: Nanos) {
        let Some(conn) = self.conn_mut(old) else { return };
        conn.forget_acknowledged();
        for frame in conn.queue.take_retained() {
            new.queue.push_message(frame);
        }
        (conn.is_replaced, conn.watch) = (true, None);
        let ip = |conn: &Conn| conn.remote.map_or_else(|| "an unknown address".into(), |a| a.ip().to_string());
        let (from, to) = (ip(conn), ip(new));
        if from == to {
            self.log.write_limited(now, &format!("connection with {node} at {to} was reopened after a network outage"));
        } else {
            let line = format!("connection with {node} moved from {from} to {to}: the network path failed");
            self.log.write_limited(now, &line);
            self.stats.path_changes += 1;
        }
        self.peers.entry(node).live.retain(|token| *token != old);
        self.timers.insert((now + DRAIN_TIME, Timer::Drained(old)));
        self.mark_dirty(old);
        if new.watch.is_some() {
            self.paths.watch(new);
        }
        if !std::mem::replace(&mut new.dirty, true) {
            self.dirty.push(new.token);
        }
    }

    /// Fails if a replaced connection must not be read any further, because its peer has restarted or disconnected.
    pub(super) fn check_replaced(&self, conn: &Conn) -> Result<(), CloseReason> {
        let current = conn.peer().and_then(|node| self.peer(node)).map(|(hello, _)| hello.incarnation);
        let is_current = current == conn.hello.as_ref().map(|hello| hello.incarnation);
        if is_current { Ok(()) } else { Err(CloseReason::Lost("replaced".into())) }
    }

    /// Checks the watched connections that are due.
    pub(super) fn check_paths(&mut self, now: Nanos, sink: &mut impl FnMut(Report)) {
        let (mut next, mut failed) = (Nanos::NEVER, Vec::new());
        for conn in self.conns.iter_mut().flatten() {
            let (Some(watch), Some(hello)) = (&mut conn.watch, &conn.hello) else { continue };
            if watch.due() > now {
                next = next.min(watch.due());
                continue;
            }
            let address = self.peers.get(hello.node).and_then(|peer| peer.address.as_ref()).and_then(|a| a.first());
            let address = address.filter(|_| self.dial && conn.announced_as.is_some());
            let can_move = address.is_some() && conn.is_peer_multihomed;
            let can_redial = address.is_some() && self.paths.redials;
            let pings = match hello.node {
                _ if !can_move => Pings::Never,
                NodeId::Mds(_) => Pings::Often,
                _ => Pings::ByActivity,
            };
            let tcp = host::tcp::progress(conn.transport.as_fd()).unwrap_or_default();
            // The clock is read again, because a stale time would count a pause of this process against the path.
            match watch.check(host::clock::now(), &tcp, pings) {
                Verdict::Failed if can_move || (can_redial && watch.has_waited(now, REDIAL_AFTER)) => {
                    failed.push((hello.node, conn.remote));
                }
                Verdict::Working | Verdict::Failed => {}
                Verdict::NeedsPing => {
                    conn.queue.push(Msg::Path(PathMsg::Ping).encode());
                    if !std::mem::replace(&mut conn.dirty, true) {
                        self.dirty.push(conn.token);
                    }
                }
            }
            next = next.min(watch.due());
            conn.forget_acknowledged();
        }
        self.paths.next_check = next;
        for (node, remote) in failed {
            self.leave_path(node, remote.map(|address| address.ip()), now, sink);
        }
    }

    /// Dials the other addresses of `node`, in order to replace its connections with the address `failed`.
    fn leave_path(&mut self, node: NodeId, failed: Option<IpAddr>, now: Nanos, sink: &mut impl FnMut(Report)) {
        let Some(peer) = self.peers.get(node).filter(|p| p.dialling == Dialling::No && now >= p.retry_at) else {
            return;
        };
        let is_affected = |token: &u64| self.conn(*token).is_some_and(|c| c.remote.map(|a| a.ip()) == failed);
        let replacing = peer.live.iter().copied().filter(is_affected).collect();
        let peer = self.peers.entry(node);
        peer.replacing = replacing;
        if let Some(address) = &mut peer.address {
            address.start_round(node, &self.paths.book, failed);
            if self.paths.redials && !address.has_untried() {
                address.start_round(node, &self.paths.book, None);
            }
        }
        self.try_next(node, &format!("the network path to {node} failed, and no other address is known"), now, sink);
    }

    /// Starts or stops probing the unused addresses of connected servers.
    pub(crate) fn set_probing(&mut self, on: bool, now: Nanos) {
        if std::mem::replace(&mut self.paths.is_probing, on) != on {
            (self.paths.probes, self.paths.outages) = Default::default();
            self.schedule_round(now);
        }
    }
    fn schedule_round(&mut self, now: Nanos) {
        if self.paths.is_probing && !std::mem::replace(&mut self.paths.is_round_scheduled, true) {
            self.timers.insert((now + ROUND, Timer::Probes));
        }
    }
    /// Ends the running round of probes, or starts the next one.
    pub(super) fn step_probes(&mut self, now: Nanos) {
        self.paths.is_round_scheduled = false;
        if !self.paths.is_probing || self.paths.book.is_empty() {
            return;
        }
        self.schedule_round(now);
        if self.paths.probes.is_empty() {
            return self.start_probes(now);
        }
        for probe in std::mem::take(&mut self.paths.probes) {
            let witness = self.conn(probe.witness);
            if witness.and_then(|conn| conn.watch.as_ref()).is_some_and(|watch| !watch.has_failed()) {
                self.paths.outages.record(now, probe.server, probe.address, probe.has_connected());
            }
        }
    }
    fn start_probes(&mut self, now: Nanos) {
        let (mut probes, mut in_use) = (Vec::new(), Vec::new());
        for (server, _) in self.paths.book.iter() {
            let address = self.peers.get(server).and_then(|peer| peer.address.as_ref()).and_then(|a| a.first());
            let (Some(conn), Some(address)) = (self.announcing(server), address) else { continue };
            for address in self.paths.book.alternatives(server, address).into_iter().chain([address]) {
                if conn.remote.is_some_and(|remote| remote.ip() == address.ip()) {
                    in_use.push((server, address.ip(), conn.watch.as_ref().is_some_and(PathWatch::has_failed)));
                } else {
                    probes.push(Probe::start(server, address, conn.token));
                }
            }
        }
        let mut probed: BTreeSet<_> = probes.iter().map(|probe| (probe.server, probe.address)).collect();
        for (server, address, has_failed) in in_use {
            probed.insert((server, address));
            if !has_failed {
                self.paths.outages.record(now, server, address, true);
            }
        }
        self.paths.outages.retain(|server, address| probed.contains(&(server, address)));
        self.paths.probes = probes;
    }
}
