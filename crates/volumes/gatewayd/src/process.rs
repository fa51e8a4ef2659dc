//! The session and the event loop of a gateway.

use crate::after_fence;
use crate::metrics::GatewayObserver;
use crate::threads::Threads;
use anyhow::{Context, Result, ensure};
use gateway::{Gateway, Server};
use lifecycle::observe::{LogLevel, Ports};
use lifecycle::{logging, notify};
use session::cluster::ClusterSpec;
use session::known;
use session::link::Link;
use session::metrics::ClientRole;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use terminal::exit::Fenced;
use volume_admin::Engines;
use volume_admin::volumes::{self, attachment};
use volume_stack::VolumeStack;
use wire::coordination::SessionDenial;
use wire::volume::VolumeEvent;
use wire::volume::attachment::WriterId;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest time between checks for a signal.
const TURN_LIMIT: Duration = Duration::from_millis(250);
/// Each thread has its own connections to all servers.
const FILES_PER_THREAD: u64 = 256;
/// The usual time limit for the last flush.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The options of every gateway.
#[derive(Clone)]
pub struct Options {
    pub engines: Engines,
    pub log: Option<PathBuf>,
    pub metrics: Option<Ports>,
    pub exit_with_parent: bool,
    /// Readiness is reported as JSON.
    pub json: bool,
    /// The name under which it owns exclusive volumes. The default is the node's name.
    pub owner: Option<String>,
    /// The iSCSI target that it serves, which counts as the writer of its volumes.
    pub target: Option<String>,
    /// All its clients run on this host.
    pub is_local: bool,
}

/// The line with which a gateway reports that it is ready, in both forms.
pub struct Ready {
    pub text: String,
    pub json: serde_json::Value,
}

static STOP: OnceLock<net::SignalFlag> = OnceLock::new();

pub(crate) fn is_stopping() -> bool {
    STOP.get().is_some_and(net::SignalFlag::is_set)
}

/// Returns the flag that SIGTERM and SIGINT set from now on.
pub(crate) fn stop_flag() -> Result<&'static net::SignalFlag> {
    if let Some(flag) = STOP.get() {
        return Ok(flag);
    }
    let flag = net::SignalFlag::install().context("failed to install signal handlers")?;
    Ok(STOP.get_or_init(|| flag))
}

/// Runs one iteration of a gateway's loop.
pub(crate) fn turn(gateway: &mut Gateway<impl Server, VolumeStack>, limit: Duration) -> Result<()> {
    gateway.turn(limit).map_err(|e| {
        let is_fenced = gateway.storage.link().event_loop().node().admission.denial().is_some();
        if is_fenced { Fenced(e.into()).into() } else { e.into() }
    })
}

fn open_link(at: &ClusterSpec, purpose: &str) -> Result<Link> {
    let mut link = Link::open_gateway(at, CONNECT_TIMEOUT, purpose)
        .map_err(|e| if e.is::<SessionDenial>() { Fenced(e).into() } else { e })?;
    agentd::rejoin::note_session(&mut link);
    link.learn_failed_servers();
    Ok(link)
}

impl Options {
    /// Opens the gateway's session. `purpose` is the command's name and what it serves.
    pub fn connect(&self, at: &ClusterSpec, purpose: &str) -> Result<Link> {
        lifecycle::stop_with_parent(self.exit_with_parent)?;
        host::open_files::raise_limit();
        host::allocator::spawn_trim_thread().context("failed to start a thread")?;
        open_link(at, purpose).map(|link| link.with_local(self.is_local))
    }

    /// Opens up to `count` further sessions, for [`Threads`]. A gateway also works with fewer.
    pub fn connect_more(&self, at: &ClusterSpec, purpose: &str, count: usize) -> Vec<Link> {
        let limit = host::open_files::limit();
        let allowed = usize::try_from(limit / FILES_PER_THREAD).unwrap_or(usize::MAX).saturating_sub(1);
        if count > allowed {
            let threads = allowed + 1;
            tracing::warn!(
                "{limit} open files allow only {threads} of the gateway's threads; raise `ulimit -n` or `LimitNOFILE=`"
            );
        }
        std::thread::scope(|scope| {
            let start = |_| std::thread::Builder::new().spawn_scoped(scope, || open_link(at, purpose));
            let attempts: Vec<_> = (0..count.min(allowed)).map(start).collect();
            let results = attempts.into_iter().map(|attempt| attempt?.join().expect("opening a session has panicked"));
            let warn = |e: &anyhow::Error| tracing::warn!("the gateway runs with one thread fewer: {e:#}");
            results
                .filter_map(|result| result.inspect_err(warn).ok())
                .map(|link| link.with_local(self.is_local))
                .collect()
        })
    }

