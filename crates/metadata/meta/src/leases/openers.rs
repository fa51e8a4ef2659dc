//! Sessions that returned a lease only because it was recalled. An application there may still have the file open, so
//! the file must survive the removal of its last link.

use std::collections::BTreeSet;
use types::{InodeId, SessionId};

/// Maximum number of entries. Beyond it, those with the lowest inode ids are evicted.
const ENTRIES_MAX: usize = 1 << 20;

/// The possible openers, indexed by file and, for cleanup, by session.
#[derive(Default)]
pub(super) struct Openers {
    files: BTreeSet<(InodeId, SessionId)>,
    sessions: BTreeSet<(SessionId, InodeId)>,
}

impl Openers {
    /// Records that the session's lease on the file was recalled or revoked.
    pub fn insert(&mut self, ino: InodeId, session: SessionId) {
        self.files.insert((ino, session));
        self.sessions.insert((session, ino));
        if self.files.len() > ENTRIES_MAX
            && let Some((ino, session)) = self.files.pop_first()
        {
            self.sessions.remove(&(session, ino));
        }
    }
    /// Records that the session returned its lease voluntarily.
    pub fn remove(&mut self, ino: InodeId, session: SessionId) {
        self.files.remove(&(ino, session));
        self.sessions.remove(&(session, ino));
    }
    /// Removes at most `count` entries of a session that has ended, and returns their number.
    pub fn remove_session(&mut self, session: SessionId, count: usize) -> usize {
        let all = self.sessions.range((session, InodeId(0))..=(session, InodeId(u64::MAX)));
        let files = Vec::from_iter(all.map(|(_, ino)| *ino).take(count));
        files.iter().for_each(|ino| self.remove(*ino, session));
        files.len()
    }
    /// Removes all entries of a file that lost its last link. The orphan table tracks its openers from now on.
    pub fn remove_file(&mut self, ino: InodeId) {
        let sessions: Vec<SessionId> = self.of(ino).collect();
        sessions.into_iter().for_each(|s| self.remove(ino, s));
    }
    /// Returns the sessions that may have the file open.
    pub fn of(&self, ino: InodeId) -> impl Iterator<Item = SessionId> {
        self.files.range((ino, SessionId(0))..=(ino, SessionId(u64::MAX))).map(|(_, s)| *s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_indexes_stay_consistent() {
        let mut o = Openers::default();
        for (i, s) in [(1, 1), (1, 2), (2, 1), (3, 3)] {
            o.insert(InodeId(i), SessionId(s));
        }
        assert_eq!(o.of(InodeId(1)).collect::<Vec<_>>(), [SessionId(1), SessionId(2)]);
        o.remove(InodeId(1), SessionId(2));
        assert_eq!(o.remove_session(SessionId(1), 3), 2);
        assert_eq!(o.of(InodeId(1)).count() + o.of(InodeId(2)).count(), 0);
        o.remove_file(InodeId(3));
        assert!(o.files.is_empty() && o.sessions.is_empty());
    }
}
