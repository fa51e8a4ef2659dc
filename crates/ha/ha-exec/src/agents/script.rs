//! Agents that are programs of their own: OCF agents and LSB init scripts.

use super::metadata::{self, Metadata};
use super::{Outcome, duration, messages};
use crate::Site;
use crate::command::{self, Output};
use ha::work::{Call, CallResult};
use ha_policy::model::{Agent, ExecutionStatus, Millis, ReturnCode, Task};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const OCF_ROOT: &str = "/usr/lib/ocf";
pub const EXIT_REASON_PREFIX: &str = "ocf-exit-reason:";
/// The feature set of Pacemaker 2.1.5, by which agents decide which conventions to use.
const FEATURE_SET: &str = "3.16.1";
/// The library of the OCF agents passes the syntax of Bash to `$SHELL`.
const SHELL: &str = "/bin/bash";
const METADATA_TIMEOUT: Millis = Millis::from_secs(10);
/// The agents of the provider `external` that are used unless a file of the same name is installed.
const SHIPPED: [(&str, &str); 2] =
    [("PVFS2", include_str!("../../scripts/PVFS2")), ("PVFS2-notify", include_str!("../../scripts/PVFS2-notify"))];

/// Sets variables whose names come from the configuration.
pub fn set_variables<'a>(
    command: &mut Command,
    prefix: &str,
    pairs: impl IntoIterator<Item = (&'a String, &'a String)>,
) {
    command.envs(
        pairs
            .into_iter()
            .filter(|(name, _)| !name.contains('='))
            .map(|(name, value)| (format!("{prefix}{name}"), value)),
    );
}

/// Runs a script that is part of this program, unless `path` exists.
pub fn installed_or(site: &Site, path: &Path, script: Option<&str>) -> Command {
    let Some(script) = script.filter(|_| !path.exists()) else { return site.command(path) };
    let mut command = site.command("/bin/sh");
    command.arg("-c").arg(script).arg(path.file_name().unwrap_or_default());
    command
}

/// Returns the output of an agent that has exited by itself.
pub fn run(command: &mut Command, input: &str, timeout: Millis) -> Result<(i32, Output), CallResult> {
    exit_code(execute(command, input, timeout)?, timeout)
}

/// Like [`run`], and logs what the agent writes to standard error, also if it times out.
fn run_logged(command: &mut Command, call: &Call) -> Result<(i32, Output), CallResult> {
    let output = execute(command, "", call.timeout)?;
    messages::log(call, &output.stderr);
    exit_code(output, call.timeout)
}

fn execute(command: &mut Command, input: &str, timeout: Millis) -> Result<Output, CallResult> {
    let program = command.get_program().display().to_string();
    command::run(command, input, duration(timeout)).map_err(|e| match e.kind() {
        ErrorKind::NotFound => {
            CallResult::aborted(ExecutionStatus::NotInstalled, format!("`{program}` is not installed"))
        }
        ErrorKind::PermissionDenied => {
            CallResult::aborted(ExecutionStatus::NotInstalled, format!("`{program}` is not executable"))
        }
        _ => CallResult::aborted(ExecutionStatus::Error, format!("cannot run `{program}`: {e}")),
    })
}

fn exit_code(output: Output, timeout: Millis) -> Result<(i32, Output), CallResult> {
    match (output.status, output.code()) {
        (None, _) => Err(CallResult::aborted(ExecutionStatus::Timeout, format!("the agent timed out after {timeout}"))),
        (Some(status), None) => {
            Err(CallResult::aborted(ExecutionStatus::Error, format!("the agent {}", command::describe_exit(status))))
        }
        (_, Some(code)) => Ok((code, output)),
    }
}

/// Returns the standard output of a program that has succeeded.
pub fn check(command: &mut Command, limit: Duration) -> Result<String, CallResult> {
    let (code, output) = run(command, "", Millis(limit.as_millis() as u64))?;
    if code == 0 { Ok(output.stdout) } else { Err(CallResult::error(output.describe())) }
}

pub fn ocf(site: &Site, call: &Call) -> Outcome {
    let action = match call.task {
        Task::ReloadAgent => ocf_metadata(site, call).and_then(|metadata| metadata.reload_action()),
        _ => None,
    };
    let mut command = ocf_command(site, call);
    let (code, output) = run_logged(command.arg(action.unwrap_or(call.task.as_str())), call)?;
    // The records of these calls hold the parameters with which the resource runs.
    let is_compared = matches!(call.task, Task::Start | Task::Promote | Task::MigrateFrom | Task::Monitor)
        && call.interval == Millis::ZERO;
    let metadata = is_compared.then(|| ocf_metadata(site, call)).flatten();
    let (name, parameters) = (&call.resource.name, &call.resource.parameters);
    for mistake in metadata.iter().filter(|_| call.task == Task::Start).flat_map(|own| own.mistakes(parameters)) {
        tracing::warn!("{name} {mistake}");
    }
    let restart_parameters = metadata.and_then(|metadata| metadata.restart_parameters(parameters));
    Ok(CallResult { restart_parameters, ..ocf_result(code, &output) })
}

