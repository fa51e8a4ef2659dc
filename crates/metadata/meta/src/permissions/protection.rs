//! Keeps mounts and `fs` commands from harming volumes and the cluster's own records, while `volume.protect` is on.
//!
//! This guards against accidents, such as `rsync --delete`. It is no security boundary, because a client describes itself. The
//! leader decides, so that it also covers the mounts of earlier releases.

use super::Reserved;
use crate::context::Context;
use crate::requests::OpRequest;
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use meta_state::{ROOT, State};
use types::{Incarnation, InodeId, NodeId, SessionId};
use wire::LeaseKind;
use wire::directories::{Batch, DirectoryMsg, REQUESTS_MAX};
use wire::names::{FileKind, MetaOp, SetAttr};
use wire::settings::PROTECT_VOLUMES;
use wire::volume::{DIRECTORY, XATTR_PREFIX};

/// Whether the request must be refused. The retry of an applied operation is served from the reply cache.
pub(crate) fn is_refused(cx: &Context, sessions: &Sessions, reserved: &mut Reserved, request: &OpRequest) -> bool {
    let (op, may_write) = (&request.op, matches!(request.want, LeaseKind::Write | LeaseKind::Shared));
    if !(op.is_write() || may_write) || !sessions.is_for_files(request.session) || cx.setting(&PROTECT_VOLUMES) == 0 {
        return false;
    }
    reserved.refresh(&cx.state);
    is_harmful(&cx.state, reserved, op) && !(op.is_write() && cx.state.has_cached_reply(request.id()))
}

/// `op` is a change, or asks for a write lease.
fn is_harmful(state: &State, reserved: &Reserved, op: &MetaOp) -> bool {
    let is_directory = |ino: InodeId| {
        reserved.is_directory(ino) && state.inode(ino).is_some_and(|inode| inode.attr.kind == FileKind::Dir)
    };
    // New entries are refused too, because they could not be removed again.
    let is_protected_entry = |(parent, name): (InodeId, Vec<u8>)| {
        is_directory(parent) || parent == ROOT && volumes::lookup(state, ROOT, name).is_some_and(is_directory)
    };
    match op {
        // A client discards the data of a file with snapshots before it asks to truncate it, so a refusal would come too late.
        MetaOp::Open { ino } => {
            reserved.contains(*ino)
                && (!reserved.is_in(DIRECTORY, *ino) || state.file_snapshots().terms(*ino).newest > 0)
        }
        MetaOp::Truncate { ino, size, .. } | MetaOp::Setattr { ino, set: SetAttr { size: Some(size), .. } } => {
            reserved.contains(*ino) && state.inode(*ino).is_some_and(|inode| *size < inode.attr.size)
        }
        MetaOp::Setxattr { ino, name, .. } | MetaOp::Removexattr { ino, name } => {
            reserved.contains(*ino) && name.starts_with(XATTR_PREFIX.as_bytes())
        }
        // The lease on the directory of another link would cover the file.
        MetaOp::Link { ino, .. } if reserved.contains(*ino) => true,
        // `mkdir -p` expects the error for an existing name.
        _ if op.creation().is_some_and(|(parent, _)| parent == ROOT) => false,
        _ => op.changed_entries().into_iter().any(is_protected_entry),
    }
}

/// Keeps the protected directories from being leased, because a holder accepts changes without asking. The leader itself changes
/// that of the deleted volumes, so it is never leased.
pub(crate) fn restrict_batch(
    cx: &Context,
    reserved: &mut Reserved,
    (client, session): (Incarnation, SessionId),
    batch: &mut Batch,
    fx: &mut Effects,
) {
    let mut protected = Vec::from_iter(cx.state.deleted_volumes_directory());
    if cx.setting(&PROTECT_VOLUMES) != 0 {
        reserved.refresh(&cx.state);
        protected = reserved.directories().collect();
    }
    if protected.is_empty() {
        return;
    }
    batch.acquire.truncate(REQUESTS_MAX);
    batch
        .acquire
        .retain(|ino| cx.state.covering_directory(*ino).is_none_or(|directory| !protected.contains(&directory)));
    // A lease may be older than the setting.
    protected.retain(|directory| cx.state.directory_leases().holder_of(*directory) == Some(session));
    if !protected.is_empty() {
        fx.send.push((NodeId::Client(client), DirectoryMsg::Recall { directories: protected }.into()));
    }
}
