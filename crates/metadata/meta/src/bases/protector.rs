//! Compares the protection of each base with the layouts of its clones.
//!
//! The protector polls the state, and does not follow the commands. A requirement changes with layouts, clones,
//! snapshots and deletions anywhere below the base, and a state from below the feature level has no protection at all.

use crate::background::{Cursor, JobStatus};
use crate::budget::Budget;
use crate::context::Context;
use meta_state::{BaseChange, Protection, State};
use types::{InodeId, Layout, Nanos};
use wire::bases::Requirement;

/// The least time between two passes.
const PAUSE: Nanos = Nanos::from_secs(1);
/// The number of files and clones that one sweep examines, apart from the rest of its last base.
const BUDGET: usize = 1024;
/// The most changes of one sweep. Each may rewrite many chunk records.
const CHANGES_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Protector {
    /// The file that the running pass has examined last.
    cursor: Cursor<InodeId>,
    /// The log index at which the last pass began.
    began_at: u64,
}

/// Returns the files that read from a base at any depth, and are live or in a snapshot of a directory, with their layouts.
pub(super) fn clones_of(state: &State, ino: InodeId) -> Vec<(InodeId, Layout)> {
    let clones = state.readable_clones(ino).into_iter();
    clones.filter_map(|clone| Some((clone, state.inode(clone)?.layout))).collect()
}

pub(super) fn requirement_of(clones: &[(InodeId, Layout)]) -> Requirement {
    clones.iter().map(|(_, layout)| Requirement::of(layout)).fold(Requirement::default(), Requirement::union)
}

impl Protector {
    pub fn status(&self) -> JobStatus {
        JobStatus::new("protect-bases").with_cursor(&self.cursor)
    }

    pub fn sweep(&mut self, cx: &Context) -> Vec<BaseChange> {
        let state = &cx.state;
        if self.cursor.is_due(cx.now) && self.began_at != state.position().index {
            self.cursor.begin();
            self.began_at = state.position().index;
        }
        let Some(after) = self.cursor.position() else { return Vec::new() };
        let mut changes = Vec::new();
        let mut budget = Budget::new(BUDGET);
        for (ino, file) in state.file_snapshots().after(after) {
            if budget.is_spent() || changes.len() >= CHANGES_MAX {
                return changes;
            }
            self.cursor.advance(ino);
            budget.charge(1);
            if file.highest > 0 {
                let clones = clones_of(state, ino);
                budget.charge(clones.len());
                changes.extend(due_change(state, ino, &clones));
                changes.extend(state.must_be_uncharged(ino).then_some(BaseChange::Uncharge { ino }));
            }
        }
        self.cursor.finish();
        self.cursor.schedule(cx.now + PAUSE);
        changes
    }
}

fn due_change(state: &State, ino: InodeId, clones: &[(InodeId, Layout)]) -> Option<BaseChange> {
    let protection = match clones {
        [] => Protection::default(),
        _ => Protection { requirement: requirement_of(clones), newest_chunk: state.newest_cloned_chunk(ino) },
    };
    let must_decode = state.is_retained(ino) && protection.requirement.exceeds_encoding(&state.inode(ino)?.layout);
    (must_decode || protection != state.protection(ino)).then_some(BaseChange::Protect { ino, protection })
}
