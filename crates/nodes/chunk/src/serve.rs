//! Handles requests from lease holders: writes, reads, read leases, flushes and state queries.

use crate::server::{ChunkServer, Continuation, FlushJob, VouchJob, Work};
use crate::volatile::Requester;
use bytes::Bytes;
use chunk_store::{StoreError, Ticket};
use host::node::Effects;
use replica::member::{Access, Act, Verdict, report, write_request};
use replica::state::ReplicaState;
use types::{BLOCK, CHUNK_LOG2_MAX, ChunkId, Nanos, NodeId, Seq};
use wire::{
    CsToMds, DataCtl, DataMsg, Msg, Refusal, RelayMsg, ReplicaRequest, WriteHeader, WriteKind, WriteMsg, flags,
};

/// Maximum size of one read in bytes.
const READ_MAX: u32 = 16 << 20;
/// A disk with an operation this old is hanging, not overloaded.
const DISK_HANG_THRESHOLD: Nanos = Nanos::from_secs(5);

/// The result of a read: the data with its checksums, or a refusal.
pub(crate) type Content = Result<(Bytes, Vec<u32>), Refusal>;

impl ChunkServer {
    /// Applies a write at once, or queues it behind those that are waiting for space.
    pub(crate) fn write(&mut self, now: Nanos, from: NodeId, msg: WriteMsg, fx: &mut Effects) {
        self.scrubber.clock.note_client_request(now);
        self.linger.note_write(now);
        // All writes of this turn share a batch.
        self.store.hold_batches(true);
        self.backlog.note_write(from);
        let msg = if self.backlog.is_empty() && !self.store.is_busy() {
            match self.try_write(now, from, msg, fx) {
                Some(m) => m,
                None => return,
            }
        } else {
            msg
        };
        self.backlog.push_back(from, msg);
    }
    /// Handles a relayed write. It is forwarded before it is checked, because each member checks it independently.
    pub(crate) fn on_relayed_write(&mut self, now: Nanos, from: NodeId, msg: RelayMsg, fx: &mut Effects) {
        let holder = match from {
            NodeId::Client(holder) => holder,
            NodeId::Cs(_) => msg.holder,
            NodeId::Mds(_) => return,
        };
        if let Some((next, onward)) = msg.onward.split_first() {
            let mut write = msg.write.clone();
            write.header.replica = next.copy;
            fx.send
                .push((NodeId::Cs(next.cs), Msg::Relay(Box::new(RelayMsg { write, holder, onward: onward.to_vec() }))));
        }
        self.write(now, NodeId::Client(holder), msg.write, fx);
    }
    /// Retries queued writes in order while the store has space.
    pub(crate) fn retry_writes(&mut self, now: Nanos, fx: &mut Effects) {
        while !self.store.is_busy() {
            let Some((from, msg)) = self.backlog.pop_front() else { break };
            if let Some(m) = self.try_write(now, from, msg, fx) {
                self.backlog.push_front(from, m);
                break;
            }
        }
        // Reads can complete while the journal's device hangs. In that case the server must appear unresponsive.
        if self.cfg.rules.backlogs_are_reported && self.mds_link.disk_stalled_for(now) < DISK_HANG_THRESHOLD {
            let clients = self.backlog.notices(now, self.outstanding.values().sum());
            fx.send.extend(clients.into_iter().map(|client| (client, Msg::Data(DataCtl::Backlogged))));
        }
    }

