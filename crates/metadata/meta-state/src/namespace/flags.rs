//! The immutable and append-only flags, and the operations that they forbid. The holder of a write lease applies them to the
//! file's content.

use super::ops::{Applied, find};
use super::record::{Namespace, live};
use crate::kv::Kv;
use crate::table::{self, INODE_FLAGS, KeyBuf, Row, RowError};
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::InodeFlags;
use wire::names::{FileKind, MetaError, MetaOp, SetAttr, SetTime};

impl Row for InodeFlags {}

/// The inodes that have a flag.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Flags(BTreeMap<InodeId, InodeFlags>);

impl Flags {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<Flags, RowError> {
        let mut flags = Flags::default();
        table::read_all::<InodeFlags, K>(kv, INODE_FLAGS, |mut k, row| {
            flags.0.insert(InodeId(k.u64()?), row);
            k.end(())
        })?;
        Ok(flags)
    }
    pub fn get(&self, ino: InodeId) -> InodeFlags {
        self.0.get(&ino).copied().unwrap_or_default()
    }
    pub(super) fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.0.keys().copied()
    }
    pub(super) fn set<K: Kv>(&mut self, kv: &mut K, ino: InodeId, flags: InodeFlags) {
        let key = || KeyBuf::table(INODE_FLAGS).u64(ino.0);
        if flags.is_set() {
            self.0.insert(ino, flags);
            table::put(kv, &key(), &flags);
        } else if self.0.remove(&ino).is_some() {
            kv.delete(&key());
        }
    }

    /// Returns true unless a flag forbids the operation.
    pub(super) fn allow<K: Kv>(&self, kv: &K, op: &MetaOp) -> bool {
        if self.0.is_empty() {
            return true;
        }
        let may_change = |ino: &InodeId| !self.get(*ino).is_set();
        let may_add = |ino: &InodeId| !self.get(*ino).immutable;
        let may_remove = |parent: &InodeId, name: &[u8]| {
            find(kv, *parent, name).map_or(true, |(ino, _)| may_change(parent) && may_change(&ino))
        };
        if let Some((parent, name)) = op.creation() {
            return may_add(&parent) || name.is_some_and(|name| find(kv, parent, name).is_ok());
        }
        match op {
            MetaOp::Link { ino, parent, .. } => may_change(ino) && may_add(parent),
            MetaOp::Unlink { parent, name, .. } | MetaOp::Rmdir { parent, name } => may_remove(parent, name),
            MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
                may_remove(parent, name) && may_add(to_parent) && may_remove(to_parent, to_name)
            }
            MetaOp::Setattr { ino, set } => self.get(*ino).allows_change(is_effect_of_append(set)),
            MetaOp::Truncate { ino, .. }
            | MetaOp::Setxattr { ino, .. }
            | MetaOp::Removexattr { ino, .. }
            | MetaOp::SetAcl { ino, .. } => may_change(ino),
            _ => true,
        }
    }
}

/// Returns true if the change only sets times to the present or clears privileges.
fn is_effect_of_append(set: &SetAttr) -> bool {
    let is_now = |time: Option<SetTime>| time.is_none_or(|time| time == SetTime::Now);
    let others = SetAttr { atime: None, mtime: None, clear_privileges: false, ..set.clone() };
    is_now(set.atime) && is_now(set.mtime) && others == SetAttr::default()
}

impl Namespace {
    pub(super) fn set_flags<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        flags: InodeFlags,
        time: i64,
    ) -> Result<Applied, MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        if !matches!(inode.kind, FileKind::File | FileKind::Dir) {
            return Err(MetaError::Invalid);
        }
        self.flags.set(kv, ino, flags);
        inode.ctime = time;
        self.rewrite(kv, ino, inode.footprint(), &inode);
        Ok(Applied::of(inode.outcome(ino)))
    }
}
