//! The process that serves one share on one node. It mounts the directories, runs the protocol's server, and follows changes of
//! the definition and of the directories. It exits when any part fails or hangs, and leaves the recovery to the HA manager.
//!
//! It has a private mount namespace, so the host never sees its mounts and files, and none of them outlasts it.

mod connections;
mod ganesha;
mod heartbeats;
mod probe;
mod processes;
mod samba;
mod sandbox;
mod sockets;
mod target;
mod unserved;
mod watchdog;

pub use samba::passwords::run_hook as run_password_hook;

use crate::{Server, missing_package, store};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientError, ClientOp};
use connections::Connections;
use probe::Probe;
use processes::Process;
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link};
use std::path::Path;
use std::time::{Duration, Instant};
use target::{Target, TargetWatcher};
use types::InodeId;
use unserved::UnservedShares;
use watchdog::Watchdog;
use wire::LeaseKind;
use wire::file_shares::ShareOp;
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// The content of the status file once clients can connect. Any other content is the reason for an exit.
pub const READY: &str = "ready";
/// A new connection should be noticed and recorded within the 40 ms for which the kernel delays an acknowledgement.
const TURN: Duration = Duration::from_millis(20);
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The HA manager limits only the first start of the server, and not one that applies a change.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A protocol's server with its mounts.
trait Service {
    /// Fails if the service has to be restarted. It must not wait for the cluster.
    fn poll(&mut self, link: &mut Link, is_listening: bool) -> Result<()>;
    fn probe(&self) -> Probe;
    /// The target has at least one directory.
    fn reconfigure(&mut self, target: &Target) -> Result<Reconfigured>;
    fn stop(self: Box<Self>, link: &mut Link);
}

#[derive(PartialEq, Eq)]
enum Reconfigured {
    Done,
    NeedsRestart,
}

fn submit(link: &mut Link, op: MetaOp) -> u64 {
    link.submit(ClientOp::Meta { op, want: LeaseKind::None })
}

/// Returns `Some(None)` if the operation has ended without the leader's answer.
fn take_result(link: &mut Link, ticket: u64) -> Option<Option<Result<MetaOutcome, MetaError>>> {
    Some(match link.take_result(ticket)? {
        Ok(ClientAnswer::Meta(outcome)) => Some(Ok(outcome)),
        Err(ClientError::Meta(e)) if e != MetaError::SessionGone => Some(Err(e)),
        _ => None,
    })
}

/// An operation that is repeated at an interval, without waiting for the cluster.
struct Repeated {
    ticket: Option<u64>,
    next: Instant,
}

impl Repeated {
    fn new() -> Repeated {
        Repeated { ticket: None, next: Instant::now() }
    }

    /// Makes the next operation due at once.
    fn hasten(&mut self) {
        self.next = Instant::now();
    }

    /// Returns a result if one has arrived. Otherwise it sends the next operation, if that is due and there is one.
    fn poll(&mut self, link: &mut Link, op: impl FnOnce() -> Option<MetaOp>) -> Option<Result<MetaOutcome, MetaError>> {
        let Some(ticket) = self.ticket else {
            if Instant::now() >= self.next {
                self.next = Instant::now() + REFRESH_INTERVAL;
                self.ticket = op().map(|op| submit(link, op));
            }
            return None;
        };
        let result = take_result(link, ticket)?;
        self.ticket = None;
        result
    }
}

/// Serves the share until SIGTERM arrives, and reports its progress in the file `status`.
pub fn run(at: &ClusterSpec, name: &str, status: &Path) -> Result<()> {
    let report = |text: &str| {
        let temporary = status.with_added_extension("new");
        std::fs::write(&temporary, text).and_then(|()| std::fs::rename(&temporary, status))
    };
    let result = serve(at, name, &|| report(READY).context("cannot write the status file"));
    result.inspect_err(|e| _ = report(&format!("{e:#}")))
}

fn serve(at: &ClusterSpec, name: &str, on_ready: &dyn Fn() -> Result<()>) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "only root can serve a share; run the agent as root");
    let signals = Caught::install(signals::TERMINATING).context("failed to install signal handlers")?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let (record, share) = store::get(&mut link, name)?;
    if let Some(reason) = missing_package(share.protocol()) {
        bail!("{reason}");
    }
    sandbox::enter().context("cannot create a mount namespace")?;
    let (watcher, unserved) = (TargetWatcher::new(name, record), UnservedShares::load(&mut link, name)?);
    let mut supervisor = Supervisor { watcher, unserved, signals, events: Vec::new(), on_ready };
    let result = supervisor.serve(&mut link, record);
    result.and(link.close())
}

