//! Which entries, inodes and leases a namespace operation involves.

use crate::context::Context;
use crate::requests::OpRequest;
use types::{InodeId, LeaseEpoch};
use wire::names::{FileKind, MetaOp, MetaOutcome};

/// A directory entry: the parent inode and the name.
pub(super) type Name = (InodeId, Vec<u8>);

/// Returns the directory entries that an operation creates, removes or renames.
pub(super) fn modified_entries(op: &MetaOp) -> Vec<Name> {
    match op {
        MetaOp::Create { parent, name, .. }
        | MetaOp::Mkdir { parent, name, .. }
        | MetaOp::Mknod { parent, name, .. }
        | MetaOp::MakeNode { parent, name, .. }
        | MetaOp::Symlink { parent, name, .. }
        | MetaOp::Link { parent, name, .. }
        | MetaOp::Unlink { parent, name, .. }
        | MetaOp::Rmdir { parent, name } => vec![(*parent, name.clone())],
        MetaOp::Rename { parent, name, to_parent, to_name, .. } => {
            vec![(*parent, name.clone()), (*to_parent, to_name.clone())]
        }
        _ => vec![],
    }
}

/// Returns the entries that determine which inodes an operation affects. They must have no pending changes.
pub(super) fn resolved_entries(op: &MetaOp) -> Vec<Name> {
    match op {
        MetaOp::Unlink { .. } | MetaOp::Rmdir { .. } | MetaOp::Rename { .. } => modified_entries(op),
        _ => vec![],
    }
}

/// Returns the inodes whose attributes an operation changes, except those found through [`resolved_entries`].
pub(super) fn direct_inodes(op: &MetaOp) -> Vec<InodeId> {
    match op {
        MetaOp::Create { parent, .. }
        | MetaOp::Mkdir { parent, .. }
        | MetaOp::Mknod { parent, .. }
        | MetaOp::MakeNode { parent, .. }
        | MetaOp::Symlink { parent, .. }
        | MetaOp::Unlink { parent, .. }
        | MetaOp::Rmdir { parent, .. } => vec![*parent],
        MetaOp::Rename { parent, to_parent, .. } => vec![*parent, *to_parent],
        MetaOp::Link { ino, parent, .. } => vec![*ino, *parent],
        MetaOp::Setattr { ino, .. }
        | MetaOp::Truncate { ino, .. }
        | MetaOp::SetBody { ino, .. }
        | MetaOp::Unbody { ino, .. }
        | MetaOp::Setxattr { ino, .. }
        | MetaOp::SetAcl { ino, .. }
        | MetaOp::SetFlags { ino, .. }
        | MetaOp::Removexattr { ino, .. } => vec![*ino],
        // No other session can know an unlinked file, and the remaining operations do not change cached attributes.
        MetaOp::Tmpfile { .. } | MetaOp::Forget { .. } | MetaOp::SetLayout { .. } | MetaOp::NewCs { .. } => vec![],
        MetaOp::NewMds { .. } | MetaOp::RmMds { .. } | MetaOp::ReleaseCs { .. } | MetaOp::KeepCs { .. } => vec![],
        MetaOp::MakeTmpfile { .. } | MetaOp::SetQuota { .. } | MetaOp::ReportSizes { .. } => vec![],
        MetaOp::SetTier { .. } | MetaOp::MaintainCs { .. } => vec![],
        MetaOp::ChangePassword { .. } | MetaOp::Revoke { .. } | MetaOp::Configure { .. } => vec![],
        MetaOp::Lock { .. } | MetaOp::Unlock { .. } | MetaOp::Unwait { .. } => vec![],
        MetaOp::TestLock { .. } | MetaOp::Waiting { .. } => vec![],
        MetaOp::Lockers { .. } | MetaOp::EndSession { .. } => vec![],
        MetaOp::Lookup { .. }
        | MetaOp::Getattr { .. }
        | MetaOp::Parent { .. }
        | MetaOp::Getxattr { .. }
        | MetaOp::Listxattr { .. }
        | MetaOp::Statfs
        | MetaOp::Space { .. }
        | MetaOp::Settings
        | MetaOp::Readdir { .. }
        | MetaOp::ReadBody { .. }
        | MetaOp::Open { .. }
        | MetaOp::Info { .. } => vec![],
    }
}

/// Returns the file and lease epoch that an operation requires.
pub(super) fn required_lease(op: &MetaOp) -> Option<(InodeId, LeaseEpoch)> {
    match op {
        MetaOp::Truncate { ino, epoch, .. } | MetaOp::SetBody { ino, epoch, .. } | MetaOp::Unbody { ino, epoch } => {
            Some((*ino, *epoch))
        }
        _ => None,
    }
}

/// Returns all inodes whose attributes an operation changes.
pub(super) fn affected_inodes(cx: &Context, op: &MetaOp) -> Vec<InodeId> {
    let mut touches = direct_inodes(op);
    for (parent, name) in resolved_entries(op) {
        if let Ok(MetaOutcome::Attr { attr, .. }) = cx.state.query(&MetaOp::Lookup { parent, name }) {
            touches.push(attr.ino);
        }
    }
    touches
}

/// Returns true if the operation would remove an entry that its user may not remove.
pub(super) fn is_protected_by_sticky_bit(cx: &Context, request: &OpRequest) -> bool {
    let Some(remover) = &request.remover else { return false };
    resolved_entries(&request.op).into_iter().any(|(parent, name)| {
        match (cx.state.inode(parent), cx.state.query(&MetaOp::Lookup { parent, name })) {
            (Some(directory), Ok(MetaOutcome::Attr { attr, .. })) => !remover.may_remove(&directory.attr, &attr),
            _ => false,
        }
    })
}

/// Returns the regular file whose layout the operation changes. Returns `None` for a retry, which is served from
/// the reply cache.
pub(super) fn layout_target(cx: &Context, request: &OpRequest) -> Option<InodeId> {
    let (MetaOp::SetLayout { ino, .. } | MetaOp::SetFlags { ino, .. }) = request.op else { return None };
    let file = cx.state.inode(ino).is_some_and(|i| i.attr.kind == FileKind::File);
    (file && !cx.state.has_cached_reply(request.id())).then_some(ino)
}
