//! Incremental removal of unreachable inodes and their chunks, including the orphans of ended sessions.

use crate::kv::Kv;
use crate::namespace;
use crate::router::State;
use crate::sessions;
use types::{InodeId, SessionId};

/// Maximum number of chunks removed in the same command as their inode. [`crate::Command::Reap`] removes the rest.
pub const REMOVE_CHUNKS: usize = 64;

impl<K: Kv> State<K> {
    /// Returns true if [`crate::Command::Reap`] has work to do.
    pub fn reap_due(&self) -> bool {
        namespace::orphans(&self.kv, SessionId::NONE).next().is_some() || self.dead_keeper().is_some()
    }

    /// Returns a session that has ended but still has orphans.
    fn dead_keeper(&self) -> Option<SessionId> {
        namespace::keepers(&self.kv).find(|s| sessions::get(&self.kv, *s).is_none_or(|s| s.block.is_some()))
    }

    /// Removes an unlinked inode that no session references. Small files are removed at once, larger ones
    /// incrementally.
    pub(crate) fn discard(&mut self, ino: InodeId, index: u64, gone: &mut Vec<InodeId>) {
        gone.push(ino);
        self.locks.file_gone(&mut self.kv, ino);
        if self.chunks.free_some(&mut self.kv, ino, 0, REMOVE_CHUNKS, index) < REMOVE_CHUNKS {
            self.names.remove(&mut self.kv, ino);
        } else {
            self.names.begin_removal(&mut self.kv, ino);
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
                None => match self.dead_keeper() {
                    Some(session) => self.leave_one(session, index, &mut gone),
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
            self.names.end_removal(&mut self.kv, ino);
        }
        freed + 1
    }

    /// Releases one orphan of an ended session and returns the number of steps used.
    fn leave_one(&mut self, session: SessionId, index: u64, gone: &mut Vec<InodeId>) -> usize {
        let Some(ino) = namespace::orphans(&self.kv, session).next() else { return 1 };
        if self.names.forget_orphan(&mut self.kv, session, ino) {
            self.discard(ino, index, gone);
            return 1 + REMOVE_CHUNKS;
        }
        1
    }
}