    /// Tries to apply a write. Returns it if the store has no space at the moment.
    fn try_write(&mut self, now: Nanos, from: NodeId, msg: WriteMsg, fx: &mut Effects) -> Option<WriteMsg> {
        let h = msg.header;
        let req = write_request(&h);
        let requester = Requester::new(from, &req);
        let verdict = self.admit(&req, Access::Write { seq: h.seq });
        let verdict = match verdict.and_then(|v| self.replica_context(h.chunk).admit_shared_writer(&h).map(|()| v)) {
            Ok(v) => v,
            Err(r) => {
                self.send_ack(now, &requester, Some(r), fx);
                return None;
            }
        };
        let Act::Apply { skips } = verdict.act else {
            self.ack_without_applying(&requester, &h);
            return None;
        };
        if !is_intact(&msg) {
            self.log(format!("{from}: checksum mismatch in a received write to {} record {}", h.chunk, h.seq));
            self.send_ack(now, &requester, Some(Refusal::BadCrc), fx);
            return None;
        }
        let used = self.outstanding.get(&h.session).copied().unwrap_or(0);
        if used > 2 * self.cfg.credit {
            // The session is far beyond its credit. Acknowledge only what is stored; the client will resend the rest.
            self.ack_without_applying(&requester, &h);
            return None;
        }
        let WriteMsg { crcs, payload, .. } = msg.clone();
        match self.prepare(&req, &verdict).and_then(|()| self.append(&h, crcs, payload, skips)) {
            Ok(()) => {
                if let Some(l) = self.volatile_state(h.chunk) {
                    if let Some(f) = &mut l.resync {
                        f.insert_range(h.offset, h.length);
                    }
                    l.schedule_ack(requester, h.seq);
                }
                None
            }
            Err(e) => match self.handle_store_error(&e) {
                None => Some(msg),
                Some(r) => {
                    self.send_ack(now, &requester, Some(r), fx);
                    None
                }
            },
        }
    }
    fn append(&mut self, h: &WriteHeader, crcs: Vec<u32>, payload: Bytes, skips: bool) -> Result<(), StoreError> {
        if skips {
            // Only with the `no_gaps` rule off: the replica pretends to hold the missing records.
            let Some(mut s) = self.store.replica(h.chunk).cloned() else { return Err(StoreError::NoReplica(h.chunk)) };
            s.last = Seq(h.seq.0 - 1);
            self.patch(h.chunk, Some(s), Vec::new(), false, Some(Seq(h.seq.0 - 1)), Continuation::Nothing)?;
        }
        // Initialize the volatile state first, so that it starts from the stored state rather than from this write.
        self.volatile_state(h.chunk);
        let t = self.ticket();
        let bytes = payload.len() as u64; // Zero writes have no payload and use no credit.
        self.store.write(Ticket(t), h, crcs, payload, &mut self.sfx)?;
        let Some(l) = self.volatile_state(h.chunk) else { return Err(StoreError::NoReplica(h.chunk)) };
        l.submitted(t, Some(h.seq), h.has_flag(flags::DURABLE));
        let copy = l.copy;
        *self.outstanding.entry(h.session).or_default() += bytes;
        self.works.insert(t, Work::Write { chunk: h.chunk, copy, session: h.session, bytes });
        Ok(())
    }
    /// Replies to a duplicate record, or one beyond a gap, with the replica's position. A duplicate that requests
    /// durability may have to wait for a flush, because it may have been recovered from the previous incarnation's
    /// ring.
    fn ack_without_applying(&mut self, requester: &Requester, h: &WriteHeader) {
        self.store.observe_request(&write_request(h));
        let Some(l) = self.volatile_state(h.chunk) else { return };
        let here = h.seq <= l.held;
        if here && h.has_flag(flags::DURABLE) && h.seq > l.durable {
            let at = l.held;
            self.flushes.push(FlushJob { reply: None, parts: vec![(*requester, Ok(at))] });
            return;
        }
        l.schedule_ack(*requester, if here || l.is_idle() { Seq(0) } else { h.seq.min(Seq(l.held.0 + 1)) });
        self.dirty.insert(h.chunk);
    }

    /// Checks the server's availability and then the replica rules.
    pub(crate) fn admit(&self, req: &ReplicaRequest, access: Access) -> Result<Verdict, Refusal> {
        match self.unavailable_reason() {
            Some(r) => Err(r),
            None => self.replica_context(req.chunk).admit(req, access),
        }
    }
    /// Performs the steps that the verdict requires before the request: creating the replica or ending its join.
    pub(crate) fn prepare(&mut self, req: &ReplicaRequest, v: &Verdict) -> Result<(), StoreError> {
        if v.create {
            let s = ReplicaState::new(req.chunk, req.replica);
            self.patch(req.chunk, Some(s), Vec::new(), false, None, Continuation::Nothing)?;
        }
        if v.becomes_member {
            if let Some(mut s) = self.store.replica(req.chunk).cloned() {
                s.end_join();
                self.patch(req.chunk, Some(s), Vec::new(), false, None, Continuation::Nothing)?;
            }
            if let Some(l) = self.volatile_state(req.chunk) {
                l.resync = None;
            }
        }
        Ok(())
    }
    /// Runs [`Self::admit`] and [`Self::prepare`] for a request other than a write, and adopts its `stable`.
    fn admit_and_prepare(&mut self, req: &ReplicaRequest, access: Access) -> Result<Verdict, Option<Refusal>> {
        let v = self.admit(req, access).map_err(Some)?;
        if let Err(e) = self.prepare(req, &v) {
            return Err(self.handle_store_error(&e));
        }
        if access != Access::State {
            self.store.observe_request(req);
        }
        Ok(v)
    }

