//! Checks the replies to fetches, and delivers them once they are known to be current.

use super::{Fetched, Fetcher, Found, HEDGE_DELAY};
use crate::chunks::ChunkRange;
use crate::op::ClientError;
use bytes::Bytes;
use host::node::Effects;
use marks::{coverage_point, invariant};
use types::{ChunkId, CsId, LeaseEpoch, Member, Nanos, NodeId};
use wire::integrity::IntegrityMsg;
use wire::{DataMsg, Msg, Refusal, ReplicaReply, ReplicaRequest};

/// A range counts as lost once it has been corrupt on all members for this long.
const DATA_LOST_TIMEOUT: Nanos = Nanos::from_secs(10);

impl Fetcher<'_> {
    /// Handles a member's data.
    #[must_use]
    pub fn on_data(&mut self, cs: CsId, data: DataMsg, fx: &mut Effects) -> Option<Fetched> {
        let DataMsg { ans: reply, id, offset, crcs, payload, .. } = data;
        let fetch = self.fetches.window.get(&id)?;
        let length = fetch.range.length as usize;
        if fetch.purpose.is_extents()
            || fetch.range.offset != offset
            || !self.accept(id, reply.chunk, reply.epoch, reply.stamp)
        {
            return None;
        }
        if let Some(refusal) = reply.refusal {
            return self.on_refusal(id, cs, refusal, fx);
        }
        let is_intact =
            checksum::crc32c_of_blocks(&payload, types::BLOCK) == crcs || !self.env.rules().reads_are_compared;
        if payload.len() != length || !is_intact {
            coverage_point!("client.read-corrupt");
            self.fetches.corrupt_replies += 1; // R4
            fx.log
                .push(format!("checksum mismatch reading {:?} from {cs:?}; retrying on another replica", reply.chunk));
            return self.on_corruption(id, cs, fx);
        }
        self.fetches.window.get_mut(&id)?.reply = Some((Member::new(cs, reply.replica), Found::Data(payload)));
        self.deliver(id, fx)
    }
    /// Handles data that was read from a member's disk in place of sending `request`, and has passed its checksums.
    #[must_use]
    pub fn on_direct_data(
        &mut self,
        id: u64,
        cs: CsId,
        request: &ReplicaRequest,
        data: Bytes,
        fx: &mut Effects,
    ) -> Option<Fetched> {
        if !self.accept(id, request.chunk, request.epoch, request.stamp) {
            return None;
        }
        self.fetches.window.get_mut(&id)?.reply = Some((Member::new(cs, request.replica), Found::Data(data)));
        self.deliver(id, fx)
    }
    /// Handles a member's list of allocated ranges.
    #[must_use]
    pub fn on_extents(
        &mut self,
        id: u64,
        cs: CsId,
        reply: &ReplicaReply,
        runs: Vec<(u32, u32)>,
        fx: &mut Effects,
    ) -> Option<Fetched> {
        if !self.fetches.window.get(&id)?.purpose.is_extents()
            || !self.accept(id, reply.chunk, reply.epoch, reply.stamp)
        {
            return None;
        }
        if let Some(refusal) = reply.refusal {
            return self.on_refusal(id, cs, refusal, fx);
        }
        self.fetches.window.get_mut(&id)?.reply = Some((Member::new(cs, reply.replica), Found::Extents(runs)));
        self.deliver(id, fx)
    }
    /// Returns whether fetch `id` is waiting for the reply to the request with these fields.
    fn accept(&mut self, id: u64, chunk: ChunkId, epoch: LeaseEpoch, stamp: u64) -> bool {
        let Some(fetch) = self.fetches.window.get_mut(&id) else { return false };
        let is_current = self.lease.epoch() == Some(epoch) && fetch.chunk == Some(chunk);
        // A reply to an earlier attempt may have raced with the write that caused the retry (R2).
        let is_late = Nanos(stamp) < fetch.since && self.env.rules().reads_wait_for_writes;
        if !is_current || is_late || fetch.reply.is_some() {
            return false;
        }
        fetch.rounds = 0;
        true
    }
    /// Tries another member after a refusal.
    fn on_refusal(&mut self, id: u64, cs: CsId, refusal: Refusal, fx: &mut Effects) -> Option<Fetched> {
        if refusal == Refusal::BadCrc {
            return self.on_corruption(id, cs, fx); // The server could not read the data from its disk.
        }
        let fetch = self.fetches.window.get_mut(&id).filter(|fetch| fetch.tried.last() == Some(&cs))?;
        let sequencer = self.chunks.sequencer(fetch.range.index);
        if sequencer.is_some_and(|s| s.view().members.iter().any(|member| !fetch.tried.contains(&member.cs))) {
            self.send_to_next_member(id, fx);
        } else {
            coverage_point!("client.read-refused-by-all");
            fetch.sent_at = self.env.now(); // Retry after a delay instead of as fast as the servers refuse.
            self.env.wake_within(HEDGE_DELAY);
        }
        None
    }
    /// Reports suspected corruption to the server, which repairs it, and tries another member. If all members are
    /// corrupt, they get time to repair each other before the data counts as lost.
    fn on_corruption(&mut self, id: u64, cs: CsId, fx: &mut Effects) -> Option<Fetched> {
        let now = self.env.now();
        let fetch = self.fetches.window.get_mut(&id)?;
        let (chunk, ChunkRange { index, offset, length }) = (fetch.chunk?, fetch.range);
        fx.send.push((NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::SuspectedCorruption { chunk, offset, length })));
        if fetch.corrupt.is_empty() {
            fetch.corrupt_since = now;
        }
        if !fetch.corrupt.contains(&cs) {
            fetch.corrupt.push(cs);
        }
        let sequencer = self.chunks.sequencer(index);
        if !sequencer.is_some_and(|s| s.view().members.iter().all(|member| fetch.corrupt.contains(&member.cs))) {
            self.send_to_next_member(id, fx);
        } else if now.since(fetch.corrupt_since) >= DATA_LOST_TIMEOUT {
            return self.finish(id, Found::Failed(ClientError::DataLost), true);
        } else {
            fetch.sent_at = now;
            self.env.wake_within(HEDGE_DELAY);
        }
        None
    }

    /// Delivers the reply to a fetch if it is still valid and enough read leases are held (R2, R3, L5).
    pub fn deliver(&mut self, id: u64, fx: &mut Effects) -> Option<Fetched> {
        let (now, rules) = (self.env.now(), self.env.rules());
        let fetch = self.fetches.window.get(&id)?;
        match &fetch.inherited {
            Some(inherited) if inherited.is_whole => return self.deliver_inherited(id, fx),
            Some(inherited) if !inherited.has_arrived() => return None,
            _ => {}
        }
        let (from, found) = fetch.reply.as_ref()?;
        let Some(sequencer) = self.chunks.sequencer(fetch.range.index) else {
            self.fetches.stall(id, self.stalled, self.env);
            return None;
        };
        let is_member = sequencer.view().has(*from) || !rules.replica_ids;
        if (fetch.invalidated && rules.reads_wait_for_writes) || !is_member {
            coverage_point!("client.read-crossed");
            self.fetches.repeated += 1;
            self.fetches.stall(id, self.stalled, self.env);
            return None;
        }
        if self.session.has_expired(now) && rules.reads_end_with_session {
            coverage_point!("client.session-run-out");
            self.session.hurry_renewal(now);
            return None;
        }
        let has_lease = |m: &&Member| self.servers.has_usable_read_lease(m.cs, Nanos::ZERO, self.session, self.env);
        let is_validated = !rules.promises
            || sequencer.view().members.iter().filter(has_lease).count() >= sequencer.read_leases_needed();
        let data = if let (Found::Data(data), None) = (found, &fetch.inherited) { Some(&data[..]) } else { None };
        if !is_validated && !self.is_only_for_record(&fetch.purpose, data) {
            coverage_point!("client.read-leases-missing");
            self.request_read_leases(id, Nanos::ZERO, fx);
            return None;
        }
        invariant!(
            self.lease.epoch() == Some(sequencer.epoch()) && fetch.chunk == Some(sequencer.chunk()),
            "a read completes under the lease and in the chunk for which it was sent (C6): inode {}",
            self.lease.ino()
        );
        invariant!(
            !sequencer.overlaps(fetch.range.offset, fetch.range.length),
            "a read returns no unacknowledged data (I4): chunk {}, {:?}",
            sequencer.chunk(),
            fetch.range
        );
        invariant!(
            is_validated || fetch.purpose.ticket().is_none(),
            "an application's read needs chunk read leases (L5): chunk {}",
            sequencer.chunk()
        );
        let fetch = self.fetches.window.get_mut(&id)?;
        let (_, mut found) = fetch.reply.take()?;
        if let Some(inherited) = fetch.inherited.take() {
            found = inherited.merge(Some(found), fetch.range, fetch.range.file_offset(self.chunks.chunk_log2()));
        }
        self.finish(id, found, is_validated)
    }
}
