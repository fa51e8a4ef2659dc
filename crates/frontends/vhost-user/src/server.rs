//! Opens the device, and serves one front end after another.

use crate::disk::Disk;
use crate::handover::{MarkCall, MarkCalls};
use crate::ring::Context;
use crate::session::Session;
use crate::{Config, Ending};
use block::{Access, Backend, Event, Handle, Info, Interruption};
use gateway::{ConnectionCounts, ConnectionLog, Interest, Listener, Poller, Ready, Server, Stream};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The tags of requests start at 1.
const OPEN_TAG: block::Tag = 0;
const LISTENER_TOKEN: u64 = u64::MAX;
/// How long the listener rests after an error such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

enum Device {
    Unopened,
    Opening,
    /// It is being opened for the front end that has connected.
    Admitting(Disk, Stream),
    Open(Disk),
    Failed(block::Error),
    Closed,
}

/// A vhost-user-blk server. It keeps its device open between front ends, and [`Server::poll`] fails if the device cannot
/// be opened.
///
/// The first front end makes the process install a handler for SIGBUS, which only acts on the front end's memory.
pub struct VhostUserServer {
    config: Config,
    poller: Arc<Poller>,
    ready: Vec<Ready>,
    /// `None` after [`Server::shut_down`].
    listener: Option<Listener>,
    /// When the listener joins the poller.
    listen_at: Option<Instant>,
    device: Device,
    /// Keeps the device open between front ends. Each of those has its own handle, and thus its own right to write.
    idle_handle: Option<Handle>,
    session: Option<Session>,
    marks: MarkCalls,
    counts: ConnectionCounts,
    log: ConnectionLog,
}

impl VhostUserServer {
    /// Creates a server on a listener from [`Listener::unix`]. Front ends wait until the device is open.
    pub fn new(config: Config, listener: Listener) -> io::Result<VhostUserServer> {
        if listener.address().is_some() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "vhost-user needs a Unix socket"));
        }
        Ok(VhostUserServer {
            config,
            poller: Arc::new(Poller::new()?),
            ready: Vec::new(),
            listener: Some(listener),
            listen_at: None,
            device: Device::Unopened,
            idle_handle: None,
            session: None,
            marks: MarkCalls::default(),
            counts: ConnectionCounts::default(),
            log: ConnectionLog::default(),
        })
    }

    /// Guards migrations with marks. The caller has to run each call from [`Self::take_mark_call`] on storage that all servers of
    /// the device share.
    pub fn with_migration_marks(mut self) -> VhostUserServer {
        self.marks.is_enabled = true;
        self
    }

    /// Returns the next call, once the previous one has finished.
    pub fn take_mark_call(&mut self) -> Option<MarkCall> {
        self.marks.take()
    }

    /// `is_found` is the result of [`MarkCall::Find`].
    pub fn finish_mark_call(&mut self, is_found: bool) {
        self.marks.finish(is_found);
    }

    /// The device's properties, while it is open.
    pub fn info(&self) -> Option<Info> {
        if let Device::Open(disk) = &self.device { Some(disk.info) } else { None }
    }

    /// Whether a request is held because the storage is full.
    pub fn is_waiting_for_space(&self) -> bool {
        matches!(&self.device, Device::Open(disk) if disk.is_waiting_for_space())
    }

    fn run_session(&mut self, backend: &mut dyn Backend, now: Instant) {
        let (Device::Open(disk), Some(idle_handle)) = (&mut self.device, self.idle_handle) else { return };
        if let Some(session) = &mut self.session
            && let Err(ending) = session
                .poll(&mut Context { backend, disk, log: &mut self.log, marks: &mut self.marks, now }, &self.ready)
        {
            match ending {
                Ending::Disconnected => tracing::debug!("the front end has disconnected"),
                _ => self.log.warn(format_args!("closed the front end's connection: {ending}")),
            }
            self.counts.rejected += u64::from(matches!(ending, Ending::Rejected(_)));
            self.session = None;
            self.marks.abandon();
            disk.abandon_all();
            // The backend drops the handle's waiting writes. They could otherwise overwrite what the guest writes after a
            // restart on another host. The protocol has no message with which a front end says that it has finished.
            let has_left = matches!(ending, Ending::Disconnected) && self.listener.is_some();
            let cause = if has_left { Interruption::ClosedByPeer } else { Interruption::ConnectionLost };
            backend.interrupt(std::mem::replace(&mut disk.handle, idle_handle), cause);
            if disk.has_capacity() {
                disk.flush(backend);
            }
        }
        disk.poll(backend, now);
        // The front end turns to the next server once it is disconnected. No write of this one may take effect after that.
        if self.listener.is_none() && disk.is_idle() {
            if self.session.is_some() {
                backend.interrupt(disk.handle, Interruption::Shutdown);
            }
            backend.close(idle_handle);
            (self.session, self.device) = (None, Device::Closed);
        }
    }

    fn accept(&mut self, backend: &mut dyn Backend, listener: &Listener) -> io::Result<()> {
        let Some(stream) = listener.accept()? else { return Ok(()) };
        self.counts.accepted += 1;
        if self.session.is_some() {
            self.counts.rejected += 1;
            self.log.warn(format_args!("refused a second front end: each virtual machine needs its own server"));
            return Ok(());
        }
        self.poller.remove(listener)?;
        if let Device::Open(disk) = std::mem::replace(&mut self.device, Device::Closed) {
            let access = if self.config.read_only { Access::ReadOnly } else { Access::ReadWrite };
            backend.open_for(OPEN_TAG, &self.config.name, access, stream.user());
            self.device = Device::Admitting(disk, stream);
        }
        Ok(())
    }

    fn on_opened(&mut self, backend: &mut dyn Backend, result: Result<(Handle, Info), block::Error>) {
        self.device = match (std::mem::replace(&mut self.device, Device::Closed), result) {
            (Device::Opening, Ok((handle, info))) => {
                self.idle_handle = Some(handle);
                Device::Open(Disk::new(handle, info))
            }
            (Device::Opening, Err(e)) => return self.device = Device::Failed(e),
            (Device::Admitting(mut disk, stream), Ok((handle, info))) => {
                match Session::new(stream, &self.poller) {
                    Ok(mut session) => {
                        self.log.info(format_args!("a front end has connected"));
                        if self.listener.is_none() {
                            session.shut_down();
                        }
                        (disk.handle, disk.info, self.session) = (handle, info, Some(session));
                    }
                    Err(e) => {
                        self.log.warn(format_args!("cannot accept a front end: {e}"));
                        backend.interrupt(handle, Interruption::ConnectionLost);
                    }
                }
                Device::Open(disk)
            }
            (Device::Admitting(disk, _), Err(e)) => {
                self.counts.rejected += 1;
                self.log.warn(format_args!("refused a front end: {e}"));
                Device::Open(disk)
            }
            (other, _) => return self.device = other,
        };
        self.listen_at = self.listener.as_ref().map(|_| Instant::now());
    }

    fn run_listener(&mut self, backend: &mut dyn Backend, listener: &Listener, now: Instant) -> io::Result<()> {
        if self.listen_at.take_if(|at| *at <= now).is_some() {
            self.poller.add(listener, LISTENER_TOKEN, Interest::READ)?;
        }
        if self.ready.iter().any(|ready| ready.token == LISTENER_TOKEN)
            && let Err(e) = self.accept(backend, listener)
        {
            self.log.warn(format_args!("cannot accept a front end: {e}"));
            self.poller.remove(listener)?;
            self.listen_at = Some(now + ACCEPT_PAUSE);
        }
        Ok(())
    }
}

