//! Which entries, inodes and leases a namespace operation involves.

use crate::context::Context;
use crate::requests::OpRequest;
use types::{InodeId, LeaseEpoch};
use wire::names::{FileKind, MetaOp, MetaOutcome};

/// A directory entry: the parent inode and the name.
pub(super) type Name = (InodeId, Vec<u8>);

/// Returns the entries that determine which inodes an operation affects. They must have no pending changes.
pub(super) fn resolved_entries(op: &MetaOp) -> Vec<Name> {
    match op {
        MetaOp::Unlink { .. } | MetaOp::Rmdir { .. } | MetaOp::Rename { .. } => op.changed_entries(),
        _ => vec![],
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
    let mut touches = op.changed_inodes();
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
