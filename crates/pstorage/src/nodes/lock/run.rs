//! `lock run`: runs a command while holding a lock, and stops it before the lock can go to another node.
//!
//! A guard process stands between this one and the command. Each ends the command if the other is killed. Both, and the
//! command, hold the agent's socket, so that the lock outlasts every one of them. The guard also watches the lease, because
//! this process stops with its job on a terminal.

use super::CONNECT_TIMEOUT;
use agentd::children::{Descendants, kill_with_parent};
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, ensure};
use connect::agent::{Error, Event, Flags, Grant, LockId, LockOp, Mode, Op, Refusal, Session, SpaceId, ValueUpdate};
use connect::cluster::ClusterSpec;
use host::clock;
use rustix::io::{FdFlags, dup, fcntl_dupfd_cloexec, fcntl_setfd};
use rustix::process::{Pid, PidfdFlags, getppid, pidfd_open};
use serde_json::json;
use std::ffi::OsString;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};
use types::Nanos;
use wire::coordination::locks::VALUE_LEN_MAX;

/// The longest time between checks for a signal, and for processes to reap.
const TURN_LIMIT: Duration = Duration::from_millis(200);
/// How often a command that has to stop is checked.
const STOPPING_TURN: Duration = Duration::from_millis(10);
/// SIGKILL is sent this long before the lease expires.
const KILL_MARGIN: Nanos = Nanos::from_millis(100);
/// How long the command may take to stop when the agent does. The agent waits for ten seconds.
const SHUTDOWN_TIME: Nanos = Nanos::from_secs(8);
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that the steps before the wait for the lock get, however short the timeout.
const SETUP_TIME: Duration = Duration::from_secs(2);
/// Holds the time on the boot clock at which the command was started, in nanoseconds. It identifies the command's processes
/// after a fence.
pub const STARTED_VARIABLE: &str = "PSTORAGE_LOCK_STARTED";
/// The command inherits the agent's socket under a number that scripts do not use.
const INHERITED_FD_MIN: i32 = 300;
/// The exit code of a command that SIGINT has ended.
const INTERRUPTED: u8 = 130;
/// The exit codes of a shell for a command that is not found, and for one that cannot be run.
const NOT_FOUND: u8 = 127;
const CANNOT_RUN: u8 = 126;

/// Run a command while holding a lock.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl lock run backup -- /usr/local/bin/backup
  pstorage -c mycl lock run --try backup -- /usr/local/bin/backup      skip it if it runs elsewhere
  pstorage -c mycl lock run --space db --mode PR schema -- ./report
  pstorage -c mycl lock run --value v last-run -- sh -c 'cat v; date >v'

If the node loses contact with the cluster, COMMAND and all its processes get SIGTERM, and SIGKILL before another node can get
the lock. Processes that COMMAND leaves running when it exits are not covered by the lock.

