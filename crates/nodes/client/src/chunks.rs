//! The chunks of leased files: mapping them, finding their last record and tracking their views.

use crate::file::{Chunk, File, Lease, Mapping};
use crate::{Client, ClientError};
use host::node::Effects;
use marks::mark;
use replica::ops::Ops;
use replica::sequencer::{SeqOut, Sequencer};
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, Seq, View};
use wire::meta::ChunkGrant;
use wire::names::MetaError;
use wire::{DataCtl, LeaseKind, Msg, ReplicaReply, ReplicaReport, ReplicaRequest, ToMds};

const MAP_RETRY_INTERVAL: Nanos = Nanos::from_millis(500);
/// Time allowed for all members to report their position before the leader is asked to take the chunk over.
pub(crate) const POSITION_TIMEOUT: Nanos = Nanos::from_millis(300);
/// Number of chunks mapped by one request for a read.
const MAP_AHEAD: u32 = 16;
/// Maximum number of chunks per file that are remembered as holes. Forgetting them only costs another `Map` request.
const HOLES_MAX: usize = 1 << 16;

impl Client {
    pub(crate) fn install_chunks(&mut self, ino: InodeId, chunks: Vec<ChunkGrant>) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = f.lease.clone() else { return };
        let needs_ops = self.cfg.is_write_proxy() || f.changes.iter().any(|w| w.attempt.is_some());
        for g in chunks {
            if f.chunks.contains_key(&g.index) {
                continue;
            }
            f.absent.remove(&g.index);
            if g.view.members.is_empty() {
                f.lost.insert(g.index);
                continue;
            }
            let view = view_for_lease(&l, g.view);
            self.chunks.insert(g.chunk, (ino, g.index));
            let c = Chunk {
                id: g.chunk,
                view,
                seq: None,
                known_last: g.last,
                positions: BTreeMap::new(),
                reported_ops: vec![],
                ops: None,
                queried_at: Nanos::ZERO,
                since: now,
                locked: vec![],
                full: false,
            };
            f.chunks.insert(g.index, Box::new(c));
            // Only the replicas know which shared-writer operations were applied, so query them if that is needed.
            if let Some(last) = g.last.filter(|_| !needs_ops) {
                start_sequencer(f, g.index, &l, last, self.link.session, self.cfg.rules, now)
                    .into_iter()
                    .for_each(|s| self.peers.prime(s, now));
            }
            f.update_busy(g.index);
        }
    }

    /// Requests the chunk map of a leased file from index `first`, or the allocation of that chunk.
    pub(crate) fn request_map(&mut self, ino: InodeId, first: u32, allocate: bool, fx: &mut Effects) {
        let now = self.now;
        let id = self.allocate_id();
        let (session, incarnation) = (self.link.session, self.cfg.incarnation);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = &f.lease else { return };
        if f.mapping.is_some_and(|m| now.since(m.sent_at) < MAP_RETRY_INTERVAL) {
            return;
        }
        let count = if allocate { 1 } else { MAP_AHEAD };
        f.mapping = Some(Mapping { id, first, count, allocate, sent_at: now });
        let epoch = l.epoch;
        self.send_to_leader(ToMds::Map { session, incarnation, ino, epoch, first, count, allocate, id }, fx);
    }
    pub(crate) fn on_mapped(
        &mut self,
        ino: InodeId,
        epoch: LeaseEpoch,
        id: u64,
        got: Result<Vec<ChunkGrant>, MetaError>,
    ) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(Mapping { id: want, first, count, allocate, sent_at }) = f.mapping else { return };
        if want != id || f.lease.as_ref().map(|l| l.epoch) != Some(epoch) {
            return;
        }
        f.mapping = None;
        match got {
            Ok(chunks) => {
                f.confirmed_at = sent_at;
                if allocate {
                    self.details.chunk_allocated(ino, first);
                } else {
                    if f.absent.len() >= HOLES_MAX {
                        f.absent.clear();
                    }
                    f.absent.extend((first..first.saturating_add(count)).map(|i| (i, sent_at)));
                }
                self.install_chunks(ino, chunks);
                self.drop_truncated_unflushed(ino, first, count);
            }
            // The leader has ended the lease. In-flight operations wait for the next one.
            Err(MetaError::NotHeld) => {
                mark!("client.map-not-held");
                self.suspend(ino);
            }
            Err(MetaError::NoSpace) if self.wait_for_space(ino) => {}
            Err(e) => self.fail_pieces(ino, first, ClientError::Meta(e)),
        }
        self.dirty.insert(ino);
    }

    /// Drops the unflushed records of chunks that are no longer mapped. They were truncated away and need no flush.
    fn drop_truncated_unflushed(&mut self, ino: InodeId, first: u32, count: u32) {
        let Some(f) = self.files.get_mut(&ino) else { return };
        let (chunks, indices) = (&f.chunks, &f.indices);
        f.unflushed.retain(|id, _| match indices.get(id) {
            Some(i) if (first..first.saturating_add(count)).contains(i) => chunks.get(i).is_some_and(|c| c.id == *id),
            _ => true,
        });
    }

    /// Handles a member's position, which is queried before the first access to a chunk whose last record or applied
    /// operations are unknown.
    pub(crate) fn on_chunk_state(
        &mut self,
        cs: CsId,
        ans: ReplicaReply,
        report: Option<ReplicaReport>,
        fx: &mut Effects,
    ) {
        let Some(&(ino, index)) = self.chunks.get(&ans.chunk) else { return };
        let rules = self.cfg.rules;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = f.lease.clone() else { return };
        let Some(c) = f.chunks.get_mut(&index) else { return };
        if ans.epoch != l.epoch
            || c.seq.is_some()
            || !c.view.members.iter().any(|m| m.cs == cs && m.copy == ans.replica)
        {
            return;
        }
        match (ans.refusal, report) {
            (None, Some(r)) if !r.unclean && !r.joining => {
                if let Some(last) = c.known_last.filter(|k| *k <= r.last) {
                    c.reported_ops = r.ops;
                    return self.on_position_known(ino, index, last);
                }
                if c.positions.is_empty() {
                    c.reported_ops = r.ops;
                }
                c.positions.insert(cs, (r.written, r.last));
                let all = c.view.members.iter().all(|m| c.positions.contains_key(&m.cs));
                let all = all || !rules.same_position_required;
                let mut values = c.positions.values();
                let first = values.next().copied();
                let same = |v: &(LeaseEpoch, Seq)| {
                    first.is_some_and(|f| v.1 == f.1 && (v.0 == f.0 || !rules.written_epoch_decides))
                };
                let equal = values.all(same) || !rules.same_position_required;
                if !equal {
                    mark!("client.members-differ");
                    return self.request_takeover(ino, ans.chunk, fx);
                }
                if all && let Some((_, last)) = first {
                    self.on_position_known(ino, index, last);
                }
            }
            (Some(wire::Refusal::Starting), _) => {}
            _ => self.request_takeover(ino, ans.chunk, fx),
        }
    }
    /// Makes a chunk usable now that all its members are known to end at `last`.
    fn on_position_known(&mut self, ino: InodeId, index: u32, last: Seq) {
        let (session, rules, now) = (self.link.session, self.cfg.rules, self.now);
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = f.lease.clone() else { return };
        let Some(c) = f.chunks.get_mut(&index) else { return };
        let mut ops = Ops::from_list(&c.reported_ops);
        ops.truncate(last);
        c.ops = Some(ops);
        start_sequencer(f, index, &l, last, session, rules, now).into_iter().for_each(|s| self.peers.prime(s, now));
        let continued = f.continued;
        self.resolve_in_doubt(ino, continued);
        self.dirty.insert(ino);
    }
    fn query_positions(&mut self, ino: InodeId, index: u32, fx: &mut Effects) {
        let now = self.now;
        let session = self.link.session;
        let Some(f) = self.files.get_mut(&ino) else { return };
        let Some(l) = &f.lease else { return };
        let Some(c) = f.chunks.get_mut(&index) else { return };
        if c.seq.is_some() || (c.queried_at != Nanos::ZERO && now.since(c.queried_at) < Nanos::from_millis(100)) {
            return;
        }
        let first = c.queried_at == Nanos::ZERO;
        if first {
            c.since = now;
        }
        c.queried_at = now;
        f.busy.insert(index);
        for m in &c.view.members {
            if !c.positions.contains_key(&m.cs) {
                let req = ReplicaRequest {
                    chunk: c.id,
                    replica: m.copy,
                    member: true,
                    session,
                    epoch: l.epoch,
                    ver: c.view.ver,
                    degraded: c.view.members.len() < usize::from(f.layout.norm),
                    stable: Seq(0),
                    flushed: Seq(0),
                    stamp: now.0,
                };
                fx.send.push((NodeId::Cs(m.cs), Msg::Data(DataCtl::ChunkState(req))));
            }
        }
        let chunk = c.id;
        if now.since(c.since) >= POSITION_TIMEOUT {
            mark!("client.members-silent");
            self.request_takeover(ino, chunk, fx);
        }
    }
    /// Returns whether the chunk at `index` is ready for use, and requests whatever is missing if it is not.
    pub(crate) fn chunk_ready(&mut self, ino: InodeId, index: u32, allocate: bool, fx: &mut Effects) -> Ready {
        self.chunk_ready_since(ino, index, allocate, self.now, fx)
    }
    /// Like [`Self::chunk_ready`] for an operation begun at `since`. The absence of a chunk must be confirmed by the
    /// leader after that time, because no chunk read lease covers a hole (R3).
    pub(crate) fn chunk_ready_since(
        &mut self,
        ino: InodeId,
        index: u32,
        allocate: bool,
        since: Nanos,
        fx: &mut Effects,
    ) -> Ready {
        let Some(f) = self.files.get(&ino) else { return Ready::Wait };
        match f.chunks.get(&index) {
            Some(c) if c.seq.is_some() => Ready::Yes,
            Some(_) => {
                self.query_positions(ino, index, fx);
                Ready::Wait
            }
            None if f.lost.contains(&index) => Ready::Lost,
            None if !allocate && f.absent.get(&index).is_some_and(|asked| *asked >= since) => Ready::Hole,
            None => {
                self.request_map(ino, index, allocate, fx);
                Ready::Wait
            }
        }
    }

    /// Prepares chunks that have a joining replica even if they are not being accessed, because the holder drives the
    /// join.
    pub(crate) fn drive_joins(&mut self, ino: InodeId, fx: &mut Effects) {
        let Some(f) = self.files.get(&ino) else { return };
        if !f.has_write_lease() || f.returning.is_some() || f.recalled {
            return;
        }
        let joining = |i: &u32| f.chunks.get(i).is_some_and(|c| c.view.joiner.is_some() && c.seq.is_none());
        let open: Vec<u32> = f.busy.iter().copied().filter(joining).collect();
        for index in open {
            self.chunk_ready(ino, index, false, fx);
        }
    }
    /// Handles a committed view.
    pub(crate) fn on_view_committed(
        &mut self,
        ino: InodeId,
        epoch: LeaseEpoch,
        chunk: ChunkId,
        view: View,
        fx: &mut Effects,
    ) {
        let now = self.now;
        let Some(f) = self.files.get_mut(&ino) else { return };
        if f.lease.as_ref().map(|l| l.epoch) != Some(epoch) {
            return;
        }
        let Some(&(_, index)) = self.chunks.get(&chunk) else { return };
        let Some(c) = f.chunks.get_mut(&index) else { return };
        if view.ver <= c.view.ver {
            return;
        }
        let view = match &f.lease {
            Some(l) => view_for_lease(l, view),
            None => return,
        };
        c.view = view.clone();
        c.full = false;
        let mut out = SeqOut::default();
        match &mut c.seq {
            Some(s) => s.adopt(view, now, &mut out),
            None => {
                // The earlier replies may have come from replicas that are no longer members.
                c.positions.clear();
                c.queried_at = Nanos::ZERO;
            }
        }
        self.apply_sequencer_output(ino, chunk, out, fx);
    }
}

