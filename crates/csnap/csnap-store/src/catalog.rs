//! The catalog, which lists a store's snapshots, clones and writers, and the header, which has its counters.

use crate::page::{BODY_LEN, Kind, seal};
use crate::superblock::{CATALOG_PAGES, HEADER_PAGE, StoreId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use types::snapshots::{FullPolicy, Schedule, Snapshot};

/// The most snapshots in one store, including deleted ones whose space is still being reclaimed.
pub const SNAPSHOTS_MAX: usize = 255;
pub const CLONES_MAX: usize = 1024;
pub const WRITERS_MAX: usize = CLONES_MAX + 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CloneState {
    Linked,
    /// The clone has all chunks itself, but may still ask.
    Flattened,
    /// Its entries are being removed.
    Deleted,
}

/// A volume that reads from a snapshot whatever it has not written itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CloneRecord {
    pub id: u32,
    pub base: u32,
    /// The identity of its volume.
    pub device: [u8; 16],
    pub state: CloneState,
}

/// One use of a store by a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Party {
    /// The id under which the cluster can fence the process.
    pub client: u64,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Role {
    /// Writes the origin.
    Origin,
    /// Copies chunks into this clone. Each clone has at most one.
    Copier(u32),
}

/// A party that may write without asking the server, until it has left or is fenced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Writer {
    pub party: Party,
    pub role: Role,
    /// Its host and process, for messages.
    pub description: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Catalog {
    /// The last id that was assigned.
    pub last_id: u32,
    /// The id of the last snapshot that was taken, even if it has been deleted.
    pub generation: u32,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
    pub clones: Vec<CloneRecord>,
    pub writers: Vec<Writer>,
    pub schedules: Vec<Schedule>,
    /// The size that the origin had when the store was formatted.
    pub origin_size: u64,
    /// The size in bytes up to which the store may grow.
    pub size_limit: u64,
    pub when_full: FullPolicy,
    /// No writer has gone without a flush since the last snapshot.
    pub is_origin_flushed: bool,
    /// The store is about to be removed, and takes no more snapshots.
    pub is_retired: bool,
}

impl Catalog {
    /// The snapshots that have not been deleted, oldest first.
    pub fn live(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.snapshots.iter().filter(|snapshot| !snapshot.is_deleted)
    }

    pub fn snapshot(&self, id: u32) -> Option<&Snapshot> {
        self.live().find(|snapshot| snapshot.id == id)
    }

    /// The clones of a snapshot that have not been deleted.
    pub fn clones_of(&self, base: u32) -> impl Iterator<Item = &CloneRecord> {
        self.clones.iter().filter(move |clone| clone.base == base && clone.state != CloneState::Deleted)
    }

    /// Returns a rule that the catalog breaks.
    pub(crate) fn inconsistency(&self) -> Option<&'static str> {
        let ids = || self.snapshots.iter().map(|s| s.id).chain(self.clones.iter().map(|c| c.id));
        let names: std::collections::BTreeSet<_> = self.live().map(|s| &s.name).collect();
        let has_base = |c: &CloneRecord| c.state == CloneState::Deleted || self.snapshot(c.base).is_some();
        let rules = [
            (self.snapshots.len() <= SNAPSHOTS_MAX, "there are too many snapshots"),
            (self.snapshots.is_sorted_by(|a, b| a.id < b.id && a.size <= b.size), "the snapshots are out of order"),
            (ids().all(|id| id <= self.last_id), "an id has not been assigned"),
            (ids().collect::<std::collections::BTreeSet<_>>().len() == ids().count(), "an id is used twice"),
            (names.len() == self.live().count(), "a name is used twice"),
            (self.clones.iter().all(has_base), "a clone has no base"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
    }

    /// Returns the pages that the catalog needs, or `None` if it does not fit.
    pub(crate) fn encode(&self, store: StoreId) -> Option<Vec<Bytes>> {
        let mut bytes = vec![0; 4];
        postcard::to_extend(self, &mut bytes).ok()?;
        let length = bytes.len() as u32 - 4;
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        let pages = bytes.chunks(BODY_LEN).zip(CATALOG_PAGES).map(|(body, at)| seal(store, Kind::Catalog, at, body));
        (bytes.len() <= BODY_LEN * CATALOG_PAGES.count()).then(|| pages.collect())
    }

    /// `body` returns the body of a catalog page.
    pub(crate) fn decode(mut body: impl FnMut(u64) -> Option<Vec<u8>>) -> Option<Catalog> {
        let mut pages = CATALOG_PAGES;
        let mut bytes = body(pages.next()?)?;
        let end = u32::from_le_bytes(*bytes.first_chunk()?) as usize + 4;
        while bytes.len() < end {
            bytes.extend(body(pages.next()?)?);
        }
        postcard::take_from_bytes(&bytes[4..end]).ok().and_then(|(catalog, rest)| rest.is_empty().then_some(catalog))
    }
}

/// The part of the metadata that changes with nearly every transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The block of the tree's root, or 0 if the tree is empty.
    pub root: u64,
    /// The size of the store, in blocks.
    pub blocks: u64,
    /// The number of groups whose bitmap has been written.
    pub groups: u64,
    /// The blocks that hold chunks or nodes.
    pub used: u64,
    pub nodes: u64,
    /// For each snapshot that has any, the number of its blocks.
    pub owned: Vec<(u32, u64)>,
}

impl Header {
    pub fn encode(&self, store: StoreId) -> Bytes {
        let body = postcard::to_vec(self).expect("postcard can encode integers");
        seal(store, Kind::Header, HEADER_PAGE, &body)
    }

    pub fn count_block(&mut self, owner: u32, change: i64) {
        match self.owned.iter_mut().find(|(id, _)| *id == owner) {
            Some((_, count)) => *count = count.saturating_add_signed(change),
            None => self.owned.push((owner, change.max(0) as u64)),
        }
        self.owned.retain(|(_, count)| *count > 0);
    }
}
