//! The state machine of a target with all its connections. The caller moves the bytes and supplies the time.

mod cluster;

use crate::connection::{Connection, Phase, Step};
use crate::login::Established;
use crate::luns::Luns;
use crate::policy::{Endpoints, Policy};
use crate::session::Shared;
use crate::{Config, config};
use block::{Backend, Event};
use data_encoding::HEXLOWER;
use gateway::{ConnectionCounts, ConnectionLog, Interest};
use multipath::{Coordinator, MultipathRules};
use scsi::{NexusId, Submission};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The interval at which timeouts are checked.
const TICK: Duration = Duration::from_millis(500);
/// How long a shutdown waits for logouts, and for unfinished commands.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// An engine never reuses an id. The first one is 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConnectionId(pub u64);

/// A normal session. Discovery sessions are not listed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionInfo {
    pub initiator: String,
    pub address: SocketAddr,
    /// The local address of the connection.
    pub portal: SocketAddr,
    /// The CHAP account that the initiator has authenticated with.
    pub user: Option<String>,
}

/// After passing in bytes or events, call [`Self::send`] for each connection that [`Self::next_changed`] names, and
/// then [`Self::submit`].
pub struct Engine {
    shared: Shared,
    luns: Luns,
    connections: BTreeMap<ConnectionId, Connection>,
    by_nexus: BTreeMap<NexusId, ConnectionId>,
    /// The connections that may have something to send, or have been dropped.
    changed: BTreeSet<ConnectionId>,
    /// The connections whose output waits for the other gateways.
    held: BTreeSet<ConnectionId>,
    max_connections: usize,
    counts: ConnectionCounts,
    log: ConnectionLog,
    now: Instant,
    next_tick: Instant,
    shutdown_began: Option<Instant>,
}

fn scsi_port(target: &config::Target, number: u16) -> scsi::Port {
    let (device_name, name) = (target.iqn().to_owned(), format!("{},t,{number:#06x}", target.iqn()));
    scsi::Port { device_name, name, protocol: 5, number }
}

fn port_ids(target: &config::Target) -> Vec<u16> {
    target.ports().all().iter().map(|port| port.id).collect()
}

impl Engine {
    pub fn new(config: Config, now: Instant) -> Engine {
        let Config { target, portals, insecure, max_connections, port, member } = config;
        let create = if member.is_some() { scsi::Target::shared } else { scsi::Target::new };
        let obstacle = member.as_ref().map(|_| cluster::JOINING);
        let mut luns = Luns::new(member.map(|me| Coordinator::new(scsi::Gateway { port, ..me }, MultipathRules::ALL)));
        let mut scsi = create(scsi_port(&target, port));
        scsi.set_other_ports(port_ids(&target));
        luns.configure(target.luns(), &mut scsi);
        let policy = Policy { target, portals, insecure, port, running: BTreeSet::new(), obstacle };
        Engine {
            shared: Shared { scsi, policy, is_draining: false },
            luns,
            connections: BTreeMap::new(),
            by_nexus: BTreeMap::new(),
            changed: BTreeSet::new(),
            held: BTreeSet::new(),
            max_connections,
            counts: ConnectionCounts::default(),
            log: ConnectionLog::default(),
            now,
            next_tick: now,
            shutdown_began: None,
        }
    }

    /// Registers a new connection. Returns `None` if it must be closed instead.
    pub fn accept(&mut self, endpoints: Endpoints, now: Instant) -> Option<ConnectionId> {
        self.now = now;
        self.counts.accepted += 1;
        if self.connections.len() >= self.max_connections {
            // Peers that never authenticate must not keep initiators out.
            let oldest = self.connections.iter().find(|(_, connection)| connection.tasks().is_none());
            let Some((&oldest, _)) = oldest else {
                let (peer, limit) = (endpoints.peer, self.max_connections);
                self.log.warn(format_args!("refused {peer}: the target has reached its limit of {limit} connections"));
                self.counts.rejected += 1;
                return None;
            };
            self.disconnect(oldest, "a new connection needs its place");
        }
        let id = ConnectionId(self.counts.accepted);
        self.connections.insert(id, Connection::new(endpoints, (id.0 % 0xffff) as u16 + 1, now));
        Some(id)
    }

    /// Reads from `source` once, if the connection wants input, and handles the complete PDUs.
    pub fn receive(&mut self, id: ConnectionId, source: &mut impl Read, now: Instant) {
        self.read(id, source, now);
        self.process(id);
    }

