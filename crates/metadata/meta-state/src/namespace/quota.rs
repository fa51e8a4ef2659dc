//! Limits on the bytes and inodes below a directory, and the operations that they forbid. Writes are checked by the lease
//! holder, because its reports of sizes cannot be refused.

use super::ops::{dir, find};
use super::record::{Inode, Namespace, live};
use super::surcharge::charge_of_creation;
use super::{ROOT, subdirectory};
use crate::kv::Kv;
use crate::table::{self, KeyBuf, QUOTA, Row, RowError};
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::{Quota, Usage};
use wire::file_shares::{SHARES_DIRECTORY, SHARES_LEVEL};
use wire::names::{FileKind, MetaError, MetaOp, RenameMode, SetAttr};
use wire::volume::deleted::{DELETED_DIRECTORY, UNDELETE_LEVEL};

impl Row for Usage {}

/// The directories that have a quota.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Limits(BTreeMap<InodeId, Usage>);

impl Limits {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Limits, RowError> {
        let mut limits = Limits::default();
        table::read_all::<Usage, K>(kv, QUOTA, |mut k, row| {
            limits.0.insert(InodeId(k.u64()?), row);
            k.end(())
        })?;
        Ok(limits)
    }
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub(super) fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.0.keys().copied()
    }
    pub(super) fn set<K: Kv>(&mut self, kv: &mut K, directory: InodeId, limit: Usage) {
        let key = || KeyBuf::table(QUOTA).u64(directory.0);
        if limit != Usage::default() {
            self.0.insert(directory, limit);
            table::put(kv, &key(), &limit);
        } else if self.0.remove(&directory).is_some() {
            kv.delete(&key());
        }
    }
}

/// Returns the directory of the deleted volumes. Below their feature level, a directory of that name is an ordinary one.
pub fn deleted_volumes_directory<K: Kv>(kv: &K) -> Option<InodeId> {
    subdirectory(kv, ROOT, DELETED_DIRECTORY.as_bytes()).filter(|_| table::feature_level(kv) >= UNDELETE_LEVEL)
}

/// Returns the directory in which the shares keep their definitions and the records of their NFS clients.
pub(super) fn shares_directory<K: Kv>(kv: &K) -> Option<InodeId> {
    subdirectory(kv, ROOT, SHARES_DIRECTORY.as_bytes()).filter(|_| table::feature_level(kv) >= SHARES_LEVEL)
}

/// Fails unless all of `quotas` have room for `added`.
fn fit(mut quotas: impl Iterator<Item = Quota>, added: Usage) -> Result<(), MetaError> {
    let has_room = |q: Quota| {
        q.bytes_left().is_none_or(|left| added.bytes <= left) && q.files_left().is_none_or(|left| added.files <= left)
    };
    if quotas.all(has_room) { Ok(()) } else { Err(MetaError::QuotaExceeded) }
}

impl Namespace {
    /// Changes the limits that are given, and returns the resulting ones.
    pub fn set_quota<K: Kv>(
        &mut self,
        kv: &mut K,
        directory: InodeId,
        bytes: Option<u64>,
        files: Option<u64>,
    ) -> Result<Usage, MetaError> {
        dir(kv, directory)?;
        let before = self.limits.0.get(&directory).copied().unwrap_or_default();
        let limit = Usage { bytes: bytes.unwrap_or(before.bytes), files: files.unwrap_or(before.files) };
        self.limits.set(kv, directory, limit);
        self.update_quota_mark(directory);
        Ok(limit)
    }
    /// Marks a directory in the usage tree while it has a quota of any kind.
    pub(super) fn update_quota_mark(&mut self, directory: InodeId) {
        self.usage.set_limited(directory, self.limits.0.contains_key(&directory) || self.owners.contains(directory));
    }
    /// Returns the quotas of an inode and of the directories above it, nearest first.
    pub fn quotas<K: Kv>(&self, kv: &K, ino: InodeId) -> Vec<Quota> {
        let inode = if self.limits.is_empty() { None } else { live(kv, ino) };
        let directory = inode.map(|inode| if inode.kind == FileKind::Dir { ino } else { inode.counting_directory() });
        directory.into_iter().flat_map(|directory| self.quotas_from(kv, directory)).collect()
    }
    /// Deleted volumes do not count towards the quota of the root. Nor do the records of shares, without which NFS clients would
    /// lose their locks in a failover.
    fn quotas_from<K: Kv>(&self, kv: &K, directory: InodeId) -> impl Iterator<Item = Quota> {
        let quota = move |limited| {
            let mut used = self.usage.charged_below(kv, limited);
            let tops = (limited == ROOT).then(|| [deleted_volumes_directory(kv), shares_directory(kv)]);
            let [deleted, shares] = tops.unwrap_or_default();
            if deleted == Some(directory) || shares.is_some_and(|shares| self.usage.contains(shares, directory)) {
                return None;
            }
            for exempt in [deleted, shares].into_iter().flatten().map(|top| self.usage.charged_below(kv, top)) {
                used.bytes = used.bytes.saturating_sub(exempt.bytes);
                used.files = used.files.saturating_sub(exempt.files + 1);
            }
            Some(Quota { directory: limited, limit: *self.limits.0.get(&limited)?, used })
        };
        self.usage.limited_from(directory).filter_map(quota)
    }