    #[allow(clippy::too_many_arguments)]
    pub(crate) fn read(
        &mut self,
        now: Nanos,
        from: NodeId,
        req: &ReplicaRequest,
        id: u64,
        offset: u32,
        length: u32,
        fx: &mut Effects,
    ) {
        let requester = Requester::new(from, req);
        if !is_valid_range(offset, length) {
            self.log(format!("{from}: invalid read of {length} bytes at offset {offset}: unaligned or out of range"));
            return;
        }
        let read_lease = match self.admit_and_prepare(req, Access::Read) {
            Ok(v) => v.grants_read_lease,
            Err(None) => return,
            Err(Some(r)) => return self.send_data(now, &requester, id, offset, Err(r), false, fx),
        };
        let t = self.ticket();
        match self.store.read(Ticket(t), req.chunk, offset, length, false, &mut self.sfx) {
            Ok(()) => {
                self.works.insert(t, Work::Read { requester, id, offset, length, read_lease });
            }
            Err(e) => {
                if let Some(r) = self.handle_store_error(&e) {
                    self.send_data(now, &requester, id, offset, Err(r), false, fx);
                }
            }
        }
    }
    /// Replies to a read. The read is refused if the replica was replaced or deleted during the disk operation.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn send_data(
        &mut self,
        now: Nanos,
        a: &Requester,
        id: u64,
        offset: u32,
        content: Content,
        read_lease: bool,
        fx: &mut Effects,
    ) {
        let content = content.and_then(|c| self.check_replica_exists(a).map(|()| c));
        let ans = self.build_reply(now, a, content.as_ref().err().copied(), read_lease);
        let (payload, crcs) = content.unwrap_or_default();
        fx.send.push((a.node, Msg::Read(DataMsg { ans, id, offset, crcs, payload })));
    }
    pub(crate) fn check_replica_exists(&self, a: &Requester) -> Result<(), Refusal> {
        let same = |c: &ReplicaState| c.copy == a.copy || !self.cfg.rules.replica_ids;
        if self.store.replica(a.chunk).is_some_and(same) { Ok(()) } else { Err(Refusal::NoReplica) }
    }

    /// Reports which ranges hold data. The request is admitted like a read.
    pub(crate) fn allocation(
        &mut self,
        now: Nanos,
        from: NodeId,
        req: &ReplicaRequest,
        id: u64,
        (offset, length): (u32, u32),
        fx: &mut Effects,
    ) {
        let requester = Requester::new(from, req);
        let (refusal, read_lease) = match self.admit_and_prepare(req, Access::Read) {
            Ok(v) => (None, v.grants_read_lease),
            Err(None) => return,
            Err(Some(r)) => (Some(r), false),
        };
        let ans = self.build_reply(now, &requester, refusal, read_lease);
        let runs = if refusal.is_none() { self.store.allocated(req.chunk) } else { Vec::new() };
        let runs = clip(&runs, offset, length);
        fx.send.push((from, Msg::Data(DataCtl::Allocated { ans, id, runs })));
    }

    pub(crate) fn grant_read_lease(&mut self, now: Nanos, from: NodeId, req: &ReplicaRequest, fx: &mut Effects) {
        let requester = Requester::new(from, req);
        match self.admit_and_prepare(req, Access::ReadLease) {
            Ok(_) => self.send_ack(now, &requester, None, fx),
            Err(Some(r)) => self.send_ack(now, &requester, Some(r), fx),
            Err(None) => {}
        }
    }
    pub(crate) fn stable(&mut self, now: Nanos, from: NodeId, req: &ReplicaRequest, fx: &mut Effects) {
        let requester = Requester::new(from, req);
        match self.admit_and_prepare(req, Access::Stable) {
            Ok(_) => self.send_ack(now, &requester, None, fx),
            Err(Some(r)) => self.send_ack(now, &requester, Some(r), fx),
            Err(None) => {}
        }
    }

    pub(crate) fn flush(&mut self, now: Nanos, from: NodeId, reqs: &[ReplicaRequest], id: u64, fx: &mut Effects) {
        let mut parts = Vec::with_capacity(reqs.len());
        self.linger.note_flush();
        for req in reqs {
            let part = match self.admit_and_prepare(req, Access::Flush) {
                Ok(_) => Ok(self.store.replica(req.chunk).map_or(Seq(0), |c| c.last)),
                Err(Some(r)) => Err(r),
                Err(None) => return, // The store has no space at the moment. The client retries.
            };
            parts.push((Requester::new(from, req), part));
        }
        let job = FlushJob { reply: Some((from, id)), parts };
        if job.parts.iter().any(|p| p.1.is_ok()) {
            self.flushes.push(job);
        } else {
            self.answer_flush(now, job, fx);
        }
    }
    /// Starts one store flush for all flush requests received since the last turn.
    pub(crate) fn start_flushes(&mut self) {
        if self.flushes.is_empty() && self.vouches.is_empty() {
            return;
        }
        let t = self.ticket();
        match self.store.flush(Ticket(t), &mut self.sfx) {
            Ok(()) => {
                // The flush covers each replica up to its current last record.
                let mut jobs = std::mem::take(&mut self.flushes);
                for (a, end) in jobs.iter_mut().flat_map(|j| &mut j.parts) {
                    if end.is_ok() {
                        *end = self.store.replica(a.chunk).map(|c| c.last).ok_or(Refusal::NoReplica);
                    }
                }
                self.works.insert(t, Work::Flush(jobs, std::mem::take(&mut self.vouches)));
            }
            Err(e) => {
                self.vouches.clear(); // The leader retries.
                self.handle_store_error(&e);
            }
        }
    }
    pub(crate) fn flush_done(
        &mut self,
        now: Nanos,
        ticket: u64,
        jobs: Vec<FlushJob>,
        vouches: Vec<VouchJob>,
        fx: &mut Effects,
    ) {
        for job in jobs {
            for (a, end) in &job.parts {
                if let (Ok(end), Some(l)) = (end, self.volatile.get_mut(&a.chunk)) {
                    // A joining replica lacks blocks below its `last`, so nothing counts as durable until it is
                    // complete.
                    if l.copy == a.copy && l.resync.is_none() {
                        l.flushed(ticket, *end);
                        self.dirty.insert(a.chunk);
                    }
                }
            }
            self.answer_flush(now, job, fx);
        }
        let (cs, incarnation) = (self.cfg.cs, self.cfg.incarnation);
        for VouchJob { reply, number, copies: mut replicas } in vouches {
            // A replica that has finished its resync may already be a member without having learned of the commit.
            let good = |c: &ReplicaState| !c.unclean && !c.is_incomplete();
            replicas.retain(|(chunk, copy)| self.store.replica(*chunk).is_some_and(|c| c.copy == *copy && good(c)));
            fx.send.push((reply, Msg::CsToMds(CsToMds::Verified { cs, incarnation, number, replicas })));
        }
    }
    fn answer_flush(&mut self, now: Nanos, job: FlushJob, fx: &mut Effects) {
        let answers =
            job.parts.iter().map(|(a, end)| (self.build_reply(now, a, end.err(), true), *a)).collect::<Vec<_>>();
        match job.reply {
            Some((node, id)) => {
                let answers = answers.into_iter().map(|x| x.0).collect();
                fx.send.push((node, Msg::Data(DataCtl::FlushAck { answers, id })));
            }
            None => {
                fx.send.extend(answers.into_iter().map(|(ans, a)| (a.node, Msg::Data(DataCtl::Ack(ans)))));
            }
        }
    }

    pub(crate) fn chunk_state(&mut self, now: Nanos, from: NodeId, req: &ReplicaRequest, fx: &mut Effects) {
        let requester = Requester::new(from, req);
        let v = match self.admit(req, Access::State) {
            Ok(v) => v,
            Err(r) => {
                let ans = self.build_reply(now, &requester, Some(r), false);
                fx.send.push((from, Msg::Data(DataCtl::State { ans, report: None })));
                return;
            }
        };
        if v.create {
            // Store the epoch with the new replica, so that an older holder cannot write to it after the reply.
            let mut s = ReplicaState::new(req.chunk, req.replica);
            s.promised = req.epoch;
            if let Err(e) = self.patch(req.chunk, Some(s), Vec::new(), true, None, Continuation::State(requester)) {
                self.handle_store_error(&e);
            }
            return;
        }
        let mut taken = self.prepare(req, &v);
        let settled = self.volatile_state(req.chunk).is_none_or(|l| l.is_idle());
        if taken.is_ok() && !settled {
            // In-flight changes must complete before the replica reports them.
            taken = self.patch(req.chunk, None, Vec::new(), false, None, Continuation::State(requester));
            if taken.is_ok() {
                return;
            }
        }
        match taken {
            Ok(()) => self.send_state(now, &requester, fx),
            Err(e) => {
                self.handle_store_error(&e);
            }
        }
    }
    pub(crate) fn send_state(&mut self, now: Nanos, a: &Requester, fx: &mut Effects) {
        let held = self.volatile_state(a.chunk).map(|l| l.held);
        let copy = self.store.replica(a.chunk).filter(|c| c.copy == a.copy || !self.cfg.rules.replica_ids);
        let agrees = copy.is_some_and(|c| a.epoch == c.promised && Some(c.last) == held);
        let report = copy.map(report);
        let refusal = if report.is_some() { None } else { Some(Refusal::NoReplica) };
        let ans = self.build_reply(now, a, refusal, agrees);
        fx.send.push((a.node, Msg::Data(DataCtl::State { ans, report })));
    }

    /// Sends the acknowledgements that are due, one per sender and chunk.
    pub(crate) fn send_pending_acks(&mut self, now: Nanos, fx: &mut Effects) {
        for chunk in std::mem::take(&mut self.dirty) {
            let Some(l) = self.volatile.get_mut(&chunk) else { continue };
            let held = l.held;
            let due: Vec<Requester> = l.pending_acks.values().filter(|o| o.due <= held).map(|o| o.requester).collect();
            let last = l.pending_acks.len();
            l.pending_acks.retain(|_, o| o.due > held);
            debug_assert_eq!(last, l.pending_acks.len() + due.len());
            // If more records are in flight, schedule the next acknowledgement.
            for a in &due {
                if !l.is_idle() {
                    l.schedule_ack(*a, held.next());
                }
            }
            for a in due {
                self.send_ack(now, &a, None, fx);
            }
        }
    }

    /// Returns a replica's (last, held, durable) record numbers, for tests and tools.
    pub fn ends(&self, chunk: ChunkId) -> Option<(Seq, Seq, Seq)> {
        let c = self.store.replica(chunk)?;
        let l = self.volatile.get(&chunk);
        Some((c.last, l.map_or(c.last, |l| l.held), l.map_or(c.flushed, |l| l.durable)))
    }
}

