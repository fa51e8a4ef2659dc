//! A blocking client for commands. The calling thread drives the event loop, so no other thread is involved.

use crate::cluster::ClusterSpec;
use crate::monitor::Monitor;
use crate::probe::{ClusterInfo, ProbeIdentity};
use crate::quorum::NoQuorum;
use crate::{bail_as, find, host_name, keys, known};
use anyhow::{Context, Result, bail};
use client::{Client, ClientAnswer, ClientConfig, ClientError, ClientOp};
use host::node::Effects;
use net::{Loop, LoopConfig, SignalFlag};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::path::Path;
use std::time::{Duration, Instant};
use trust::{Key, TrustManager};
use types::{ClusterId, Incarnation, MdsId, NodeId, SessionId};
use wire::LeaseKind;
use wire::coordination::SessionDenial;
use wire::description::SessionDescription;
use wire::hello::Hello;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::settings::Setting;
use wire::status::{ClusterReport, EventReport};
use wire::volume::{VolumeEvent, VolumeMsg};

pub use host::clock::wall_base;
pub use net::COMMAND_CONNECTION;

/// How long a command waits for its session.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of a client operation.
pub type OpResult = Result<ClientAnswer, ClientError>;

/// A connection to a cluster.
pub struct Link {
    /// `None` after [`Self::into_loop`] has taken it. Only [`Self::drop`] destroys it, because every crate that drops a link
    /// would otherwise compile the destructors of all the client's collections again.
    inner: Option<ManuallyDrop<Box<Loop<Client>>>>,
    next: u64,
    done: BTreeMap<u64, OpResult>,
    /// See [`Self::take_other_results`].
    other_results: Vec<(u64, OpResult)>,
    outstanding: usize,
    timeout: Duration,
    stop: Option<SignalFlag>,
    deadline: Option<Instant>,
    /// The session in which the caller has taken a lock. Blocking calls fail once it has ended.
    locked_in: Option<SessionId>,
    /// Set during cleanup, when operations must run even though a signal has been received.
    closing: bool,
    /// Whether the session has been closed.
    closed: bool,
    pub cluster: ClusterId,
    /// How the cluster was found.
    pub at: ClusterSpec,
    /// The metadata servers at the time of connecting.
    pub group: ClusterInfo,
    /// This client's id in the cluster.
    pub me: Incarnation,
}

/// Client options for a mount. The default suits a command that accesses files directly.
#[derive(Clone, Copy, Default)]
pub struct MountOptions {
    /// Whether the kernel caches file pages.
    pub page_cache: bool,
    /// Whether to become a shared writer for files that other clients also write. This requires that nothing is cached.
    pub shared_writes: bool,
    /// Whether writes wait for free space instead of failing with ENOSPC.
    pub wait_for_space: bool,
}

