//! Holds back the first read of a file in a directory's snapshot until its replicas agree.
//!
//! Taking the snapshot does not visit the files. A server that was down may have the last record of a client that has been
//! fenced, and a reader of the live file would have the chunk taken over first. So does a reader of the snapshot.

use crate::context::Context;
use crate::leases::Leases;
use crate::log::RaftLog;
use crate::requests::OpRequest;
use std::collections::BTreeMap;
use types::{InodeId, SessionId};
use wire::file_snapshots::{Query, SnapshotId};
use wire::names::MetaOp;

/// The queries that wait, by session and slot.
#[derive(Default)]
pub(crate) struct TreeReads(BTreeMap<(SessionId, u16), OpRequest>);

impl TreeReads {
    /// Returns the file whose chunks must be ready for a reader before the query is answered.
    pub fn file_to_check(cx: &Context, leases: &Leases, query: &OpRequest) -> Option<InodeId> {
        let MetaOp::Snapshots(query) = &query.op else { return None };
        let Query::Map { snapshot: SnapshotId { ino, id: ..SnapshotId::STRIPES }, .. } = **query else { return None };
        // A writer has got its lease after the snapshot, and the chunks were ready then.
        let is_due = leases.writer(ino).is_none() && !leases.has_revocations(ino);
        (is_due && !cx.state.content_owners(ino).is_empty()).then_some(ino)
    }

    pub fn defer(&mut self, query: &OpRequest) {
        self.0.insert((query.session, query.slot), query.clone());
    }

    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        let waiting = std::mem::take(&mut self.0).into_values();
        waiting.filter(|query| cx.is_session_live(query.session)).for_each(|query| log.queue_query(query));
    }
}
