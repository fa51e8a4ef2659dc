//! Resources: primitives, groups and clones, with their agents and operations.

use super::keyword::keywords;
use super::{AttributeSet, Millis, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    Primitive(Primitive),
    Group(Group),
    Clone(CloneSet),
}

/// A service that one agent controls. A template has the same form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primitive {
    pub id: String,
    pub description: Option<String>,
    /// For a primitive with a template, a copy of the template's agent.
    pub agent: Agent,
    pub template: Option<String>,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
    pub utilization: Vec<AttributeSet>,
    pub operations: Vec<Operation>,
}

/// Primitives that run on one node, start in order and stop in reverse order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub id: String,
    pub description: Option<String>,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
    pub members: Vec<Primitive>,
}

/// A resource that runs in several instances. The meta attribute `promotable` gives the instances two roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneSet {
    pub id: String,
    pub description: Option<String>,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
    pub child: Cloned,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cloned {
    Primitive(Primitive),
    Group(Group),
}

impl Primitive {
    pub fn new(id: impl Into<String>, agent: Agent) -> Primitive {
        Primitive {
            id: id.into(),
            description: None,
            agent,
            template: None,
            meta: Vec::new(),
            parameters: Vec::new(),
            utilization: Vec::new(),
            operations: Vec::new(),
        }
    }
}

impl Resource {
    pub fn id(&self) -> &str {
        match self {
            Resource::Primitive(primitive) => &primitive.id,
            Resource::Group(group) => &group.id,
            Resource::Clone(clone) => &clone.id,
        }
    }

    pub fn meta(&self) -> &[AttributeSet] {
        match self {
            Resource::Primitive(primitive) => &primitive.meta,
            Resource::Group(group) => &group.meta,
            Resource::Clone(clone) => &clone.meta,
        }
    }

    pub fn meta_mut(&mut self) -> &mut Vec<AttributeSet> {
        match self {
            Resource::Primitive(primitive) => &mut primitive.meta,
            Resource::Group(group) => &mut group.meta,
            Resource::Clone(clone) => &mut clone.meta,
        }
    }

    pub fn primitives(&self) -> &[Primitive] {
        match self {
            Resource::Primitive(primitive) | Resource::Clone(CloneSet { child: Cloned::Primitive(primitive), .. }) => {
                std::slice::from_ref(primitive)
            }
            Resource::Group(group) | Resource::Clone(CloneSet { child: Cloned::Group(group), .. }) => &group.members,
        }
    }

    pub fn primitives_mut(&mut self) -> &mut [Primitive] {
        match self {
            Resource::Primitive(primitive) | Resource::Clone(CloneSet { child: Cloned::Primitive(primitive), .. }) => {
                std::slice::from_mut(primitive)
            }
            Resource::Group(group) | Resource::Clone(CloneSet { child: Cloned::Group(group), .. }) => {
                &mut group.members
            }
        }
    }

    /// The IDs of this resource and of all resources in it, outermost first.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        let (outer, inner) = match self {
            Resource::Primitive(_) => (None, None),
            Resource::Clone(CloneSet { id, child: Cloned::Group(group), .. }) => (Some(id), Some(&group.id)),
            Resource::Group(Group { id, .. }) | Resource::Clone(CloneSet { id, .. }) => (Some(id), None),
        };
        outer.into_iter().chain(inner).chain(self.primitives().iter().map(|p| &p.id)).map(String::as_str)
    }
}

/// The program that controls a primitive, such as `ocf:heartbeat:IPaddr2`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agent {
    pub class: AgentClass,
    /// Present only for the class `ocf`.
    pub provider: Option<String>,
    /// The XML attribute `type`.
    pub kind: String,
}

impl Agent {
    pub fn ocf(provider: &str, kind: &str) -> Agent {
        Agent { class: AgentClass::Ocf, provider: Some(provider.to_string()), kind: kind.to_string() }
    }
}

impl fmt::Display for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.provider {
            Some(provider) => write!(f, "{}:{provider}:{}", self.class, self.kind),
            None => write!(f, "{}:{}", self.class, self.kind),
        }
    }
}

keywords! {
    AgentClass {
        Ocf = "ocf",
        Lsb = "lsb",
        Systemd = "systemd",
        Service = "service",
        /// A fence device.
        Stonith = "stonith",
        Heartbeat = "heartbeat",
        Upstart = "upstart",
        Nagios = "nagios",
    }
}

keywords! {
    Role {
        Stopped = "Stopped",
        Started = "Started",
        Unpromoted = "Unpromoted" | "Slave",
        Promoted = "Promoted" | "Master",
    }
}

keywords! {
    /// The response to a failed operation.
    OnFail {
        Ignore = "ignore" | "nothing",
        Block = "block",
        Demote = "demote",
        Stop = "stop",
        Restart = "restart",
        Standby = "standby",
        Fence = "fence",
        RestartContainer = "restart-container",
    }
}

/// An action of a resource agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Task {
    Start,
    Stop,
    /// With an interval of zero, a probe.
    Monitor,
    Promote,
    Demote,
    MigrateTo,
    MigrateFrom,
    Notify,
    Reload,
    ReloadAgent,
    Other(String),
}

impl Task {
    pub fn from_name(name: &str) -> Task {
        match name {
            "start" => Task::Start,
            "stop" => Task::Stop,
            "monitor" => Task::Monitor,
            "promote" => Task::Promote,
            "demote" => Task::Demote,
            "migrate_to" => Task::MigrateTo,
            "migrate_from" => Task::MigrateFrom,
            "notify" => Task::Notify,
            "reload" => Task::Reload,
            "reload-agent" => Task::ReloadAgent,
            other => Task::Other(other.to_string()),
        }
    }

    pub fn as_str(&self) -> &str {
        match self {
            Task::Start => "start",
            Task::Stop => "stop",
            Task::Monitor => "monitor",
            Task::Promote => "promote",
            Task::Demote => "demote",
            Task::MigrateTo => "migrate_to",
            Task::MigrateFrom => "migrate_from",
            Task::Notify => "notify",
            Task::Reload => "reload",
            Task::ReloadAgent => "reload-agent",
            Task::Other(name) => name,
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The settings of one action. An absent field falls back to `meta`, and then to the operation defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub id: String,
    pub description: Option<String>,
    pub task: Task,
    /// Zero unless the operation recurs.
    pub interval: Millis,
    pub timeout: Option<Millis>,
    pub role: Option<Role>,
    pub on_fail: Option<OnFail>,
    pub enabled: Option<bool>,
    pub record_pending: Option<bool>,
    pub start_delay: Option<Millis>,
    pub interval_origin: Option<Timestamp>,
    pub meta: Vec<AttributeSet>,
    pub parameters: Vec<AttributeSet>,
}

impl Operation {
    pub fn new(id: impl Into<String>, task: Task, interval: Millis) -> Operation {
        Operation {
            id: id.into(),
            description: None,
            task,
            interval,
            timeout: None,
            role: None,
            on_fail: None,
            enabled: None,
            record_pending: None,
            start_delay: None,
            interval_origin: None,
            meta: Vec::new(),
            parameters: Vec::new(),
        }
    }
}
