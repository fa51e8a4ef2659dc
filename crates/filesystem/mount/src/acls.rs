//! POSIX access control lists. The kernel enforces them, and the metadata cluster stores them and passes them on to new inodes.

use crate::generations::Generations;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use fuse::Errno;
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use types::InodeId;
use wire::details::AclKind;
use wire::names::{Attr, MetaOp, SetAttr};

/// The inodes whose list the kernel may have cached, with the ctime of which it was last told.
///
/// The kernel drops a list when it looks the inode up or refreshes its attributes for a permission check, but not when stat(2)
/// refreshes them. A list could then outlive a change on another host.
#[derive(Debug, Default)]
pub(crate) struct CachedAcls(Generations<InodeId, Option<i64>, 8192>);

impl CachedAcls {
    /// Returns true if the kernel's list may be older than these attributes.
    pub fn is_outdated_by(&mut self, attr: &Attr, has_acl: bool) -> bool {
        let before = self.0.remove(&attr.ino);
        let now = has_acl.then_some(Some(attr.ctime));
        now.into_iter().for_each(|ctime| self.0.insert(attr.ino, ctime));
        before != now
    }
    fn note_read(&mut self, ino: InodeId) {
        if self.0.get(&ino).is_none() {
            self.0.insert(ino, None);
        }
    }
}

/// Returns the list that a request for an extended attribute is about.
pub(crate) fn kind_of(op: &Op<'_>) -> Option<AclKind> {
    match op {
        Op::SetXattr { name, .. } | Op::GetXattr { name, .. } | Op::RemoveXattr { name } => AclKind::of_xattr(name),
        _ => None,
    }
}

impl FileSystem {
    pub(crate) fn acl_request(&mut self, r: &Request<'_>, kind: AclKind, sh: &mut impl Shell) {
        let ino = InodeId(r.nodeid);
        let (value, clear_set_gid) = match r.op {
            // The kernel asks in every permission check for a caller other than the owner.
            Op::GetXattr { size, .. } => {
                if sh.details(ino).has_acl {
                    self.acls.note_read(ino);
                } else if self.cached_attributes(ino, sh).is_some() || self.removed_directory(ino).is_some() {
                    return sh.reply(r.unique, Reply::error(Errno::NODATA));
                }
                let op = MetaOp::Getxattr { ino, name: kind.xattr().to_vec() };
                return self.submit_meta(sh, r.unique, op, Continuation::Acl { size });
            }
            Op::SetXattr { value, kill_sgid, .. } => (value.to_vec(), kill_sgid),
            _ => (Vec::new(), false),
        };
        // `cp -a` sets the mode in this way, and removes the default list of each directory.
        let mode = kind.equivalent_mode(&value);
        if (mode.is_some() || value.is_empty())
            && !sh.details(ino).has_acl
            && self.unchanged_by(ino, &SetAttr { mode, ..SetAttr::default() }, sh).is_some()
        {
            return sh.reply(r.unique, Reply::empty());
        }
        self.submit_meta(sh, r.unique, MetaOp::SetAcl { ino, kind, value, clear_set_gid }, Continuation::Done);
    }
}