/// Whether the range is block-aligned, non-empty, within a chunk and small enough for one reply.
pub(crate) fn is_valid_range(offset: u32, length: u32) -> bool {
    let end = u64::from(offset) + u64::from(length);
    offset.is_multiple_of(BLOCK)
        && length.is_multiple_of(BLOCK)
        && length > 0
        && length <= READ_MAX
        && end <= 1 << CHUNK_LOG2_MAX
}

/// Whether the payload's blocks match their checksums.
pub(crate) fn matches_crcs(payload: &[u8], crcs: &[u32]) -> bool {
    payload.len() == crcs.len() * BLOCK as usize
        && payload.chunks(BLOCK as usize).zip(crcs).all(|(b, c)| checksum::crc32c(b) == *c)
}
fn is_intact(m: &WriteMsg) -> bool {
    match m.header.kind {
        WriteKind::Data => m.payload.len() == m.header.length as usize && matches_crcs(&m.payload, &m.crcs),
        _ => m.payload.is_empty() && m.crcs.is_empty(),
    }
}

/// Returns the parts of the ascending `runs` that lie within a range.
fn clip(runs: &[(u32, u32)], offset: u32, length: u32) -> Vec<(u32, u32)> {
    let end = u64::from(offset) + u64::from(length);
    let part = |&(o, l): &(u32, u32)| {
        let (from, to) = (o.max(offset), (u64::from(o) + u64::from(l)).min(end));
        // The length is at most `l`, so the cast is lossless.
        (u64::from(from) < to).then(|| (from, (to - u64::from(from)) as u32))
    };
    runs.iter().filter_map(part).collect()
}