    /// Fails if the operation would exceed a quota. Other errors are left to the operation itself.
    pub(super) fn check_quotas<K: Kv>(&self, kv: &K, op: &MetaOp) -> Result<(), MetaError> {
        if self.limits.is_empty() {
            return Ok(());
        }
        if let Some((inode, added)) = self.surcharge_of(kv, op) {
            fit(self.quotas_from(kv, inode.parent), added)?;
        }
        let grow = |ino: &InodeId, size: u64, unreported_end: u64| match live(kv, *ino) {
            Some(inode) if size > inode.size.max(unreported_end) => {
                fit(self.quotas_from(kv, inode.parent), Usage { bytes: size - inode.size, files: 0 })
            }
            _ => Ok(()),
        };
        match (op, op.creation()) {
            (_, Some((parent, Some(name)))) if find(kv, parent, name).is_ok() => Ok(()),
            (_, Some((parent, _))) => fit(self.quotas_from(kv, parent), charge_of_creation(kv, op)),
            (MetaOp::Truncate { ino, size, end, .. }, _) => grow(ino, *size, *end),
            (MetaOp::Setattr { ino, set: SetAttr { size: Some(size), .. } }, _) => grow(ino, *size, 0),
            (MetaOp::Link { ino, parent, .. }, _) => match live(kv, *ino) {
                Some(inode) if inode.kind == FileKind::File && inode.nlink > 0 => {
                    self.check_same_quota(kv, inode.parent, *parent)
                }
                Some(inode) => self.check_entry(kv, &(*ino, inode), *parent, None),
                None => Ok(()),
            },
            (MetaOp::Rename { parent, name, to_parent, to_name, mode, .. }, _) => {
                let Ok(source) = find(kv, *parent, name) else { return Ok(()) };
                if matches!(mode, RenameMode::Whiteout { .. }) {
                    fit(self.quotas_from(kv, *parent), Usage { bytes: 0, files: 1 })?;
                }
                let target = find(kv, *to_parent, to_name).ok();
                if let Some(target) = target.as_ref().filter(|_| *mode == RenameMode::Exchange) {
                    self.check_move(kv, target, (*to_parent, *parent), Some(&source))?;
                }
                self.check_move(kv, &source, (*parent, *to_parent), target.as_ref())
            }
            _ => Ok(()),
        }
    }
    /// A file counts only once, so its links must not be under different quotas. Special files are exempt: they hold no
    /// data, and overlayfs links its whiteouts across directories.
    fn check_same_quota<K: Kv>(&self, kv: &K, a: InodeId, b: InodeId) -> Result<(), MetaError> {
        let nearest = |directory| self.quotas_from(kv, directory).next().map(|quota| quota.directory);
        if nearest(a) == nearest(b) { Ok(()) } else { Err(MetaError::CrossQuota) }
    }
    /// Checks the quotas that an inode enters when it moves between two directories and takes the place of `displaced`.
    fn check_move<K: Kv>(
        &self,
        kv: &K,
        moved: &(InodeId, Inode),
        (from, to): (InodeId, InodeId),
        displaced: Option<&(InodeId, Inode)>,
    ) -> Result<(), MetaError> {
        if moved.1.kind == FileKind::File && moved.1.nlink > 1 {
            return self.check_same_quota(kv, from, to);
        }
        self.check_entry(kv, moved, to, displaced)
    }
    /// Checks the quotas of `to` under which an inode does not count yet.
    fn check_entry<K: Kv>(
        &self,
        kv: &K,
        moved: &(InodeId, Inode),
        to: InodeId,
        displaced: Option<&(InodeId, Inode)>,
    ) -> Result<(), MetaError> {
        let has_other_links = |inode: &Inode| inode.kind != FileKind::Dir && inode.nlink > 1;
        let weight = |(ino, inode): &(InodeId, Inode)| {
            let below = self.usage.charged_below(kv, *ino);
            let own = self.whole_footprint(*ino, inode).charged(kv);
            Usage { bytes: below.bytes.saturating_add(own.bytes), files: below.files.saturating_add(own.files) }
        };
        let (added, freed) =
            (weight(moved), displaced.filter(|d| !has_other_links(&d.1)).map(weight).unwrap_or_default());
        let net =
            Usage { bytes: added.bytes.saturating_sub(freed.bytes), files: added.files.saturating_sub(freed.files) };
        let left: Vec<InodeId> = self.quotas_from(kv, moved.1.parent).map(|quota| quota.directory).collect();
        let entered = || self.quotas_from(kv, to).filter(|quota| !left.contains(&quota.directory));
        // A file that was just written may be larger than its writer has reported, so an exceeded quota accepts no more.
        if net.files > 0 && entered().any(|q| q.limit.bytes > 0 && q.used.bytes > q.limit.bytes) {
            return Err(MetaError::QuotaExceeded);
        }
        fit(entered(), net)
    }
}
