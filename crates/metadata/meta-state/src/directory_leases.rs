//! Which session holds each directory lease, and how far each holder has come in its sequence of batches.

use crate::kv::Kv;
use crate::table::{self, DIRECTORY_HOLDER, DIRECTORY_LEASE, KeyBuf, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, SessionId};

/// A session that has sent batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Holder {
    /// The number of times that its leases have been revoked.
    pub epoch: u32,
    /// The number of its last batch.
    pub committed: u64,
    /// Its unused inode numbers, as start and exclusive end.
    pub inodes: (InodeId, InodeId),
}
impl Row for Holder {}

#[derive(Serialize, Deserialize)]
struct LeaseRow(SessionId);
impl Row for LeaseRow {}

/// The rows of both tables, in memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirectoryLeases {
    leases: BTreeMap<InodeId, SessionId>,
    by_session: BTreeSet<(SessionId, InodeId)>,
    holders: BTreeMap<SessionId, Holder>,
}

impl DirectoryLeases {
    /// Reads and validates every row of this module.
    pub(crate) fn open<K: Kv>(kv: &K) -> Result<DirectoryLeases, RowError> {
        let mut x = DirectoryLeases::default();
        table::read_all::<Holder, K>(kv, DIRECTORY_HOLDER, |mut k, row| {
            x.holders.insert(SessionId(k.u64()?), row);
            k.end(())
        })?;
        table::read_all::<LeaseRow, K>(kv, DIRECTORY_LEASE, |mut k, LeaseRow(session)| {
            let directory = InodeId(k.u64()?);
            x.leases.insert(directory, session);
            x.by_session.insert((session, directory));
            k.end(())
        })?;
        Ok(x)
    }

    /// Whether no directory is leased.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }
    /// The session that holds the directory.
    pub fn holder_of(&self, directory: InodeId) -> Option<SessionId> {
        self.leases.get(&directory).copied()
    }
    /// All leased directories.
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.leases.keys().copied()
    }
    /// The directories that a session holds.
    pub fn held_by(&self, session: SessionId) -> impl Iterator<Item = InodeId> {
        self.by_session.range((session, InodeId(0))..=(session, InodeId(u64::MAX))).map(|(_, directory)| *directory)
    }
    /// The sessions that have sent batches.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.holders.keys().copied()
    }
    /// The position of a session, which is the default before its first batch.
    pub fn holder(&self, session: SessionId) -> Holder {
        self.holders.get(&session).copied().unwrap_or_default()
    }

    pub(crate) fn set_holder<K: Kv>(&mut self, kv: &mut K, session: SessionId, holder: Holder) {
        self.holders.insert(session, holder);
        table::put(kv, &KeyBuf::table(DIRECTORY_HOLDER).u64(session.0), &holder);
    }
    pub(crate) fn remove_holder<K: Kv>(&mut self, kv: &mut K, session: SessionId) {
        self.holders.remove(&session);
        kv.delete(&KeyBuf::table(DIRECTORY_HOLDER).u64(session.0));
    }
    pub(crate) fn grant<K: Kv>(&mut self, kv: &mut K, directory: InodeId, session: SessionId) {
        self.leases.insert(directory, session);
        self.by_session.insert((session, directory));
        table::put(kv, &KeyBuf::table(DIRECTORY_LEASE).u64(directory.0), &LeaseRow(session));
    }
    /// Ends a lease, if this session holds it.
    pub(crate) fn release<K: Kv>(&mut self, kv: &mut K, directory: InodeId, session: SessionId) {
        if self.by_session.remove(&(session, directory)) {
            self.leases.remove(&directory);
            kv.delete(&KeyBuf::table(DIRECTORY_LEASE).u64(directory.0));
        }
    }
}
