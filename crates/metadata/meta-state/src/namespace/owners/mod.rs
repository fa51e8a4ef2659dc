//! Quotas per user and group. Only their limits are stored. The use of each owner is kept in memory, for the directories that have
//! such limits, and is derived from the inodes when a state is opened.
//!
//! No command may visit a large tree. A directory that gets its first limit is therefore counted in steps, in the order of the inode
//! numbers. Its use always covers exactly the inodes below its stored cursor, whatever changes meanwhile.

mod accounting;
mod checks;
mod report;

use super::ops::dir;
use super::record::{Footprint, Inode, Namespace};
use super::surcharge::charged;
use crate::kv::Kv;
use crate::table::{self, INODE, KeyBuf, OWNER_COUNT, OWNER_LIMIT, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::InodeId;
use wire::details::Usage;
use wire::names::MetaError;
use wire::owner_quotas::{OWNER_LIMITS_MAX, Owner, OwnerKind, Subject, UNLIMITED};

/// The cursor of a directory whose inodes have all been counted.
const COUNTED: InodeId = InodeId(u64::MAX);

#[derive(Serialize, Deserialize)]
struct CountRow {
    cursor: InodeId,
}
impl Row for CountRow {}

fn count_key(directory: InodeId) -> KeyBuf {
    KeyBuf::table(OWNER_COUNT).u64(directory.0)
}

fn limit_key(directory: InodeId, subject: Subject) -> KeyBuf {
    let key = KeyBuf::table(OWNER_LIMIT).u64(directory.0);
    match subject {
        Subject::Default(kind) => key.u8(kind as u8),
        Subject::Owner(Owner { kind, id }) => key.u8(kind as u8).u32(id),
    }
}

/// What one owner has. It is wide enough for any number of the largest files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Held {
    bytes: u128,
    files: u64,
    units: u64,
}

/// The limits and the use of the owners below one directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Accounts {
    /// Indexed by [`OwnerKind`].
    defaults: [Usage; 2],
    limits: BTreeMap<Owner, Usage>,
    used: BTreeMap<Owner, Held>,
    /// Only the inodes with lower numbers are included in `used`.
    cursor: InodeId,
    /// The number of those inodes.
    counted: u64,
}

impl Accounts {
    fn add(&mut self, ino: InodeId, inode: Footprint) {
        if ino < self.cursor {
            self.counted += 1;
            for owner in inode.owners {
                let held = self.used.entry(owner).or_default();
                held.bytes += u128::from(inode.size);
                held.files += 1;
                held.units += inode.units;
            }
        }
    }
    fn subtract(&mut self, ino: InodeId, inode: Footprint) {
        if ino < self.cursor {
            self.counted -= 1;
            for owner in inode.owners {
                let held = self.used.get_mut(&owner).expect("an inode below the cursor has been counted");
                held.bytes -= u128::from(inode.size);
                held.files -= 1;
                held.units -= inode.units;
                if held.files == 0 {
                    self.used.remove(&owner);
                }
            }
        }
    }
    fn used_by<K: Kv>(&self, kv: &K, owner: Owner) -> Usage {
        let Held { bytes, files, units } = self.used.get(&owner).copied().unwrap_or_default();
        charged(kv, Usage { bytes: bytes.try_into().unwrap_or(u64::MAX), files }, units)
    }
    /// Returns a limit as it was set.
    fn stored_limit(&self, subject: Subject) -> Usage {
        match subject {
            Subject::Default(kind) => self.defaults[kind as usize],
            Subject::Owner(owner) => self.limits.get(&owner).copied().unwrap_or_default(),
        }
    }
    fn store_limit(&mut self, subject: Subject, limit: Usage) {
        match subject {
            Subject::Default(kind) => self.defaults[kind as usize] = limit,
            Subject::Owner(owner) if limit == Usage::default() => _ = self.limits.remove(&owner),
            Subject::Owner(owner) => _ = self.limits.insert(owner, limit),
        }
    }
    fn has_limits(&self) -> bool {
        self.defaults != [Usage::default(); 2] || !self.limits.is_empty()
    }
    /// Returns the limit that applies, with 0 for no limit. The defaults spare root, because archivers create every file as root
    /// before they change its owner.
    fn limit_of(&self, owner: Owner) -> Usage {
        let own = self.stored_limit(Subject::Owner(owner));
        let default = if owner.id == 0 { Usage::default() } else { self.defaults[owner.kind as usize] };
        let choose = |own: u64, default: u64| match if own == 0 { default } else { own } {
            UNLIMITED => 0,
            limit => limit,
        };
        Usage { bytes: choose(own.bytes, default.bytes), files: choose(own.files, default.files) }
    }
}

