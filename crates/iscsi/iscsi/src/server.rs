//! Connects an [`Engine`] to TCP sockets.

use crate::{Config, ConnectionId, Endpoints, Engine, SessionInfo, config};
use block::{Backend, Event};
use gateway::{ConnectionCounts, ConnectionLog, Cutoff, Interest, Listener, Poller, Ready, Stream};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The token of a listener is this plus its index. That of a connection is its id.
const LISTENER_TOKENS: u64 = 1 << 63;
/// The token of the descriptor that the owner has added.
const WATCHED_TOKEN: u64 = 0;
/// A login that arrives while the gateway starts waits this long at most, instead of being refused.
const START_PAUSE: Duration = Duration::from_secs(3);
/// Accepting only a few connections at a time lets a login proceed during a flood of them.
const ACCEPTS_PER_POLL: usize = 8;
/// How long to stop accepting after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);

struct Socket {
    stream: Stream,
    interest: Interest,
}

/// Sockets that listen.
pub struct Portals {
    addresses: Vec<SocketAddr>,
    listeners: Vec<Listener>,
}

impl Portals {
    pub fn bind(portals: &[SocketAddr]) -> io::Result<Portals> {
        let listeners = portals.iter().map(|portal| Listener::tcp(*portal)).collect::<io::Result<Vec<_>>>()?;
        let addresses = listeners.iter().zip(portals).map(|(listener, at)| listener.address().unwrap_or(*at)).collect();
        Ok(Portals { addresses, listeners })
    }

    /// See [`Listener::with_cutoff`].
    pub fn with_cutoff(self, cutoff: Option<Arc<Cutoff>>) -> Portals {
        let listeners = self.listeners.into_iter().map(|listener| listener.with_cutoff(cutoff.clone()));
        Portals { listeners: listeners.collect(), ..self }
    }

    /// With the actual ports.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

/// Serves one target on one or more portals.
pub struct Server {
    engine: Engine,
    poller: Poller,
    portals: Vec<SocketAddr>,
    /// In the order of `portals`. Empty after the shutdown has begun.
    listeners: Vec<Listener>,
    accept_paused_until: Option<Instant>,
    is_starting: bool,
    sockets: BTreeMap<ConnectionId, Socket>,
    ready: Vec<Ready>,
    log: ConnectionLog,
}

impl Server {
    /// Listens on the portals. The first [`gateway::Server::poll`] opens the volumes.
    pub fn new(config: Config) -> io::Result<Server> {
        let invalid = |reason: String| io::Error::new(ErrorKind::InvalidInput, reason);
        if config.portals.is_empty() {
            return Err(invalid("the target has no portal; give an address to listen on".into()));
        }
        for portal in &config.portals {
            config.target.check_portal(*portal, config.insecure).map_err(|e| invalid(e.to_string()))?;
        }
        let portals = Portals::bind(&config.portals)?;
        Server::on_portals(config, portals)
    }

    /// Like [`Self::new`], with portals that the caller has checked and bound.
    pub fn on_portals(mut config: Config, Portals { addresses, listeners }: Portals) -> io::Result<Server> {
        let (poller, is_joining) = (Poller::new()?, config.member.is_some());
        for (token, listener) in (LISTENER_TOKENS..).zip(&listeners) {
            poller.add(listener, token, Interest { read: !is_joining, write: false })?;
        }
        config.portals = addresses;
        Ok(Server {
            portals: config.portals.clone(),
            engine: Engine::new(config, Instant::now()),
            poller,
            listeners,
            accept_paused_until: is_joining.then(|| Instant::now() + START_PAUSE),
            is_starting: is_joining,
            sockets: BTreeMap::new(),
            ready: Vec::new(),
            log: ConnectionLog::default(),
        })
    }

    /// The addresses that the server listens on, with the actual ports.
    pub fn portals(&self) -> Vec<SocketAddr> {
        self.portals.clone()
    }

    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Makes the server's descriptor readable also while `fd` is.
    pub fn watch(&mut self, fd: impl AsFd) -> io::Result<()> {
        self.poller.add(fd, WATCHED_TOKEN, Interest::READ)
    }

