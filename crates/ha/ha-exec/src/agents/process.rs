//! The built-in agents for a command that stays in the foreground, for an iSCSI portal, a share, and a guest's gateway.

use super::{OnChange, Outcome, duration, lock, misconfigured, owners, required};
use crate::command::{self, time_until, wait_readable};
use crate::{Site, keeper};
use ha::builtin::{Builtin, gateway_socket};
use ha::work::{Call, CallResult};
use ha_policy::model::{ExecutionStatus, ReturnCode, Task};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use types::Nanos;

/// The variable by which the processes of a service are found once their keeper is gone.
const MARKER: &str = "PSTORAGE_HA_SERVICE";
/// A command that exits within this time has failed to start.
const START_TIME: Duration = Duration::from_millis(100);
/// How long processes without a keeper get to stop.
const STRAY_GRACE: Duration = Duration::from_millis(300);

struct Keeper {
    process: OwnedFd,
    /// `None` if the exit status is unknown.
    exit: OnceLock<Option<ExitStatus>>,
}

impl Keeper {
    /// Returns `None` if it still runs after `limit`.
    fn wait(&self, limit: Duration) -> Option<Option<ExitStatus>> {
        wait_readable(&self.process, limit).then(|| *self.exit.wait())
    }
}

pub struct Processes {
    keepers: Mutex<BTreeMap<String, Arc<Keeper>>>,
    on_change: OnChange,
    /// Without it, a keeper that loses this process stops its service at once.
    deadline: Option<keeper::Deadline>,
}

fn marker(site: &Site, call: &Call) -> String {
    format!("{}/{}", site.dir.display(), call.resource.name)
}

fn describe(status: Option<ExitStatus>) -> String {
    match status.map(|status| (status, status.code())) {
        Some((_, Some(0))) => "the command exited with code 0; it has to stay in the foreground".into(),
        Some((_, Some(code @ 129..=192))) => format!("the command was killed by signal {}", code - 128),
        Some((status, _)) => format!("the command {}", command::describe_exit(status)),
        None => "the command has exited".into(),
    }
}

impl Processes {
    pub fn new(on_change: OnChange) -> Processes {
        Processes { keepers: Mutex::default(), on_change, deadline: keeper::Deadline::new().ok() }
    }

    pub fn set_deadline(&self, time: Nanos) {
        self.deadline.iter().for_each(|deadline| deadline.set(time));
    }

    pub fn call(&self, site: &Site, builtin: Builtin, call: &Call) -> Outcome {
        let keeper = lock(&self.keepers).get(&call.resource.name).cloned();
        match (&call.task, keeper.as_ref().map(|keeper| keeper.wait(Duration::ZERO))) {
            (Task::Stop, _) => self.stop(site, call, keeper),
            (_, Some(None)) => Ok(CallResult::OK),
            (Task::Start, _) => self.start(site, builtin, call),
            (_, Some(Some(status))) => Ok(CallResult::failure(ReturnCode::NOT_RUNNING, describe(status))),
            (_, None) => Ok(CallResult::NOT_RUNNING),
        }
    }

    fn start(&self, site: &Site, builtin: Builtin, call: &Call) -> Outcome {
        let (resource, until) = (&call.resource, command::deadline(duration(call.timeout)));
        let words = words(site, builtin, call, until)?;
        let mut command = site.manager(&format!("--keeper={}", std::process::id()));
        command.arg(format!("--grace={}", resource.stop_timeout.0 / 4 * 3));
        command.args((builtin == Builtin::Share).then_some("--only-command"));
        command.arg(format!("--directory={}", resource.parameter("directory").unwrap_or("/"))).arg("--").args(words);
        let deadline = self.deadline.as_ref().map_or_else(Stdio::null, keeper::Deadline::share);
        command.env(MARKER, marker(site, call)).stdin(deadline).stdout(Stdio::piped()).process_group(0);
        let failed = |e: std::io::Error| CallResult::error(format!("failed to start a process: {e}"));
        let mut child = command.spawn().map_err(failed)?;
        let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).map_err(|e| failed(e.into()))?;
        let (keeper, pipe) = (Arc::new(Keeper { process, exit: OnceLock::new() }), child.stdout.take());
        let (watched, name, on_change) = (keeper.clone(), resource.name.clone(), self.on_change.clone());
        let watch = move || {
            watched.exit.get_or_init(|| child.wait().ok());
            on_change(&name);
        };
        std::thread::Builder::new().name("keeper".into()).spawn(watch).map_err(failed)?;
        lock(&self.keepers).insert(resource.name.clone(), keeper.clone());

