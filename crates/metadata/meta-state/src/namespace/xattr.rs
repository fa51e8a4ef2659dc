//! Extended attributes. They are stored in separate rows, with size limits per inode.

use super::acl::Acl;
use super::record::{Namespace, live};
use super::surcharge::XattrUnits;
use crate::kv::Kv;
use crate::table::{self, Blob, KeyBuf, KeyReader, Row, RowError, XATTR};
use serde::{Deserialize, Serialize};
use types::InodeId;
use wire::details::AclKind;
use wire::names::{MetaError, XATTR_ALL_MAX, XATTR_LIST_MAX, XATTR_NAME_MAX, XATTR_VALUE_MAX, XattrMode};
use wire::quota_units::xattr_bytes;

#[derive(Serialize, Deserialize)]
pub(super) struct Value(pub Blob);
impl Row for Value {}

pub(super) fn xattr_prefix(ino: InodeId) -> KeyBuf {
    KeyBuf::table(XATTR).u64(ino.0)
}

pub(super) fn is_valid_name(name: &[u8]) -> bool {
    (1..=XATTR_NAME_MAX).contains(&name.len()) && !name.contains(&0)
}

/// Returns the key of an attribute, after checking that the inode exists and the name is valid.
fn checked_key<K: Kv>(kv: &K, ino: InodeId, name: &[u8]) -> Result<KeyBuf, MetaError> {
    live(kv, ino).ok_or(MetaError::NotFound)?;
    if is_valid_name(name) { Ok(xattr_prefix(ino).raw(name)) } else { Err(MetaError::Range) }
}

/// Returns the name and value length of each attribute of an inode.
pub(super) fn attributes<K: Kv>(kv: &K, ino: InodeId) -> impl Iterator<Item = (Vec<u8>, usize)> {
    table::scan::<Value, K>(kv, &xattr_prefix(ino)).map(|(k, v)| {
        let mut r = KeyReader::new(&k);
        // Skip the inode number that precedes the name.
        let _ = r.u64();
        (r.rest().to_vec(), v.0.0.len())
    })
}

/// Returns the value of an attribute.
pub(super) fn value<K: Kv>(kv: &K, ino: InodeId, name: &[u8]) -> Result<Vec<u8>, MetaError> {
    checked_key(kv, ino, name)?;
    let stored = get(kv, ino, name).ok_or(MetaError::NoAttr)?;
    Ok(shown(name, stored, || live(kv, ino).map(|inode| inode.mode)))
}

/// Returns a stored value as clients see it. An access control list follows the inode's mode.
pub(super) fn shown(name: &[u8], stored: Vec<u8>, mode: impl FnOnce() -> Option<u16>) -> Vec<u8> {
    let acl = if name == AclKind::Access.xattr() { Acl::decode(&stored).zip(mode()) } else { None };
    acl.map_or(stored, |(acl, mode)| acl.with_mode(mode).encode())
}

/// Returns the keys of an inode's attributes.
pub(super) fn keys<K: Kv>(kv: &K, ino: InodeId) -> Vec<Vec<u8>> {
    let prefix = xattr_prefix(ino);
    kv.range(&prefix, table::prefix_end(&prefix).as_deref()).map(|(key, _)| key.into_owned()).collect()
}

/// Returns the stored value of an attribute with a valid name.
pub(super) fn get<K: Kv>(kv: &K, ino: InodeId, name: &[u8]) -> Option<Vec<u8>> {
    table::get::<Value, K>(kv, &xattr_prefix(ino).raw(name)).map(|v| v.0.0)
}

/// Stores an attribute that is known to be within the limits.
pub fn put<K: Kv>(kv: &mut K, ino: InodeId, name: &[u8], value: Vec<u8>) {
    table::put(kv, &xattr_prefix(ino).raw(name), &Value(Blob(value)));
}

