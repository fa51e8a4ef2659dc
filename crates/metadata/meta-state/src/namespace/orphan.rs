//! Inodes without links: orphans that sessions still have open, and inodes that are being removed.

use super::record::{DYING, Inode, Namespace, UNCHARGED, get};
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, ORPHAN, Row, prefix_end};
use serde::{Deserialize, Serialize};
use types::{InodeId, SessionId};

/// The row that ties an unlinked inode to a session.
#[derive(Serialize, Deserialize)]
pub(super) struct Orphan {}
impl Row for Orphan {}

fn orphan_prefix(session: SessionId) -> KeyBuf {
    KeyBuf::table(ORPHAN).u64(session.0)
}

/// Returns the orphans of `session`. For `SessionId::NONE`, returns the inodes that are being removed.
pub fn orphans<K: Kv>(kv: &K, session: SessionId) -> impl Iterator<Item = InodeId> {
    orphan_rows(kv, &orphan_prefix(session)).map(|(_, i)| i)
}

/// Returns true if the inode is an orphan of this session.
pub fn is_orphan_of<K: Kv>(kv: &K, session: SessionId, ino: InodeId) -> bool {
    session.is_some() && kv.get(&orphan_prefix(session).u64(ino.0)).is_some()
}

/// Returns the sessions that have orphans, in id order, with one lookup per session.
pub fn sessions_with_orphans<K: Kv>(kv: &K) -> impl Iterator<Item = SessionId> {
    let mut from = Some(orphan_prefix(SessionId(1)).to_vec());
    std::iter::from_fn(move || {
        let at = from.take()?;
        let session = kv
            .range(&at, prefix_end(&[ORPHAN]).as_deref())
            .next()
            .and_then(|(k, _)| KeyReader::new(&k).u64().map(SessionId))?;
        from = prefix_end(&orphan_prefix(session));
        Some(session)
    })
}

pub(super) fn orphan_rows<'a, K: Kv>(
    kv: &'a K,
    prefix: &[u8],
) -> impl Iterator<Item = (SessionId, InodeId)> + use<'a, K> {
    table::scan::<Orphan, K>(kv, prefix).filter_map(|(k, _)| {
        let mut r = KeyReader::new(&k);
        Some((SessionId(r.u64()?), InodeId(r.u64()?)))
    })
}

impl Namespace {
    /// Keeps an unlinked inode as an orphan of a session.
    pub fn add_orphan<K: Kv>(&mut self, kv: &mut K, session: SessionId, ino: InodeId) {
        if !self.rules.orphans {
            return;
        }
        self.orphan_refs.insert((ino, session));
        table::put(kv, &orphan_prefix(session).u64(ino.0), &Orphan {});
    }

    /// Drops a session's reference to an orphan. Returns true if that was the last reference.
    pub fn release_orphan<K: Kv>(&mut self, kv: &mut K, session: SessionId, ino: InodeId) -> bool {
        let was = self.orphan_refs.remove(&(ino, session));
        kv.delete(&orphan_prefix(session).u64(ino.0));
        was && !self.is_orphan(ino)
    }

    /// Returns true if any session references the inode as an orphan.
    pub fn is_orphan(&self, ino: InodeId) -> bool {
        self.sessions_of(ino).next().is_some()
    }

    /// Returns the first orphan above `after`.
    pub fn next_orphan(&self, after: InodeId) -> Option<InodeId> {
        let first = InodeId(after.0.checked_add(1)?);
        self.orphan_refs.range((first, SessionId(0))..).next().map(|(ino, _)| *ino)
    }

    /// Stops counting a retained file in its directory.
    pub fn uncharge<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        if let Some(inode) = get(kv, ino) {
            self.rewrite(kv, ino, inode.footprint(), &Inode { flags: inode.flags | UNCHARGED, ..inode });
        }
    }

    /// Drops all orphan references to an inode that has been linked again.
    pub(super) fn clear_orphan<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        let sessions: Vec<SessionId> = self.sessions_of(ino).collect();
        for s in sessions {
            self.release_orphan(kv, s, ino);
        }
    }

    fn sessions_of(&self, ino: InodeId) -> impl Iterator<Item = SessionId> {
        self.orphan_refs.range((ino, SessionId(0))..=(ino, SessionId(u64::MAX))).map(|(_, s)| *s)
    }

    /// Makes the inode unreachable. Its chunks are then removed incrementally.
    pub fn begin_removal<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        let Some(inode) = get(kv, ino) else { return };
        self.rewrite(kv, ino, inode.footprint(), &Inode { flags: inode.flags | DYING, ..inode });
        table::put(kv, &orphan_prefix(SessionId::NONE).u64(ino.0), &Orphan {});
    }

    /// Deletes the inode once its chunks have been removed.
    pub fn end_removal<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        kv.delete(&orphan_prefix(SessionId::NONE).u64(ino.0));
        self.remove(kv, ino);
    }
}
