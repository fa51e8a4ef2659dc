//! Modification times in the future.
//!
//! A write only raises a file's times, so it would leave such a file's attributes as they are. NFS clients would then go on using
//! their cached content. The mount therefore sets the time to the present before it changes the file.

use crate::system::{FileSystem, Shell};
use types::InodeId;

/// A smaller lead, in nanoseconds, is the usual difference between the hosts' clocks.
const LEAD_MAX: i64 = 1_000_000_000;

/// The modification time of an open file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mtime {
    /// The latest one that this mount has seen, for use while it has no lease.
    pub known: i64,
    /// The one that the last reset has left. It is still in the future if the leader's clock is ahead of this host's.
    after_reset: Option<i64>,
}

impl FileSystem {
    /// Returns true if a change of an open file has to reset its time first. Writes do not wait for a leader because of that.
    pub(crate) fn has_future_mtime(&self, ino: InodeId, sh: &impl Shell) -> bool {
        self.open.get(&ino).is_some_and(|file| {
            let mtime = current(ino, &file.mtime, sh);
            mtime > sh.wall_time().saturating_add(LEAD_MAX)
                && file.mtime.after_reset != Some(mtime)
                && sh.is_connected()
        })
    }

    pub(crate) fn note_mtime_reset(&mut self, ino: InodeId, sh: &impl Shell) {
        if let Some(file) = self.open.get_mut(&ino) {
            file.mtime.after_reset = Some(current(ino, &file.mtime, sh));
        }
    }
}

fn current(ino: InodeId, mtime: &Mtime, sh: &impl Shell) -> i64 {
    sh.view(ino).map_or(mtime.known, |view| view.mtime)
}
