//! Removes the members from a snapshot's map that may have a record which the snapshot lacks.
//!
//! A writer's last record may have reached only a server that then failed. That server stays a member, and a later takeover undoes
//! the record. Until then it would show the record in every snapshot that was taken meanwhile, because the reader of a snapshot
//! holds no lease and compares no positions. See `docs/internals/protocols/native-snapshots.md`.

use crate::context::Context;
use crate::fences::{Fences, SessionFence};
use crate::servers::ChunkServers;
use crate::takeovers::Takeovers;
use types::{Member, Nanos};
use wire::file_snapshots::{MappedChunk, Query, Reply, SnapshotId};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// A snapshot that is this much older than a fence was taken before its writer failed. Readers keep their maps, so the clones of an
/// old template would otherwise lose their local replicas. The time covers a session's expiry, and clocks that differ.
const UNAFFECTED_AGE_SECONDS: u64 = 600;
/// The longest time for which a new leader holds back a map, until the servers have replied to its fences.
const FIRST_REPLIES_WAIT: Nanos = Nanos::from_secs(2);

/// Decides from which members a snapshot may be read.
pub(crate) struct Sources<'a> {
    pub cx: &'a Context,
    pub servers: &'a ChunkServers,
    pub fences: &'a Fences,
    pub takeovers: &'a Takeovers,
}

impl Sources<'_> {
    /// Edits the reply to a query for a snapshot's map. Returns false if the query must wait for a new leader's fences.
    pub fn omit_unverified(&self, op: &MetaOp, result: &mut Result<MetaOutcome, MetaError>) -> bool {
        let (MetaOp::Snapshots(query), Ok(MetaOutcome::Snapshots(reply))) = (op, result) else { return true };
        let Query::Map { snapshot: snapshot @ SnapshotId { id: ..SnapshotId::STRIPES, .. }, .. } = **query else {
            return true;
        };
        let (Reply::Map(map) | Reply::MapWithStripes(map, _)) = &mut **reply else { return true };
        let fences = self.fences_for(snapshot);
        !self.cx.rules.snapshot_maps_omit_unverified || map.chunks.iter_mut().all(|chunk| self.restrict(chunk, &fences))
    }

    /// Returns the open fences of the sessions that may have written the file before the snapshot.
    fn fences_for(&self, SnapshotId { ino, id }: SnapshotId) -> Vec<&SessionFence> {
        let state = &self.cx.state;
        let mut fences = self.fences.iter().filter(|(_, fence)| fence.may_have_written(ino)).peekable();
        let row = fences.peek().and_then(|_| state.snapshots_of(ino).rfind(|snapshot| snapshot.id == id));
        // The files in a directory's snapshot have no time of their own.
        let created = row.filter(|row| !row.is_for_directory()).map_or(u64::MAX, |row| row.created);
        let latest = created.saturating_add(UNAFFECTED_AGE_SECONDS);
        let seconds = |session| u64::try_from(state.session(session)?.block?.time / 1_000_000_000).ok();
        let is_relevant = |session| seconds(session).is_some_and(|blocked| blocked <= latest);
        fences.filter(|(session, _)| is_relevant(*session)).map(|(_, fence)| fence).collect()
    }

    fn restrict(&self, MappedChunk { chunk, members, .. }: &mut MappedChunk, fences: &[&SessionFence]) -> bool {
        let is_alive = |member: &Member| !self.servers.is_dead(self.cx, member.cs);
        let awaits_replies = |fence: &&SessionFence| {
            fence.is_recent() && members.iter().any(|member| is_alive(member) && !fence.acked_by.contains(&member.cs))
        };
        // A new leader repeats old fences. Any other recent fence is newer than the snapshot, which would have waited for it.
        if self.cx.now.since(self.cx.leader_since()) < FIRST_REPLIES_WAIT && fences.iter().any(awaits_replies) {
            return false;
        }
        let fences = Vec::from_iter(fences.iter().copied().filter(|fence| !awaits_replies(fence)));
        let is_verified = |member: &Member| {
            !self.takeovers.has_left_out(*chunk, *member)
                && fences.iter().all(|fence| fence.has_no_tail_on(member.cs, *chunk))
        };
        // The last usable replicas must stay readable.
        let is_usable = |member: &Member| is_alive(member) && !self.servers.is_unusable(member.cs, *chunk);
        if members.iter().any(|member| is_verified(member) && is_usable(member)) {
            members.retain(is_verified);
        }
        true
    }
}
