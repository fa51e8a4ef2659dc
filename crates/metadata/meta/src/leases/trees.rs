//! What the snapshot of a directory needs to know and to change about the leases in its tree.

use super::Leases;
use crate::context::Context;
use crate::sessions::Sessions;
use host::node::Effects;
use types::{InodeId, LeaseEpoch, SessionId};

impl Leases {
    /// Stops or resumes the grants of write leases below a marked directory.
    pub fn set_tree_paused(&mut self, directory: InodeId, is_paused: bool) {
        if is_paused {
            self.paused_trees.insert(directory);
        } else if self.paused_trees.remove(&directory) {
            self.wake_all();
        }
    }

    pub fn is_in_paused_tree(&self, cx: &Context, ino: InodeId) -> bool {
        !self.paused_trees.is_empty()
            && cx.rules.trees_pause_writers
            && cx.state.marked_directories_of(ino).iter().any(|top| self.paused_trees.contains(top))
    }

    /// Returns all write leases.
    pub fn writers(&self) -> impl Iterator<Item = (InodeId, SessionId, LeaseEpoch)> {
        self.files.writers()
    }

    /// Returns the files that have waiters, recalls, revocations or suspects, and possibly others.
    pub fn active_files(&self) -> impl Iterator<Item = InodeId> {
        self.files.active().map(|(ino, _)| ino)
    }

    /// Recalls a file's write lease, also if a write proxy holds it for several writers.
    pub fn recall_from_writers(&mut self, cx: &Context, sessions: &Sessions, ino: InodeId, fx: &mut Effects) {
        self.end_share(cx, sessions, ino, fx);
        self.recall_writer(cx, sessions, ino, fx);
    }
}
