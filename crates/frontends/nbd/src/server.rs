//! Accepts clients, schedules their connections, and divides the memory between them.

use crate::channel::split_tag;
use crate::connection::{Connection, Context};
use crate::group::{Member, Slot};
use crate::placement::Use;
use crate::{Config, ConnectionId, Ending, Note, Session};
use block::{Backend, Event};
use gateway::{ConnectionCounts, ConnectionLog, Interest, Listener, Poller, Ready, Server, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

const ACCEPTS_PER_TURN: usize = 32;
/// How long the listeners rest after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);
/// The poller's token for all listeners. That of a connection is its id, which starts at 1.
const LISTENER_TOKEN: u64 = 0;
const GROUP_TOKEN: u64 = u64::MAX;

struct Client {
    connection: Connection,
    /// Names the client in the log.
    label: String,
    is_attached: bool,
    /// Whether the client is in [`NbdServer::runnable`].
    is_scheduled: bool,
    /// The bytes of its requests, as last given to [`Member::update_held`].
    held: usize,
    /// The client's entry in [`NbdServer::deadlines`].
    deadline: Option<Instant>,
    device: Option<Use>,
    _slot: Slot,
}

/// An NBD server for the devices of a backend.
pub struct NbdServer {
    config: Arc<Config>,
    poller: Poller,
    ready: Vec<Ready>,
    listeners: Vec<Listener>,
    accept_paused_until: Option<Instant>,
    /// A client stays here after its socket has closed, until the backend has answered its calls.
    clients: BTreeMap<ConnectionId, Client>,
    runnable: Vec<ConnectionId>,
    deadlines: BTreeSet<(Instant, ConnectionId)>,
    group: Member<(ConnectionId, Client)>,
    ended: Vec<(ConnectionId, Ending)>,
    accepted: u64,
    rejected: u64,
    info_log: ConnectionLog,
    /// Has its own rate limit, so that many clients connecting at once do not hide a warning.
    warning_log: ConnectionLog,
    is_shutting_down: bool,
}

impl NbdServer {
    /// Creates a server that accepts clients on `listeners`. Check TCP addresses with [`Config::check_listen_address`]
    /// before binding them.
    pub fn new(config: Config, listeners: Vec<Listener>) -> io::Result<NbdServer> {
        NbdServer::group(config, listeners, 0).map(|(first, _)| first)
    }

    /// Like [`Self::new`], but also returns `others` further servers, each for its own thread and backend. The first one accepts
    /// the clients, and all of them divide the devices. The limits apply to the whole group.
    pub fn group(config: Config, listeners: Vec<Listener>, others: usize) -> io::Result<(NbdServer, Vec<NbdServer>)> {
        let (config, mut listeners) = (Arc::new(config), Some(listeners));
        let create = |member| NbdServer::member(config.clone(), listeners.take().unwrap_or_default(), member);
        let mut servers =
            Member::group(others + 1, config.shared_bytes)?.into_iter().map(create).collect::<io::Result<Vec<_>>>()?;
        Ok((servers.remove(0), servers))
    }

    fn member(
        config: Arc<Config>,
        listeners: Vec<Listener>,
        group: Member<(ConnectionId, Client)>,
    ) -> io::Result<Self> {
        let poller = Poller::new()?;
        poller.add(&group, GROUP_TOKEN, Interest::READ)?;
        for listener in &listeners {
            poller.add(listener, LISTENER_TOKEN, Interest::READ)?;
        }
        Ok(NbdServer {
            config,
            poller,
            ready: Vec::new(),
            listeners,
            accept_paused_until: None,
            clients: BTreeMap::new(),
            runnable: Vec::new(),
            deadlines: BTreeSet::new(),
            group,
            ended: Vec::new(),
            accepted: 0,
            rejected: 0,
            info_log: ConnectionLog::default(),
            warning_log: ConnectionLog::default(),
            is_shutting_down: false,
        })
    }

    /// Serves the device `name` on a stream that starts in the transmission phase with simple replies, as the kernel's
    /// driver expects. Of the configuration, only [`Config::read_only`] applies.
    pub fn attach(&mut self, backend: &mut dyn Backend, stream: Stream, name: &str) -> io::Result<ConnectionId> {
        if self.is_shutting_down {
            return Err(io::Error::other(Ending::Shutdown));
        }
        let id = self.register(&stream)?;
        let session = Session::attached(id, self.config.clone(), backend, name);
        self.insert(id, stream, session, true);
        Ok(id)
    }

    /// Returns the connections from [`Self::attach`] that have ended since the last call. Their requests have completed.
    pub fn take_ended(&mut self) -> Vec<(ConnectionId, Ending)> {
        std::mem::take(&mut self.ended)
    }

    fn register(&mut self, stream: &Stream) -> io::Result<ConnectionId> {
        self.accepted += 1;
        self.poller.add(stream, self.accepted, Interest::READ)?;
        Ok(ConnectionId(self.accepted))
    }

    fn insert(&mut self, id: ConnectionId, stream: Stream, session: Session, is_attached: bool) {
        let label = stream.peer().map_or_else(|| format!("{} (local)", id.0), |peer| peer.to_string());
        let connection = Connection::new(id, stream, session);
        let (deadline, device, _slot) = (None, None, self.group.take_slot());
        let client = Client { connection, label, is_attached, is_scheduled: true, held: 0, deadline, device, _slot };
        self.clients.insert(id, client);
        self.runnable.push(id);
    }

    /// Opens the device that a client has asked for, or passes the client to the server of that device.
    fn place(&mut self, backend: &mut dyn Backend, id: ConnectionId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let Some(device) = client.connection.session.wanted_device() else { return };
        let (other, usage) = self.group.place(device);
        client.device = Some(usage);
        match other {
            None => self.schedule(id).into_iter().for_each(|connection| connection.session.open_wanted(backend)),
            Some(other) => {
                let Some(mut client) = self.clients.remove(&id) else { return };
                client.connection.leave(&self.poller);
                client.deadline.take().into_iter().for_each(|at| _ = self.deadlines.remove(&(at, id)));
                client.is_scheduled = false;
                self.group.send(other, (id, client));
            }
        }
    }

    /// Takes over the clients that other servers have passed on.
    fn receive(&mut self, backend: &mut dyn Backend) {
        for (id, mut client) in self.group.receive() {
            let connection = &mut client.connection;
            match connection.join(&self.poller) {
                Err(e) => connection.close(backend, &self.poller, Ending::Failed(format!("the socket failed: {e}"))),
                Ok(()) if self.is_shutting_down => connection.session.end(backend, Ending::Shutdown),
                Ok(()) => connection.session.open_wanted(backend),
            }
            self.clients.insert(id, client);
            self.schedule(id);
        }
    }

    /// Makes the next poll run a connection, and returns it.
    fn schedule(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let client = self.clients.get_mut(&id)?;
        if !std::mem::replace(&mut client.is_scheduled, true) {
            self.runnable.push(id);
        }
        Some(&mut client.connection)
    }

    fn accept(&mut self, backend: &mut dyn Backend) -> io::Result<()> {
        for listener in 0..self.listeners.len() {
            for _ in 0..ACCEPTS_PER_TURN {
                let Some(stream) = self.listeners[listener].accept()? else { break };
                if self.group.connections() >= self.config.max_connections && !self.evict(backend) {
                    (self.accepted, self.rejected) = (self.accepted + 1, self.rejected + 1);
                    let (limit, peer) = (self.config.max_connections, stream.peer());
                    let label = peer.map_or_else(|| "(local)".into(), |peer| peer.to_string());
                    self.warning_log
                        .warn(format_args!("NBD client {label}: refused, the limit of {limit} connections is reached"));
                    continue;
                }
                let id = self.register(&stream)?;
                let user = (!self.config.read_only).then(|| stream.user());
                let session = Session::new(id, self.config.clone())
                    .with_user(user)
                    .with_only_volumes(stream.only_volumes().cloned())
                    .with_deferred_opening();
                self.insert(id, stream, session, false);
            }
        }
        Ok(())
    }

    /// Closes the oldest connection that has not chosen an export, so that idle peers cannot lock clients out.
    fn evict(&mut self, backend: &mut dyn Backend) -> bool {
        let is_idle = |session: &Session| session.is_in_handshake() && !session.is_waiting_for_backend();
        let Some((&id, client)) = self.clients.iter_mut().find(|(_, client)| is_idle(&client.connection.session))
        else {
            return false;
        };
        let reason = "the connection limit is reached, and this is the oldest unfinished handshake";
        client.connection.close(backend, &self.poller, Ending::Rejected(reason.into()));
        self.account(id);
        true
    }

    fn pause_accepting(&mut self, until: Option<Instant>) -> io::Result<()> {
        self.accept_paused_until = until;
        let interest = Interest { read: until.is_none(), write: false };
        self.listeners.iter().try_for_each(|listener| self.poller.modify(listener, LISTENER_TOKEN, interest))
    }

    fn run(&mut self, backend: &mut dyn Backend, id: ConnectionId, now: Instant) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let allowance = self.group.allowance(client.held);
        let tls = self.config.tls.as_ref();
        client.connection.run(&mut Context { backend, poller: &self.poller, tls, now, allowance });
        client.is_scheduled = client.connection.is_runnable();
        if client.is_scheduled {
            self.runnable.push(id);
        }
        self.account(id);
        self.place(backend, id);
    }

    /// Updates the log, the totals and the timers after a connection has changed, and removes it once it has finished.
    fn account(&mut self, id: ConnectionId) {
        let Some(Client { connection, label, is_attached, held, deadline, .. }) = self.clients.get_mut(&id) else {
            return;
        };
        for note in connection.session.take_notes() {
            match note {
                Note::Debug(text) => tracing::debug!("NBD client {label}: {text}"),
                Note::Info(text) => self.info_log.info(format_args!("NBD client {label}: {text}")),
                Note::Warning(text) => self.warning_log.warn(format_args!("NBD client {label}: {text}")),
            }
        }
        let new = if connection.is_finished() { 0 } else { connection.session.held() };
        self.group.update_held(std::mem::replace(held, new), new);
        if *deadline != connection.deadline() {
            if let Some(old) = std::mem::replace(deadline, connection.deadline()) {
                self.deadlines.remove(&(old, id));
            }
            self.deadlines.extend(deadline.map(|at| (at, id)));
        }
        if let (true, Some(ending)) = (connection.is_finished(), connection.session.ending()) {
            self.rejected += u64::from(matches!(ending, Ending::Rejected(_)));
            if *is_attached {
                self.ended.push((id, ending.clone()));
            }
            self.clients.remove(&id);
        }
    }
}

