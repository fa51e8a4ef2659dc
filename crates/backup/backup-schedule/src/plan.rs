//! Chooses what a run backs up. The target's own list of backups shows what an interrupted run has finished.

/// A volume, a directory or the metadata, that a schedule selects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub name: String,
    /// The time of the newest backup that this schedule has made of it.
    pub newest: Option<u64>,
    /// Its backup has failed in the last run.
    pub has_failed: bool,
}

/// Returns the names that go into each backup, in the order of the work. The oldest go first, so that runs which are interrupted
/// again and again still reach all volumes. Those that have failed go last, because a failure can take long.
pub fn groups(mut candidates: Vec<Candidate>, cutoff: u64, is_together: bool) -> Vec<Vec<String>> {
    let is_due = |candidate: &Candidate| candidate.newest.is_none_or(|time| time < cutoff);
    if is_together && candidates.iter().any(is_due) {
        return vec![candidates.into_iter().map(|candidate| candidate.name).collect()];
    }
    candidates.retain(is_due);
    candidates.sort_by_key(|candidate| (candidate.has_failed, candidate.newest));
    candidates.into_iter().map(|candidate| vec![candidate.name]).collect()
}
