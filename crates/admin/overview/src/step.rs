//! What a warning asks the operator to do. The remedies take their commands from these steps, and the simulator carries them out.

use crate::advice::{as_arguments, quote};
use types::{CsId, MdsId};
use wire::jobs::Job;
use wire::settings::Setting;

/// NORM and MIN.
pub type Replicas = (u8, u8);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// The cluster ends the condition by itself.
    Wait,
    StartSite(String),
    StartHosts(Vec<String>),
    StartChunkServers(Vec<CsId>),
    StartMetadataServer(MdsId),
    /// Repairs the network between the servers.
    RepairPaths,
    /// Adds a host with a disk, in this site if one is named.
    AddHost {
        site: Option<String>,
    },
    /// Adds a host with a disk in a rack that has none.
    AddRack,
    /// Adds a disk on each of these hosts. If none is named, it adds one to the host with the least free space.
    AddDisks(Vec<String>),
    RemoveHost(String),
    RemoveDisk(CsId),
    ReplaceDisk(CsId),
    /// Removes servers that may have the only replicas of some chunks.
    GiveUp(Vec<CsId>),
    AcceptLoss,
    /// Clears the mark of a damaged file, after the operator has checked or restored it.
    ClearDamage(String),
    /// Likewise for a volume.
    ClearVolumeDamage(String),
    /// Sets the replicas of all files.
    SetAllReplicas(Replicas),
    /// Sets the replicas of the files that the warning is about.
    SetReplicas(Replicas),
    Configure(Vec<(&'static Setting, u64)>),
    ResumeJobs(Vec<Job>),
    EndMaintenance(Vec<CsId>),
}

impl Step {
    /// Returns the arguments of the `pstorage` command, if one command does it in every cluster.
    pub fn arguments(&self) -> Option<String> {
        Some(match self {
            Step::Wait
            | Step::StartSite(_)
            | Step::StartHosts(_)
            | Step::StartChunkServers(_)
            | Step::StartMetadataServer(_)
            | Step::AddHost { .. }
            | Step::RepairPaths
            | Step::AddRack => return None,
            Step::AddDisks(_) => "disk add PATH".into(),
            Step::RemoveHost(name) => format!("host remove {}", quote(name)),
            Step::RemoveDisk(cs) => format!("disk remove {cs}"),
            Step::ReplaceDisk(cs) => format!("disk replace {cs} PATH"),
            Step::GiveUp(servers) => format!("cs remove --force {}", as_arguments(servers)),
            Step::AcceptLoss => "metadata accept-loss --all".into(),
            Step::ClearDamage(path) => format!("metadata clear-damage {}", quote(path)),
            Step::ClearVolumeDamage(name) => format!("volume clear-damage {}", quote(name)),
            Step::SetAllReplicas((norm, min)) => format!("attr set -p -R / replicas={norm}:{min}"),
            Step::SetReplicas((norm, min)) => format!("attr set -p -R PATH replicas={norm}:{min}"),
            Step::Configure(values) => {
                let pairs = values.iter().map(|(setting, value)| format!("{}={}", setting.name, setting.show(*value)));
                format!("config set {}", Vec::from_iter(pairs).join(" "))
            }
            Step::ResumeJobs(jobs) => {
                format!("jobs resume {}", Vec::from_iter(jobs.iter().map(|job| job.name())).join(" "))
            }
            Step::EndMaintenance(servers) => format!("maintenance end {}", as_arguments(servers)),
        })
    }
}

/// A part of a remedy, with the step that it describes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Remedy {
    pub text: String,
    /// `None` if no [`Step`] describes it.
    pub step: Option<Step>,
}

impl Remedy {
    pub fn new(step: Step, text: impl Into<String>) -> Remedy {
        Remedy { text: text.into(), step: Some(step) }
    }

    /// Puts `words` before the text.
    pub fn after(self, words: &str) -> Remedy {
        Remedy { text: format!("{words} {}", self.text), ..self }
    }
}

impl From<String> for Remedy {
    fn from(text: String) -> Remedy {
        Remedy { text, step: None }
    }
}
