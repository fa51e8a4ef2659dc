//! Finds the last record of a chunk before its first use, by asking the members if the leader does not know it.

use super::ChunkHandler;
use crate::durability::Unflushed;
use crate::servers::Down;
use host::node::Effects;
use marks::coverage_point;
use replica::ops::Ops;
use replica::sequencer::Sequencer;
use types::{CsId, LeaseEpoch, Member, Nanos, NodeId, Seq};
use wire::meta::{DropReason, ViewRequest};
use wire::{DataCtl, Msg, Refusal, ReplicaReply, ReplicaReport, ReplicaRequest};

/// Time allowed for all members to report their position before the leader is asked to take the chunk over.
pub(crate) const POSITION_TIMEOUT: Nanos = Nanos::from_millis(300);
const QUERY_RETRY_INTERVAL: Nanos = Nanos::from_millis(100);

impl ChunkHandler<'_> {
    /// Asks the members that have not reported their position yet.
    pub(super) fn query_positions(&mut self, index: u32, fx: &mut Effects) {
        let (now, norm) = (self.env.now(), usize::from(self.chunks.layout.norm));
        let Some(epoch) = self.lease.epoch() else { return };
        let Some(chunk) = self.chunks.mapped.get_mut(&index) else { return };
        if chunk.queried_at == Nanos::ZERO {
            chunk.since = now;
        } else if now.since(chunk.queried_at) < QUERY_RETRY_INTERVAL {
            return;
        }
        chunk.queried_at = now;
        self.chunks.busy.insert(index);
        for member in chunk.silent_members() {
            let request = ReplicaRequest {
                chunk: chunk.id,
                replica: member.replica(),
                member: true,
                session: self.session.id(),
                epoch,
                ver: chunk.view.ver,
                degraded: chunk.view.members.len() < norm,
                stable: Seq(0),
                flushed: Seq(0),
                stamp: now.0,
            };
            fx.send.push((NodeId::Cs(member.cs), Msg::Data(DataCtl::ChunkState(request))));
        }
        let remaining = chunk.view.members.iter().filter(|member| !self.servers.sites.is_lost(member.cs)).count();
        let may_drop = self.lease.is_write() && remaining >= usize::from(self.chunks.layout.min);
        let needs_lost_site = chunk.known_last.is_none() && remaining < chunk.view.members.len() && !may_drop;
        let is_overdue = now.since(chunk.since) >= POSITION_TIMEOUT;
        if is_overdue && !chunk.positions.is_empty() {
            chunk.silent_members().for_each(|member| self.servers.note_silent(member.cs));
        }
        if needs_lost_site || is_overdue {
            coverage_point!("client.members-silent");
            self.request_takeover(index, fx);
        }
    }
    /// Reports the members that have not answered, once all of them are known to be down.
    ///
    /// A writer asks to drop them, as its first write would. A takeover would revoke its lease, after which the positions of all
    /// the file's chunks are unknown again. A reader leaves the view as it is, and the positions stay known.
    fn report_down_members(&mut self, index: u32, fx: &mut Effects) {
        let Some(chunk) = self.chunks.get(index) else { return };
        let silent = Vec::from_iter(chunk.silent_members());
        let may_drop = self.lease.is_write() && chunk.positions.len() >= usize::from(self.chunks.layout.min);
        let is_down = |member: &Member| self.servers.down(member.cs).is_some() || self.servers.sites.is_lost(member.cs);
        if may_drop && silent.iter().all(is_down) {
            let drop = |member| ViewRequest::Drop(member, DropReason::Silent);
            self.request_view_changes(index, silent.into_iter().map(drop).collect(), fx);
        } else if silent.iter().all(|member| self.servers.down(member.cs) == Some(Down::Silent)) {
            // The leader verifies a request to drop a member, but not this one.
            self.request_takeover(index, fx);
        }
    }
    /// Handles a member's position. Returns true if it has made the chunk ready for use.
    pub fn on_position(
        &mut self,
        index: u32,
        cs: CsId,
        reply: &ReplicaReply,
        report: Option<ReplicaReport>,
        unflushed: &mut Unflushed,
        fx: &mut Effects,
    ) -> bool {
        let Some(last) = self.agreed_position(index, cs, reply, report, fx) else { return false };
        let Some(chunk) = self.chunks.mapped.get_mut(&index) else { return false };
        let mut ops = Ops::from_list(&chunk.reported_ops);
        ops.truncate(last);
        chunk.ops = Some(ops);
        self.start_sequencer(index, last, unflushed);
        self.env.resume(self.lease.ino());
        true
    }
    /// Records a member's position, and returns the record at which all members end once that is known.
    fn agreed_position(
        &mut self,
        index: u32,
        cs: CsId,
        reply: &ReplicaReply,
        report: Option<ReplicaReport>,
        fx: &mut Effects,
    ) -> Option<Seq> {
        let chunk = self.chunks.mapped.get_mut(&index)?;
        let is_member = chunk.view.members.contains(&Member::new(cs, reply.replica));
        if self.lease.epoch() != Some(reply.epoch) || chunk.sequencer.is_some() || !is_member {
            return None;
        }
        let report = match (reply.refusal, report) {
            (None, Some(report)) if !report.unclean && !report.joining => report,
            (Some(Refusal::Starting), _) => return None,
            _ => {
                self.request_takeover(index, fx);
                return None;
            }
        };
        if let Some(last) = chunk.known_last.filter(|known| *known <= report.last) {
            chunk.reported_ops = report.ops;
            return Some(last);
        }
        if chunk.positions.is_empty() {
            chunk.reported_ops = report.ops;
        }
        chunk.positions.insert(cs, (report.written, report.last));
        let (first_written, first_last) = *chunk.positions.values().next()?;
        let rules = self.env.rules();
        if !rules.same_position_required {
            return Some(first_last);
        }
        let is_same = |(written, last): &(LeaseEpoch, Seq)| {
            *last == first_last && (*written == first_written || !rules.written_epoch_decides)
        };
        if !chunk.positions.values().all(is_same) {
            coverage_point!("client.members-differ");
            self.request_takeover(index, fx);
            return None;
        }
        if chunk.silent_members().next().is_some() {
            self.report_down_members(index, fx);
            return None;
        }
        Some(first_last)
    }
    /// Creates the sequencer of a chunk whose members all end at `last`.
    pub(super) fn start_sequencer(&mut self, index: u32, last: Seq, unflushed: &mut Unflushed) {
        let (layout, now) = (self.chunks.layout, self.env.now());
        let (Some(epoch), Some(chunk)) = (self.lease.epoch(), self.chunks.mapped.get_mut(&index)) else { return };
        // The layout may require more replicas than the chunk has yet. A lower `min` is safe: reads then need more read
        // leases.
        let (norm, min) = (usize::from(layout.norm), usize::from(layout.min).min(chunk.view.members.len()));
        unflushed.on_position_known(chunk.id, last);
        let (rules, ino, session) = (*self.env.rules(), self.lease.ino(), self.session.id());
        let mut sequencer =
            Sequencer::new(rules, chunk.id, ino, session, epoch, norm, min, chunk.view.clone(), last, now);
        self.servers.prime(&mut sequencer, now);
        chunk.sequencer = Some(sequencer);
        self.chunks.update_busy(index);
    }
    /// Prepares chunks that have a joining replica even if they are not being accessed, because the holder drives the
    /// join.
    pub fn drive_joins(&mut self, fx: &mut Effects) {
        if !self.lease.is_write() || self.lease.is_returning() {
            return;
        }
        self.map_announced_join(fx);
        let joining = self.chunks.busy_chunks().filter(|(_, c)| c.view.joiner.is_some() && c.sequencer.is_none());
        for index in joining.map(|(index, _)| index).collect::<Vec<u32>>() {
            self.query_positions(index, fx);
        }
    }
}
