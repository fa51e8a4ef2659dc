//! The remedies for a cluster that runs in Kubernetes, where nodes join by themselves and the chart's values name the disks.

use crate::{Step, Verdict, Warning};
use warning_codes::WarningCode;

const SEE_PODS: &str = "`kubectl get pods -A -o wide -l app.kubernetes.io/component=storage` shows the storage pods, whose logs say \
                        what they wait for";
const ADD_NODE: &str = "add a node that `storage.nodeSelector` admits, which joins by itself";
const NAME_DISK: &str = "name a further disk in `storage.disks` or `storage.nodeDisks`, and run `helm upgrade`";
const LOST_QUORUM: &str = "only if those nodes are lost for good: follow \"Working on stopped servers\" in the guide \"Storage \
                           inside Kubernetes\". If their pods are only missing, undo the last change of the chart's values";
const AUTH_FAILED: &str = "authentication fails between this pod and the metadata servers: compare the nodes' clocks. If they \
                           agree, the node whose key is outdated joins again by itself";

/// Where the reader of a remedy runs commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Platform {
    Host,
    /// A pod of the chart `pstorage`.
    Pod,
}

impl Platform {
    /// Reads the environment, so only a command or a server calls this, and passes the result on.
    pub fn of_this_process() -> Platform {
        if std::env::var_os("PSTORAGE_HELM_RELEASE").is_some() { Platform::Pod } else { Platform::Host }
    }
}

/// Returns `None` for a step that is the same as on a host.
fn describe(step: &Step) -> Option<String> {
    Some(match step {
        Step::StartSite(_) | Step::StartHosts(_) | Step::StartChunkServers(_) | Step::StartMetadataServer(_) => {
            format!("Start the node if it is down. {SEE_PODS}")
        }
        Step::AddHost { site: None } | Step::AddRack => format!("Bring back any node that is down, or {ADD_NODE}"),
        Step::AddHost { site: Some(zone) } => format!("In zone {}, {ADD_NODE}", terminal::escape::text(zone)),
        Step::AddDisks(nodes) if nodes.is_empty() => format!("Free space, or {NAME_DISK}"),
        Step::AddDisks(nodes) => {
            format!("Free space, or for {} {NAME_DISK}", terminal::escape::text(&nodes.join(", ")))
        }
        Step::ReplaceDisk(id) => format!("To replace the disk, {NAME_DISK}. Then run `pstorage disk remove {id}`"),
        Step::Wait
        | Step::RepairPaths
        | Step::RemoveHost(_)
        | Step::RemoveDisk(_)
        | Step::GiveUp(_)
        | Step::AcceptLoss
        | Step::ClearDamage(_)
        | Step::ClearVolumeDamage(_)
        | Step::SetAllReplicas(_)
        | Step::SetReplicas(_)
        | Step::Configure(_)
        | Step::ResumeJobs(_)
        | Step::EndMaintenance(_) => return None,
    })
}

fn reword(warning: &mut Warning) {
    // The warnings about an outage have their remedy in the finding.
    let is_outage = warning.remedy().is_none();
    match warning.code {
        WarningCode::LostQuorum => warning.reword_finding(LOST_QUORUM),
        WarningCode::AuthFailed => warning.reword_finding(AUTH_FAILED),
        WarningCode::NoQuorum | WarningCode::MdsUnreachable if is_outage => warning
            .reword_finding(&format!("metadata servers are not responding: start the nodes that are down. {SEE_PODS}")),
        _ => {}
    }
    warning.reword_steps(describe);
}

impl Verdict {
    /// Replaces the remedies that do not work on this platform.
    pub fn on(mut self, platform: Platform) -> Verdict {
        if platform == Platform::Pod {
            self.warnings.iter_mut().for_each(reword);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::Remedy;

    #[test]
    fn an_outage_has_the_remedies_of_its_platform() {
        let addresses = ["10.0.0.1:2510".parse().unwrap()];
        let down = session::quorum::NoQuorum::all_down("c", &addresses);
        let text = |platform| Verdict::of_outage(&down).on(platform).lines().join("\n");
        assert!(text(Platform::Host).contains("pstorage service"));
        assert!(text(Platform::Pod).contains("kubectl get pods") && !text(Platform::Pod).contains("pstorage service"));
    }

    #[test]
    fn a_pod_is_not_told_to_run_the_commands_of_a_host() {
        let in_pod = |if_lost| {
            let start = Remedy::new(Step::StartHosts(vec!["a".into()]), "Run `pstorage service host start`");
            let mut warning = Warning::new(WarningCode::HostDown, "a is down").with_remedy(start).if_lost(if_lost);
            reword(&mut warning);
            warning.message()
        };
        let message = in_pod(Remedy::new(Step::AddHost { site: None }, "Run `pstorage token create`"));
        assert!(message.starts_with("a is down. Start the node") && message.contains("add a node"), "{message}");
        assert!(!message.contains("`pstorage "), "{message}");
        let removal = "If it is lost, run `pstorage host remove a`";
        assert!(in_pod(Remedy::new(Step::RemoveHost("a".into()), removal)).ends_with(removal));
    }
}
