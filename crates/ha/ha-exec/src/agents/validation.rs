//! Asks an OCF agent on this host whether a resource's parameters are valid.

use super::script;
use crate::Site;
use ha::builtin::Builtin;
use ha::work::{Call, CallResult, Resource};
use ha_policy::Definition;
use ha_policy::model::{AgentClass, Task};

/// How much `validate-all` checks. The values are those of `OCF_CHECK_LEVEL`.
#[derive(Clone, Copy)]
pub enum Depth {
    Parameters = 0,
    /// Also the programs, files and users that the resource needs on this host.
    Host = 10,
}

pub struct Validation {
    /// Parameters that contradict the agent's metadata. Each is the rest of a sentence that begins with the resource's name.
    pub mistakes: Vec<String>,
    /// The result of `validate-all`.
    pub result: CallResult,
}

pub fn task() -> Task {
    Task::from_name("validate-all")
}

/// `definition` is that of the [`task`]. Returns `None` for built-in agents and other classes, which have no such action.
pub fn run(site: &Site, name: &str, definition: Definition, depth: Depth) -> Option<Validation> {
    let Definition { agent, service, parameters, meta, timeout, .. } = definition;
    if agent.class != AgentClass::Ocf || Builtin::of(&agent).is_some() {
        return None;
    }
    let (name, stop_timeout) = (name.into(), timeout);
    let resource = Resource { name, service, position: 0, agent, parameters, meta, stop_timeout, stop_on_fail: None };
    let call = Call::once(task(), resource);
    let mistakes = script::ocf_metadata(site, &call).map(|metadata| metadata.mistakes(&call.resource.parameters));
    let mut command = script::ocf_command(site, &call);
    command.env("OCF_CHECK_LEVEL", (depth as u8).to_string()).arg(call.task.as_str());
    let result = script::run(&mut command, "", timeout).map(|(code, output)| script::ocf_result(code, &output));
    Some(Validation { mistakes: mistakes.unwrap_or_default(), result: result.unwrap_or_else(|failure| failure) })
}
