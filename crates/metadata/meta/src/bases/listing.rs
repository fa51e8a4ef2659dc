//! Lists the retained files, and the live bases that are less redundant by themselves than their clones.

use super::protector::{clones_of, requirement_of};
use super::pruner::Pruner;
use meta_state::{Removal, State};
use types::{InodeId, Layout};
use wire::bases::{BaseSummary, LISTED_CLONES_MAX};
use wire::file_snapshots::SnapshotId;
use wire::volume::VolumeMsg;

/// The number of files, clones and snapshots that one page examines, apart from the rest of its last base.
const PAGE_BUDGET: usize = 4096;
/// The number of directory entries that one page examines to find paths.
const PATH_BUDGET: usize = 50_000;

pub(super) fn page(state: &State, pruner: &Pruner, after: InodeId) -> VolumeMsg {
    let (mut bases, mut examined, mut path_budget) = (Vec::new(), 0, PATH_BUDGET);
    for (ino, _) in state.file_snapshots().after(after) {
        let clones = clones_of(state, ino);
        examined += 1 + clones.len();
        if let Some(base) = summarize(state, pruner, ino, clones, &mut path_budget) {
            examined += base.snapshots.len();
            bases.push(base);
        }
        if examined >= PAGE_BUDGET || path_budget == 0 {
            return VolumeMsg::Bases { bases, next: Some(ino) };
        }
    }
    VolumeMsg::Bases { bases, next: None }
}

fn summarize(
    state: &State,
    pruner: &Pruner,
    ino: InodeId,
    mut clones: Vec<(InodeId, Layout)>,
    path_budget: &mut usize,
) -> Option<BaseSummary> {
    let (is_retained, required) = (state.is_retained(ino), requirement_of(&clones));
    // Without clones, a file that was set aside remains only for the snapshots of a directory.
    let inode = (is_retained && !state.is_set_aside(ino) || !clones.is_empty()).then(|| state.inode(ino))??;
    (is_retained || required.raise(inode.layout) != inode.layout || required.exceeds_encoding(&inode.layout))
        .then_some(())?;
    let removal = state.removal(ino);
    let path = match &removal {
        // Without its directory, the file has only its name.
        Some(Removal { directory, name, .. }) => Some(match state.path_of(*directory, path_budget) {
            Some(directory) => [&directory[..], b"/", name].concat(),
            None => name.clone(),
        }),
        None if is_retained => None,
        None => state.path_of(ino, path_budget),
    };
    let has_clones = |id| state.file_snapshots().has_clones(SnapshotId { ino, id });
    let (clone_count, progress) = (clones.len() as u64, pruner.progress(state, ino));
    clones.truncate(LISTED_CLONES_MAX);
    Some(BaseSummary {
        ino,
        is_retained,
        path: path.map(|path| String::from_utf8_lossy(&path).into_owned()),
        deleted: removal.map(|removal| removal.time),
        size: inode.attr.size,
        layout: inode.layout,
        required,
        applied: state.protection(ino).requirement,
        snapshots: state
            .snapshots_of(ino)
            .filter(|snapshot| has_clones(snapshot.id))
            .map(|snapshot| snapshot.name)
            .collect(),
        clones,
        clone_count,
        used: progress.used,
        is_pruning: is_retained && !progress.is_complete,
    })
}