/// Returns all attribute names in byte order.
pub(super) fn list<K: Kv>(kv: &K, ino: InodeId) -> Result<Vec<Vec<u8>>, MetaError> {
    live(kv, ino).ok_or(MetaError::NotFound)?;
    Ok(attributes(kv, ino).map(|(name, _)| name).collect())
}

/// Returns the inode of every attribute row, so an inode appears once per attribute.
pub(super) fn owners<K: Kv>(kv: &K) -> impl Iterator<Item = InodeId> {
    table::scan::<Value, K>(kv, &[XATTR]).map(|(k, _)| InodeId(KeyReader::new(&k).u64().unwrap_or_default()))
}

pub(super) fn remove_all<K: Kv>(kv: &mut K, ino: InodeId) {
    table::delete_prefix(kv, &xattr_prefix(ino));
}

/// Validates every row when the state is opened, and counts them for the quotas.
pub(super) fn open<K: Kv>(kv: &K) -> Result<XattrUnits, RowError> {
    let mut units = XattrUnits::default();
    let (mut current, mut bytes) = (InodeId::NONE, 0);
    table::read_all::<Value, K>(kv, XATTR, |mut k, v| {
        let ino = InodeId(k.u64()?);
        let name = k.rest();
        if ino != current {
            (current, bytes) = (ino, 0);
        }
        bytes += xattr_bytes(name, v.0.0.len());
        units.set(ino, bytes);
        (is_valid_name(name) && v.0.0.len() <= XATTR_VALUE_MAX).then_some(())
    })?;
    Ok(units)
}

/// Returns the total size of all names and values, and the size of the name list, in bytes.
pub(super) fn sizes<K: Kv>(kv: &K, ino: InodeId) -> (usize, usize) {
    attributes(kv, ino).fold((0, 0), |(all, list), (name, len)| (all + name.len() + len, list + name.len() + 1))
}

impl Namespace {
    /// Deletes an attribute with a valid name. Returns true if it existed.
    pub(super) fn delete_xattr<K: Kv>(&mut self, kv: &mut K, ino: InodeId, name: &[u8]) -> bool {
        let key = xattr_prefix(ino).raw(name);
        self.preserve_xattr(kv, ino, &key, false);
        let existed = kv.delete(&key);
        self.recount_xattrs(kv, ino);
        existed
    }

    pub(super) fn set_xattr<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        time: i64,
    ) -> Result<(), MetaError> {
        let key = checked_key(kv, ino, name)?;
        if value.len() > XATTR_VALUE_MAX {
            return Err(MetaError::TooLong);
        }
        let old = table::get::<Value, K>(kv, &key).map(|v| v.0.0.len());
        match (old, mode) {
            (Some(_), XattrMode::Create) => return Err(MetaError::Exists),
            (None, XattrMode::Replace) => return Err(MetaError::NoAttr),
            _ => {}
        }
        let (all, list) = sizes(kv, ino);
        let (all, list) = match old {
            Some(old) => (all - old + value.len(), list),
            None => (all + name.len() + value.len(), list + name.len() + 1),
        };
        if all > XATTR_ALL_MAX || list > XATTR_LIST_MAX {
            return Err(MetaError::AttrsFull);
        }
        self.preserve_xattr(kv, ino, &key, true);
        table::put(kv, &key, &Value(Blob(value.to_vec())));
        self.recount_xattrs(kv, ino);
        self.update_ctime(kv, ino, time);
        Ok(())
    }

    pub(super) fn remove_xattr<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        name: &[u8],
        time: i64,
    ) -> Result<(), MetaError> {
        checked_key(kv, ino, name)?;
        if !self.delete_xattr(kv, ino, name) {
            return Err(MetaError::NoAttr);
        }
        self.update_ctime(kv, ino, time);
        Ok(())
    }

    /// Updates the inode's ctime.
    fn update_ctime<K: Kv>(&mut self, kv: &mut K, ino: InodeId, time: i64) {
        let Some(mut inode) = live(kv, ino) else { return };
        inode.ctime = time;
        self.rewrite(kv, ino, inode.footprint(), &inode);
    }
}
