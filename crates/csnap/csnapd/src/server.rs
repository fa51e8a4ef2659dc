//! Waits as a standby, takes a store over from its earlier servers, and serves it.

use super::background::{Background, Task};
use super::membership::Membership;
use super::opening::{Opened, Opener, Outdated};
use anyhow::{Context, Result, ensure};
use block::{Access, Backend, Event, Handle};
use client::{ClientAnswer, ClientOp};
use csnap::protocol::{Admin, Answer, Message, Refusal, Reply};
use csnap::{Output, Rules, Server};
use csnap_engine::ENGINES;
use csnap_engine::admin::StoreAdmin;
use csnap_engine::channel::{Channel, Delivery};
use csnap_engine::disk::{STORE_DEVICE, shared_device};
use csnap_engine::lookup::{as_path, identify};
use csnap_engine::presence::{self, Presence, Process};
use csnap_engine::registry::{self, CANNOT_OPEN, Report};
use csnap_engine::restore::UNUSABLE;
use csnap_store::StoreId;
use gateway::Storage;
use lifecycle::{logging, notify};
use net::{Loop, SignalFlag};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::InodeId;
use volume_admin::volumes::{self, SIZE_MAX};
use volume_stack::VolumeStack;

const STANDBY_WAIT: Duration = Duration::from_millis(500);
const EXCLUSION_INTERVAL: Duration = Duration::from_millis(20);
/// A wait for an earlier server is published after this time, and checked less often.
const EXCLUSION_NOTICE: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// A shared disk that changes gets a new stamp this often, so that its copies fall behind even if the server crashes.
const STAMP_INTERVAL: Duration = Duration::from_secs(1);
/// A standby that gets no new stamp in this time compares the published one.
const STAMP_TIMEOUT: Duration = Duration::from_secs(3);
/// A local file's new size is seen within this time, if it has one.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(2);
/// A store counts as unusable after this many failures in a row. One may only report writes that a power failure has lost.
const OPEN_ATTEMPTS: u32 = 3;
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);
/// The agent allows ten seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub struct ServerOptions {
    /// The path of a shared disk, or the id of a store in the cluster.
    pub store: String,
    /// The file to which log messages are appended.
    pub log: Option<PathBuf>,
    pub exit_with_parent: bool,
}

/// What a server has before it is active.
struct Standby<'a> {
    store: StoreId,
    /// The store's file in the cluster.
    file: InodeId,
    /// Set for a shared disk.
    shared: Option<(&'a Path, Presence)>,
    storage: VolumeStack,
    leader: Leader,
    membership: Membership,
    channel: Channel,
    stop: SignalFlag,
}

/// Runs until the process receives SIGTERM or SIGINT.
pub fn serve(at: &ClusterSpec, options: &ServerOptions) -> Result<()> {
    let path = as_path(&options.store);
    let store = match path {
        Some(path) => identify(path)?.superblock.id,
        None => StoreId::parse(&options.store).context("give the id of a store, or a path with a slash")?,
    };
    lifecycle::stop_with_parent(options.exit_with_parent)?;
    host::open_files::raise_limit();
    match &options.log {
        Some(path) => logging::log_to_file(Some(path))?,
        None => logging::log_as_server(format!("csnap {:.8}", store.to_string())),
    }
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("csnap {store}"))?;
    link.learn_failed_servers();
    let (file, mut leader) = (registry::store_file(&mut link, store)?, Leader::open(at)?);
    ensure!(path.is_some() || file.size > 0, "store {store} is on a shared disk; give this host's path of it");
    ensure!(path.is_none() || file.size == 0, "store {store} is in the cluster, so this device is a copy of it");
    let shared = path
        .map(|path| anyhow::Ok((path, prepare_shared(&mut link, &mut leader, (store, file.ino), path)?)))
        .transpose()?;
    let (membership, channel) = Membership::join(at, link.cluster, link.me, store)?;
    let storage = match path {
        Some(path) => {
            VolumeStack::with_files(link, ENGINES.plug, shared_device(STORE_DEVICE, path, Access::ReadWrite)?, None)?
        }
        None => ENGINES.raw_storage(link),
    };
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    lock_memory();
    host::allocator::spawn_trim_thread().context("failed to start a thread")?;
    notify::ready(&format!("standing by for store {store}"));
    let mut standby = Standby { store, file: file.ino, shared, storage, leader, membership, channel, stop };
    if let Some((process, active)) = standby.wait()? {
        active.run(&mut standby)?;
        // A store that is being removed has no file any more.
        _ = process.forget(standby.storage.link(), standby.file);
    }
    let Standby { shared, storage, membership, file, .. } = standby;
    let mut link = storage.into_link();
    _ = shared.map(|(_, presence)| presence.withdraw(&mut link, file));
    membership.leave();
    link.close()
}

