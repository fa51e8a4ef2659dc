//! POSIX access control lists, stored as extended attributes in the format of Linux. The mount's kernel enforces them.
//!
//! The entries for the owner, the mask and others mirror the permission bits. They are filled in when a list is read, so
//! that a change of mode need not rewrite it.

use super::ops::Applied;
use super::record::{Namespace, has_details, live};
use super::xattr;
use crate::kv::Kv;
use types::InodeId;
use wire::details::AclKind;
use wire::modes::with_permissions;
use wire::names::{FileKind, MetaError, XattrMode};

const VERSION: [u8; 4] = 2u32.to_le_bytes();
/// The kernel reads a list into one page, which may be this small.
const BYTES_MAX: usize = 4096;

const OWNER: u16 = 0x01;
const NAMED_USER: u16 = 0x02;
const GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

#[derive(Clone, Copy, Debug)]
struct Entry {
    tag: u16,
    permissions: u16,
    id: [u8; 4],
}

/// A list that is valid according to acl(5).
#[derive(Clone, Debug)]
pub(super) struct Acl(Vec<Entry>);

impl Acl {
    pub fn decode(value: &[u8]) -> Option<Acl> {
        let (entries, rest) = value.strip_prefix(&VERSION).filter(|_| value.len() <= BYTES_MAX)?.as_chunks::<8>();
        let entry = |&[t0, t1, p0, p1, id @ ..]: &[u8; 8]| Entry {
            tag: u16::from_le_bytes([t0, t1]),
            permissions: u16::from_le_bytes([p0, p1]),
            id,
        };
        let acl = Acl(entries.iter().map(entry).collect());
        let (named, masks) = (acl.count(NAMED_USER) + acl.count(NAMED_GROUP), acl.count(MASK));
        let is_valid = rest.is_empty()
            && acl.0.is_sorted_by_key(|e| e.tag)
            && acl.0.iter().all(|e| e.permissions <= 7)
            && [OWNER, GROUP, OTHER].iter().all(|tag| acl.count(*tag) == 1)
            && (masks == 1 || masks + named == 0)
            && acl.0.len() == 3 + masks + named;
        is_valid.then_some(acl)
    }
    pub fn encode(&self) -> Vec<u8> {
        let entry = |e: &Entry| e.tag.to_le_bytes().into_iter().chain(e.permissions.to_le_bytes()).chain(e.id);
        VERSION.into_iter().chain(self.0.iter().flat_map(entry)).collect()
    }
    fn count(&self, tag: u16) -> usize {
        self.0.iter().filter(|e| e.tag == tag).count()
    }
    /// Whether the list says more than the permission bits can.
    fn is_extended(&self) -> bool {
        self.0.len() > 3
    }
    /// Returns the position in a mode of the bits that an entry mirrors.
    fn shift(tag: u16, is_extended: bool) -> Option<u16> {
        match (tag, is_extended) {
            (OWNER, _) => Some(6),
            (MASK, _) | (GROUP, false) => Some(3),
            (OTHER, _) => Some(0),
            _ => None,
        }
    }
    /// The permission bits that correspond to the list.
    pub fn mode(&self) -> u16 {
        self.0.iter().filter_map(|e| Some(e.permissions << Acl::shift(e.tag, self.is_extended())?)).sum()
    }
    pub fn with_mode(mut self, mode: u16) -> Acl {
        let is_extended = self.is_extended();
        for entry in &mut self.0 {
            entry.permissions = Acl::shift(entry.tag, is_extended).map_or(entry.permissions, |shift| mode >> shift & 7);
        }
        self
    }

    /// Returns the list that new inodes in `directory` inherit.
    pub fn default_of<K: Kv>(kv: &K, directory: InodeId) -> Option<Acl> {
        Acl::decode(&xattr::get(kv, directory, AclKind::Default.xattr()).filter(|_| has_details(kv))?)
    }
    /// Stores this default list on an inode that was just created.
    pub fn pass_to<K: Kv>(&self, kv: &mut K, ino: InodeId, kind: FileKind) {
        if self.is_extended() {
            xattr::put(kv, ino, AclKind::Access.xattr(), self.encode());
        }
        if kind == FileKind::Dir {
            xattr::put(kv, ino, AclKind::Default.xattr(), self.encode());
        }
    }
}

/// Returns true if the inode has a list of this kind.
pub fn has_acl<K: Kv>(kv: &K, ino: InodeId, kind: AclKind) -> bool {
    xattr::get(kv, ino, kind.xattr()).is_some()
}

impl Namespace {
    pub(super) fn set_acl<K: Kv>(
        &mut self,
        kv: &mut K,
        ino: InodeId,
        (kind, value): (AclKind, &[u8]),
        clear_set_gid: bool,
        time: i64,
    ) -> Result<Applied, MetaError> {
        let mut inode = live(kv, ino).ok_or(MetaError::NotFound)?;
        let acl = if value.is_empty() { None } else { Some(Acl::decode(value).ok_or(MetaError::Invalid)?) };
        match (inode.kind, kind) {
            (FileKind::Symlink, _) => return Err(MetaError::Unsupported),
            (FileKind::Dir, _) | (_, AclKind::Access) => {}
            (_, AclKind::Default) if acl.is_some() => return Err(MetaError::NotDir),
            (_, AclKind::Default) => {}
        }
        match &acl {
            Some(acl) if kind == AclKind::Default || acl.is_extended() => {
                self.set_xattr(kv, ino, kind.xattr(), value, XattrMode::Either, time)?
            }
            _ => _ = self.delete_xattr(kv, ino, kind.xattr()),
        }
        if let Some(acl) = acl.filter(|_| kind == AclKind::Access) {
            inode.mode = with_permissions(inode.mode, acl.mode(), clear_set_gid);
        }
        inode.ctime = time;
        self.rewrite(kv, ino, inode.footprint(), &inode);
        Ok(Applied::of(inode.outcome(ino)))
    }
}
