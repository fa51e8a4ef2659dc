//! What a quota charges for an inode's metadata beyond the usual, under the setting [`crate::settings::QUOTA_METADATA`].
//!
//! A *unit* is 1 KiB of a metadata server's memory, which is about what a file takes. It counts as one file, and with its bytes.

use crate::details::Usage;
use crate::names::FileKind;
use crate::volume::{SYSTEM_XATTR_PREFIX, XATTR_PREFIX};

const UNIT_BYTES: u64 = 1024;
/// The memory of an attribute's row, apart from its name and its value.
const XATTR_OVERHEAD: u64 = 96;
const FREE_LINKS: u32 = 8;
const LINKS_PER_UNIT: u32 = 4;

/// The first unit is included in the charge for the inode.
pub fn units_of_bytes(bytes: u64) -> u64 {
    bytes.div_ceil(UNIT_BYTES).saturating_sub(1)
}

pub fn units_of_links(links: u32) -> u64 {
    links.saturating_sub(FREE_LINKS).div_ceil(LINKS_PER_UNIT).into()
}

/// Returns the units for an inode's links, and for the target of a symbolic link.
pub fn units_of_inode(kind: FileKind, links: u32, size: u64) -> u64 {
    match kind {
        FileKind::Dir => 0,
        FileKind::Symlink => units_of_links(links) + units_of_bytes(size),
        _ => units_of_links(links),
    }
}

/// The cluster's own records are free, because they must be stored whatever the quotas are.
pub fn xattr_bytes(name: &[u8], value_length: usize) -> u64 {
    let is_record = [XATTR_PREFIX, SYSTEM_XATTR_PREFIX].iter().any(|prefix| name.starts_with(prefix.as_bytes()));
    if is_record { 0 } else { XATTR_OVERHEAD + (name.len() + value_length) as u64 }
}

pub fn with_units(plain: Usage, units: u64) -> Usage {
    let bytes = plain.bytes.saturating_add(units.saturating_mul(UNIT_BYTES));
    Usage { bytes, files: plain.files.saturating_add(units) }
}
