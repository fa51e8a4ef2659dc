//! Incremental removal of unreachable inodes and their chunks, including the orphans of ended sessions.

use crate::kv::Kv;
use crate::namespace;
use crate::restores;
use crate::router::State;
use crate::sessions;
use types::{InodeId, SessionId};

/// Maximum number of chunks removed in the same command as their inode. [`crate::Command::Reap`] removes the rest.
pub const REMOVE_CHUNKS_MAX: usize = 64;

impl<K: Kv> State<K> {
    /// Returns true if [`crate::Command::Reap`] has work to do.
    pub fn is_reap_due(&self) -> bool {
        namespace::orphans(&self.kv, SessionId::NONE).next().is_some() || self.ended_session_with_orphans().is_some()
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
    }

    /// Removes an inode that neither a session nor a clone needs.
    pub(crate) fn free_inode(&mut self, ino: InodeId, index: u64) {
        // These can have been added while it was retained for its clones.
        self.locks.remove_file(&mut self.kv, ino);
        self.attachments.remove_file(&mut self.kv, ino);
        restores::forget(&mut self.kv, ino);
        if self.chunks.free_some(&mut self.kv, ino, 0, REMOVE_CHUNKS_MAX, index) < REMOVE_CHUNKS_MAX {
            self.namespace.remove(&mut self.kv, ino);
        } else {
            self.namespace.begin_removal(&mut self.kv, ino);
        }
    }

    /// Removes at most `steps` rows and chunks. Returns the inodes that became unreachable.
    pub(crate) fn reap(&mut self, steps: u32, index: u64) -> Vec<InodeId> {
        let mut gone = Vec::new();
        let mut left = steps as usize;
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
