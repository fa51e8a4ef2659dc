//! How far the restore that a chart's values declare has come. The storage pods and the CSI controller share this in a ConfigMap.

/// The phases, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RestorePhase {
    /// The storage pods have yet to decide whether they restore anything.
    Undecided,
    /// The storage pods restore the volumes, the directories and the records of their claims.
    Data,
    /// The CSI controller creates the PersistentVolumes.
    PersistentVolumes,
    Done,
}

impl RestorePhase {
    /// The entry of the ConfigMap.
    pub const ENTRY: &str = "phase";

    pub fn name(self) -> &'static str {
        match self {
            RestorePhase::Undecided => "undecided",
            RestorePhase::Data => "data",
            RestorePhase::PersistentVolumes => "persistent-volumes",
            RestorePhase::Done => "done",
        }
    }

    pub fn parse(entry: Option<&str>) -> RestorePhase {
        let all = [RestorePhase::Data, RestorePhase::PersistentVolumes, RestorePhase::Done];
        all.into_iter().find(|phase| Some(phase.name()) == entry).unwrap_or(RestorePhase::Undecided)
    }
}
