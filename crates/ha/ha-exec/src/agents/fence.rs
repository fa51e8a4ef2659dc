//! Fence devices: fence agents, and the `external` plug-ins of Linux-HA.

use super::{Outcome, script};
use crate::Site;
use crate::command::{self, Output};
use ha::work::{Call, CallResult, Fence, Power, Resource};
use ha_policy::model::{ExecutionStatus, FenceAction, Millis, ReturnCode, Task};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const PLUGINS: &str = "/usr/lib/stonith/plugins";
/// The plug-in that is used unless a file of the same name is installed.
const SHIPPED: (&str, &str) = ("external/pvfs2-stonith-plugin", include_str!("../../scripts/pvfs2-stonith-plugin"));
/// The fence goes on in the cluster after this, and the controller asks again.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(600);

struct Device<'a> {
    site: &'a Site,
    resource: &'a Resource,
    timeout: Millis,
}

/// A device has nothing to start or stop. Its start and its monitor check that it answers.
pub fn manage(site: &Site, call: &Call) -> Outcome {
    match call.task {
        Task::Monitor if call.interval == Millis::ZERO => Ok(CallResult::NOT_RUNNING),
        Task::Start | Task::Monitor => {
            let (code, output) =
                Device { site, resource: &call.resource, timeout: call.timeout }.call("monitor", None)?;
            Ok(if code == 0 { CallResult::OK } else { CallResult::error(output.describe()) })
        }
        Task::Stop | Task::Notify => Ok(CallResult::OK),
        _ => Ok(CallResult::of(ReturnCode::UNIMPLEMENTED)),
    }
}