/// Returns `None` if the agent does not describe itself.
pub fn ocf_metadata(site: &Site, call: &Call) -> Option<Arc<Metadata>> {
    metadata::cached(&ocf_path(&call.resource.agent), || {
        let call = Call { task: Task::from_name("meta-data"), timeout: METADATA_TIMEOUT, ..call.clone() };
        let (code, output) = run(ocf_command(site, &call).arg(call.task.as_str()), "", call.timeout).ok()?;
        Metadata::parse(&output.stdout).filter(|_| code == 0)
    })
}

fn ocf_root() -> PathBuf {
    std::env::var_os("OCF_ROOT").map_or(OCF_ROOT.into(), PathBuf::from)
}

fn provider(agent: &Agent) -> &str {
    agent.provider.as_deref().unwrap_or("heartbeat")
}

fn ocf_path(agent: &Agent) -> PathBuf {
    ocf_root().join("resource.d").join(provider(agent)).join(&agent.kind)
}

/// The agent with its environment. The caller adds the action.
pub fn ocf_command(site: &Site, call: &Call) -> Command {
    let (resource, agent) = (&call.resource, &call.resource.agent);
    let provider = provider(agent);
    let shipped = SHIPPED.iter().find(|(kind, _)| provider == "external" && *kind == agent.kind);
    let mut command = installed_or(site, &ocf_path(agent), shipped.map(|(_, script)| *script));
    let mut meta: BTreeMap<String, String> =
        resource.meta.iter().map(|(name, value)| (name.replace('-', "_"), value.clone())).collect();
    let own = [
        ("name", call.task.to_string()),
        ("timeout", call.timeout.0.to_string()),
        ("interval", call.interval.0.to_string()),
        ("on_node", site.node.clone()),
    ];
    meta.extend(own.map(|(name, value)| (name.into(), value)));
    meta.extend(call.on_fail.map(|policy| ("on_fail".into(), policy.to_string())));
    set_variables(&mut command, "OCF_RESKEY_", &resource.parameters);
    set_variables(&mut command, "OCF_RESKEY_CRM_meta_", &meta);
    command.envs(resource.parameter("OCF_CHECK_LEVEL").map(|level| ("OCF_CHECK_LEVEL", level)));
    command.envs([
        ("OCF_RA_VERSION_MAJOR", "1"),
        ("OCF_RA_VERSION_MINOR", "1"),
        ("OCF_RESOURCE_INSTANCE", &resource.name),
        ("OCF_RESOURCE_PROVIDER", provider),
        ("OCF_RESOURCE_TYPE", &agent.kind),
        ("OCF_RESKEY_crm_feature_set", FEATURE_SET),
        ("OCF_EXIT_REASON_PREFIX", EXIT_REASON_PREFIX),
    ]);
    command.envs(Path::new(SHELL).exists().then_some(("SHELL", SHELL)));
    command
        .env("OCF_ROOT", ocf_root())
        .env("HA_RSCTMP", site.agent_state_dir())
        .env("HA_SBIN_DIR", site.dir.join("bin"));
    command
}

pub fn ocf_result(code: i32, output: &Output) -> CallResult {
    let stated = output.stderr.lines().rev().find_map(|line| line.strip_prefix(EXIT_REASON_PREFIX));
    let result = CallResult::of(ReturnCode(code));
    let logged = output.last_error().filter(|_| code != 0).map(|line| format!("{}: {line}", result.describe()));
    CallResult { reason: stated.map(String::from).or(logged), ..result }
}

fn init_script(call: &Call) -> PathBuf {
    Path::new("/etc/init.d").join(&call.resource.agent.kind)
}

pub fn lsb(site: &Site, call: &Call) -> Outcome {
    let action = match call.task {
        Task::Start | Task::Stop => call.task.as_str(),
        Task::Monitor => "status",
        _ => return Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
    };
    let (code, output) = run_logged(site.command(init_script(call)).arg(action), call)?;
    Ok(match (&call.task, code) {
        (_, 0) | (Task::Stop, 7) => CallResult::OK,
        // Dead with a pid file, dead with a lock file, and stopped.
        (Task::Monitor, 1..=3) => CallResult::NOT_RUNNING,
        (Task::Start | Task::Stop, 2..=7) => CallResult::failure(ReturnCode(code), output.describe()),
        _ => CallResult::error(output.describe()),
    })
}