impl Link {
    /// Connects to the cluster and waits up to `timeout` for a session.
    pub fn open(at: &ClusterSpec, timeout: Duration) -> Result<Link> {
        Self::open_as(at, timeout, MountOptions::default(), &host_name()).map(|link| link.with_local(true))
    }
    /// See [`Client::set_local`]. Only a link from [`Self::open_gateway`] is not local from the start.
    #[must_use]
    pub fn with_local(mut self, is_local: bool) -> Link {
        self.event_loop().node_mut().set_local(is_local);
        self
    }
    /// Like [`Self::open`], for a command that works on ordinary files. The setting `volume.protect` applies to it as to a mount.
    pub fn open_for_files(at: &ClusterSpec, timeout: Duration) -> Result<Link> {
        let about = SessionDescription::format(&host_name(), wire::volume::FILE_COMMAND_PURPOSE);
        Self::open_as(at, timeout, MountOptions::default(), &about).map(|link| link.with_local(true))
    }
    /// Like [`Self::open`], for a mount on `point`.
    pub fn open_mount(at: &ClusterSpec, timeout: Duration, options: MountOptions, point: &Path) -> Result<Link> {
        Self::open_as(at, timeout, options, &SessionDescription::format(&host_name(), point.display()))
            .map(|link| link.with_local(true))
    }
    /// Like [`Self::open`], for a process that serves volumes. `purpose` follows the host name in listings.
    pub fn open_gateway(at: &ClusterSpec, timeout: Duration, purpose: &str) -> Result<Link> {
        let options = MountOptions { shared_writes: true, ..MountOptions::default() };
        Self::open_as(at, timeout, options, &SessionDescription::format(&host_name(), purpose))
    }
    /// Learns which chunk servers are down. A process that starts because a host has failed would otherwise wait a second
    /// for that host's servers.
    pub fn learn_failed_servers(&mut self) {
        let report = self.status().ok().filter(|report| report.current);
        for server in report.iter().flat_map(|report| &report.cs).filter(|cs| !cs.alive) {
            self.event_loop().node_mut().note_server_down(server.id);
        }
    }
    fn open_as(at: &ClusterSpec, timeout: Duration, options: MountOptions, about: &str) -> Result<Link> {
        let started = Instant::now();
        let mut link = Self::connect(at, timeout, options, about)?;
        while !link.is_attached() {
            // A node that has failed may be about to rejoin.
            if let Some(denial) = link.event_loop().node().admission.denial()
                && (started.elapsed() > timeout || !matches!(denial, SessionDenial::Failed(_)))
            {
                return Err(denial.clone().into());
            }
            if started.elapsed() > timeout {
                let snapshot = Monitor::of(at, &link.group).poll_servers()?;
                return Err(NoQuorum::from_snapshot(at.name()?, &snapshot).into());
            }
            link.poll(Duration::from_millis(50))?;
        }
        Ok(link)
    }
    /// Connects for queries that a metadata server can answer even without a leader.
    pub fn open_for_queries(at: &ClusterSpec, timeout: Duration) -> Result<Link> {
        Self::connect(at, timeout, MountOptions::default(), &host_name())
    }
    /// Connects in place of a mount on `point` that was killed. See [`Client::replay`].
    pub fn open_for_replay(
        at: &ClusterSpec,
        timeout: Duration,
        point: &Path,
        work: client::Unfinished,
    ) -> Result<Link> {
        let about = SessionDescription::format(&host_name(), point.display());
        let mut link = Self::connect_as(at, timeout, MountOptions::default(), &about, work.client())?;
        link.event_loop().node_mut().replay(work);
        Ok(link)
    }
    /// Connects without waiting for a session.
    fn connect(at: &ClusterSpec, timeout: Duration, options: MountOptions, about: &str) -> Result<Link> {
        Self::connect_as(at, timeout, options, about, keys::client_id(at.name()?)?)
    }
    fn connect_as(
        at: &ClusterSpec,
        timeout: Duration,
        options: MountOptions,
        about: &str,
        me: Incarnation,
    ) -> Result<Link> {
        let name = at.name()?;
        let group = find::find(at, ProbeIdentity::with_key(me), timeout)?;
        if group.needs_auth {
            return Err(keys::missing_key_error(name));
        }
        let trust = keys::keeper(name)?;
        let mut ids: Vec<MdsId> = group.mds.iter().map(|m| m.0).collect();
        // The client tries them in order, and waits for each that is down.
        ids.sort_by_key(|id| Some(*id) != group.leader);
        let MountOptions { page_cache: pages, shared_writes: shares, wait_for_space } = options;
        let default = ClientConfig::new(ids, me, wall_base());
        let about = about.to_owned();
        let cfg = ClientConfig {
            may_cache: pages,
            keeps_pages: pages,
            shares,
            waits_for_room: wait_for_space,
            about,
            ..default
        };
        let mut node = Client::new(cfg, host::clock::now());
        node.admission.origin = Some(crate::node::origin(at)?);
        if let Some(wire::sites::Location::Site(site)) = crate::location::of_this_host() {
            node.set_site(&site);
        }
        let hello = Hello::new(group.cluster, name, NodeId::Client(me), me);
        let mut config = LoopConfig::new(hello);
        config.trust = trust;
        config.addresses = group.mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
        config.log = Box::new(|line| tracing::info!(target: COMMAND_CONNECTION, "{line}"));
        let mut inner = Loop::new(node, config).map_err(|e| anyhow::anyhow!("{e}"))?;
        inner.learn_addresses(&group.address_book);
        let cluster = group.cluster;
        known::remember(name, cluster, &group.mds);
        Ok(Link {
            inner: Some(ManuallyDrop::new(Box::new(inner))),
            next: 1,
            done: BTreeMap::new(),
            other_results: Vec::new(),
            outstanding: 0,
            timeout,
            stop: None,
            deadline: None,
            locked_in: None,
            closing: false,
            closed: false,
            cluster,
            at: ClusterSpec { name: Some(name.into()), ..at.clone() },
            group,
            me,
        })
    }