/// Fails if there is nothing to serve, so that the HA manager reports the share as failed.
fn require_directory(target: &Target) -> Result<()> {
    ensure!(
        !target.directories.is_empty(),
        "cannot find the shared directory `{}`; put a directory there, or choose another with `pstorage share set {} --path`",
        target.share.path,
        target.share.name
    );
    Ok(())
}

struct Supervisor<'a> {
    watcher: TargetWatcher,
    unserved: UnservedShares,
    signals: Caught,
    /// The tickets of the events that are being logged.
    events: Vec<u64>,
    on_ready: &'a dyn Fn() -> Result<()>,
}

impl Supervisor<'_> {
    /// Starts the server again for each change that needs it, until SIGTERM arrives.
    fn serve(&mut self, link: &mut Link, record: InodeId) -> Result<()> {
        while let Some(target) = self.wait_for_target(link)? {
            require_directory(&target)?;
            connections::check_port(&target.share)?;
            let connections = Connections::load(link, record, target.share.address)?;
            let mut service: Box<dyn Service> = match &target.share.server {
                Server::Nfs(_) => Box::new(ganesha::Ganesha::start(link, &target)?),
                Server::Smb(_) => Box::new(samba::Samba::start(&link.at, &target)?),
            };
            let result = self.supervise(link, &mut *service, target, connections);
            service.stop(link);
            if result? != Reconfigured::NeedsRestart {
                break;
            }
            sandbox::clear()?;
        }
        Ok(())
    }

    /// Returns `None` after SIGTERM.
    fn wait_for_target(&mut self, link: &mut Link) -> Result<Option<Target>> {
        while !self.signals.take() {
            if let Some(target) = self.watcher.poll(link)? {
                return Ok(Some(target));
            }
            link.poll(TURN)?;
        }
        Ok(None)
    }

    /// Returns `Done` after SIGTERM.
    fn supervise(
        &mut self,
        link: &mut Link,
        service: &mut dyn Service,
        mut target: Target,
        mut connections: Connections,
    ) -> Result<Reconfigured> {
        // It starts once the server listens.
        let mut watchdog = None::<Watchdog>;
        let mut is_ready = false;
        let started = Instant::now();
        while !self.signals.take() {
            link.poll(TURN)?;
            self.events.retain(|ticket| link.take_result(*ticket).is_none());
            self.unserved.poll(link, &target);
            service.poll(link, watchdog.is_some())?;
            let Some(running) = &mut watchdog else {
                if connections.has_listener() {
                    watchdog = Some(Watchdog::start(service.probe(), target.share.address, true)?);
                } else if started.elapsed() >= LISTEN_TIMEOUT {
                    bail!("the server has not begun to listen within {} s", LISTEN_TIMEOUT.as_secs());
                }
                continue;
            };
            if running.check()? && !std::mem::replace(&mut is_ready, true) {
                tracing::info!("serving {} as {}", target.share.path, target.share.location());
                (self.on_ready)()?;
            }
            connections.poll(link);
            let Some(new) = self.watcher.poll(link)?.filter(|new| *new != target) else { continue };
            self.report_directories(link, &target, &new);
            require_directory(&new)?;
            if service.reconfigure(&new)? == Reconfigured::NeedsRestart {
                tracing::info!("restarting the server of share {} to apply a change", new.share.name);
                return Ok(Reconfigured::NeedsRestart);
            }
            tracing::info!("applied a change of share {}", new.share.name);
            if new.directories != target.directories {
                watchdog = Some(Watchdog::start(service.probe(), new.share.address, !is_ready)?);
            }
            target = new;
        }
        Ok(Reconfigured::Done)
    }

    /// Logs an event for each path that leads to another directory than before.
    fn report_directories(&mut self, link: &mut Link, old: &Target, new: &Target) {
        for (name, path) in new.share.paths().filter(|entry| old.share.paths().any(|other| other == *entry)) {
            let change = match new.directories.get(name) {
                same if same == old.directories.get(name) => continue,
                Some(_) => format!("it now serves the new directory at {path}"),
                None => format!("it serves nothing, because there is no directory at {path}"),
            };
            self.events.push(submit(link, ShareOp::Report { name: name.into(), change }.into()));
        }
    }
}