        let Some(pipe) = pipe.filter(|pipe| wait_readable(pipe, time_until(until))) else {
            return Err(CallResult::aborted(ExecutionStatus::Timeout, "the command did not start in time"));
        };
        let refusal = BufReader::new(pipe).lines().next().and_then(Result::ok).filter(|line| !line.is_empty());
        Ok(match (keeper.wait(if refusal.is_some() { time_until(until) } else { START_TIME }), refusal) {
            (None, None) => CallResult::OK,
            (Some(Some(status)), Some(reason)) if status.code() == Some(keeper::NOT_FOUND.into()) => {
                CallResult::failure(ReturnCode::NOT_INSTALLED, reason)
            }
            (_, Some(reason)) => CallResult::error(reason),
            (Some(status), None) => CallResult::error(describe(status)),
        })
    }

    fn stop(&self, site: &Site, call: &Call, keeper: Option<Arc<Keeper>>) -> Outcome {
        let until = command::deadline(duration(call.timeout));
        let exit = keeper.and_then(|keeper| {
            let _ = pidfd_send_signal(&keeper.process, Signal::TERM);
            keeper.wait(time_until(until))
        });
        // A keeper that exits by itself leaves nothing behind.
        let is_clean = exit.flatten().is_some_and(|status| status.code().is_some());
        if !is_clean && !end_strays(&format!("{MARKER}={}", marker(site, call)), until) {
            return Err(CallResult::aborted(
                ExecutionStatus::Timeout,
                "its processes were killed, but have not exited",
            ));
        }
        lock(&self.keepers).remove(&call.resource.name);
        Ok(CallResult::OK)
    }
}

fn words(site: &Site, builtin: Builtin, call: &Call, until: Instant) -> Result<Vec<String>, CallResult> {
    let pstorage = |args: Vec<&str>| {
        let program = format!("/proc/{}/exe", std::process::id());
        Ok([program].into_iter().chain(site.global_options()).chain(args.into_iter().map(String::from)).collect())
    };
    if builtin == Builtin::IscsiPortal {
        return pstorage(vec![
            "iscsi",
            "serve",
            "-t",
            required(call, "target")?,
            "--portal",
            required(call, "portal")?,
        ]);
    } else if builtin == Builtin::Share {
        let status = format!("--status-file={}", super::share::status_file(site, call).display());
        return pstorage(vec!["share", "serve", &status, "--", required(call, "share")?]);
    } else if builtin == Builtin::VirtualMachine {
        let socket = gateway_socket(required(call, "uuid")?);
        let owner = owners::name(&call.resource, &site.node);
        let exports = required(call, "volumes")?.split_whitespace().flat_map(|volume| ["--export", volume]);
        return pstorage(["nbd", "--socket", &socket, "--owner", &owner].into_iter().chain(exports).collect());
    }
    let words = shlex::split(required(call, "command")?).filter(|words| !words.is_empty());
    let words = words.ok_or_else(|| misconfigured("the parameter `command` is empty or has an unclosed quote"))?;
    as_user(site, call, words, until)
}

/// Makes a command run as the resource's user.
pub fn as_user(site: &Site, call: &Call, words: Vec<String>, until: Instant) -> Result<Vec<String>, CallResult> {
    let Some(user) = call.resource.parameter("user") else { return Ok(words) };
    let unknown = || CallResult::failure(ReturnCode::NOT_INSTALLED, format!("this host has no user `{user}`"));
    let entry = command::check(site.command("getent").args(["--", "passwd", user]), until).map_err(|_| unknown())?;
    let [name, _, uid, gid, _, home, shell] = entry.trim_end_matches('\n').split(':').collect::<Vec<_>>()[..] else {
        return Err(unknown());
    };
    let variables = [("USER", name), ("LOGNAME", name), ("HOME", home), ("SHELL", shell)];
    let environment = ["env".into()].into_iter().chain(variables.map(|(name, value)| format!("{name}={value}")));
    let identity = ["setpriv".into(), format!("--reuid={uid}"), format!("--regid={gid}")];
    // A change of user clears the signal that the keeper has asked for.
    let fixed = ["--init-groups", "--pdeathsig=KILL", "--"].map(String::from);
    Ok(environment.chain(identity).chain(fixed).chain(words).collect())
}

/// Ends the processes that have `variable` in their environment. Returns false if some remain.
fn end_strays(variable: &str, until: Instant) -> bool {
    let find = || {
        let is_marked = |entry: &std::fs::DirEntry| {
            let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
            environment.split(|byte| *byte == 0).any(|other| other == variable.as_bytes())
        };
        let pid_of = |entry: std::fs::DirEntry| {
            Pid::from_raw(entry.file_name().to_str()?.parse().ok()?).filter(|_| is_marked(&entry))
        };
        std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(pid_of).collect::<Vec<Pid>>()
    };
    let is_keeper = |pid: &&Pid| {
        let words = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_pid())).unwrap_or_default();
        words.split(|byte| *byte == 0).any(|word| word.starts_with(b"--keeper="))
    };
    let mut pids = find();
    // The keeper of an earlier worker passes the signal on, and knows how long the service may take.
    let keepers: Vec<Pid> = pids.iter().filter(is_keeper).copied().collect();
    let (signalled, kill_at) =
        if keepers.is_empty() { (&pids, command::deadline(STRAY_GRACE).min(until)) } else { (&keepers, until) };
    signalled.iter().for_each(|pid| _ = kill_process(*pid, Signal::TERM));
    while !pids.is_empty() {
        if time_until(kill_at).is_zero() {
            pids.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL));
        }
        if time_until(until).is_zero() {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10));
        pids = find();
    }
    true
}
