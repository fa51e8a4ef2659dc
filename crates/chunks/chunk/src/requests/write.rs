//! Writes: relays, checks and applies them, and queues those for which the store has no space.

use super::Requests;
use crate::replicas::Context;
use crate::validation::matches_crcs;
use crate::work::{AfterPatch, FlushJob, Requester};
use chunk_store::StoreError;
use replica::member::{Access, Act, write_request};
use types::{Nanos, NodeId, Seq};
use wire::{DataCtl, Msg, Refusal, RelayMsg, WriteHeader, WriteKind, WriteMsg};

/// A disk with an operation this old is hanging, not overloaded.
const DISK_HANG_THRESHOLD: Nanos = Nanos::from_secs(5);
/// With this many bytes accepted but not completed, the server counts as backlogged even if nothing is queued.
const IN_PROGRESS_MIN: u64 = 8 << 20;

impl Requests {
    /// Applies a write at once, or queues it behind those that are waiting for space.
    pub fn write(&mut self, cx: &mut Context, from: NodeId, write: WriteMsg) {
        self.linger.note_write(cx.now);
        // All writes of this turn share a batch.
        cx.storage.store_mut().hold_batches(true);
        self.backlog.note_write(from);
        let must_wait = !self.backlog.is_empty() || cx.store().is_nearly_full();
        if let Some(write) = if must_wait { Some(write) } else { self.try_write(cx, from, write) } {
            self.backlog.push_back(from, write);
        }
    }
    /// Handles a relayed write. It is forwarded before it is checked, because each member checks it independently.
    pub fn on_relayed_write(&mut self, cx: &mut Context, from: NodeId, relayed: RelayMsg) {
        let holder = match from {
            NodeId::Client(holder) => holder,
            NodeId::Cs(_) => relayed.holder,
            NodeId::Mds(_) => return,
        };
        if let Some((next, onward)) = relayed.onward.split_first() {
            let mut write = relayed.write.clone();
            write.header.replica = next.replica();
            cx.send(NodeId::Cs(next.cs), Msg::Relay(Box::new(RelayMsg { write, holder, onward: onward.to_vec() })));
        }
        self.write(cx, NodeId::Client(holder), relayed.write);
    }
    /// Retries queued writes in order while the store has space.
    pub fn retry_writes(&mut self, cx: &mut Context) {
        while !cx.store().is_nearly_full() {
            let Some((from, write)) = self.backlog.pop_front() else { break };
            if let Some(write) = self.try_write(cx, from, write) {
                self.backlog.push_front(from, write);
                break;
            }
        }
        // Reads can complete while the journal's device hangs. In that case the server must appear unresponsive.
        if cx.cfg.rules.backlogs_are_reported && cx.storage.stalled_for(cx.now) < DISK_HANG_THRESHOLD {
            let is_behind = cx.store().is_throttling() || cx.replicas.total_bytes_in_flight() >= IN_PROGRESS_MIN;
            for client in self.backlog.notices(cx.now, is_behind) {
                cx.send(client, Msg::Data(DataCtl::Backlogged));
            }
        }
    }

    /// Applies or refuses a write. Returns it if the store has no space at the moment.
    fn try_write(&mut self, cx: &mut Context, from: NodeId, write: WriteMsg) -> Option<WriteMsg> {
        let requester = Requester::new(from, &write_request(&write.header));
        match self.apply(cx, requester, &write) {
            Ok(()) => {}
            Err(Some(refusal)) => cx.send_ack(&requester, Some(refusal)),
            Err(None) => return Some(write),
        }
        None
    }
    fn apply(&mut self, cx: &mut Context, requester: Requester, write: &WriteMsg) -> Result<(), Option<Refusal>> {
        let header = &write.header;
        let request = write_request(header);
        let verdict = cx.admit(&request, Access::Write { seq: header.seq })?;
        cx.member(header.chunk).admit_shared_writer(header)?;
        let Act::Apply { skips } = verdict.act else {
            self.ack_without_applying(cx, requester, header);
            return Ok(());
        };
        if !is_intact(write) {
            let (from, chunk, seq) = (requester.node, header.chunk, header.seq);
            cx.log(format!("{from}: checksum mismatch in a received write to {chunk} record {seq}"));
            return Err(Some(Refusal::BadCrc));
        }
        if cx.replicas.bytes_in_flight(header.session).is_some_and(|used| used > 2 * cx.cfg.credit) {
            // The session is far beyond its credit. Acknowledge only what is stored; the client will resend the rest.
            self.ack_without_applying(cx, requester, header);
            return Ok(());
        }
        cx.prepare(&request, &verdict)
            .and_then(|()| if skips { skip_gap(cx, header) } else { Ok(()) })
            .and_then(|()| cx.append(requester, header, write.crcs.clone(), write.payload.clone()))
            .map_err(|error| cx.on_store_error(&error))
    }
    /// Replies with the replica's position.
    fn ack_without_applying(&mut self, cx: &mut Context, requester: Requester, header: &WriteHeader) {
        cx.storage.store_mut().observe_request(&write_request(header));
        if let Some(last) = cx.ack_unapplied(requester, header) {
            self.flushes.push(FlushJob { reply: None, parts: vec![(requester, Ok(last))] });
        }
    }
}

/// Only with the `no_gaps` rule off: the replica pretends to hold the records before this one.
fn skip_gap(cx: &mut Context, header: &WriteHeader) -> Result<(), StoreError> {
    let mut state = cx.store().replica(header.chunk).cloned().ok_or(StoreError::NoReplica(header.chunk))?;
    let last = Seq(header.seq.0 - 1);
    state.last = last;
    cx.patch(header.chunk, Some(state), Vec::new(), false, Some(last), AfterPatch::Nothing)
}

fn is_intact(write: &WriteMsg) -> bool {
    match write.header.kind {
        WriteKind::Data => {
            write.payload.len() == write.header.length as usize && matches_crcs(&write.payload, &write.crcs)
        }
        _ => write.payload.is_empty() && write.crcs.is_empty(),
    }
}