    /// Like [`gateway::Server::poll`]. `coordinate` runs between receiving commands and starting them, and again
    /// afterwards. Its second argument says whether the watched descriptor is readable.
    pub fn poll_with(
        &mut self,
        backend: &mut dyn Backend,
        now: Instant,
        mut coordinate: impl FnMut(&mut Engine, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        self.send();
        let has_started = self.is_starting && self.engine.is_ready();
        self.is_starting &= !has_started;
        if self.accept_paused_until.take_if(|until| *until <= now || has_started).is_some() {
            self.watch_listeners(true)?;
        }
        let mut ready = std::mem::take(&mut self.ready);
        self.poller.wait(Duration::ZERO, &mut ready)?;
        for &ready in &ready {
            match ready.token.checked_sub(LISTENER_TOKENS) {
                Some(index) => self.accept(index as usize, now)?,
                None => self.serve(ready, now),
            }
        }
        coordinate(&mut self.engine, ready.iter().any(|ready| ready.token == WATCHED_TOKEN))?;
        ready.drain(..).for_each(|ready| self.engine.process(ConnectionId(ready.token)));
        self.ready = ready;
        // The timers come after the input, which may be what they are waiting for.
        self.engine.run_timers(now);
        self.send();
        coordinate(&mut self.engine, false)?;
        self.send();
        self.engine.submit(backend);
        Ok(())
    }

    pub fn sessions(&self) -> Vec<SessionInfo> {
        self.engine.sessions()
    }

    /// Applies a changed configuration, and ends the sessions that it no longer allows. If the target has lost its last
    /// protection, the portals that need one refuse all logins until it has one again.
    pub fn reconfigure(&mut self, backend: &mut dyn Backend, target: config::Target) {
        self.engine.reconfigure(target);
        self.send();
        self.engine.submit(backend);
    }

    fn accept(&mut self, index: usize, now: Instant) -> io::Result<()> {
        for _ in 0..ACCEPTS_PER_POLL {
            let stream = match self.listeners.get(index).map_or(Ok(None), Listener::accept) {
                Ok(Some(stream)) => stream,
                Ok(None) => break,
                Err(e) => {
                    self.log.warn(format_args!("cannot accept a connection on {}: {e}", self.portals[index]));
                    self.accept_paused_until = Some(now + ACCEPT_PAUSE);
                    return self.watch_listeners(false);
                }
            };
            let (Some(local), Some(peer)) = (stream.local(), stream.peer()) else { continue };
            let Some(id) = self.engine.accept(Endpoints { portal: self.portals[index], local, peer }, now) else {
                continue;
            };
            match self.poller.add(&stream, id.0, Interest::READ) {
                Ok(()) => _ = self.sockets.insert(id, Socket { stream, interest: Interest::READ }),
                Err(e) => self.engine.disconnect(id, &e.to_string()),
            }
        }
        Ok(())
    }

    fn watch_listeners(&self, read: bool) -> io::Result<()> {
        let mut listeners = (LISTENER_TOKENS..).zip(&self.listeners);
        listeners.try_for_each(|(token, listener)| self.poller.modify(listener, token, Interest { read, write: false }))
    }

    fn send(&mut self) {
        while let Some(id) = self.engine.next_changed() {
            self.send_to(id);
        }
    }

    fn send_to(&mut self, id: ConnectionId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        match self.engine.send(id, &mut socket.stream) {
            Some(interest) if interest == socket.interest => {}
            Some(interest) => match self.poller.modify(&socket.stream, id.0, interest) {
                Ok(()) => socket.interest = interest,
                Err(e) => self.engine.disconnect(id, &e.to_string()),
            },
            None => {
                // A child process that is being started shares the descriptor, which would keep it in the set.
                let _ = self.poller.remove(&socket.stream);
                self.sockets.remove(&id);
            }
        }
    }

    fn serve(&mut self, ready: Ready, now: Instant) {
        let id = ConnectionId(ready.token);
        if ready.writable {
            self.send_to(id);
        }
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        if ready.readable {
            self.engine.read(id, &mut socket.stream, now);
        } else if ready.broken {
            self.engine.disconnect(id, "the connection is broken");
        }
    }
}

impl AsFd for Server {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }
}

impl gateway::Server for Server {
    fn on_event(&mut self, _: &mut dyn Backend, event: Event) {
        self.engine.on_event(event);
    }

    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> io::Result<()> {
        self.poll_with(backend, now, |_, _| Ok(()))
    }

    fn deadline(&self) -> Option<Instant> {
        Some(if self.is_starting && self.engine.is_ready() { Instant::now() } else { self.engine.deadline() })
    }

    fn shut_down(&mut self, _: &mut dyn Backend) {
        self.listeners.clear();
        self.engine.shut_down(Instant::now());
    }

    fn is_finished(&self) -> bool {
        self.engine.is_finished()
    }

    fn connections(&self) -> ConnectionCounts {
        self.engine.counts()
    }
}
