//! What the servers share: their options, and how their processes start, run and stop.

use crate::registry::Kind;
use crate::{repo, user};
use anyhow::{Context, Result, anyhow, bail};
use host::disk::DiskErrorKind;
use host::lock::{DirectoryLock, LockError};
use host::node::{Effects, Node};
use host::real::{Options, RealDisk};
use lifecycle::observe::Ports;
use lifecycle::{logging, notify};
use net::{Loop, stop_on_signals};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::Incarnation;

// A doc comment would replace the descriptions of the commands that share these arguments.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  mdsd -r /var/lib/pstorage/mds             run a metadata server in the foreground
  csd -r /disk1/cs                          run a chunk server in the foreground
  csd -D -l /var/log/cs1.log -r /disk1/cs   run a chunk server in the background
  csd -v --metrics 127.0.0.1:2530 -r /disk1/cs

`mds create` and `cs create` create repositories and register them, so the host normally starts these servers automatically; see
`pstorage service --help`. SIGTERM shuts a server down cleanly. SIGHUP reloads the options that can change at run time.

`mds.config` and `cs.config` hold options for all servers on a host; see pstorage-config-files(7). The settings mds.log.level
and cs.log.level (`pstorage config set`) change the log level of all running servers.")]
pub struct Daemon {
    /// Repository directory of the server.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    pub repository: PathBuf,
    /// Run in the background. The command returns once the server is ready.
    #[arg(short = 'D', long, requires = "log", conflicts_with = "exit_with_parent")]
    pub(crate) daemonize: bool,
    /// Append log messages to FILE.
    #[arg(short = 'l', long, value_name = "FILE")]
    pub(crate) log: Option<PathBuf>,
    /// Log level: 1 startup and failures, 2 normal operation (default), 3 adds load statistics and ordinary
    /// disconnects, 4 adds every network message.
    #[arg(short = 'd', long, value_name = "LEVEL", value_parser = clap::value_parser!(u8).range(1..=i64::from(logging::MAX_LEVEL)))]
    pub(crate) log_level: Option<u8>,
    /// Raise the log level by one. Can be repeated.
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// Run as USER, who must own the repository and /etc/pstorage/clusters/NAME. Without this option, a registered
    /// server that root starts runs as `_pstorage` if that user exists.
    #[arg(short = 'u', long, value_name = "USER")]
    pub(crate) user: Option<String>,
    /// Serve Prometheus metrics on the first free port of this range.
    #[arg(long, value_name = "ADDR:PORT[-PORT]")]
    pub(crate) metrics: Option<Ports>,
    /// Shut down cleanly when the parent process exits.
    #[arg(long, alias = "with-parent")]
    pub exit_with_parent: bool,
}

/// Time that a failing server gives its peers to read its final report before the connections are reset.
pub(crate) const FINAL_REPORT_DELAY: Duration = Duration::from_millis(100);

/// Time limit for a clean shutdown. After it the process exits anyway.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn new_incarnation() -> Result<Incarnation> {
    Ok(Incarnation(host::random::nonzero_u64().context("failed to get random bytes")?))
}

/// Announces readiness with the status line `banner`, then runs the event loop until a signal or an error. Calls
/// `after` following each iteration.
pub(crate) fn run<N: Node>(event_loop: &mut Loop<N>, banner: &str, mut after: impl FnMut(&mut Loop<N>)) -> Result<()> {
    stop_on_signals(&event_loop.stop_handle()).context("failed to install signal handlers")?;
    let mut watchdog = notify::Watchdog::start(event_loop.stop_handle())?;
    eprintln!("{banner}");
    notify::ready(banner);
    let turned = |event_loop: &mut Loop<N>| {
        watchdog.tick();
        after(event_loop);
    };
    if let Err(e) = event_loop.run_with(turned) {
        // A chunk server uses this report to record the cause of its failure in the event log.
        event_loop
            .send_final_messages(|m| matches!(m, wire::Msg::Integrity(wire::integrity::IntegrityMsg::Report { .. })));
        std::thread::sleep(FINAL_REPORT_DELAY);
        bail!("{e}");
    }
    notify::stopping();
    Ok(())
}

/// Handles `-D`, `-l` and `-u`. Returns true if the server was started in a background process, in which case the
/// caller is done.
pub(crate) fn apply_process_options(kind: Kind, a: &Daemon) -> Result<bool> {
    if let Some(log) = a.log.as_ref().filter(|_| !user::has_switched()) {
        if a.daemonize && !notify::is_in_background() {
            notify::start(notify::same_command()?, log)?;
            return Ok(true);
        }
        notify::log_to(log)?;
    }
    if let Some(name) = &a.user {
        user::switch_to(name, &a.repository)?;
    }
    user::switch_server(kind, a)?;
    Ok(false)
}

/// Locks the repository. Retries briefly, because a server that was just killed may still hold the lock.
pub(crate) fn lock_repository(dir: &Path) -> Result<DirectoryLock> {
    let started = Instant::now();
    loop {
        match DirectoryLock::acquire(dir) {
            Err(LockError::Held { .. }) if started.elapsed() < LOCK_TIMEOUT => std::thread::sleep(LOCK_TIMEOUT / 100),
            taken => return Ok(taken?),
        }
    }
}

pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Stops the node and runs the event loop until it has left its repository in a clean state.
pub(crate) fn shut_down<N: Node>(
    event_loop: &mut Loop<N>,
    stop: fn(&mut N, types::Nanos, &mut Effects),
    stopped: fn(&N) -> bool,
) -> Result<()> {
    let started = Instant::now();
    let now = event_loop.now();
    let mut fx = Effects::default();
    stop(event_loop.node_mut(), now, &mut fx);
    event_loop.apply(fx);
    while !stopped(event_loop.node()) {
        if started.elapsed() > SHUTDOWN_TIMEOUT {
            bail!(
                "shutdown timed out after {} s waiting for the disk; the server will recover on its next start",
                SHUTDOWN_TIMEOUT.as_secs()
            );
        }
        event_loop.turn(Some(Duration::from_millis(100))).map_err(|e| anyhow!("{e}"))?;
    }
    Ok(())
}

/// Interval at which the daemon passes disk load, free space and settings to the chunk server.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn open_disk(dir: &Path, options: Options) -> Result<RealDisk> {
    let store = repo::store_dir(dir);
    RealDisk::open(&store, options).map_err(|e| match e.kind {
        DiskErrorKind::Missing => anyhow!(
            "`{}` is missing; restore it from a backup, or create a new repository in another directory",
            store.display()
        ),
        _ => anyhow!("failed to open the store `{}`: {e}; restore it to its original state", store.display()),
    })
}
