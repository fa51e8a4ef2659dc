//! The operations that quotas per user and group forbid. As for the quotas of directories, the lease holder checks writes.

use crate::kv::Kv;
use crate::namespace::ops::{find, new_group};
use crate::namespace::quota::shares_directory;
use crate::namespace::record::{Inode, Namespace, live};
use crate::namespace::surcharge::charge_of_creation;
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::{Quota, Usage};
use wire::names::{FileKind, MetaError, MetaOp, NewInode, RenameMode, SetAttr};
use wire::owner_quotas::Owner;

/// By how much an operation changes what one owner has below one directory.
#[derive(Clone, Copy, Default)]
struct Difference {
    bytes: i128,
    files: i128,
}

/// The net effect of an operation, by directory and owner.
#[derive(Default)]
struct Effect {
    differences: BTreeMap<(InodeId, Owner), Difference>,
    /// The operation charges an existing inode to another account.
    is_transfer: bool,
}

impl Effect {
    /// Adds an inode if `sign` is 1, and removes it if that is -1.
    fn count(&mut self, directories: impl IntoIterator<Item = InodeId>, owners: [Owner; 2], charge: Usage, sign: i8) {
        for key in directories.into_iter().flat_map(|directory| owners.map(|owner| (directory, owner))) {
            let difference = self.differences.entry(key).or_default();
            difference.bytes += i128::from(charge.bytes) * i128::from(sign);
            difference.files += i128::from(charge.files) * i128::from(sign);
        }
    }
}

impl Namespace {
    /// Fails if the operation would exceed the quota of an owner. Other errors are left to the operation itself.
    pub(in crate::namespace) fn check_owner_quotas<K: Kv>(&self, kv: &K, op: &MetaOp) -> Result<(), MetaError> {
        if self.owners.is_empty() {
            return Ok(());
        }
        let Effect { differences, is_transfer } = self.effect_of(kv, op)?;
        let fits = |((directory, owner), added): ((InodeId, Owner), Difference)| {
            let quota: Quota = self.owner_quota(kv, directory, owner);
            // A file that was just written may be larger than its writer has reported, so an exceeded quota accepts no more.
            let is_closed = is_transfer && quota.limit.bytes > 0 && quota.used.bytes > quota.limit.bytes;
            quota.bytes_left().is_none_or(|left| added.bytes <= left.into())
                && quota.files_left().is_none_or(|left| added.files <= left.into())
                && !(is_closed && added.files > 0)
        };
        if differences.into_iter().all(fits) { Ok(()) } else { Err(MetaError::QuotaExceeded) }
    }

    fn effect_of<K: Kv>(&self, kv: &K, op: &MetaOp) -> Result<Effect, MetaError> {
        let mut effect = Effect::default();
        if let Some((inode, added)) = self.surcharge_of(kv, op) {
            effect.count(self.owner_directories(inode.parent), Owner::both(inode.uid, inode.gid), added, 1);
        }
        match op {
            _ if op.creation().is_some_and(|(parent, name)| name.is_some_and(|n| find(kv, parent, n).is_ok())) => {}
            MetaOp::Create { parent, new, .. }
            | MetaOp::Mkdir { parent, new, .. }
            | MetaOp::Mknod { parent, new, .. }
            | MetaOp::MakeNode { parent, new, .. }
            | MetaOp::Symlink { parent, new, .. }
            | MetaOp::Tmpfile { parent, new, .. }
            | MetaOp::MakeTmpfile { parent, new, .. } => {
                self.add_creation(kv, &mut effect, *parent, new, charge_of_creation(kv, op))
            }
            // The lease holder has already been allowed to write up to `end`.
            MetaOp::Truncate { ino, size, end, .. } if size > end => {
                self.add_change(kv, &mut effect, *ino, &SetAttr { size: Some(*size), ..SetAttr::default() });
            }
            MetaOp::Setattr { ino, set } => self.add_change(kv, &mut effect, *ino, set),
            MetaOp::Link { ino, parent, .. } => match live(kv, *ino) {
                Some(inode) if inode.kind == FileKind::File && inode.nlink > 0 => {
                    self.check_same_accounts(inode.parent, *parent)?;
                }
                Some(inode) if inode.kind != FileKind::Dir => self.add_move(kv, &mut effect, *ino, &inode, *parent)?,
                _ => {}
            },
            MetaOp::Rename { parent, name, to_parent, to_name, mode, .. } => {
                let Ok(source) = find(kv, *parent, name) else { return Ok(effect) };
                match find(kv, *to_parent, to_name) {
                    Ok(target) if *mode == RenameMode::Exchange => {
                        self.add_rename(kv, &mut effect, &target, *to_parent, *parent)?;
                    }
                    Ok(_) if !mode.replaces() => return Ok(effect),
                    Ok((ino, target)) if target.kind == FileKind::Dir || target.nlink == 1 => {
                        let replaced = self.whole_footprint(ino, &target);
                        effect.count(
                            self.owner_directories(replaced.parent),
                            replaced.owners,
                            replaced.charged(kv),
                            -1,
                        );
                    }
                    _ => {}
                }
                self.add_rename(kv, &mut effect, &source, *parent, *to_parent)?;
                if let RenameMode::Whiteout { uid, gid, .. } = *mode {
                    let new = NewInode { mode: 0, uid, gid, mtime: None, exact: false };
                    self.add_creation(kv, &mut effect, *parent, &new, Usage { bytes: 0, files: 1 });
                }
            }
            _ => {}
        }
        Ok(effect)
    }

