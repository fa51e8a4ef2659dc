//! Finds the snapshots of directories that interrupted backups have left. Unlike that of a volume, such a snapshot is of no use to
//! the next backup.

use crate::context::Context;
use crate::volumes::backups::unused_base;
use types::{InodeId, Nanos};
use wire::file_snapshots::Change;

const INTERVAL: Nanos = Nanos::from_secs(1);
/// The most directories that are examined at a time.
const DIRECTORIES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Abandoned {
    next_sweep: Nanos,
    /// The number of marked directories that this round has examined.
    position: usize,
}

impl Abandoned {
    /// Returns the deletions that are due. `is_busy` says whether a directory has a change on its way.
    pub fn sweep(&mut self, cx: &Context, is_busy: impl Fn(InodeId) -> bool) -> Vec<Change> {
        if cx.now < self.next_sweep {
            return Vec::new();
        }
        self.next_sweep = cx.now + INTERVAL;
        let directories = Vec::from_iter(cx.state.marked_directories().skip(self.position).take(DIRECTORIES_MAX));
        self.position = if directories.len() < DIRECTORIES_MAX { 0 } else { self.position + DIRECTORIES_MAX };
        let idle = directories.into_iter().filter(|ino| !is_busy(*ino));
        idle.filter_map(|ino| unused_base(&cx.state, ino)).map(Change::Delete).collect()
    }
}
