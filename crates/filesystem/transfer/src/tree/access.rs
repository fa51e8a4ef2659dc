//! Limits the access to a directory while it holds files of two versions.
//!
//! A file may rely on its directory's permissions to stay private. Until the directory is complete, it must therefore admit only
//! the users that both versions admit.

use crate::path;
use crate::uploader::OWNER_PERMISSIONS;
use anyhow::{Result, bail};
use session::link::Link;
use types::InodeId;
use wire::details::AclKind;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, SetAttr};

const STICKY: u16 = 0o1000;
const ROOT_USER: u32 = 0;

/// What decides who can enter a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Access {
    mode: u16,
    uid: u32,
    gid: u32,
    acl: Option<Vec<u8>>,
}

impl Access {
    fn read(link: &mut Link, attr: &Attr, is_bare: bool) -> Result<Access> {
        let acl = if is_bare { None } else { acl_of(link, attr.ino, AclKind::Access)? };
        Ok(Access { mode: attr.mode, uid: attr.uid, gid: attr.gid, acl })
    }

    /// Returns the mode and the owner that admit no user whom `self` or `other` refuses.
    fn common(&self, other: &Access) -> (u16, u32) {
        let mode = self.mode & other.mode | (self.mode | other.mode) & STICKY;
        if self.uid != other.uid {
            // Either owner could change the mode.
            (OWNER_PERMISSIONS, ROOT_USER)
        } else if self.gid != other.gid || self.acl != other.acl {
            (mode & OWNER_PERMISSIONS, self.uid)
        } else {
            (mode, self.uid)
        }
    }
}

pub(super) fn acl_of(link: &mut Link, ino: InodeId, kind: AclKind) -> Result<Option<Vec<u8>>> {
    match link.meta(MetaOp::Getxattr { ino, name: kind.xattr().into() })? {
        Ok(MetaOutcome::Body(value)) => Ok(Some(value)),
        Err(MetaError::NoAttr) => Ok(None),
        Ok(other) => bail!("unexpected reply from the cluster: expected an extended attribute, got {other:?}"),
        Err(error) => Err(error.into()),
    }
}

/// Restricts the directory `target` to the access that `source` gives too. Returns false if the two give the same access.
/// `is_bare` says that neither has extended attributes.
pub(super) fn restrict(link: &mut Link, source: &Attr, target: InodeId, is_bare: bool) -> Result<bool> {
    let (attr, _) = path::attr(link.meta(MetaOp::Getattr { ino: target })??)?;
    let present = Access::read(link, &attr, is_bare)?;
    let wanted = Access::read(link, source, is_bare)?;
    if present == wanted {
        return Ok(false);
    }
    let (mode, uid) = present.common(&wanted);
    let set = SetAttr { mode: Some(mode), uid: Some(uid), ..SetAttr::default() };
    link.meta(MetaOp::Setattr { ino: target, set })??;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_common_access_admits_only_the_users_of_both_versions() {
        let open = Access { mode: 0o755, uid: 7, gid: 8, acl: None };
        assert_eq!(open.common(&Access { mode: 0o1770, ..open.clone() }), (0o1750, 7));
        assert_eq!(open.common(&Access { gid: 9, ..open.clone() }), (0o700, 7));
        assert_eq!(open.common(&Access { acl: Some(vec![2]), ..open.clone() }), (0o700, 7));
        assert_eq!(open.common(&Access { uid: 6, ..open.clone() }), (0o700, ROOT_USER));
    }
}