/// Whether a chunk is ready for use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ready {
    Yes,
    /// The chunk does not exist and reads as zeros.
    Hole,
    /// The chunk has no usable replica, and is not waited for.
    Lost,
    /// The missing information has been requested.
    Wait,
}

/// Removes the joining replica from a reader's view, because only the writer drives a join. Before the leader commits a
/// join of its own, it waits for readers to return their leases.
fn view_for_lease(l: &Lease, view: View) -> View {
    View { joiner: view.joiner.filter(|_| l.kind == LeaseKind::Write), ..view }
}

/// Creates the sequencer of a chunk whose members all end at `last`.
fn start_sequencer<'f>(
    f: &'f mut File,
    index: u32,
    lease: &Lease,
    last: Seq,
    session: types::SessionId,
    rules: replica::rules::Rules,
    now: Nanos,
) -> Option<&'f mut Sequencer> {
    let (ino, norm) = (f.ino, usize::from(f.layout.norm));
    let c = f.chunks.get_mut(&index)?;
    // The layout may require more replicas than the chunk has yet. A lower `min` is safe: reads then need more read
    // leases.
    let min = usize::from(f.layout.min).min(c.view.members.len());
    if let Some((_, s)) = f.unflushed.get(&c.id)
        && *s > last
    {
        // An acknowledged write is missing, so every server of the chunk must have lost power.
        f.unflushed.remove(&c.id);
        mark!("client.loss-by-number");
        f.failed = f.failed.or(Some(ClientError::WritesLost));
    }
    c.seq = Some(Sequencer::new(rules, c.id, ino, session, lease.epoch, norm, min, c.view.clone(), last, now));
    f.update_busy(index);
    f.chunks.get_mut(&index)?.seq.as_mut()
}
