//! What a manager asks of its host, and the results that it expects.

use crate::documents::AttributeChange;
use ha_policy::model::{Agent, ExecutionStatus, FenceAction, Millis, OnFail, ReturnCode, Task};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wire::ha::Event;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct CallId(pub u64);

/// To be begun in order. Calls and fences run concurrently, and each needs a result.
#[derive(Clone, PartialEq, Debug)]
pub enum Work {
    /// The resource may be active from now on, and must be stopped if the manager ends. No later work may begin until
    /// that is stored. `has_run` means that it has been seen running.
    Hold {
        resource: Resource,
        has_run: bool,
    },
    /// The resource with this name is known to be stopped.
    Release(String),
    Call(CallId, Call),
    Fence(CallId, Fence),
    Alert(Alert),
    /// Another host has changed a transient attribute of this node. Later calls must see the new value.
    SetAttribute(AttributeChange),
}

/// A primitive or one of its instances, with all that its agent needs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resource {
    /// Ends in the instance number in a unique clone.
    pub name: String,
    /// The outermost group or clone, or the primitive itself.
    pub service: String,
    /// Its index in a group, which is the order of the starts.
    #[serde(default)]
    pub position: usize,
    pub agent: Agent,
    pub parameters: BTreeMap<String, String>,
    pub meta: BTreeMap<String, String>,
    pub stop_timeout: Millis,
    #[serde(default)]
    pub stop_on_fail: Option<OnFail>,
}

impl Resource {
    /// An empty parameter counts as absent.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    pub resource: Resource,
    pub task: Task,
    pub interval: Millis,
    pub timeout: Millis,
    pub on_fail: Option<OnFail>,
    pub is_managed: bool,
    pub is_held: bool,
}

impl Call {
    /// A call for a held resource that needs no configuration. It gets the timeout of a stop.
    pub fn once(task: Task, resource: Resource) -> Call {
        let (timeout, on_fail) = (resource.stop_timeout, resource.stop_on_fail.filter(|_| task == Task::Stop));
        Call { resource, task, interval: Millis::ZERO, timeout, on_fail, is_managed: true, is_held: true }
    }

    pub fn stop(resource: Resource) -> Call {
        Call::once(Task::Stop, resource)
    }

    /// Whether the operator wants nothing done about a failure of this call.
    pub fn is_left_after_failure(&self) -> bool {
        !self.is_managed || matches!(self.on_fail, Some(OnFail::Ignore | OnFail::Block))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallResult {
    pub code: ReturnCode,
    pub status: ExecutionStatus,
    pub reason: Option<String>,
    /// If the agent can reload, the parameters that it cannot change without a restart.
    pub restart_parameters: Option<Vec<String>>,
    /// A live migration has failed, and the resource is known to run on its source as before.
    pub has_stayed: bool,
}

impl CallResult {
    pub const OK: CallResult = CallResult::of(ReturnCode::OK);
    pub const NOT_RUNNING: CallResult = CallResult::of(ReturnCode::NOT_RUNNING);

    pub const fn of(code: ReturnCode) -> CallResult {
        CallResult { code, status: ExecutionStatus::Done, reason: None, restart_parameters: None, has_stayed: false }
    }

    pub fn failure(code: ReturnCode, reason: impl Into<String>) -> CallResult {
        CallResult { reason: Some(reason.into()), ..CallResult::of(code) }
    }

    pub fn error(reason: impl Into<String>) -> CallResult {
        CallResult::failure(ReturnCode::ERROR, reason)
    }

    /// The agent has given no result.
    pub fn aborted(status: ExecutionStatus, reason: impl Into<String>) -> CallResult {
        let code = if status == ExecutionStatus::NotInstalled { ReturnCode::NOT_INSTALLED } else { ReturnCode::ERROR };
        CallResult { status, ..CallResult::failure(code, reason) }
    }

    pub fn is(&self, code: ReturnCode) -> bool {
        (self.status, self.code) == (ExecutionStatus::Done, code)
    }

    /// The reason, or else the meaning of the code.
    pub fn describe(&self) -> String {
        let meaning = match self.code {
            ReturnCode::OK => "it is running",
            ReturnCode::ERROR => "error",
            ReturnCode::INVALID_PARAMETER => "invalid parameter",
            ReturnCode::UNIMPLEMENTED => "the agent does not have this action",
            ReturnCode::INSUFFICIENT_PRIVILEGE => "insufficient privileges",
            ReturnCode::NOT_INSTALLED => "not installed",
            ReturnCode::NOT_CONFIGURED => "not configured",
            ReturnCode::NOT_RUNNING => "it is not running",
            ReturnCode::RUNNING_PROMOTED => "it is promoted",
            ReturnCode::FAILED_PROMOTED => "it has failed while promoted",
            _ => "unknown exit code",
        };
        self.reason.clone().unwrap_or_else(|| format!("{meaning} (exit code {})", self.code.0))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Power {
    Fence(FenceAction),
    On,
}

impl std::fmt::Display for Power {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Power::Fence(action) => action.fmt(f),
            Power::On => f.pad("on"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fence {
    /// Fences the node as `pstorage node fence` does.
    Storage { target: String },
    /// Tries each level until all devices of one have succeeded. The timeout is for each call of a device.
    Devices { target: String, power: Power, levels: Vec<Vec<Resource>>, timeout: Millis },
}

/// One call of an alert agent. It has no result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alert {
    pub path: String,
    pub recipient: String,
    pub parameters: BTreeMap<String, String>,
    pub timeout: Millis,
    pub subject: AlertSubject,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AlertSubject {
    Event(Event),
    Node { name: String, is_member: bool },
}
