//! Finds the files that a restore has brought back although they were deleted and pruned after the backup.

use meta_state::{SalvageStep, State};
use std::collections::BTreeSet;
use types::InodeId;
use wire::admin::{FileProblem, ReplicaSummary};
use wire::bases::{PRUNED_TRUNCATE_GEN, PruneMark};

/// Whether a restore has found that the file's current content was pruned.
pub(crate) fn has_lost_content(state: &State, ino: InodeId) -> bool {
    state.inode(ino).is_some_and(|inode| inode.attr.truncate_gen == PRUNED_TRUNCATE_GEN)
}

/// Takes the marks out of a page of a survey, in which they would pass for the sizes of later writes. Returns the steps that
/// report their files. The chunks are not marked as lost, because the clones still read from them.
pub(super) fn take_marks(state: &State, replicas: &mut [ReplicaSummary]) -> Vec<SalvageStep> {
    let mut files = BTreeSet::new();
    for replica in replicas.iter_mut().filter(|replica| PruneMark::of(replica.file_end).is_some()) {
        replica.file_end = 0;
        files.insert(replica.file);
    }
    let is_restoring = state.restore().is_some_and(|restore| !restore.is_finished);
    // Pruning takes nothing from a file that is deleted in the backup too.
    files.retain(|ino| is_restoring && state.inode(*ino).is_some_and(|inode| inode.attr.nlink > 0));
    let steps = |ino| {
        let refuse_leases = SalvageStep::RaiseTruncateGen { ino, truncate_gen: PRUNED_TRUNCATE_GEN };
        [SalvageStep::Report { ino, problem: FileProblem::Lost }, refuse_leases]
    };
    files.into_iter().filter(|ino| !has_lost_content(state, *ino)).flat_map(steps).collect()
}