    pub(crate) fn read(&mut self, id: ConnectionId, source: &mut impl Read, now: Instant) {
        self.now = now;
        let Some(connection) = self.connections.get_mut(&id).filter(|c| c.wants_input()) else { return };
        match source.read(connection.decoder.space()) {
            Ok(0) => self.disconnect(id, "the initiator has closed the connection"),
            Ok(length) => {
                connection.decoder.advance(length);
                connection.note_activity(now);
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(e) => self.disconnect(id, &e.to_string()),
        }
    }

    /// Writes to `sink` until it would block. Returns what to wait for, or `None` if the connection has ended.
    pub fn send(&mut self, id: ConnectionId, sink: &mut impl Write) -> Option<Interest> {
        let connection = self.connections.get_mut(&id)?;
        if connection.sender.is_held && self.shared.scsi.is_settling() {
            self.held.insert(id);
            return Some(Interest { read: connection.wants_input(), write: false });
        }
        connection.sender.is_held = false;
        let (queued, was_congested) = (connection.sender.queue.len(), connection.sender.is_congested());
        let result = connection.sender.queue.send(sink);
        // The answer to a ping is not read during congestion, so progress has to count instead.
        if was_congested && connection.sender.queue.len() < queued {
            connection.note_activity(self.now);
        }
        if let Err(e) = result {
            self.disconnect(id, &e.to_string());
        } else if connection.sender.queue.is_empty() && connection.is_closing() {
            self.connections.remove(&id);
        } else if was_congested && !connection.sender.is_congested() {
            if let Some(nexus) = connection.nexus() {
                self.shared.scsi.set_paused(nexus, false);
            }
            self.process(id);
        }
        let connection = self.connections.get(&id)?;
        Some(Interest { read: connection.wants_input(), write: !connection.sender.queue.is_empty() })
    }

    pub fn next_changed(&mut self) -> Option<ConnectionId> {
        if !self.held.is_empty() && !self.shared.scsi.is_settling() {
            self.changed.append(&mut self.held);
        }
        self.changed.pop_first()
    }

    /// Ends a connection at once, without sending what is queued.
    pub fn disconnect(&mut self, id: ConnectionId, reason: &str) {
        let Some(connection) = self.connections.get(&id) else { return };
        if connection.tasks().is_some() {
            self.log.info(format_args!("the session of {connection} has ended: {reason}"));
        }
        self.close(id);
        self.connections.remove(&id);
    }

    pub fn on_event(&mut self, event: Event) {
        match event {
            Event::Completed { tag, result } => {
                if let Err(error @ (block::Error::Io(_) | block::Error::NoSpace)) = &result {
                    self.log.warn(format_args!("a command has failed: {error}"));
                }
                self.shared.scsi.complete(tag, result);
            }
            Event::Opened { tag, result } => self.luns.on_opened(tag, result, &mut self.shared.scsi, self.now),
            Event::Resized { handle, size } => self.shared.scsi.resize(handle, size),
            Event::Fenced { handle } => {
                self.luns.on_refused(handle, "the target has lost the volume".into(), &mut self.shared.scsi, self.now);
            }
            Event::Listed { .. } => {}
        }
        self.deliver_notices();
    }

    pub fn run_timers(&mut self, now: Instant) {
        self.now = now;
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.check_timeouts();
            self.luns.schedule_retries(now);
        }
        if let Some(began) = self.shutdown_began {
            self.drain(now.saturating_duration_since(began));
        }
    }

    /// Passes the new requests to storage, and opens and closes volumes.
    pub fn submit(&mut self, backend: &mut dyn Backend) {
        while let Some(Submission { tag, handle, request }) = self.shared.scsi.next_submission() {
            backend.submit(tag, handle, request);
        }
        if self.luns.has_work() {
            self.luns.open_and_close(backend);
        }
    }

    /// When the caller must run the timers, send and submit at the latest.
    pub fn deadline(&self) -> Instant {
        if self.changed.is_empty() && !self.luns.has_work() { self.next_tick } else { self.now }
    }

    /// Applies a changed configuration, and ends the sessions that it no longer allows.
    pub fn reconfigure(&mut self, target: config::Target) {
        if self.shared.is_draining || self.shared.policy.target == target {
            return;
        }
        let policy = &mut self.shared.policy;
        policy.target = target;
        for error in policy.portals.iter().filter_map(|p| policy.target.check_portal(*p, policy.insecure).err()) {
            tracing::warn!("a portal now refuses all logins: {error}");
        }
        let refusals = self.connections.iter().filter_map(|(id, connection)| {
            Some((*id, policy.admit(&connection.session()?.identity, &connection.endpoints).err()?))
        });
        for (id, refusal) in refusals.collect::<Vec<_>>() {
            self.disconnect(id, &refusal.reason);
        }
        self.shared.scsi.set_port(scsi_port(&self.shared.policy.target, self.shared.policy.port));
        self.shared.scsi.set_other_ports(port_ids(&self.shared.policy.target));
        self.luns.configure(self.shared.policy.target.luns(), &mut self.shared.scsi);
        self.deliver_notices();
    }

