//! Writes: relays, checks and applies them, and queues those for which the store has no capacity.

use super::write_queues::Queued;
use super::{Requests, bytes_in_store};
use crate::read_load::ReadLoad;
use crate::replicas::{Context, VersionMode};
use crate::validation::matches_crcs;
use crate::work::{AfterPatch, FlushJob, Requester};
use chunk_store::StoreError;
use replica::member::{Access, Act, write_request};
use replica::state::TAIL_BYTES_MAX;
use types::{ChunkId, NodeId, Seq};
use wire::{Msg, Refusal, RelayMsg, WriteHeader, WriteKind, WriteMsg};

/// Why a write has not been applied.
enum Obstacle {
    Refused(Refusal),
    /// The store has no space at the moment.
    Space,
    /// The old content has not been read yet.
    OldContent,
    /// A resync is fetching the last versions of the replica.
    Resync,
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
        self.notices.note_request(from);
        let may_start =
            !self.writes.has_backlog() && has_capacity(cx) && self.writes.admits(&write.header, &cx.cfg.bounds);
        if let Some(queued) = if may_start { self.start_write(cx, (from, write)) } else { Some((from, write)) } {
            self.writes.push_backlog(queued, &cx.cfg.bounds);
        }
    }
    /// Handles a relayed write. It is forwarded before it is checked, because each member checks it independently.
    pub fn on_relayed_write(&mut self, cx: &mut Context, load: &ReadLoad, from: NodeId, relayed: RelayMsg) {
        let holder = match from {
            NodeId::Client(holder) => holder,
            NodeId::Cs(_) => relayed.holder,
            NodeId::Mds(_) => return,
        };
        if let Some((next, onward)) = relayed.onward.split_first() {
            let mut write = relayed.write.clone();
            write.header.replica = next.replica();
            load.forward(
                cx,
                NodeId::Cs(next.cs),
                Msg::Relay(Box::new(RelayMsg { write, holder, onward: onward.to_vec() })),
            );
        }
        self.write(cx, NodeId::Client(holder), relayed.write);
    }
    /// Continues queued writes while the store has capacity.
    pub fn retry_writes(&mut self, cx: &mut Context) {
        if self.writes.is_empty() {
            return;
        }
        let bounds = cx.cfg.bounds;
        self.writes.release_resynced(&bounds, |chunk| version_mode(cx, chunk) != VersionMode::Hold);
        self.apply_prepared(cx);
        while has_capacity(cx)
            && let Some(queued) = self.writes.pop_backlog(&bounds)
        {
            if let Some(queued) = self.start_write(cx, queued) {
                self.writes.requeue_backlog(queued);
                break;
            }
        }
    }

    /// Applies the writes whose old content has been read.
    fn apply_prepared(&mut self, cx: &mut Context) {
        if self.writes.old_content_bytes() == 0 || !has_capacity(cx) {
            return;
        }
        // Their reads complete one by one, and each write would otherwise get a batch of its own.
        self.linger.open_batch(cx.now);
        cx.storage.store_mut().hold_batches(true);
        for chunk in self.writes.reading_chunks() {
            while has_capacity(cx)
                && let Some((queued, old_bytes)) =
                    self.writes.pop_reading(chunk, |header| !cx.store().is_reading_old_content(header))
            {
                if let Err((queued, _)) = self.try_write(cx, queued) {
                    self.writes.push_reading(queued, old_bytes);
                    break;
                }
            }
        }
    }

    /// Applies or refuses a write, or starts to read its old content. Returns it if the store has no space at the moment.
    fn start_write(&mut self, cx: &mut Context, queued: Queued) -> Option<Queued> {
        let header = &queued.1.header;
        let waiting = if self.writes.is_reading(header.chunk) {
            // Its blocks are read together with those of the writes before it.
            if version_mode(cx, header.chunk) == VersionMode::Keep && !is_too_large(header) {
                _ = cx.storage.submit(|store, _, fx| store.prepare_write(header, fx));
            }
            queued
        } else {
            match self.try_write(cx, queued) {
                Ok(()) => return None,
                Err((queued, Obstacle::Space)) => return Some(queued),
                Err((queued, _)) => queued,
            }
        };
        let old_bytes = cx.store().old_content_of(&waiting.1.header);
        self.writes.push_reading(waiting, old_bytes);
        None
    }

    /// Applies or refuses a write, or leaves it to wait for a resync. Returns it if it has met another obstacle.
    #[allow(clippy::result_large_err)] // a box would cost an allocation for every write that waits
    fn try_write(&mut self, cx: &mut Context, (from, write): Queued) -> Result<(), (Queued, Obstacle)> {
        let requester = Requester::new(from, &write_request(&write.header));
        let is_behind_resync = self.writes.is_resyncing(write.header.chunk);
        match if is_behind_resync { Err(Obstacle::Resync) } else { self.apply(cx, requester, &write) } {
            Ok(()) => {}
            Err(Obstacle::Refused(refusal)) => cx.send_ack(&requester, Some(refusal)),
            Err(Obstacle::Resync) => self.writes.push_resyncing((from, write), &cx.cfg.bounds),
            Err(obstacle) => return Err(((from, write), obstacle)),
        }
        Ok(())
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
        if is_too_large(header) {
            cx.log(format!("{}: a record of {} bytes is too large for a snapshot", requester.node, header.length));
            return Err(Refusal::Failed.into());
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
            self.queue_flush(FlushJob { reply: None, parts: vec![(requester, Ok(last))] });
        }
    }
}

/// Whether the store may be given another write.
fn has_capacity(cx: &Context) -> bool {
    !cx.store().is_nearly_full() && bytes_in_store(cx.store(), cx.replicas) < cx.cfg.bounds.writes
}

/// Whether a write could need more old content than any record that a client issues.
fn is_too_large(header: &WriteHeader) -> bool {
    header.snapshot != 0 && u64::from(header.length) > TAIL_BYTES_MAX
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
            VersionMode::Hold => return Err(Obstacle::Resync),
            VersionMode::Keep => {}
        }
    }
    match cx.storage.submit(|store, _, fx| store.prepare_write(header, fx)) {
        Ok((_, is_ready)) => is_ready.then_some(*header).ok_or(Obstacle::OldContent),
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
