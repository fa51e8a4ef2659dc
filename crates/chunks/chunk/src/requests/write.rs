//! Writes: relays, checks and applies them, and queues those for which the store has no space.

use super::Requests;
use crate::replicas::{Context, VersionMode};
use crate::validation::matches_crcs;
use crate::work::{AfterPatch, FlushJob, Requester};
use chunk_store::StoreError;
use replica::member::{Access, Act, write_request};
use types::{ChunkId, Nanos, NodeId, Seq};
use wire::{DataCtl, Msg, Refusal, RelayMsg, WriteHeader, WriteKind, WriteMsg};

/// A disk with an operation this old is hanging, not overloaded.
const DISK_HANG_THRESHOLD: Nanos = Nanos::from_secs(5);
/// With this many bytes accepted but not completed, the server counts as backlogged even if nothing is queued.
const IN_PROGRESS_MIN: u64 = 8 << 20;

/// Why a write has not been applied.
enum Obstacle {
    Refused(Refusal),
    /// The store has no space at the moment.
    Space,
    /// The old content is not available yet.
    Versions,
}

impl From<Refusal> for Obstacle {
    fn from(refusal: Refusal) -> Obstacle {
        Obstacle::Refused(refusal)
    }
}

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
        if !self.held.is_empty() && !cx.store().is_nearly_full() {
            // Their reads complete one by one, and each write would otherwise get a batch of its own.
            self.linger.open_batch(cx.now);
            cx.storage.store_mut().hold_batches(true);
            for (from, write) in self.held.take() {
                self.try_write(cx, from, write).into_iter().for_each(|write| self.held.push(from, write));
            }
        }
        while !cx.store().is_nearly_full() {
            let Some((from, write)) = self.backlog.pop_front() else { break };
            if let Some(write) = self.try_write(cx, from, write) {
                self.backlog.push_front(from, write);
                break;
            }
        }
        // Reads can complete while the journal's device hangs. In that case the server must appear unresponsive.
        if cx.cfg.rules.backlogs_are_reported && cx.storage.stalled_for(cx.now) < DISK_HANG_THRESHOLD {
            let is_behind = cx.store().is_throttling()
                || !self.held.is_empty()
                || cx.replicas.total_bytes_in_flight() >= IN_PROGRESS_MIN;
            for client in self.backlog.notices(cx.now, is_behind) {
                cx.send(client, Msg::Data(DataCtl::Backlogged));
            }
        }
    }

    /// Applies or refuses a write. Returns it if the store has no space at the moment.
    fn try_write(&mut self, cx: &mut Context, from: NodeId, write: WriteMsg) -> Option<WriteMsg> {
        let (chunk, requester) = (write.header.chunk, Requester::new(from, &write_request(&write.header)));
        if self.held.contains(chunk) {
            // Its blocks are read together with those of the writes before it.
            if version_mode(cx, chunk) == VersionMode::Keep {
                _ = cx.storage.submit(|store, _, fx| store.prepare_write(&write.header, fx));
            }
            self.held.push(from, write);
            return None;
        }
        match self.apply(cx, requester, &write) {
            Ok(()) => {}
            Err(Obstacle::Refused(refusal)) => cx.send_ack(&requester, Some(refusal)),
            Err(Obstacle::Space) => return Some(write),
            Err(Obstacle::Versions) => self.held.push(from, write),
        }
        None
    }
    fn apply(&mut self, cx: &mut Context, requester: Requester, write: &WriteMsg) -> Result<(), Obstacle> {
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
            return Err(Refusal::BadCrc.into());
        }
        if cx.replicas.bytes_in_flight(header.session).is_some_and(|used| used > 2 * cx.cfg.credit) {
            // The session is far beyond its credit. Acknowledge only what is stored; the client will resend the rest.
            self.ack_without_applying(cx, requester, header);
            return Ok(());
        }
        let prepared = cx.prepare(&request, &verdict).and_then(|()| if skips { skip_gap(cx, header) } else { Ok(()) });
        prepared.map_err(|error| obstacle(cx, &error))?;
        let header = if header.snapshot == 0 { header } else { &prepare_versions(cx, header)? };
        cx.append(requester, header, write.crcs.clone(), write.payload.clone()).map_err(|error| obstacle(cx, &error))
    }
    /// Replies with the replica's position.
    fn ack_without_applying(&mut self, cx: &mut Context, requester: Requester, header: &WriteHeader) {
        cx.storage.store_mut().observe_request(&write_request(header));
        if let Some(last) = cx.ack_unapplied(requester, header) {
            self.flushes.push(FlushJob { reply: None, parts: vec![(requester, Ok(last))] });
        }
    }
}

fn obstacle(cx: &mut Context, error: &StoreError) -> Obstacle {
    cx.on_store_error(error).map_or(Obstacle::Space, Obstacle::Refused)
}

fn version_mode(cx: &mut Context, chunk: ChunkId) -> VersionMode {
    let progress = cx.volatile(chunk).and_then(|volatile| volatile.resync());
    progress.map_or(VersionMode::Keep, |progress| progress.version_mode)
}

/// Returns the header with which to store a write that names a snapshot.
fn prepare_versions(cx: &mut Context, header: &WriteHeader) -> Result<WriteHeader, Obstacle> {
    if let Some(progress) = cx.volatile(header.chunk).and_then(|volatile| volatile.resync_mut()) {
        progress.needs_versions = true;
        match progress.version_mode {
            VersionMode::Skip => {
                progress.first_skipped = Some(progress.first_skipped.unwrap_or(u32::MAX).min(header.snapshot));
                return Ok(WriteHeader { snapshot: 0, ..*header });
            }
            VersionMode::Hold => return Err(Obstacle::Versions),
            VersionMode::Keep => {}
        }
    }
    match cx.storage.submit(|store, _, fx| store.prepare_write(header, fx)) {
        Ok((_, is_ready)) => is_ready.then_some(*header).ok_or(Obstacle::Versions),
        Err(error) => Err(obstacle(cx, &error)),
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