/// The origin may hold this host's swap space or file systems, so neither a takeover nor a copy may wait for paging. Other
/// users than root could lock too little.
fn lock_memory() {
    if rustix::process::geteuid().is_root()
        && let Err(e) = host::allocator::lock_memory()
    {
        tracing::warn!("cannot lock the server's memory: {e}");
    }
}

pub(super) fn copy_error(store: StoreId) -> anyhow::Error {
    anyhow::anyhow!(
        "this device is an outdated copy of snapshot store {store}, which has been used elsewhere; use the original"
    )
}

/// Makes sure that a shared disk is the one that the store's other servers use.
fn prepare_shared(
    link: &mut Link,
    leader: &mut Leader,
    (store, file): (StoreId, InodeId),
    path: &Path,
) -> Result<Presence> {
    presence::forget_local(link, file)?;
    let summary = registry::summary(leader, store)?.context("the store has been removed")?;
    let mut stamp = Report::of(&summary).stamp;
    if registry::server_node(&summary).is_ok() {
        let mut admin = StoreAdmin::open(&link.at, store)?;
        admin.timeout = STAMP_TIMEOUT;
        if let Ok(Reply::Stamp(renewed)) = admin.call(Some(link), Admin::RenewStamp) {
            stamp = renewed;
        }
    }
    ensure!(identify(path)?.stamp >= stamp, copy_error(store));
    Presence::establish(link, leader)
}

