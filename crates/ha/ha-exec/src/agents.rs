//! Finds the agent for a call. Each call blocks its thread, and returns within its timeout.

mod address;
mod alert;
mod announce;
mod duplicates;
mod fence;
mod filesystem;
mod health;
mod machine;
mod messages;
mod metadata;
pub(crate) mod mounts;
mod owners;
mod process;
mod rtnetlink;
mod script;
mod share;
mod stalls;
mod systemd;
pub mod validation;

use crate::Site;
use crate::command::wait_readable;
use address::Addresses;
use filesystem::Filesystems;
use ha::builtin::Builtin;
use ha::work::{Alert, Call, CallResult, Fence};
use ha_policy::model::{AgentClass, ExecutionStatus, Millis, ReturnCode, Task};
use machine::Machines;
use owners::Owners;
use process::Processes;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::Nanos;
use wire::coordination::local::Lease;

/// Asks for the monitors of the named resource to run now.
pub type OnChange = Arc<dyn Fn(&str) + Send + Sync>;

/// The error is the result of a call that could not get far.
type Outcome = Result<CallResult, CallResult>;

pub struct Agents {
    site: Site,
    processes: Processes,
    addresses: Addresses,
    filesystems: Filesystems,
    machines: Machines,
    owners: Owners,
}

fn duration(time: Millis) -> Duration {
    Duration::from_millis(time.0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Asks for the resource's monitors when the process exits.
fn watch_exit(thread: &str, process: OwnedFd, resource: &str, on_change: &OnChange) {
    let (resource, on_change) = (resource.to_owned(), on_change.clone());
    let watch = move || wait_readable(process, Duration::MAX).then(|| on_change(&resource));
    let _ = std::thread::Builder::new().name(thread.into()).spawn(watch);
}

fn misconfigured(reason: impl Into<String>) -> CallResult {
    CallResult::failure(ReturnCode::NOT_CONFIGURED, reason)
}

fn required<'a>(call: &'a Call, name: &str) -> Result<&'a str, CallResult> {
    call.resource.parameter(name).ok_or_else(|| misconfigured(format!("the parameter `{name}` is missing")))
}

impl Agents {
    pub fn new(site: Site, on_change: OnChange) -> Agents {
        Agents {
            site,
            processes: Processes::new(on_change.clone()),
            addresses: Addresses::new(on_change.clone()),
            filesystems: Filesystems::new(on_change.clone()),
            machines: Machines::new(on_change),
            owners: Owners::new(false),
        }
    }

    /// Agents that only stop what another process has started.
    pub fn for_teardown(site: Site) -> Agents {
        Agents { owners: Owners::new(true), ..Agents::new(site, Arc::new(|_: &str| ())) }
    }

    /// Must be called several times per second.
    pub fn follow_lease(&self, lease: Lease) {
        self.addresses.renew(lease);
    }

    /// Sets the time by which the processes of services must have ended if this process exits.
    pub fn set_deadline(&self, deadline: Nanos) {
        self.processes.set_deadline(deadline);
    }

    pub fn call(&self, call: &Call) -> CallResult {
        let result = self.call_once(call);
        // A process cannot be killed while it waits for a volume, as on a full cluster. That is no reason to fence the node.
        let is_stuck =
            call.task == Task::Stop && result.status == ExecutionStatus::Timeout && !call.is_left_after_failure();
        if is_stuck && self.filesystems.detach_volumes_of(&self.site, &call.resource.service) {
            self.call_once(call)
        } else {
            result
        }
    }

    fn call_once(&self, call: &Call) -> CallResult {
        let site = &self.site;
        let outcome = match (Builtin::of(&call.resource.agent), call.resource.agent.class) {
            (Some(builtin), _) => self.call_builtin(builtin, call),
            (None, AgentClass::Ocf) => script::ocf(site, call),
            (None, AgentClass::Lsb) => script::lsb(site, call),
            (None, AgentClass::Systemd) => systemd::call(site, call),
            (None, AgentClass::Service) if systemd::is_running() => systemd::call(site, call),
            (None, AgentClass::Service) => script::lsb(site, call),
            (None, AgentClass::Stonith) => fence::manage(site, call),
            (None, class @ (AgentClass::Heartbeat | AgentClass::Upstart | AgentClass::Nagios)) => {
                Err(CallResult::aborted(
                    ExecutionStatus::NotInstalled,
                    format!("agents of class {class} are not supported"),
                ))
            }
        };
        outcome.unwrap_or_else(|failure| failure)
    }

    /// Ends a resource at once whose processes do not descend from the manager. Its stop must follow.
    pub fn kill(&self, call: &Call) {
        match (Builtin::of(&call.resource.agent), call.resource.agent.class) {
            (Some(Builtin::VirtualMachine), _) => machine::kill(&self.site, call),
            (None, AgentClass::Systemd | AgentClass::Service) if systemd::is_running() => {
                systemd::kill(&self.site, call)
            }
            _ => {}
        }
    }

    fn call_builtin(&self, builtin: Builtin, call: &Call) -> Outcome {
        let outcome = match (&call.task, builtin) {
            (Task::Monitor, _) if self.site.is_simulated && !call.is_held => Ok(CallResult::NOT_RUNNING),
            (_, Builtin::VirtualMachine) => self.machines.call(&self.site, &self.processes, &self.owners, call),
            (Task::Notify, _) => Ok(CallResult::OK),
            (Task::Start | Task::Stop | Task::Monitor, Builtin::Address) => self.addresses.call(call),
            (Task::Start | Task::Stop | Task::Monitor, Builtin::Filesystem) => {
                self.filesystems.call(&self.site, &self.owners, call)
            }
            (Task::Start | Task::Stop | Task::Monitor, Builtin::Process | Builtin::IscsiPortal) => {
                health::verify(&self.site, call, |call| self.processes.call(&self.site, builtin, call))
            }
            (Task::Start | Task::Stop | Task::Monitor, Builtin::Share) => {
                share::call(&self.site, &self.processes, call)
            }
            _ => Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
        };
        // Nothing was started with invalid parameters. The start will report them.
        match (&call.task, outcome) {
            (Task::Stop, Err(failure)) if failure.code == ReturnCode::NOT_CONFIGURED => Ok(CallResult::OK),
            (Task::Monitor, Err(failure)) if failure.code == ReturnCode::NOT_CONFIGURED => Ok(CallResult::NOT_RUNNING),
            (_, outcome) => outcome,
        }
    }

    pub fn fence(&self, fence: &Fence) -> CallResult {
        fence::run(&self.site, fence).map_or_else(CallResult::error, |()| CallResult::OK)
    }

    pub fn alert(&self, alert: &Alert) {
        if let Err(reason) = alert::call(&self.site, alert) {
            tracing::warn!("the alert agent `{}` failed: {reason}", alert.path);
        }
    }
}
