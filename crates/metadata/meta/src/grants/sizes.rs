//! Decides whether the committed size and times of a file are current.

use super::Declarations;
use crate::context::Context;
use crate::fences::{Fences, SessionFence};
use crate::leases::Leases;
use crate::limits::{EXAMINED_MAX, FEW_CHUNKS};
use crate::requests::OpRequest;
use crate::takeovers::Takeovers;
use crate::volumes;
use meta_state::ChunkRecord;
use std::sync::Arc;
use types::{ChunkId, InodeId, SessionId};
use wire::LeaseKind;
use wire::names::{FileKind, MetaOp, MetaOutcome};

/// Everything that can hide a write from the replicated state.
pub(crate) struct FileSizes<'a> {
    pub cx: &'a Context,
    pub leases: &'a Leases,
    pub fences: &'a Fences,
    pub takeovers: &'a Takeovers,
    pub declarations: &'a Declarations,
}

impl FileSizes<'_> {
    /// Returns true if the size of a file without a writer is known. A writer that was fenced, or disappeared before this
    /// term, may have written beyond the committed size. The size is then unknown until the replicas have reported it.
    pub(super) fn is_known(&self, ino: InodeId) -> bool {
        let state = &self.cx.state;
        let may_hide_end = |chunk: ChunkId| self.takeovers.may_hide_end(self.cx, self.leases, self.fences, chunk);
        let is_out_of_reach = |chunk: ChunkId| self.takeovers.is_held_up(chunk) && !may_hide_end(chunk);
        let is_busy = || {
            self.leases.has_pending_update(ino) || may_have(self.takeovers.all_in(ino), |chunk| !is_out_of_reach(chunk))
        };
        if self.leases.is_recovering_end(ino, is_busy) {
            return false;
        }
        // Readers are granted a lease only once the size is known.
        if self.leases.has_holders(ino) {
            return true;
        }
        if !self.declarations.is_complete || self.leases.has_pending_update(ino) || self.fences.has_uncommitted() {
            return false;
        }
        if self.fences.is_empty() {
            return true;
        }
        let is_unknown = |chunk: ChunkId| {
            !self.leases.is_last_known(ino, chunk) && !state.lost_chunks().contains(&chunk) && !is_out_of_reach(chunk)
        };
        let listed = self.fences.values().flat_map(|fence| fence.chunks.of_file(ino));
        let (takeovers, suspects) = (self.takeovers.all_in(ino), self.leases.suspects(state, ino));
        if may_have(takeovers.chain(listed).chain(suspects), |chunk| is_unknown(chunk) && state.chunk(chunk).is_some())
        {
            return false;
        }
        // Every member has all acknowledged writes, so one server's reply to a session fence suffices if its replica is
        // clean and has no tail.
        let is_unheard = |chunk: ChunkId, record: ChunkRecord| {
            is_unknown(chunk)
                && self.fences.values().any(|fence| !record.view.members.iter().any(|m| fence.acked_by.contains(&m.cs)))
                && may_hide_end(chunk)
        };
        let mut chunks = state.all_chunks(ino).peekable();
        if chunks.by_ref().take(FEW_CHUNKS).any(|(_, chunk, record)| is_unheard(chunk, record)) {
            return false;
        }
        if chunks.peek().is_none() {
            return true;
        }
        // Waiting for the remaining acknowledgements or for the scan is cheaper than reading all chunks.
        let awaits_scan = |fence: &SessionFence| {
            fence.unreached().is_none() && state.replicas().may_have_chunks_within(&fence.servers_without(state))
        };
        let mut scans = Vec::from_iter(self.fences.values().filter_map(SessionFence::unreached));
        scans.dedup_by_key(|scan| Arc::as_ptr(scan));
        let candidates = scans.into_iter().flat_map(|scan| scan.of_file(ino));
        !self.fences.values().any(awaits_scan)
            && !may_have(candidates, |chunk| state.chunk(chunk).is_some_and(|record| is_unheard(chunk, record)))
    }

    /// Returns the file whose size an attribute query has to wait for, because another session is writing it.
    pub fn awaited_by(&self, query: &OpRequest) -> Option<InodeId> {
        let is_stat = matches!(query.op, MetaOp::Getattr { .. } | MetaOp::Lookup { .. } | MetaOp::Info { .. });
        if !is_stat {
            return None;
        }
        // Only regular files have leases, so directory lookups never wait.
        let ino = match self.cx.state.query(&query.op) {
            Ok(MetaOutcome::Attr { attr, .. } | MetaOutcome::Info { attr, .. }) if attr.kind == FileKind::File => {
                attr.ino
            }
            _ => return None,
        };
        if wire::directory_snapshots::is_in_snapshot(ino) {
            return None;
        }
        let known = self.is_known(ino);
        // Also wait while the size left by a former writer is still being recovered.
        let writer = self.leases.writer(ino);
        // Looking at a volume must not interrupt its guest, although the modification time may then be a few seconds old.
        let waits =
            writer.map_or(!known, |(s, _)| s != query.session && !volumes::is_gateway_of(&self.cx.state, ino, s));
        waits.then_some(ino)
    }

    /// Returns true if no other session is writing the inode or waiting to write it, so that its attributes are current
    /// for `session`.
    pub fn has_no_other_writer(&self, ino: InodeId, session: SessionId) -> bool {
        if self.cx.state.inode(ino).is_none_or(|inode| inode.attr.kind != FileKind::File) {
            return true;
        }
        let is_awaited =
            self.leases.waiters(ino).any(|waiter| waiter.want == LeaseKind::Write && waiter.session != session);
        !is_awaited && self.leases.writer(ino).map_or_else(|| self.is_known(ino), |(writer, _)| writer == session)
    }
}

/// Returns true if a chunk satisfies the predicate, or there are too many to tell in one turn.
fn may_have(chunks: impl Iterator<Item = ChunkId>, predicate: impl Fn(ChunkId) -> bool) -> bool {
    chunks.enumerate().any(|(nth, chunk)| nth >= EXAMINED_MAX || predicate(chunk))
}