impl Standby<'_> {
    fn must_stop(&self) -> bool {
        self.stop.is_set() || self.membership.is_agent_stopping()
    }

    /// Keeps the connections alive. Calls are dropped, because clients send none before a server has said that it serves.
    fn idle(&mut self, limit: Duration) -> Result<()> {
        let (channel, cluster) = (self.channel.as_fd(), Loop::as_fd(self.storage.link().event_loop()));
        let mut sources = [channel, cluster].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        // An interruption only ends the wait early.
        _ = poll(&mut sources, Timespec::try_from(limit).ok().as_ref());
        self.storage.wait(Duration::ZERO)?;
        self.channel.receive(Duration::ZERO)?;
        self.membership.check()
    }

    /// Returns `None` if the server is stopped before it is active.
    fn wait(&mut self) -> Result<Option<(Process, Active)>> {
        let epoch = loop {
            match self.membership.epoch() {
                _ if self.must_stop() => return Ok(None),
                Some(epoch) => break epoch,
                None => self.idle(STANDBY_WAIT)?,
            }
        };
        let started = Instant::now();
        self.idle(Duration::ZERO)?;
        let (mut process, sessions_lost) = (Process::this(self.storage.link())?, self.storage.sessions_lost());
        // From here on, the end of the session ends the server, so that a fence of the session stops its writes for good.
        match &self.shared {
            Some((_, presence)) => process = presence.process.clone(),
            None => {
                self.storage.volumes().adopt(STORE_DEVICE, self.file, SIZE_MAX);
                volumes::claim_direct_access(self.storage.link(), self.file, true)?;
            }
        }
        process.epoch = Some(epoch);
        process.record(self.storage.link(), self.file)?;
        let previous = registry::summary(&mut self.leader, self.store)?.context("the store has been removed")?;
        let mut report =
            Report { epoch, client: process.client, waiting: None, problem: None, ..Report::of(&previous) };
        if !self.exclude_predecessors(&process, &report)? {
            return process.forget(self.storage.link(), self.file).map(|()| None);
        }
        let Some(opened) = self.open_store(&report).transpose() else {
            // A store that is being removed has no file any more.
            _ = process.forget(self.storage.link(), self.file);
            return Ok(None);
        };
        if let Err(e) = &opened {
            report.waiting = Some(format!("{CANNOT_OPEN}: {e:#}"));
        }
        report.publish(self.storage.link(), self.file)?;
        let Opened { store, handle, size } = opened?;
        let mut server = Server::new(store, epoch, host::clock::now(), Rules::ALL);
        server.renew_stamp();
        tracing::info!(
            "serving store {} in epoch {epoch}; the takeover took {} ms",
            self.store,
            started.elapsed().as_millis()
        );
        let background = Background::start(self.storage.link(), self.store, self.file, report, self.channel.waker())?;
        Ok(Some((
            process,
            Active { server, handle, background, size, growth: None, sessions_lost, answers: Vec::new() },
        )))
    }

    /// Waits until no earlier server can write. Returns false if this one is stopped first.
    fn exclude_predecessors(&mut self, me: &Process, report: &Report) -> Result<bool> {
        let (started, mut published) = (Instant::now(), None);
        while !self.must_stop() {
            let (link, mut awaited) = (self.storage.link(), None);
            for other in presence::processes(link, self.file)?.into_iter().filter(|p| p.epoch.is_some() && p != me) {
                ensure!(other.epoch < me.epoch, "another server has become active in the meantime");
                if !presence::try_to_replace(link, &mut self.leader, self.file, &other)? {
                    awaited = Some(other);
                }
            }
            let Some(Process { pid, node, node_epoch, .. }) = awaited else { return Ok(true) };
            let is_slow = started.elapsed() >= EXCLUSION_NOTICE;
            let waiting = match node_epoch {
                None => format!("waits for the fence of the previous server, process {pid} on node `{node}`"),
                Some(_) => format!(
                    "waits for the previous server, process {pid} on node `{node}`, which may still write the shared disk; kill \
                     it, start a server there again, or switch that host off and run `pstorage node fence {node} --powered-off`"
                ),
            };
            if is_slow && published.replace(waiting.clone()).as_ref() != Some(&waiting) {
                tracing::warn!("this server {waiting}");
                Report { waiting: Some(waiting), ..report.clone() }.publish(link, self.file)?;
            }
            self.idle(if is_slow { STATUS_INTERVAL } else { EXCLUSION_INTERVAL })?;
        }
        Ok(false)
    }

    /// Opens the store. One in the cluster that no server could open is refused instead, so that its users get an error and
    /// do not wait. Returns `None` if the server is stopped meanwhile.
    fn open_store(&mut self, report: &Report) -> Result<Option<Opened>> {
        let opener = Opener::new(self.storage.link(), self.store, self.file, self.shared.is_some())?;
        let (sessions_lost, mut failures) = (self.storage.sessions_lost(), 0);
        while !self.must_stop() {
            let error = match opener.open(&mut self.storage, report.stamp) {
                Ok(opened) => return Ok(Some(opened)),
                Err(error) => error,
            };
            let is_usual = self.shared.is_none() && self.storage.sessions_lost() == sessions_lost;
            let Some(cause) = lasting_cause(&error).filter(|_| is_usual) else { return Err(error) };
            failures += 1;
            if failures == OPEN_ATTEMPTS {
                opener.block_clones(self.storage.link())?;
            }
            if failures >= OPEN_ATTEMPTS {
                let problem = self.describe_unusable(&opener, report, &cause)?;
                if failures == OPEN_ATTEMPTS {
                    tracing::warn!("the origin's {problem}");
                }
                Report { problem: Some(problem.clone()), ..report.clone() }.publish(self.storage.link(), self.file)?;
                self.refuse_calls(&format!("the volume's {problem}"))?;
                if registry::summary(&mut self.leader, self.store)?.is_none() {
                    break;
                }
            }
        }
        Ok(None)
    }

    fn describe_unusable(&mut self, opener: &Opener, report: &Report, cause: &str) -> Result<String> {
        let name = report.origin.map(|ino| volumes::volume_name(&mut self.leader, InodeId(ino))).transpose()?.flatten();
        Ok(match opener.follows_restore() {
            true => format!(
                "{UNUSABLE} after the restore of the metadata ({cause}); run `pstorage volume recover {}`",
                name.as_deref().unwrap_or("--all")
            ),
            false => format!(
                "{UNUSABLE} ({cause}); if it cannot be restored, remove it with `pstorage csnap rmsnapstore {}`",
                name.unwrap_or_else(|| self.store.to_string())
            ),
        })
    }

    /// Answers all calls with an error, until it is time to try the store again.
    fn refuse_calls(&mut self, why: &str) -> Result<()> {
        let until = Instant::now() + REOPEN_INTERVAL;
        while Instant::now() < until && !self.must_stop() {
            for delivery in self.channel.receive(STATUS_INTERVAL)? {
                if let Delivery::Message(client, Message::Call(call)) = delivery {
                    let answer = Answer { id: call.id, result: Err(Refusal::Failed(why.into())) };
                    self.channel.send(client, &Message::Answer(answer));
                }
            }
            self.channel.flush()?;
            self.storage.wait(Duration::ZERO)?;
            self.membership.check()?;
        }
        Ok(())
    }
}