The exit code is that of COMMAND, or 128 plus the signal that ended it. It is 126 or 127 if COMMAND cannot be
run, and 1 if the lock was not taken or was lost.")]
pub struct Run {
    /// The lockspace.
    #[arg(short, long, default_value = "default")]
    space: String,
    /// NL (null), CR or CW (concurrent read or write), PR or PW (protected read or write), or EX (exclusive).
    #[arg(short, long, default_value = "EX")]
    mode: Mode,
    /// Fail at once if the lock is not available.
    #[arg(short = 'n', long = "try")]
    is_try: bool,
    /// Fail if the lock is not available within this time.
    #[arg(short = 'w', long, value_name = "TIME", value_parser = input::duration::seconds)]
    timeout: Option<Duration>,
    /// The exit code if --try or --timeout fails. It is still 1 if the node is not a member of the cluster.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// Overwrite FILE with the lock's value block first. In PW and EX, store FILE as the new value if COMMAND succeeds.
    /// PSTORAGE_LOCK_VALUE is `invalid` if the last writer failed, and otherwise `valid`. `lock purge` removes the value.
    #[arg(long, value_name = "FILE")]
    value: Option<PathBuf>,
    /// The size of the lockspace's value blocks, if it is new. The default is 64.
    #[arg(long, value_name = "SIZE", value_parser = input::size::small_bytes)]
    value_size: Option<u32>,
    /// The name of the lock.
    name: String,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs a command, and kills it with all its processes if the parent process exits or the node's lease ends.
#[derive(clap::Args)]
pub struct Guard {
    parent: i32,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn exit_code(status: ExitStatus) -> u8 {
    status.code().unwrap_or(128 + status.signal().unwrap_or(0)) as u8
}

pub fn run(at: &ClusterSpec, a: &Run, as_json: bool) -> Result<ExitCode> {
    let (started, what) = (Instant::now(), format!("lock `{}` in lockspace `{}`", a.name, a.space));
    if let Some(program) = a.command.first().filter(|program| is_missing(Path::new(program))) {
        eprintln!("pstorage: failed to run `{}`: command not found", program.display());
        return Ok(NOT_FOUND.into());
    }
    let limit = a.timeout.filter(|timeout| !timeout.is_zero());
    let mut session = Session::open_at(at, limit.unwrap_or(CONNECT_TIMEOUT).max(SETUP_TIME))?;
    session.set_patient(true);
    let (lock, grant) = match acquire(&mut session, a, limit, started) {
        Ok(granted) => granted,
        Err(e @ (Error::Timeout | Error::Refused(Refusal::WouldBlock))) => {
            eprintln!("pstorage: cannot take {what}: {e}; `pstorage lock dump` shows its holders");
            return Ok(a.conflict_exit_code.into());
        }
        Err(e) => return Err(e).with_context(|| format!("cannot take {what}")),
    };
    session.set_timeout(Some(UNLOCK_TIMEOUT));
    let value = grant.value.unwrap_or_default();
    let mut guard = Command::new("/proc/self/exe");
    std::os::unix::process::CommandExt::arg0(&mut guard, "pstorage");
    guard.args([format!("--cluster={}", at.name()?), format!("--node={}", session.node())]);
    guard.args(["lock", "guard", &std::process::id().to_string(), "--"]).args(&a.command);
    guard.env(STARTED_VARIABLE, host::clock::now().0.to_string());
    if let Some(path) = &a.value {
        if let Err(e) = std::fs::write(path, &value.bytes) {
            session.unlock(lock, ValueUpdate::Keep)?;
            return Err(e).with_context(|| format!("failed to write `{}`", path.display()));
        }
        guard.env("PSTORAGE_LOCK_VALUE", if value.is_invalid { "invalid" } else { "valid" });
    }
    if as_json {
        let (node, waited) = (session.node(), started.elapsed().as_millis() as u64);
        println!(
            "{}",
            json!({ "lockspace": a.space, "name": a.name, "mode": grant.mode, "node": node, "waited_ms": waited })
        );
    }
    let interrupts = Caught::install(signals::INTERRUPTING).context("failed to install signal handlers")?;
    let (status, was_interrupted) = supervise(&mut session, &mut guard, &interrupts)
        .with_context(|| format!("stopped the command and gave up {what}"))?;
    let update = match a.value.as_ref().filter(|_| a.mode.is_writer()) {
        Some(path) if status.success() => ValueUpdate::Set(read_value(path)?.into()),
        Some(_) => ValueUpdate::Invalidate,
        None => ValueUpdate::Keep,
    };
    let is_storing = update != ValueUpdate::Keep;
    match session.unlock(lock, update) {
        Err(e) if is_storing => return Err(e).with_context(|| format!("failed to store the value of {what}")),
        Err(e) => eprintln!("pstorage: the command has finished, but releasing {what} failed: {e}"),
        Ok(()) => {}
    }
    if was_interrupted && exit_code(status) == INTERRUPTED {
        signals::exit_as_interrupted();
    }
    Ok(exit_code(status).into())
}

/// A mistyped command should neither wait for the lock nor invalidate its value.
fn is_missing(program: &Path) -> bool {
    match std::env::var_os("PATH") {
        _ if program.components().count() > 1 => !program.exists(),
        path => path.is_some_and(|path| !std::env::split_paths(&path).any(|dir| dir.join(program).exists())),
    }
}

fn read_value(path: &Path) -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(u64::from(VALUE_LEN_MAX) + 1).read_to_end(&mut value));
    read.with_context(|| format!("failed to read `{}`, so the lock's value is invalid", path.display()))?;
    Ok(value)
}

/// Takes the lock, and returns at a moment when the node's lease is valid.
fn acquire(
    session: &mut Session,
    a: &Run,
    limit: Option<Duration>,
    started: Instant,
) -> Result<(LockId, Grant), Error> {
    let is_try = a.is_try || a.timeout.is_some_and(|timeout| timeout.is_zero());
    let remaining = || limit.or(is_try.then_some(CONNECT_TIMEOUT)).map(|limit| limit.saturating_sub(started.elapsed()));
    session.set_timeout(remaining().map(|left| left.max(SETUP_TIME)));
    let space = session.open_space(&a.space, a.value_size)?;
    if a.value.is_some() {
        keep_value(session, space, &a.name)?;
    }
    // A free lock is taken even if the timeout is shorter than a request.
    let is_hurried = is_try || remaining().is_some_and(|left| left < SETUP_TIME);
    let (lock, grant) = match is_hurried.then(|| session.lock(space, &a.name, a.mode, Flags::READ_VALUE | Flags::TRY)) {
        Some(result) if is_try || !matches!(result, Err(Error::Refused(Refusal::WouldBlock))) => result?,
        _ => {
            session.set_timeout(remaining());
            session.lock(space, &a.name, a.mode, Flags::READ_VALUE)?
        }
    };
    let error = loop {
        match session.check_lease().map_err(|_| session.next_event(remaining())) {
            Ok(()) => return Ok((lock, grant)),
            Err(Ok(Some(Event::Stopping))) => break Error::Stopping,
            Err(Ok(Some(_))) => {}
            Err(Ok(None)) => break Error::Timeout,
            Err(Err(e)) => break e,
        }
    };
    // Exiting with the lock would invalidate its value.
    session.submit(Op::Lock(LockOp::Unlock { lock, update: ValueUpdate::Keep, force: false }))?;
    Err(error)
}