pub fn run(site: &Site, fence: &Fence) -> Result<(), String> {
    let (target, power, levels, timeout) = match fence {
        Fence::Storage { target } => {
            let until = command::deadline(STORAGE_TIMEOUT);
            return command::check(site.pstorage().args(["node", "fence", target]), until).map(drop);
        }
        Fence::Devices { target, power, levels, timeout } => (target, *power, levels, *timeout),
    };
    let mut reasons = Vec::new();
    for level in levels.iter().filter(|level| !level.is_empty()) {
        let devices: Vec<Device> = level.iter().map(|resource| Device { site, resource, timeout }).collect();
        let all = |action: &str| devices.iter().try_for_each(|device| device.switch(action, target));
        let result = devices.iter().try_for_each(|device| device.check_target(target)).and_then(|()| match power {
            // A host with two power supplies would survive two separate reboots.
            Power::Fence(FenceAction::Reboot) if devices.len() > 1 => all("off").map(|()| {
                let rebooting = devices.iter().filter(|device| action_for(device.resource, "reboot") != "off");
                for reason in rebooting.filter_map(|device| device.switch("on", target).err()) {
                    tracing::warn!("{target} is fenced, but stays off: {reason}");
                }
            }),
            _ => all(&power.to_string()),
        });
        match result {
            Ok(()) => return Ok(()),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(if reasons.is_empty() { "no fence device is configured for it".into() } else { reasons.join("; ") })
}

/// The device's name for an action. As in Pacemaker, its parameter `action` replaces both ways of fencing, unless it is
/// `reboot`, which many configurations state only because it is the agents' default.
fn action_for<'a>(device: &'a Resource, action: &'a str) -> &'a str {
    let general = device.parameter("action").filter(|own| *own != "reboot" && matches!(action, "reboot" | "off"));
    device.parameter(&format!("pcmk_{action}_action")).or(general).unwrap_or(action)
}

/// Parses `node1:1;node2:2,3`.
fn host_map(text: &str) -> BTreeMap<String, &str> {
    let pairs = text.split([';', ' ', '\t', '\n']).filter_map(|entry| entry.split_once([':', '=']));
    pairs.map(|(node, port)| (node.to_ascii_lowercase(), port)).collect()
}

fn lists(text: &str, name: &str) -> bool {
    text.split([',', ';', ' ', '\t', '\n']).any(|word| word.eq_ignore_ascii_case(name))
}

impl Device<'_> {
    fn is_plugin(&self) -> bool {
        self.resource.agent.kind.starts_with("external/")
    }

    fn mapped(&self, target: &str) -> Option<&str> {
        host_map(self.resource.parameter("pcmk_host_map")?).get(&target.to_ascii_lowercase()).copied()
    }

    /// A device that controls another host would switch that one off, and report success.
    fn check_target(&self, target: &str) -> Result<(), String> {
        let listed = self.resource.parameter("pcmk_host_list");
        let has_list = listed.or(self.resource.parameter("pcmk_host_map")).is_some();
        let method = self.resource.parameter("pcmk_host_check").or(has_list.then_some("static-list"));
        let call = |action, target| self.call(action, target).map_err(|failure| self.failure(failure.describe()));
        let knows_status = || call("status", Some(target)).map(|(code, _)| matches!(code, 0 | 2));
        let is_covered = match method {
            Some("none") => true,
            Some("static-list") => listed.is_some_and(|list| lists(list, target)) || self.mapped(target).is_some(),
            Some("status") if !self.is_plugin() => knows_status()?,
            _ => match call("list", None)? {
                (0, output) => {
                    lists(&output.stdout, target) || self.mapped(target).is_some_and(|port| lists(&output.stdout, port))
                }
                (_, output) if method.is_some() || self.is_plugin() => return Err(self.failure(output.describe())),
                _ => knows_status()?,
            },
        };
        if is_covered { Ok(()) } else { Err(self.failure(format!("it does not control {target}; set pcmk_host_map"))) }
    }

    fn switch(&self, action: &str, target: &str) -> Result<(), String> {
        match self.call(action, Some(target)) {
            Ok((0, _)) => Ok(()),
            Ok(_) if action == "reboot" && self.lacks_reboot() => self.switch("off", target),
            Ok((_, output)) => Err(self.failure(output.describe())),
            Err(failure) => Err(self.failure(failure.describe())),
        }
    }

    /// Devices that cut a host off from a SAN have no such action.
    fn lacks_reboot(&self) -> bool {
        let lists = |metadata: &str, action| metadata.contains(&format!("<action name=\"{action}\""));
        let metadata = (!self.is_plugin()).then(|| self.call("metadata", None).ok()).flatten();
        metadata.is_some_and(|(_, output)| lists(&output.stdout, "off") && !lists(&output.stdout, "reboot"))
    }

    fn failure(&self, reason: String) -> String {
        format!("{}: {reason}", self.resource.name)
    }

    fn call(&self, action: &str, target: Option<&str>) -> Result<(i32, Output), CallResult> {
        let (resource, kind) = (self.resource, self.resource.agent.kind.as_str());
        let timeout =
            resource.parameter(&format!("pcmk_{action}_timeout")).and_then(Millis::parse).unwrap_or(self.timeout);
        let action = action_for(resource, action);
        let port = target.map(|target| self.mapped(target).unwrap_or(target));
        let own = resource.parameters.iter().filter(|(name, _)| !name.starts_with("pcmk_") && *name != "action");
        if self.is_plugin() {
            let shipped = (kind == SHIPPED.0).then_some(SHIPPED.1);
            let mut command = script::installed_or(self.site, &Path::new(PLUGINS).join(kind), shipped);
            script::set_variables(&mut command, "", own);
            let verb = match action {
                "reboot" => "reset",
                "list" => "gethosts",
                "monitor" => "status",
                other => other,
            };
            return script::run(command.arg(verb).args(port), "", timeout);
        } else if !kind.starts_with("fence_") {
            let reason = format!("`{kind}` is neither a fence agent nor an external plug-in");
            return Err(CallResult::aborted(ExecutionStatus::NotInstalled, reason));
        }
        let argument = resource.parameter("pcmk_host_argument").unwrap_or("port");
        let has_port = ["port", "plug", argument].iter().any(|name| resource.parameter(name).is_some());
        let port = port.filter(|_| argument != "none" && !has_port).map(|port| (argument, port));
        let pairs = own.map(|(name, value)| (name.as_str(), value.as_str()));
        let pairs = pairs.chain(target.map(|target| ("nodename", target))).chain(port).chain([("action", action)]);
        let input: String = pairs.map(|(name, value)| format!("{name}={value}").replace('\n', " ") + "\n").collect();
        script::run(&mut self.site.command(kind), &input, timeout)
    }
}
