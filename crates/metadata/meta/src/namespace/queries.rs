//! The queries that need more than the replicated state.

use crate::context::Context;
use crate::grants::FileSizes;
use crate::requests::{OpRequest, OpResult};
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use std::collections::BTreeMap;
use types::InodeId;
use wire::details::Space;
use wire::locks::LockFamily;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};

/// Evaluates a query from the replicated state and the leader's knowledge of servers, sessions and writers.
pub(crate) fn evaluate(
    cx: &Context,
    servers: &ChunkServers,
    sessions: &Sessions,
    sizes: &FileSizes<'_>,
    query: &OpRequest,
) -> OpResult {
    let state = &cx.state;
    match &query.op {
        MetaOp::Statfs => {
            let (total, free) = servers.default_space(cx);
            Ok(MetaOutcome::Statfs { total, free, files: state.counts().inodes })
        }
        MetaOp::Space { ino } => {
            let ino = &state.live_counterpart(*ino);
            let inode = state.inode(*ino).ok_or(MetaError::NotFound)?;
            let ((total, free), files) = (servers.space(cx, &inode.layout), state.counts().inodes);
            let (used, quotas) = (state.usage(&inode.attr), state.quotas(*ino));
            Ok(MetaOutcome::Space(Space { total, free, files, used, quotas }))
        }
        MetaOp::Attachment { ino } => crate::volumes::attachments::describe(cx, sessions, *ino, query.session),
        MetaOp::Lockers { inos } => Ok(lockers(cx, sessions, inos)),
        MetaOp::EndSession { session } if cx.is_session_live(*session) => Err(MetaError::Invalid),
        MetaOp::EndSession { .. } => Ok(MetaOutcome::Done),
        op => {
            let mut found = state.query(op)?;
            if let MetaOutcome::Names { entries, .. } = &mut found {
                // Readdir does not recall leases; a client that needs exact attributes queries the file. For files that it
                // writes itself, the client has the newer attributes.
                for entry in entries.iter_mut().filter(|entry| entry.attr.kind == FileKind::File) {
                    entry.certain = sizes.has_no_other_writer(entry.attr.ino, query.session);
                }
            }
            Ok(found)
        }
    }
}

/// Lists the sessions that hold locks on these files, for the `revoke` command.
fn lockers(cx: &Context, sessions: &Sessions, inos: &[InodeId]) -> MetaOutcome {
    let mut all = BTreeMap::new();
    for ino in inos {
        let files = [LockFamily::Bytes, LockFamily::Whole].map(|family| cx.state.locks().file(*ino, family));
        for lock in files.into_iter().flatten().flat_map(|(held, _)| held) {
            all.entry(lock.owner.session).or_insert(*ino);
        }
    }
    MetaOutcome::Lockers(all.into_iter().map(|(s, ino)| (s, sessions.description(s).to_owned(), ino)).collect())
}
