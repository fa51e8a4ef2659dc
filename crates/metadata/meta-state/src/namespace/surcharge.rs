//! What a quota charges for an inode's metadata beyond the usual. Users control its size, and every metadata server keeps it in
//! memory.
//!
//! A *unit* is 1 KiB of that memory, which is about what a file takes. It counts as one file, and with its bytes. The units are
//! always tracked, but count only under the setting [`QUOTA_METADATA`].

use super::record::{Footprint, Inode, Namespace, get, live};
use super::{ROOT, xattr};
use crate::kv::Kv;
use crate::{settings, table};
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::Usage;
use wire::holders::HOLDERS_LEVEL;
use wire::names::{FileKind, MetaOp};
use wire::settings::QUOTA_METADATA;
use wire::volume::{SYSTEM_XATTR_PREFIX, XATTR_PREFIX};

const UNIT_BYTES: u64 = 1024;
/// The memory of an attribute's row, apart from its name and its value.
const XATTR_OVERHEAD: u64 = 96;
const FREE_LINKS: u32 = 8;
const LINKS_PER_UNIT: u32 = 4;

/// The first unit is included in the charge for the inode.
fn units_of_bytes(bytes: u64) -> u64 {
    bytes.div_ceil(UNIT_BYTES).saturating_sub(1)
}

fn units_of_links(links: u32) -> u64 {
    links.saturating_sub(FREE_LINKS).div_ceil(LINKS_PER_UNIT).into()
}

/// The cluster's own records are free, because they must be stored whatever the quotas are.
pub(super) fn xattr_bytes(name: &[u8], value_length: usize) -> u64 {
    let is_record = [XATTR_PREFIX, SYSTEM_XATTR_PREFIX].iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    if is_record { 0 } else { XATTR_OVERHEAD + (name.len() + value_length) as u64 }
}

/// Returns the bytes of an inode's attributes, apart from the one named `except`.
fn stored_xattr_bytes<K: Kv>(kv: &K, ino: InodeId, except: &[u8]) -> u64 {
    let others = xattr::attributes(kv, ino).filter(|(name, _)| name != except);
    others.map(|(name, length)| xattr_bytes(&name, length)).sum()
}

/// Returns what counts towards a quota of something that has these units.
pub(super) fn charged<K: Kv>(kv: &K, plain: Usage, units: u64) -> Usage {
    let is_counted = units > 0
        && table::feature_level(kv) >= HOLDERS_LEVEL
        && settings::get(kv, QUOTA_METADATA.name).is_some_and(|value| QUOTA_METADATA.parse(&value) == Ok(1));
    if !is_counted {
        return plain;
    }
    let bytes = plain.bytes.saturating_add(units.saturating_mul(UNIT_BYTES));
    Usage { bytes, files: plain.files.saturating_add(units) }
}

impl Inode {
    /// Returns the units for its links, or for the target of a symbolic link.
    pub(super) fn own_units(&self) -> u64 {
        match self.kind {
            FileKind::Dir => 0,
            FileKind::Symlink => units_of_links(self.nlink) + units_of_bytes(self.size),
            _ => units_of_links(self.nlink),
        }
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

/// Returns what the inode that an operation creates counts towards a quota. An inherited access control list counts only later.
pub(super) fn charge_of_creation<K: Kv>(kv: &K, op: &MetaOp) -> Usage {
    let (bytes, units) = match op {
        MetaOp::Create { body: Some(body), .. } => (body.len() as u64, 0),
        MetaOp::Symlink { target, .. } => (0, units_of_bytes(target.len() as u64)),
        _ => (0, 0),
    };
    charged(kv, Usage { bytes, files: 1 }, units)
}