/// Returns why a store cannot be opened, if another server would fail in the same way.
fn lasting_cause(error: &anyhow::Error) -> Option<String> {
    use csnap_store::Error::{Corrupt, Disk, NotAStore, TooSmall};
    match error.downcast_ref() {
        Some(Corrupt(what)) => Some(what.clone()),
        Some(NotAStore) => Some("it has no superblock".into()),
        Some(TooSmall { has, needs }) => Some(format!("its file has {has} of {needs} bytes")),
        Some(Disk(block::Error::Io(why))) => Some(why.clone()),
        _ => error.downcast_ref().map(Outdated::to_string),
    }
}

enum Growth {
    /// The ticket of the operation that extends the store's file to this size.
    InCluster(u64, u64),
    /// A shared disk should have this size by this time.
    Shared(u64, Instant),
}

struct Active {
    server: Server,
    handle: Handle,
    background: Background,
    /// The size of the device.
    size: u64,
    growth: Option<Growth>,
    /// The number of sessions that had ended before the activation.
    sessions_lost: u64,
    /// Held back while the lease is not valid.
    answers: Vec<(u64, Answer)>,
}

impl Active {
    fn run(mut self, host: &mut Standby<'_>) -> Result<()> {
        // During the takeover nothing reads the channel, so watching it would have turned every wait into a busy loop.
        host.storage.watch(host.channel.as_fd())?;
        let mut next_status = Instant::now();
        let (mut stamped, mut next_stamp) = (self.server.store().durable(), Instant::now());
        while !host.must_stop() {
            let now = host::clock::now();
            for delivery in host.channel.receive(Duration::ZERO)? {
                match delivery {
                    Delivery::Message(client, Message::Call(call)) => self.server.on_call(now, client, call),
                    Delivery::Message(..) => {}
                    Delivery::Broken(client) => self.server.on_disconnected(client),
                }
            }
            self.background.fenced().for_each(|party| self.server.on_fenced(party));
            if host.shared.is_some() && self.server.store().durable() != stamped && Instant::now() >= next_stamp {
                (stamped, next_stamp) = (self.server.store().durable(), Instant::now() + STAMP_INTERVAL);
                self.server.renew_stamp();
            }
            if Instant::now() >= next_status {
                next_status = Instant::now() + STATUS_INTERVAL;
                self.background.send(Task::Status(Box::new(self.server.status()), self.server.store().stamp()));
            }
            if let Err(e) = self.turn(host) {
                let is_removed = matches!(registry::summary(&mut host.leader, host.store), Ok(None));
                return if is_removed { Ok(()) } else { Err(e) };
            }
        }
        notify::stopping();
        // A copy that was made while this server ran is outdated from now on.
        let (stamp, deadline) = (self.server.renew_stamp(), Instant::now() + SHUTDOWN_TIMEOUT);
        while !self.server.shut_down() {
            ensure!(Instant::now() < deadline, "stopped without emptying the journal; the next server replays it");
            host.channel.receive(Duration::ZERO)?;
            self.turn(host)?;
        }
        self.background.finish(self.server.status(), stamp);
        Ok(())
    }

