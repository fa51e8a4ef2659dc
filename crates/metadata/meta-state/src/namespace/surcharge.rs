//! What a quota charges for an inode's metadata beyond the usual. Users control its size, and every metadata server keeps it in
//! memory.
//!
//! The [units](wire::quota_units) are always tracked, but count only under the setting [`QUOTA_METADATA`].

use super::record::{Footprint, Inode, Namespace, get, live};
use super::{ROOT, xattr};
use crate::kv::Kv;
use crate::{settings, table};
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::{AclKind, Usage};
use wire::holders::HOLDERS_LEVEL;
use wire::names::{FileKind, MetaOp};
use wire::quota_units::{units_of_bytes, units_of_inode, units_of_links, with_units, xattr_bytes};
use wire::settings::QUOTA_METADATA;

/// Returns the bytes of an inode's attributes, apart from the one named `except`.
fn stored_xattr_bytes<K: Kv>(kv: &K, ino: InodeId, except: &[u8]) -> u64 {
    let others = xattr::attributes(kv, ino).filter(|(name, _)| name != except);
    others.map(|(name, length)| xattr_bytes(&name, length)).sum()
}

/// Returns what counts towards a quota of something that has these units.
pub(super) fn charged<K: Kv>(kv: &K, plain: Usage, units: u64) -> Usage {
    if units > 0 && is_charged(kv) { with_units(plain, units) } else { plain }
}

fn is_charged<K: Kv>(kv: &K) -> bool {
    table::feature_level(kv) >= HOLDERS_LEVEL
        && settings::get(kv, QUOTA_METADATA.name).is_some_and(|value| QUOTA_METADATA.parse(&value) == Ok(1))
}

impl Inode {
    /// Returns the units for its links, or for the target of a symbolic link.
    pub(super) fn own_units(&self) -> u64 {
        units_of_inode(self.kind, self.nlink, self.size)
    }
}

impl Footprint {
    /// Returns what the inode alone counts towards a quota.
    pub(super) fn charged<K: Kv>(&self, kv: &K) -> Usage {
        charged(kv, Usage { bytes: self.size, files: 1 }, self.units)
    }
}

/// The units for the extended attributes of each inode that has any such units.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct XattrUnits(BTreeMap<InodeId, u64>);

impl XattrUnits {
    pub fn set(&mut self, ino: InodeId, bytes: u64) {
        match units_of_bytes(bytes) {
            0 => self.0.remove(&ino),
            units => self.0.insert(ino, units),
        };
    }

    fn of(&self, ino: InodeId) -> u64 {
        self.0.get(&ino).copied().unwrap_or(0)
    }

    /// Completes the footprint of an inode's row.
    pub fn add_to(&self, ino: InodeId, footprint: Footprint) -> Footprint {
        let mut whole = footprint;
        whole.units += self.of(ino);
        whole
    }
}

impl Namespace {
    /// Returns an inode's footprint with its extended attributes.
    pub(super) fn whole_footprint(&self, ino: InodeId, inode: &Inode) -> Footprint {
        self.xattr_units.add_to(ino, inode.footprint())
    }

    /// Call this after the extended attributes of a stored inode have changed.
    pub(super) fn recount_xattrs<K: Kv>(&mut self, kv: &mut K, ino: InodeId) {
        let bytes = stored_xattr_bytes(kv, ino, &[]);
        if units_of_bytes(bytes) == self.xattr_units.of(ino) {
            return;
        }
        let Some(inode) = get(kv, ino) else { return };
        let before = self.whole_footprint(ino, &inode);
        self.xattr_units.set(ino, bytes);
        let after = self.whole_footprint(ino, &inode);
        self.recharge(kv, ino, before, after);
    }

    /// Returns the existing inode to which an operation adds units, and what that counts.
    pub(super) fn surcharge_of<K: Kv>(&self, kv: &K, op: &MetaOp) -> Option<(Inode, Usage)> {
        let of_xattr = |ino: InodeId, name: &[u8], value: &[u8]| {
            let bytes = stored_xattr_bytes(kv, ino, name) + xattr_bytes(name, value.len());
            units_of_bytes(bytes).saturating_sub(self.xattr_units.of(ino))
        };
        let (inode, units) = match op {
            // The root counts in no directory.
            MetaOp::Setxattr { ino: ROOT, .. } | MetaOp::SetAcl { ino: ROOT, .. } => return None,
            MetaOp::Setxattr { ino, name, value, .. } => (live(kv, *ino)?, of_xattr(*ino, name, value)),
            // An empty value removes the list.
            MetaOp::SetAcl { ino, kind, value, .. } if !value.is_empty() => {
                (live(kv, *ino)?, of_xattr(*ino, kind.xattr(), value))
            }
            MetaOp::Link { ino, .. } => {
                let inode = live(kv, *ino)?;
                let units = units_of_links(inode.nlink.saturating_add(1)) - units_of_links(inode.nlink);
                (inode, units)
            }
            _ => return None,
        };
        let added = charged(kv, Usage::default(), units);
        (added != Usage::default()).then_some((inode, added))
    }
}

/// Returns the units for the access control lists that a new inode inherits from its directory.
fn inherited_units<K: Kv>(kv: &K, op: &MetaOp) -> u64 {
    let Some((parent, _)) = op.creation().filter(|_| is_charged(kv)) else { return 0 };
    let default = xattr::attributes(kv, parent).find(|(name, _)| name == AclKind::Default.xattr());
    let Some((_, length)) = default else { return 0 };
    let kinds: &[AclKind] = match op {
        MetaOp::Mkdir { .. } | MetaOp::MakeNode { kind: FileKind::Dir, .. } => &[AclKind::Access, AclKind::Default],
        _ => &[AclKind::Access],
    };
    units_of_bytes(kinds.iter().map(|kind| xattr_bytes(kind.xattr(), length)).sum())
}

/// Returns what the inode that an operation creates counts towards a quota.
pub(super) fn charge_of_creation<K: Kv>(kv: &K, op: &MetaOp) -> Usage {
    let (bytes, units) = match op {
        MetaOp::Create { body: Some(body), .. } => (body.len() as u64, inherited_units(kv, op)),
        MetaOp::Symlink { target, .. } => (0, units_of_bytes(target.len() as u64)),
        _ => (0, inherited_units(kv, op)),
    };
    charged(kv, Usage { bytes, files: 1 }, units)
}