impl AsFd for NbdServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }
}

impl Server for NbdServer {
    fn on_event(&mut self, backend: &mut dyn Backend, event: Event) {
        match event {
            Event::Listed { tag, .. } | Event::Opened { tag, .. } | Event::Completed { tag, .. } => {
                if let Some(connection) = self.schedule(split_tag(tag).0) {
                    connection.session.on_event(backend, event);
                }
            }
            Event::Resized { .. } => {
                self.clients.values_mut().for_each(|client| client.connection.session.on_event(backend, event.clone()));
            }
            Event::Fenced { .. } => {}
        }
    }

    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> io::Result<()> {
        if self.accept_paused_until.is_some_and(|until| now >= until) {
            self.pause_accepting(None)?;
        }
        let mut has_new_clients = false;
        self.poller.wait(Duration::ZERO, &mut self.ready)?;
        while let Some(ready) = self.ready.pop() {
            has_new_clients |= ready.token == LISTENER_TOKEN;
            if ready.token == GROUP_TOKEN {
                self.receive(backend);
            }
            if let Some(connection) = self.schedule(ConnectionId(ready.token)) {
                connection.on_ready(ready);
            }
        }
        let due: Vec<_> = self.deadlines.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id).collect();
        for id in due {
            self.schedule(id);
        }
        for id in std::mem::take(&mut self.runnable) {
            self.run(backend, id, now);
        }
        if has_new_clients && let Err(e) = self.accept(backend) {
            let is_file_limit = e.raw_os_error() == Some(rustix::io::Errno::MFILE.raw_os_error());
            let hint = if is_file_limit { "; raise the limit with `ulimit -n` or `LimitNOFILE=`" } else { "" };
            self.warning_log.warn(format_args!("cannot accept an NBD client: {e}{hint}"));
            self.pause_accepting(Some(now + ACCEPT_PAUSE))?;
        }
        Ok(())
    }

    fn deadline(&self) -> Option<Instant> {
        if !self.runnable.is_empty() {
            return Some(Instant::now());
        }
        self.deadlines.first().map(|(at, _)| *at).into_iter().chain(self.accept_paused_until).min()
    }

    fn shut_down(&mut self, backend: &mut dyn Backend) {
        self.is_shutting_down = true;
        for listener in self.listeners.drain(..) {
            let _ = self.poller.remove(&listener);
        }
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            if let Some(connection) = self.schedule(id) {
                connection.session.end(backend, Ending::Shutdown);
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.is_shutting_down && self.clients.is_empty()
    }

    fn connections(&self) -> ConnectionCounts {
        let open = self.clients.values().filter(|client| client.connection.is_open()).count() as u64;
        ConnectionCounts { open, accepted: self.accepted, rejected: self.rejected }
    }
}