    /// Fails if the volume is exclusive, and no writer of this gateway could open it.
    pub fn check_owner(&self, link: &mut Link, volume: &str) -> Result<()> {
        let Some((ino, _)) = volumes::peek(link, volume)? else { return Ok(()) };
        let own = self.owner.clone().unwrap_or_else(|| attachment::identity(link).owner);
        let found = attachment::query(link, ino)?.attachment;
        session::ensure_as!(
            InUse,
            found.owner.is_none() || found.owner.iter().chain(&found.target).any(|owner| owner.name == own),
            "volume `{volume}` is {}; stop its writer, or take it with `pstorage volume attach {volume} --to {own} --force`",
            attachment::describe(&found)
        );
        Ok(())
    }

    /// Serves until a signal arrives or the server ends. `tick` runs after every iteration, and returns what to print once the
    /// gateway is ready. Its error ends the gateway at once. The last flush may take up to `limit`.
    pub fn serve<S: Server>(
        &self,
        at: &ClusterSpec,
        server: S,
        link: Link,
        limit: Duration,
        tick: impl FnMut(&mut Gateway<S, VolumeStack>) -> Result<Option<Ready>>,
    ) -> Result<()> {
        self.serve_with(at, (server, link), Threads::default(), limit, tick)
    }

    /// Like [`Self::serve`], with further threads. An error on one of them ends all.
    pub fn serve_with<S: Server>(
        &self,
        at: &ClusterSpec,
        (server, mut link): (S, Link),
        threads: Threads,
        limit: Duration,
        mut tick: impl FnMut(&mut Gateway<S, VolumeStack>) -> Result<Option<Ready>>,
    ) -> Result<()> {
        let name = at.name()?;
        let cluster = link.cluster;
        let stop = stop_flag()?;
        // In the background, standard error is the log file already.
        match self.log.as_ref().filter(|_| !notify::is_in_background()) {
            Some(path) => logging::log_to_file(Some(path))?,
            None => logging::log_as_server("gateway".into()),
        }
        let event_loop = link.event_loop();
        event_loop.set_log(Box::new(|line| tracing::info!("{line}")));
        let wakers = [event_loop.stop_handle()].into_iter().chain(threads.wakers()).collect();
        let mut observers = GatewayObserver::for_threads(wakers, name, self.metrics.as_ref());
        let observer = observers.remove(0);
        let mut log_level = LogLevel::new(logging::DEFAULT_LEVEL);
        let mut threads = threads.start(self.engines, event_loop.stop_handle(), self.owner.as_deref(), observers)?;
        let mut watchdog = notify::Watchdog::start(event_loop.stop_handle())?;
        let own = self.target.clone().map(WriterId::Target);
        let storage = self.engines.storage(link).with_owner(self.owner.clone(), own).with_damage_warnings();
        let mut gateway = Gateway::new(server, storage)?;
        while !stop.is_set() && !gateway.server.is_finished() {
            if let Some(ready) = tick(&mut gateway)? {
                gateway.storage.link().report(VolumeEvent::GatewayStarted);
                match after_fence::is_returning() {
                    true => tracing::info!("{}", ready.text),
                    false if notify::is_in_background() => {}
                    false if self.json => println!("{}", ready.json),
                    false => println!("{}", ready.text),
                }
                notify::ready(&ready.text);
            }
            turn(&mut gateway, TURN_LIMIT)?;
            threads.check()?;
            observer.tick(&mut gateway);
            log_level.follow::<ClientRole>(gateway.storage.link().event_loop());
            if !threads.has_stalled() {
                watchdog.tick();
            }
            if let Some(mds) = known::changed_addresses(gateway.storage.link().event_loop().node_mut()) {
                // The write could wait for a disk, which may be one that this thread serves.
                let name = name.to_owned();
                let _ = std::thread::Builder::new().spawn(move || known::remember(&name, cluster, &mds));
            }
        }
        notify::stopping();
        threads.shut_down(limit);
        let is_flushed = gateway.shut_down(limit)?;
        ensure!(
            threads.join()? && is_flushed,
            "stopped without flushing the volumes, because the cluster is not responding; acknowledged writes are on the \
             chunk servers. See `pstorage status`"
        );
        tick(&mut gateway)?;
        let mut link = gateway.storage.into_link();
        link.report(VolumeEvent::GatewayStopped);
        link.close()
    }
}
