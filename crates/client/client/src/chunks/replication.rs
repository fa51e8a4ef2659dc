//! Drives the sequencers of a file's chunks, and sends what they produce to the members and the leader.
//!
//! Only a member's reply or a new view can complete records. Those methods return the tokens of the completed records.

use super::ChunkHandler;
use crate::env::BUSY_TICK;
use host::node::Effects;
use marks::invariant;
use replica::sequencer::{SeqOut, Sequencer};
use types::{ChunkId, CsId, LeaseEpoch, Member, Nanos, NodeId, Seq, View};
use wire::meta::{DropReason, ViewRequest};
use wire::{Refusal, ReplicaReply, ToMds, WriteHeader, WriteMsg};

const TAKEOVER_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// A sequencer's timers run if they are due within this time.
const TIMER_SLACK: Nanos = Nanos::from_millis(50);

impl ChunkHandler<'_> {
    /// Sends a record to the members of the chunk at `index`, and returns the chunk and the record's number.
    pub fn write(&mut self, index: u32, record: WriteMsg, token: u64, fx: &mut Effects) -> Option<(ChunkId, Seq)> {
        let (now, header) = (self.env.now(), record.header);
        invariant!(
            self.lease.is_write() && !self.lease.is_returning(),
            "a record is issued only while a write lease is held: {:?}",
            self.lease
        );
        invariant!(
            u64::from(header.offset) + u64::from(header.length) <= 1 << types::CHUNK_LOG2_MAX,
            "a record lies within the largest chunk: {header:?}"
        );
        let chunk = self.chunks.mapped.get_mut(&index)?;
        let sequencer = chunk.sequencer.as_mut()?;
        let relay_min = self.env.config().relay_min.filter(|_| self.servers.may_relay(&sequencer.view().members, now));
        sequencer.set_relaying(relay_min, |cs| self.servers.sites.number_of(cs));
        let mut out = SeqOut::default();
        let (id, seq) = (chunk.id, sequencer.write(record, token, now, &mut out));
        if let Some(ops) = &mut chunk.ops {
            ops.note(&WriteHeader { seq, ..header });
        }
        self.env.wake_within(BUSY_TICK);
        self.apply(index, out, fx);
        Some((id, seq))
    }

    /// Handles the common part of a replica's reply: read lease, progress and refusal.
    #[must_use]
    pub fn on_reply(&mut self, index: u32, cs: CsId, reply: &ReplicaReply, fx: &mut Effects) -> Vec<u64> {
        let is_current = self.lease.epoch() == Some(reply.epoch);
        let Some(chunk) = self.chunks.mapped.get_mut(&index).filter(|_| is_current) else { return vec![] };
        let is_member = chunk.view.members.contains(&Member::new(cs, reply.replica));
        chunk.full |= is_member && reply.refusal == Some(Refusal::NoSpace);
        if let (Some(fence), true, None) = (reply.read_lease, is_member, reply.refusal) {
            self.servers.note_read_lease(cs, Nanos(reply.stamp), fence);
            self.session.note_fence(fence, self.env.now());
        }
        self.drive(index, fx, |sequencer, now, out| sequencer.on_reply(cs, reply, now, out))
    }
    /// Handles a progress report from a joining replica.
    #[must_use]
    pub fn on_join_state(
        &mut self,
        index: u32,
        cs: CsId,
        reply: &ReplicaReply,
        copied: bool,
        fx: &mut Effects,
    ) -> Vec<u64> {
        self.drive(index, fx, |sequencer, now, out| sequencer.on_join_state(cs, reply, copied, now, out))
    }
    /// Handles a committed view.
    #[must_use]
    pub fn on_view(&mut self, epoch: LeaseEpoch, id: ChunkId, view: View, fx: &mut Effects) -> Vec<u64> {
        let is_current = self.lease.epoch() == Some(epoch);
        let Some((_, index)) = self.servers.locate(id).filter(|_| is_current) else { return vec![] };
        let view = self.view_for_lease(view);
        let Some(chunk) = self.chunks.mapped.get_mut(&index).filter(|c| view.ver > c.view.ver) else { return vec![] };
        chunk.view = view.clone();
        chunk.full = false;
        let mut out = SeqOut::default();
        match &mut chunk.sequencer {
            Some(sequencer) => sequencer.adopt(view, self.env.now(), &mut out),
            None => {
                // The earlier replies may have come from replicas that are no longer members.
                chunk.positions.clear();
                chunk.queried_at = Nanos::ZERO;
            }
        }
        self.apply(index, out, fx)
    }

    /// Runs the timers of the sequencers.
    pub fn tick(&mut self, fx: &mut Effects) {
        let now = self.env.now();
        let mut outputs = vec![];
        for index in &self.chunks.busy {
            if let Some(sequencer) = self.chunks.mapped.get_mut(index).and_then(|chunk| chunk.sequencer.as_mut())
                && sequencer.deadline(now) <= now + TIMER_SLACK
            {
                let mut out = SeqOut::default();
                sequencer.note_queue_progress(|cs| self.servers.newest(cs));
                sequencer.set_backlogged(|cs| self.servers.is_backlogged(cs, now));
                sequencer.tick(now, &mut out);
                outputs.push((*index, out));
            }
        }
        for (index, out) in outputs {
            self.apply(index, out, fx);
        }
    }
    /// Handles a broken connection to a chunk server. `is_down` means that the leader knows the server to be down.
    pub fn on_server_reset(&mut self, cs: CsId, is_down: bool, fx: &mut Effects) {
        let now = self.env.now();
        let mut outputs = vec![];
        for (index, chunk) in &mut self.chunks.mapped {
            let Some(sequencer) = &mut chunk.sequencer else { continue };
            let mut out = SeqOut::default();
            if is_down {
                sequencer.on_server_down(cs, now, &mut out);
            } else {
                sequencer.on_connection_reset(cs, now, &mut out);
            }
            if !(out.send.is_empty() && out.view_changes.is_empty()) {
                outputs.push((*index, out));
            }
        }
        for (index, out) in outputs {
            self.apply(index, out, fx);
        }
    }
    /// Tells the members and the joining replicas which records are stable, because the lease is about to be returned.
    pub fn announce_stable(&mut self, fx: &mut Effects) {
        let mut out = SeqOut::default();
        for index in &self.chunks.busy {
            let Some(sequencer) = self.chunks.mapped.get_mut(index).and_then(|chunk| chunk.sequencer.as_mut()) else {
                continue;
            };
            if sequencer.has_unannounced_stable() {
                sequencer.announce(self.env.now(), &mut out);
            }
            sequencer.hand_over_join(self.env.now(), &mut out);
        }
        fx.send.extend(out.send.into_iter().map(|(cs, message)| (NodeId::Cs(cs), message)));
    }

    /// Asks the leader to drop members that do not answer reads or flushes.
    pub fn report_unresponsive(&mut self, index: u32, servers: &[CsId], fx: &mut Effects) {
        self.drive(index, fx, |sequencer, now, out| {
            servers.iter().for_each(|cs| sequencer.report_unresponsive(*cs, now, out));
        });
    }
    /// Asks the leader to drop the members that have not flushed all acknowledged records.
    pub fn report_unflushed(&mut self, index: u32, fx: &mut Effects) {
        self.drive(index, fx, Sequencer::report_unflushed);
    }
    /// Reports the members that flush `record` more slowly than others.
    pub fn report_slow_flush(&mut self, index: u32, record: Seq, fx: &mut Effects) {
        let Some(sequencer) = self.chunks.sequencer_mut(index) else { return };
        let mut out = SeqOut::default();
        sequencer.report_slow_flush(record, self.env.now(), &mut out);
        if !out.view_changes.is_empty() {
            self.apply(index, out, fx);
        }
    }

    /// Gives one input to the sequencer of the chunk at `index`, if it has one, and applies the output.
    fn drive(
        &mut self,
        index: u32,
        fx: &mut Effects,
        input: impl FnOnce(&mut Sequencer, Nanos, &mut SeqOut),
    ) -> Vec<u64> {
        let Some(sequencer) = self.chunks.sequencer_mut(index) else { return vec![] };
        let mut out = SeqOut::default();
        input(sequencer, self.env.now(), &mut out);
        self.apply(index, out, fx)
    }
    /// Applies the output of a sequencer, and returns the tokens of the records that it has completed.
    fn apply(&mut self, index: u32, out: SeqOut, fx: &mut Effects) -> Vec<u64> {
        if cfg!(debug_assertions)
            && let Some(chunk) = self.chunks.get(index)
        {
            chunk.check_invariants(self.lease);
        }
        for (cs, message) in out.send {
            fx.send.push((NodeId::Cs(cs), message));
        }
        if !out.view_changes.is_empty() {
            self.request_view_changes(index, out.view_changes, fx);
        }
        if out.relay_failed {
            self.servers.relay_failed(self.env.now());
        }
        if out.fenced {
            self.request_takeover(index, fx);
        }
        self.chunks.update_busy(index);
        self.env.resume(self.lease.ino());
        out.completed
    }
    pub(super) fn request_view_changes(&mut self, index: u32, mut requests: Vec<ViewRequest>, fx: &mut Effects) {
        let now = self.env.now();
        requests.retain(|request| match request {
            ViewRequest::Drop(member, DropReason::Silent) => !self.servers.is_backlogged(member.cs, now),
            _ => true,
        });
        let (Some(epoch), Some(chunk)) = (self.lease.epoch(), self.chunks.get(index)) else { return };
        if requests.is_empty() {
            return;
        }
        let ver = chunk.sequencer.as_ref().map_or(chunk.view.ver, Sequencer::ver);
        let changes = requests.into_iter().map(|request| (chunk.id, ver, request)).collect();
        let ((session, incarnation), ino) = (self.session.identity(), self.lease.ino());
        self.session.send(ToMds::ViewChange { session, incarnation, ino, epoch, changes }, now, fx);
    }
    /// Asks the leader to take over a chunk that the client cannot recover by itself.
    pub(super) fn request_takeover(&mut self, index: u32, fx: &mut Effects) {
        let (Some(epoch), Some(chunk)) = (self.lease.epoch(), self.chunks.mapped.get_mut(&index)) else { return };
        let (now, requested_at) = (self.env.now(), chunk.takeover_requested_at);
        if requested_at != Nanos::ZERO && now.since(requested_at) < TAKEOVER_RETRY_INTERVAL {
            return;
        }
        chunk.takeover_requested_at = now;
        let ((session, incarnation), ino, chunk) = (self.session.identity(), self.lease.ino(), chunk.id);
        self.session.send(ToMds::Unsettled { session, incarnation, ino, epoch, chunk }, now, fx);
    }
}
