//! Incremental removal of unreachable inodes and their chunks, including the orphans of ended sessions. Also continues
//! the changes that affect many chunks, and the counts for quotas per user and group.

use crate::chunks::{self, Change};
use crate::kv::Kv;
use crate::namespace;
use crate::restores;
use crate::router::{State, chunk_target};
use crate::sessions;
use types::{InodeId, SessionId};
use wire::names::MetaOp;

/// Maximum number of chunks removed in the same command as their inode. [`crate::Command::Reap`] removes the rest.
pub const REMOVE_CHUNKS_MAX: usize = 64;
/// This many unfinished changes share the steps of one command.
const CHANGES_PER_REAP: usize = 8;
/// Counting an inode for quotas only reads it, so this many make one step.
const COUNTED_INODES_PER_STEP: usize = 16;

impl<K: Kv> State<K> {
    /// Returns true if [`crate::Command::Reap`] has work to do, apart from [`Self::pending_owner_counts`].
    pub fn is_reap_due(&self) -> bool {
        namespace::orphans(&self.kv, SessionId::NONE).next().is_some()
            || self.ended_session_with_orphans().is_some()
            || chunks::unfinished(&self.kv).next().is_some()
            || self.namespace.history.has_garbage()
    }

    /// Whether a file still has chunks that a truncation has cut off. No client may learn its chunk map meanwhile.
    pub fn is_truncating(&self, ino: InodeId) -> bool {
        chunks::is_truncating(&self.kv, ino)
    }

    /// Whether applying the operation would first remove all those chunks.
    pub fn awaits_truncation(&self, op: &MetaOp) -> bool {
        match op {
            MetaOp::ChangeSnapshots(change) => change.files().into_iter().any(|ino| self.is_truncating(ino)),
            _ => chunk_target(op).is_some_and(|(ino, _)| self.is_truncating(ino)),
        }
    }

    /// Returns the `min` for a file's lease holders, while a layout change has not reached all its chunks. It is never above that
    /// of a chunk, so a reader collects enough read leases.
    pub fn interim_min(&self, ino: InodeId) -> Option<u8> {
        chunks::lowest_min(&self.kv, ino)
    }

    /// Continues the changes that affect many chunks, by about `steps` chunks in all.
    fn continue_changes(&mut self, steps: usize, index: u64) {
        let changes = Vec::from_iter(chunks::unfinished(&self.kv).take(CHANGES_PER_REAP));
        let count = steps.div_ceil(changes.len().max(1));
        for change in changes {
            match change {
                Change::Truncation(ino) => self.chunks.continue_truncation(&mut self.kv, ino, count, index),
                Change::DroppedServer(cs) => chunks::remove_tombstones(&mut self.kv, cs, count),
                Change::Layout(ino) => {
                    // A file without an inode has no chunks either.
                    let layout = namespace::get(&self.kv, ino).map(|inode| inode.layout).unwrap_or_default();
                    self.chunks.continue_layout(&mut self.kv, ino, &layout, count);
                }
            }
        }
    }

    /// Returns a session that has ended but still has orphans.
    fn ended_session_with_orphans(&self) -> Option<SessionId> {
        namespace::sessions_with_orphans(&self.kv)
            .find(|s| sessions::get(&self.kv, *s).is_none_or(|s| s.block.is_some()))
    }

    /// Removes an unlinked inode that no session references, unless clones need it. Small files are removed at once, larger
    /// ones incrementally.
    pub(crate) fn discard(&mut self, ino: InodeId, index: u64, gone: &mut Vec<InodeId>) {
        gone.push(ino);
        self.locks.remove_file(&mut self.kv, ino);
        self.attachments.remove_file(&mut self.kv, ino);
        restores::forget(&mut self.kv, ino);
        self.snapshots.remove_file(&mut self.kv, ino).into_iter().for_each(|ino| self.free_inode(ino, index));
        if self.is_retained(ino) && self.is_kept_for_directory(ino) {
            self.namespace.set_aside(&mut self.kv, ino);
        } else if self.must_be_uncharged(ino) {
            self.namespace.uncharge(&mut self.kv, ino);
        }
    }

    /// Removes an inode that neither a session nor a clone needs.
    pub(crate) fn free_inode(&mut self, ino: InodeId, index: u64) {
        // These can have been added while it was retained for its clones.
        self.locks.remove_file(&mut self.kv, ino);
        self.attachments.remove_file(&mut self.kv, ino);
        restores::forget(&mut self.kv, ino);
        crate::file_snapshots::damage::forget(&mut self.kv, ino);
        crate::bases::forget(&mut self.kv, ino);
        if self.chunks.free_some(&mut self.kv, ino, 0, REMOVE_CHUNKS_MAX, index) < REMOVE_CHUNKS_MAX {
            self.namespace.remove(&mut self.kv, ino);
        } else {
            self.namespace.begin_removal(&mut self.kv, ino);
        }
    }

    /// Removes at most `steps` rows and chunks, and changes as many. Returns the inodes that became unreachable.
    pub(crate) fn reap(&mut self, steps: u32, index: u64) -> Vec<InodeId> {
        let mut gone = Vec::new();
        let mut left = steps as usize;
        self.continue_changes(left, index);
        self.namespace.count_owners(&mut self.kv, left.saturating_mul(COUNTED_INODES_PER_STEP));
        while left > 0 {
            let dying = namespace::orphans(&self.kv, SessionId::NONE).next();
            let used = match dying {
                Some(ino) => self.remove_some(ino, left, index),
                None => match self.ended_session_with_orphans() {
                    Some(session) => self.release_one_orphan(session, index, &mut gone),
                    None => break,
                },
            };
            left = left.saturating_sub(used);
        }
        self.collect_versions(left, index);
        gone
    }

    /// Continues removing an inode and returns the number of steps used.
    fn remove_some(&mut self, ino: InodeId, most: usize, index: u64) -> usize {
        let freed = self.chunks.free_some(&mut self.kv, ino, 0, most, index);
        if freed < most {
            self.namespace.end_removal(&mut self.kv, ino);
        }
        freed + 1
    }

    /// Releases one orphan of an ended session and returns the number of steps used.
    fn release_one_orphan(&mut self, session: SessionId, index: u64, gone: &mut Vec<InodeId>) -> usize {
        let Some(ino) = namespace::orphans(&self.kv, session).next() else { return 1 };
        if self.namespace.release_orphan(&mut self.kv, session, ino) {
            self.discard(ino, index, gone);
            return 1 + REMOVE_CHUNKS_MAX;
        }
        1
    }
}