    fn add_creation<K: Kv>(&self, kv: &K, effect: &mut Effect, parent: InodeId, new: &NewInode, charge: Usage) {
        // An NFS server must be able to record its clients, even if root has a limit of its own.
        let is_share_record = shares_directory(kv).is_some_and(|shares| self.usage.contains(shares, parent));
        if let Some(directory) = live(kv, parent).filter(|_| !is_share_record) {
            effect.count(self.owner_directories(parent), Owner::both(new.uid, new_group(new, &directory)), charge, 1);
        }
    }

    fn add_change<K: Kv>(&self, kv: &K, effect: &mut Effect, ino: InodeId, set: &SetAttr) {
        let Some(inode) = live(kv, ino).filter(|inode| inode.parent != ino) else { return };
        let before = self.whole_footprint(ino, &inode);
        let owners = Owner::both(set.uid.unwrap_or(inode.uid), set.gid.unwrap_or(inode.gid));
        let size = set.size.filter(|_| inode.kind == FileKind::File).unwrap_or(before.size);
        if (owners, size) != (before.owners, before.size) {
            effect.is_transfer = true;
            effect.count(self.owner_directories(before.parent), before.owners, before.charged(kv), -1);
            let mut after = before;
            after.size = size;
            effect.count(self.owner_directories(before.parent), owners, after.charged(kv), 1);
        }
    }

    /// A file counts only once, so all its links must be under the same quotas.
    fn check_same_accounts(&self, a: InodeId, b: InodeId) -> Result<(), MetaError> {
        let nearest = |directory| self.owner_directories(directory).next();
        if nearest(a) == nearest(b) { Ok(()) } else { Err(MetaError::CrossQuota) }
    }

    fn add_rename<K: Kv>(
        &self,
        kv: &K,
        effect: &mut Effect,
        (ino, inode): &(InodeId, Inode),
        from: InodeId,
        to: InodeId,
    ) -> Result<(), MetaError> {
        if inode.kind == FileKind::File && inode.nlink > 1 {
            return self.check_same_accounts(from, to);
        }
        self.add_move(kv, effect, *ino, inode, to)
    }

    fn add_move<K: Kv>(
        &self,
        kv: &K,
        effect: &mut Effect,
        ino: InodeId,
        inode: &Inode,
        to: InodeId,
    ) -> Result<(), MetaError> {
        let [left, entered] = self.crossed_directories(inode.parent, to);
        // A directory cannot be moved into itself, which the operation reports.
        if (left.is_empty() && entered.is_empty()) || self.usage.contains(ino, to) {
            return Ok(());
        }
        effect.is_transfer = true;
        let below = self.small_tree(kv, ino).ok_or(MetaError::CrossQuota)?;
        for moved in below.into_values().chain([self.whole_footprint(ino, inode)]) {
            let charge = moved.charged(kv);
            effect.count(left.iter().copied(), moved.owners, charge, -1);
            effect.count(entered.iter().copied(), moved.owners, charge, 1);
        }
        Ok(())
    }
}