/// The directories that have quotas per user or group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnerQuotas {
    directories: BTreeMap<InodeId, Accounts>,
    /// Those whose cursor is not [`COUNTED`].
    counting: BTreeSet<InodeId>,
}

impl OwnerQuotas {
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty()
    }
    pub fn contains(&self, directory: InodeId) -> bool {
        self.directories.contains_key(&directory)
    }
    pub(super) fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.directories.keys().copied()
    }
    /// Returns the number of directories whose existing inodes are still being counted.
    pub fn counting(&self) -> usize {
        self.counting.len()
    }
    fn accounts(&mut self, directory: InodeId) -> &mut Accounts {
        self.directories.get_mut(&directory).expect("the directory has quotas per owner")
    }
    fn set_cursor<K: Kv>(&mut self, kv: &mut K, directory: InodeId, cursor: InodeId) {
        self.accounts(directory).cursor = cursor;
        match cursor {
            COUNTED => self.counting.remove(&directory),
            _ => self.counting.insert(directory),
        };
        table::put(kv, &count_key(directory), &CountRow { cursor });
    }
    fn remove<K: Kv>(&mut self, kv: &mut K, directory: InodeId) {
        if self.directories.remove(&directory).is_some() {
            self.counting.remove(&directory);
            kv.delete(&count_key(directory));
            table::delete_prefix(kv, &KeyBuf::table(OWNER_LIMIT).u64(directory.0));
        }
    }
}

impl Namespace {
    /// Reads the limits, and derives the use. The usage tree must have been built.
    pub(super) fn open_owner_quotas<K: Kv>(&mut self, kv: &K) -> Result<(), RowError> {
        let OwnerQuotas { directories, counting } = &mut self.owners;
        table::read_all::<CountRow, K>(kv, OWNER_COUNT, |mut k, CountRow { cursor }| {
            let directory = InodeId(k.u64()?);
            directories.insert(directory, Accounts { cursor, ..Accounts::default() });
            counting.extend((cursor != COUNTED).then_some(directory));
            k.end(())
        })?;
        table::read_all::<Usage, K>(kv, OWNER_LIMIT, |mut k, limit| {
            let accounts = directories.get_mut(&InodeId(k.u64()?))?;
            let kind = *OwnerKind::ALL.get(usize::from(k.u8()?))?;
            accounts
                .store_limit(k.u32().map_or(Subject::Default(kind), |id| Subject::Owner(Owner { kind, id })), limit);
            k.end(())
        })?;
        if self.owners.is_empty() {
            return Ok(());
        }
        self.owners.directories().for_each(|directory| self.usage.set_limited(directory, true));
        table::read_all::<Inode, K>(kv, INODE, |mut k, inode| {
            let ino = InodeId(k.u64()?);
            self.charge_owners(ino, self.whole_footprint(ino, &inode));
            Some(())
        })
    }

    /// Changes the limits that are given, and returns the resulting ones.
    pub fn set_owner_quota<K: Kv>(
        &mut self,
        kv: &mut K,
        directory: InodeId,
        subject: Subject,
        bytes: Option<u64>,
        files: Option<u64>,
    ) -> Result<Usage, MetaError> {
        dir(kv, directory)?;
        let is_new = !self.owners.contains(directory);
        let accounts = self.owners.directories.entry(directory).or_default();
        let before = accounts.stored_limit(subject);
        let limit = Usage { bytes: bytes.unwrap_or(before.bytes), files: files.unwrap_or(before.files) };
        let adds_owner = matches!(subject, Subject::Owner(_)) && before == Usage::default() && limit != before;
        if adds_owner && accounts.limits.len() >= OWNER_LIMITS_MAX {
            return Err(MetaError::TooLarge);
        }
        accounts.store_limit(subject, limit);
        if limit == Usage::default() {
            kv.delete(&limit_key(directory, subject));
        } else {
            table::put(kv, &limit_key(directory, subject), &limit);
        }
        if !accounts.has_limits() {
            self.owners.remove(kv, directory);
        } else if is_new {
            self.begin_count(kv, directory);
        }
        self.update_quota_mark(directory);
        Ok(limit)
    }

    /// Returns those with quotas per owner among a directory and the ones above it, nearest first.
    pub(crate) fn owner_directories(&self, directory: InodeId) -> impl Iterator<Item = InodeId> {
        let marked = (!self.owners.is_empty()).then(|| self.usage.limited_from(directory));
        marked.into_iter().flatten().filter(|marked| self.owners.contains(*marked))
    }
}