impl AsFd for VhostUserServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.poller.as_fd()
    }
}

impl Server for VhostUserServer {
    fn on_event(&mut self, backend: &mut dyn Backend, event: Event) {
        match (&mut self.device, event) {
            (_, Event::Opened { result, .. }) => self.on_opened(backend, result),
            (Device::Admitting(disk, _), event) => _ = disk.on_event(event),
            (Device::Open(disk), event) => match (disk.on_event(event), &mut self.session) {
                (Some((Some(origin), result)), Some(session)) => session.complete(&mut self.log, origin, result),
                (Some((_, Err(e))), _) => {
                    self.log.warn(format_args!("a request has failed after its queue stopped: {e}"))
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> io::Result<()> {
        match &self.device {
            Device::Unopened => {
                backend.open(OPEN_TAG, &self.config.name, Access::ReadOnly);
                self.device = Device::Opening;
            }
            Device::Failed(e) => {
                let error = io::Error::other(format!("cannot open `{}`: {e}", self.config.name.escape_debug()));
                self.device = Device::Closed;
                return Err(error);
            }
            _ => {}
        }
        self.ready.clear();
        self.poller.wait(Duration::ZERO, &mut self.ready)?;
        // The session goes first, so that a front end can take the place of one that has just left.
        self.run_session(backend, now);
        let Some(listener) = self.listener.take() else { return Ok(()) };
        let result = self.run_listener(backend, &listener, now);
        self.listener = Some(listener);
        result
    }

    fn deadline(&self) -> Option<Instant> {
        match &self.device {
            Device::Unopened => Some(Instant::now()),
            Device::Open(_) if self.marks.has_result() => Some(Instant::now()),
            Device::Open(disk) => {
                let session = self.session.as_ref().and_then(|session| session.deadline(disk));
                [session, disk.deadline(), self.listen_at].into_iter().flatten().min()
            }
            _ => None,
        }
    }

    fn shut_down(&mut self, _: &mut dyn Backend) {
        (self.listener, self.listen_at) = (None, None);
        self.session.iter_mut().for_each(Session::shut_down);
        if matches!(self.device, Device::Unopened) {
            self.device = Device::Closed;
        }
    }

    fn is_finished(&self) -> bool {
        matches!(self.device, Device::Closed)
    }

    fn connections(&self) -> ConnectionCounts {
        ConnectionCounts { open: self.session.is_some().into(), ..self.counts }
    }
}