/// Holds a persistent NL lock, because a value block disappears with the last lock on its resource.
fn keep_value(session: &mut Session, space: SpaceId, name: &str) -> Result<(), Error> {
    match session.lock(space, name, Mode::Nl, Flags::PERSISTENT | Flags::ADOPT) {
        Err(Error::Refused(Refusal::NoOrphan | Refusal::OrphanMode)) => {
            session.lock(space, name, Mode::Nl, Flags::PERSISTENT | Flags::EXPEDITE).map(drop)
        }
        result => result.map(drop),
    }
}

/// Runs the guard until the command exits, and also returns whether this process was interrupted. On an error, none of the
/// command's processes is left.
fn supervise(session: &mut Session, guard: &mut Command, interrupts: &Caught) -> Result<(ExitStatus, bool)> {
    let signals = Caught::install(signals::TERMINATING).context("failed to install signal handlers")?;
    session.check_lease()?;
    let inherited = fcntl_dupfd_cloexec(&*session, INHERITED_FD_MIN).or_else(|_| dup(&*session))?;
    fcntl_setfd(&inherited, FdFlags::empty())?;
    let mut processes = Descendants::spawn(guard).context("failed to start a process")?;
    drop(inherited);
    let (mut is_stopping, mut must_forward, mut was_interrupted) = (false, false, false);
    let (reason, kill_at) = loop {
        let expiry = |session: &Session| session.lease().expires.since(KILL_MARGIN);
        match session.next_event(Some(Duration::ZERO)) {
            Ok(Some(Event::Suspended)) => break (Error::Suspended, expiry(session)),
            Ok(Some(Event::Stopping)) => break (Error::Stopping, clock::now() + SHUTDOWN_TIME),
            Ok(Some(_)) => continue,
            Ok(None) => {}
            Err(e) => break (e, expiry(session)),
        }
        let status = processes.status();
        let is_interrupted = interrupts.take();
        must_forward |= signals.take() || is_interrupted && !signals::is_in_foreground();
        was_interrupted |= is_interrupted;
        is_stopping |= must_forward || is_interrupted;
        if let Some(status) = status {
            ensure!(status.code().is_some(), "its guard process was killed ({status})");
            // After a signal the command's other processes are stopping too, and the lock has to cover that.
            if !is_stopping || processes.is_empty() {
                processes.release();
                return Ok((status, was_interrupted));
            }
        }
        must_forward = must_forward && !processes.terminate_below_child();
        let turn = if must_forward || status.is_some() { STOPPING_TURN } else { TURN_LIMIT };
        processes.wait(Some(session.as_fd()), session.poll_timeout().min(turn))?;
    };
    let mut has_signalled = false;
    while !processes.is_empty() && clock::now() < kill_at.min(session.lease().expires.since(KILL_MARGIN)) {
        has_signalled = has_signalled || processes.terminate_below_child();
        // The lease has to be renewed while the agent shuts down.
        while let Ok(Some(_)) = session.next_event(Some(Duration::ZERO)) {}
        std::thread::sleep(STOPPING_TURN);
    }
    Err(reason.into())
}

pub fn guard(at: &ClusterSpec, a: &Guard) -> Result<ExitCode> {
    // The parent decides what a signal from the terminal means.
    Caught::install(&[signals::INTERRUPTING, signals::TERMINATING, signals::STOPPING].concat())
        .context("failed to install signal handlers")?;
    let mut session = Session::open_at(at, CONNECT_TIMEOUT)?;
    let parent = Pid::from_raw(a.parent.max(0)).context("invalid process id")?;
    let parent_exit = pidfd_open(parent, PidfdFlags::empty())?;
    ensure!(getppid() == Some(parent), "`lock run` has already exited");
    let (program, args) = a.command.split_first().context("no command")?;
    let mut processes = match Descendants::spawn(kill_with_parent(Command::new(program).args(args))) {
        Ok(processes) => processes,
        Err(e) => {
            eprintln!("pstorage: failed to run `{}`: {e}", program.display());
            return Ok(if e.kind() == ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN }.into());
        }
    };
    let mut is_lease_over = false;
    while getppid() == Some(parent) {
        if let Some(status) = processes.status() {
            processes.release();
            return Ok(exit_code(status).into());
        }
        let left = Duration::from_nanos(session.lease().expires.since(KILL_MARGIN).since(clock::now()).0);
        if is_lease_over && left.is_zero() {
            break;
        }
        processes.wait(Some(parent_exit.as_fd()), left.min(TURN_LIMIT))?;
        is_lease_over = session.check_lease().is_err();
    }
    Ok(ExitCode::FAILURE)
}