    fn turn(&mut self, host: &mut Standby<'_>) -> Result<()> {
        host.membership.check()?;
        let has_session = host.shared.is_some() || host.storage.sessions_lost() == self.sessions_lost;
        ensure!(has_session, "the server's session with the cluster has ended");
        let now = host::clock::now();
        for output in self.server.advance(now) {
            match output {
                Output::Io(tag, request) => host.storage.submit(tag, self.handle, request),
                Output::Answer(client, answer) => self.answers.push((client, answer)),
                Output::Suspect(party) => self.background.send(Task::Suspect(party)),
                Output::Incident(incident) => self.background.send(Task::Incident(incident)),
                Output::Grow(size) => self.growth = Some(grow(host, size)),
            }
        }
        // The lease is checked after the answers were worked out, so no successor had written by then.
        if host.membership.has_lease() {
            self.answers.drain(..).for_each(|(client, answer)| host.channel.send(client, &Message::Answer(answer)));
            host.channel.flush()?;
        }
        host.storage.wait(Duration::from_nanos(self.server.deadline().since(now).0))?;
        let (mut events, now) = (Vec::new(), host::clock::now());
        host.storage.take_events(&mut events);
        for event in events {
            match event {
                Event::Completed { tag, result } => self.server.on_result(now, tag, result)?,
                Event::Resized { size, .. } => self.size = size,
                Event::Listed { .. } | Event::Opened { .. } | Event::Fenced { .. } => {}
            }
        }
        let is_finished = match self.growth {
            Some(Growth::InCluster(ticket, size)) => host.storage.link().take_result(ticket).is_some_and(|result| {
                self.size = if matches!(result, Ok(ClientAnswer::Meta(_))) { size } else { self.size };
                true
            }),
            Some(Growth::Shared(size, deadline)) => self.size >= size || Instant::now() >= deadline,
            None => false,
        };
        if self.growth.take_if(|_| is_finished).is_some() {
            self.server.on_grown(now, self.size);
        }
        Ok(())
    }
}

fn grow(host: &mut Standby<'_>, size: u64) -> Growth {
    let Some((path, _)) = host.shared else {
        let size = size.min(SIZE_MAX);
        return Growth::InCluster(host.storage.link().submit(ClientOp::Truncate { ino: host.file, size }), size);
    };
    let extend = || {
        let file = std::fs::File::options().write(true).open(path)?;
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.len() < size {
            file.set_len(size).and_then(|()| file.sync_all())
        } else {
            Ok(())
        }
    };
    if let Err(e) = extend() {
        tracing::warn!("cannot extend `{}`: {e}", path.display());
    }
    Growth::Shared(size, Instant::now() + GROWTH_TIMEOUT)
}