    /// Stops accepting commands, and asks the initiators to log out. Then it leaves the lockspaces and closes the volumes.
    pub fn shut_down(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.shared.is_draining, true) {
            self.shutdown_began = Some(now);
            self.luns.is_interrupted = !self.by_nexus.is_empty();
            for (id, connection) in self.connections.iter_mut().filter(|(_, c)| c.tasks().is_some()) {
                connection.request_logout(LOGOUT_TIMEOUT);
                self.changed.insert(*id);
            }
        }
    }

    pub fn is_finished(&self) -> bool {
        self.shared.is_draining && self.connections.is_empty() && self.luns.is_closed()
    }

    pub fn counts(&self) -> ConnectionCounts {
        ConnectionCounts { open: self.connections.len() as u64, ..self.counts }
    }

    pub fn sessions(&self) -> Vec<SessionInfo> {
        let describe = |connection: &Connection| {
            let identity = &connection.session().filter(|session| session.tasks.is_some())?.identity;
            Some(SessionInfo {
                initiator: identity.initiator.clone(),
                address: connection.endpoints.peer,
                portal: connection.endpoints.local,
                user: identity.account.as_ref().map(|account| account.user.clone()),
            })
        };
        self.connections.values().filter_map(describe).collect()
    }

    pub(crate) fn process(&mut self, id: ConnectionId) {
        loop {
            self.deliver_notices();
            let Some(connection) = self.connections.get_mut(&id) else { return };
            let step = connection.step(&mut self.shared);
            if !connection.sender.queue.is_empty() {
                self.changed.insert(id);
            }
            match step {
                Step::Idle => return,
                Step::Handled => {}
                Step::LoggedIn(login) => self.begin_session(id, login),
                Step::LoggedOut => {
                    if connection.tasks().is_some() {
                        tracing::debug!("{connection} has logged out");
                    }
                    self.close(id);
                }
                Step::ColdReset => {
                    self.log.warn(format_args!("{connection} has reset the target, which closes all connections"));
                    self.close_all();
                }
                Step::Failed(reason) => {
                    self.log.warn(format_args!("closing the connection from {connection}: {reason}"));
                    self.counts.rejected += 1;
                    self.close(id);
                }
            }
        }
    }

    fn begin_session(&mut self, id: ConnectionId, login: Established) {
        let mut nexus = None;
        self.update_running_ports();
        if login.identity.target.is_some() {
            let port = format!("{},i,0x{}", login.identity.initiator.to_lowercase(), HEXLOWER.encode(&login.isid));
            if let Some(&old) = self.shared.scsi.find_nexus(&port).and_then(|nexus| self.by_nexus.get(&nexus)) {
                self.disconnect(old, "the initiator has logged in again with the same session id");
            }
            nexus = Some(self.shared.scsi.connect(port));
        }
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.begin_session(login, nexus, self.now);
        if let Some(nexus) = nexus {
            self.by_nexus.insert(nexus, id);
            self.log.info(format_args!("{connection} has logged in"));
        }
    }

    /// Ends the session of a connection, which then only sends what is queued.
    fn close(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(nexus) = connection.nexus() {
            self.by_nexus.remove(&nexus);
            self.shared.scsi.disconnect(nexus);
        }
        if !connection.is_closing() {
            connection.begin_closing(self.now);
        }
        self.changed.insert(id);
    }

    fn close_all(&mut self) {
        self.connections.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.close(id));
    }

    fn deliver_notices(&mut self) {
        while let Some((task, notice)) = self.shared.scsi.next_notice() {
            if let Some(&id) = self.by_nexus.get(&task.nexus)
                && let Some(Connection { phase: Phase::Session(session), sender, .. }) = self.connections.get_mut(&id)
                && let Some(tasks) = &mut session.tasks
            {
                tasks.notify(task.tag, notice, sender, &mut self.shared.scsi);
                if sender.is_congested() {
                    self.shared.scsi.set_paused(task.nexus, true);
                }
                self.changed.insert(id);
            }
        }
    }

    fn check_timeouts(&mut self) {
        let (mut expired, has_peers) = (Vec::new(), self.luns.has_peers());
        for (&id, connection) in &mut self.connections {
            let is_urgent = has_peers
                && !connection.sender.is_held
                && connection.nexus().is_some_and(|nexus| self.shared.scsi.is_using_storage(nexus));
            if let Some(reason) = connection.check_timeouts(self.now, is_urgent) {
                if matches!(connection.phase, Phase::Login(_)) {
                    self.log.warn(format_args!("closing the connection from {connection}: {reason}"));
                    self.counts.rejected += 1;
                }
                expired.push((id, reason));
            } else if !connection.sender.queue.is_empty() {
                self.changed.insert(id);
            }
        }
        expired.into_iter().for_each(|(id, reason)| self.disconnect(id, reason));
    }

    fn drain(&mut self, elapsed: Duration) {
        let timeout = |is_idle| if is_idle { LOGOUT_TIMEOUT } else { DRAIN_TIMEOUT };
        let is_done =
            |c: &Connection| !c.is_closing() && c.tasks().is_none_or(|tasks| elapsed >= timeout(tasks.is_empty()));
        let done: Vec<_> = self.connections.iter().filter(|(_, c)| is_done(c)).map(|(id, _)| *id).collect();
        done.into_iter().for_each(|id| self.close(id));
        if self.by_nexus.is_empty() && self.luns.has_slots() && !self.shared.scsi.is_settling() {
            self.luns.shut_down(&mut self.shared.scsi);
        }
    }
}