    /// Makes [`Self::poll`] fail after SIGINT or SIGTERM, so that the command can clean up. A second signal terminates
    /// the process.
    pub fn stop_on_signals(&mut self) -> Result<()> {
        self.stop = Some(SignalFlag::install().context("failed to install signal handlers")?);
        Ok(())
    }
    /// Makes [`Self::poll`], and with it every blocking call, fail from this time on.
    pub fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }
    /// Whether a stop signal has been received and cleanup has not started yet.
    pub fn should_stop(&self) -> bool {
        !self.closing && self.was_interrupted()
    }
    /// Whether a stop signal has been received.
    pub fn was_interrupted(&self) -> bool {
        self.stop.as_ref().is_some_and(SignalFlag::is_set)
    }

    /// Starts an operation and returns its ticket.
    pub fn submit(&mut self, op: ClientOp) -> u64 {
        let ticket = self.next;
        self.next += 1;
        self.outstanding += 1;
        let inner = self.event_loop();
        let now = inner.now();
        let mut fx = Effects::default();
        inner.node_mut().submit(now, ticket, op, &mut fx);
        inner.apply(fx);
        ticket
    }
    /// Runs one event loop iteration, blocking for at most `limit`.
    pub fn poll(&mut self, limit: Duration) -> Result<()> {
        if self.should_stop() {
            bail_as!(Cancelled, "interrupted");
        }
        if self.deadline.is_some_and(|deadline| !self.closing && Instant::now() >= deadline) {
            bail_as!(TimedOut, "timed out waiting for the cluster");
        }
        self.event_loop().turn(Some(limit)).map_err(|e| anyhow::anyhow!("{e}"))?;
        self.collect_results();
        Ok(())
    }
    /// Takes the results of the operations that were submitted to the client directly. Their tickets must be higher than any that
    /// [`Self::submit`] returns.
    pub fn take_other_results(&mut self) -> impl Iterator<Item = (u64, OpResult)> {
        self.collect_results();
        self.other_results.drain(..)
    }
    fn collect_results(&mut self) {
        for (t, a) in self.event_loop().node_mut().finished() {
            if t >= self.next {
                self.other_results.push((t, a));
            } else {
                self.outstanding -= 1;
                self.done.insert(t, a);
            }
        }
    }
    /// Takes the result of one operation, if it has completed.
    pub fn take_result(&mut self, ticket: u64) -> Option<OpResult> {
        self.done.remove(&ticket)
    }
    /// Takes the results of completed operations.
    pub fn take_completed(&mut self) -> Vec<(u64, OpResult)> {
        std::mem::take(&mut self.done).into_iter().collect()
    }
    /// Returns the number of operations in flight.
    pub fn outstanding(&self) -> usize {
        self.outstanding
    }
    /// Polls until at most `leave` operations are in flight. The caller collects the results.
    pub fn poll_until(&mut self, leave: usize) -> Result<()> {
        while self.outstanding > leave {
            self.poll(Duration::from_millis(100))?;
        }
        Ok(())
    }
    /// Polls until at most `leave` operations are in flight, and fails if a completed one failed. `NotFound` is
    /// ignored, because another client may have removed the file.
    pub fn drain(&mut self, leave: usize) -> Result<()> {
        self.poll_until(leave)?;
        for (_, answer) in self.take_completed() {
            match answer {
                Ok(_) | Err(ClientError::Meta(MetaError::NotFound)) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }
    /// Waits for one operation with no time limit, because the cluster may recover. Prints a notice if the wait is
    /// long.
    pub fn wait(&mut self, ticket: u64) -> Result<OpResult> {
        let started = Instant::now();
        let mut notified = false;
        loop {
            if let Some(a) = self.done.remove(&ticket) {
                return Ok(a);
            }
            self.poll(Duration::from_millis(200))?;
            if !notified && started.elapsed() > self.timeout {
                notified = true;
                tracing::warn!(
                    "waiting for the cluster (too few servers are responding); the command will \
                     continue automatically, or press Ctrl-C to abort"
                );
            }
        }
    }
    /// Runs one operation with a time limit, even after a stop signal.
    pub fn run_with_timeout(&mut self, limit: Duration, op: ClientOp) -> Result<OpResult> {
        self.closing = true;
        let ticket = self.submit(op);
        let Some(result) = self.wait_at_most(ticket, limit)? else {
            bail_as!(TimedOut, "timed out waiting for the cluster")
        };
        Ok(result)
    }
    /// Returns `None` if the operation is still running after `limit`.
    pub fn wait_at_most(&mut self, ticket: u64, limit: Duration) -> Result<Option<OpResult>> {
        let started = Instant::now();
        loop {
            let result = self.take_result(ticket);
            if result.is_some() || started.elapsed() >= limit {
                return Ok(result);
            }
            self.poll(Duration::from_millis(100))?;
        }
    }
    /// Runs one operation to completion.
    pub fn run(&mut self, op: ClientOp) -> Result<OpResult> {
        self.check_session()?;
        let t = self.submit(op);
        let result = self.wait(t)?;
        self.check_session().map(|()| result)
    }
    /// Makes [`Self::run`] fail once the current session has ended, because the caller relies on its locks.
    pub fn depend_on_session(&mut self) {
        self.event_loop().node_mut().depend_on_session();
        self.locked_in = self.locked_in.or(Some(self.event_loop().node().session()));
    }
    /// Fails if the session of [`Self::depend_on_session`] is known to have ended.
    pub fn check_session(&mut self) -> Result<()> {
        if self.locked_in.is_some_and(|session| session != self.event_loop().node().session()) {
            bail!("the session with the cluster has ended, so this command cannot continue safely; run it again");
        }
        Ok(())
    }
    /// Returns this host's key, or `None` in a cluster without a password.
    pub fn key(&self) -> Option<&Key> {
        self.inner.as_ref()?.key()
    }
    /// Whether the contents of small files should go to chunks instead of their inodes.
    pub fn is_inline_budget_used_up(&self) -> bool {
        self.inner.iter().flat_map(|l| l.node().settings()).any(|(name, _)| name == wire::settings::INLINE_IS_FULL)
    }
    /// Whether a password change is in progress, during which old keys are still valid.
    pub fn is_changing_password(&self) -> bool {
        self.inner.as_ref().and_then(|inner| inner.keeper()).is_some_and(TrustManager::changing)
    }
    /// Runs a metadata operation.
    pub fn meta(&mut self, op: MetaOp) -> Result<Result<MetaOutcome, MetaError>> {
        self.check_permission(&op)?;
        outcome(self.run(ClientOp::Meta { op, want: LeaseKind::None })?)
    }
    /// Returns the value of a cluster setting.
    pub fn setting(&mut self, setting: &Setting) -> Result<u64> {
        let MetaOutcome::Settings { set, .. } = self.meta(MetaOp::Settings)?? else {
            bail!("unexpected reply from the cluster: expected settings");
        };
        Ok(setting.value_in(&set))
    }
    /// Runs a metadata operation with a time limit. `None` means that it timed out and may or may not have taken
    /// effect.
    pub fn meta_with_timeout(&mut self, limit: Duration, op: MetaOp) -> Result<Option<Result<MetaOutcome, MetaError>>> {
        self.check_permission(&op)?;
        let (ticket, started) = (self.submit(ClientOp::Meta { op, want: LeaseKind::None }), Instant::now());
        while started.elapsed() < limit {
            self.poll(Duration::from_millis(100))?;
            if let Some(a) = self.done.remove(&ticket) {
                return outcome(a).map(Some);
            }
        }
        Ok(None)
    }
    fn check_permission(&self, op: &MetaOp) -> Result<()> {
        keys::check_operation(self.key(), op)
    }
    /// Keeps the event loop running for `time`.
    pub fn sleep(&mut self, time: Duration) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < time {
            self.poll(time.saturating_sub(started.elapsed()))?;
        }
        Ok(())
    }
    /// Hands the event loop and its client over to the caller.
    pub fn into_loop(mut self) -> Loop<Client> {
        let inner = self.inner.take().expect("only into_loop takes the event loop, and it consumes the link");
        *ManuallyDrop::into_inner(inner)
    }
    pub fn event_loop(&mut self) -> &mut Loop<Client> {
        self.inner.as_mut().expect("only into_loop takes the event loop, and it consumes the link")
    }
    fn is_attached(&self) -> bool {
        self.inner.as_ref().is_some_and(|l| l.node().attached())
    }
    /// Sends an event to the cluster's log. It is lost if there is no leader, or if the leader's release has no volumes.
    pub fn report(&mut self, event: VolumeEvent) {
        let servers = self.group.mds.iter().map(|(id, _)| NodeId::Mds(*id));
        let send = servers.map(|server| (server, VolumeMsg::Report(event.clone()).into())).collect();
        self.event_loop().apply(Effects { send, ..Effects::default() });
    }
    /// Fetches the cluster's status report.
    pub fn status(&mut self) -> Result<Box<ClusterReport>> {
        match self.run(ClientOp::Status)?? {
            ClientAnswer::Status(r) => Ok(r),
            _ => bail!("unexpected reply from the cluster: expected a status report"),
        }
    }
    /// Fetches the retained events with sequence numbers above `after`.
    pub fn events(&mut self, after: u64) -> Result<Vec<EventReport>> {
        crate::monitor::check_monitor(self.at.name()?)?;
        match self.run(ClientOp::Events { after, most: u32::MAX })?? {
            ClientAnswer::Events(events) => Ok(events),
            _ => bail!("unexpected reply from the cluster: expected events"),
        }
    }
    /// Closes the session cleanly.
    pub fn close(mut self) -> Result<()> {
        self.detach(Duration::from_secs(2))
    }
    /// Like [`Self::close`], but waits for up to `most`.
    pub fn detach(&mut self, most: Duration) -> Result<()> {
        self.closing = true;
        self.closed = true;
        let t = self.submit(ClientOp::Detach);
        let started = Instant::now();
        while !self.done.contains_key(&t) && started.elapsed() < most {
            self.poll(Duration::from_millis(100))?;
        }
        self.poll(Duration::ZERO) // Sends the last queued message.
    }
}

/// Runs `work` in a session of its own, whose end releases the locks that it has taken.
pub fn with_link<T>(at: &ClusterSpec, work: impl FnOnce(&mut Link) -> Result<T>) -> Result<T> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let result = work(&mut link)?;
    link.close().map(|()| result)
}

/// Separates metadata errors from all other failures of an operation.
fn outcome(answer: OpResult) -> Result<Result<MetaOutcome, MetaError>> {
    match answer {
        Ok(ClientAnswer::Meta(m)) => Ok(Ok(m)),
        Err(ClientError::Meta(e)) => Ok(Err(e)),
        Err(e) => Err(e.into()),
        Ok(other) => bail!("unexpected reply from the cluster to a metadata operation: {other:?}"),
    }
}

impl Drop for Link {
    #[inline(never)]
    fn drop(&mut self) {
        // Close the session even if the command failed. Otherwise other clients would wait for it after the next leader
        // change.
        if !self.closed && self.is_attached() {
            let _ = self.detach(Duration::from_millis(500));
        }
        drop(self.inner.take().map(ManuallyDrop::into_inner));
    }
}
