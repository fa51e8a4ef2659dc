//! Holds back the first read of a file in a directory's snapshot until its replicas agree.
//!
//! Taking the snapshot does not visit the files. A server that was down may have the last record of a client that has been
//! fenced, so a reader of the snapshot waits for the same takeovers as a lease on the live file would.
//!
//! A listing that has to pass over many later entries waits here too, between its steps. So does a map that needs the replies to a
//! new leader's fences.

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
        let key = (query.session, query.slot);
        // A retransmission must not take a listing back to its start.
        let is_ahead = |waiting: &OpRequest| match (&waiting.op, &query.op) {
            (MetaOp::Readdir { after: reached, .. }, MetaOp::Readdir { after, .. }) => reached > after,
            _ => false,
        };
        if !self.0.get(&key).is_some_and(|waiting| waiting.id() == query.id() && is_ahead(waiting)) {
            self.0.insert(key, query.clone());
        }
    }

    pub fn sweep(&mut self, cx: &Context, log: &mut RaftLog) {
        let waiting = std::mem::take(&mut self.0).into_values();
        waiting.filter(|query| cx.is_session_live(query.session)).for_each(|query| log.queue_query(query));
    }
}
