//! Discards the current blocks of a retained file that none of its snapshots shows. See `docs/internals/protocols/bases.md`.

use super::runs;
use crate::replicas::Context;
use crate::work::{AfterPatch, Work};
use chunk_store::{Extent, StoreError};
use std::collections::BTreeMap;
use std::ops::Range;
use types::{BLOCK, ChunkId, NodeId, ReplicaId};
use wire::bases::{PruneFindings, PruneMark, PruneStep, intersect_runs};
use wire::file_snapshots::SnapshotId;
use wire::versions::{TRIMMED_BLOCK, VersionMsg};

/// The most requests that wait. Further ones are dropped, and the leader repeats them.
const WAITING_MAX: usize = 32;
/// The most ranges that one journal record discards.
const RUNS_PER_RECORD: usize = 64;

pub(crate) struct PruneRequest {
    pub reply: NodeId,
    pub replica: ReplicaId,
    pub id: u64,
    /// The file's newest snapshot.
    pub snapshot: u32,
    pub step: PruneStep,
}

struct Prune {
    request: PruneRequest,
    /// The ranges that have yet to be discarded, once they are known.
    todo: Option<Vec<Range<u32>>>,
}

#[derive(Default)]
pub(crate) struct Prunes {
    waiting: BTreeMap<ChunkId, Prune>,
}

impl Prunes {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn add(&mut self, chunk: ChunkId, request: PruneRequest) {
        if self.waiting.len() < WAITING_MAX {
            self.waiting.entry(chunk).or_insert(Prune { request, todo: None });
        }
    }

    pub fn step(&mut self, cx: &mut Context) {
        while let Some(mut first) = self.waiting.first_entry() {
            let chunk = *first.key();
            let has_ended = first.get_mut().run(cx, chunk).unwrap_or_else(|error| cx.on_store_error(&error).is_some());
            if !has_ended {
                return;
            }
            first.remove();
        }
    }
}

impl Prune {
    /// Returns false if it has to continue in a later turn. A request that cannot be served gets no reply.
    fn run(&mut self, cx: &mut Context, chunk: ChunkId) -> Result<bool, StoreError> {
        let PruneRequest { reply, replica, id, snapshot, ref step } = self.request;
        if cx.check_available().is_err() {
            return Ok(true);
        } else if cx.store().replica(chunk).is_none() && cx.member(chunk).may_be_absent(chunk) {
            // An initial replica is absent until its first write. It lists no blocks, so no member discards any.
            cx.send(reply, VersionMsg::Pruned { chunk, id, findings: Some(PruneFindings::default()) }.into());
            return Ok(true);
        } else if cx.member(chunk).admit_version_query(replica).is_err() {
            return Ok(true);
        } else if cx.has_versions(chunk) && !cx.load_versions(chunk)? {
            return Ok(false);
        }
        let mark = cx.store().replica(chunk).and_then(|stored| stored.prune_mark());
        let findings = match (step, mark) {
            (PruneStep::Survey, _) => {
                let findings = survey(cx, chunk, snapshot);
                cx.send(reply, VersionMsg::Pruned { chunk, id, findings: Some(findings) }.into());
                return Ok(true);
            }
            (PruneStep::Begin, _) => set_mark(cx, chunk, PruneMark::Pruning).map(|()| None)?,
            (PruneStep::Discard(runs), Some(PruneMark::Pruning)) => {
                let todo = self.todo.get_or_insert_with(|| {
                    intersect_runs(runs, &intersect_runs(&unneeded(cx, chunk, snapshot), &allocated(cx, chunk)))
                });
                if !discard(cx, chunk, todo)? {
                    return Ok(false);
                }
                None
            }
            (PruneStep::End, Some(_)) => {
                set_mark(cx, chunk, PruneMark::Pruned)?;
                Some(PruneFindings { bytes: bytes(cx, chunk), ..PruneFindings::default() })
            }
            (PruneStep::Discard(_) | PruneStep::End, _) => return Ok(true),
        };
        let reply = Some((reply, VersionMsg::Pruned { chunk, id, findings }));
        cx.storage.start(Work::ChangeVersions { reply }, |store, ticket, fx| store.flush(ticket, fx)).map(|()| true)
    }
}

/// Returns the blocks that have a version of the newest snapshot or a later one. Every snapshot shows a version of those.
fn unneeded(cx: &Context, chunk: ChunkId, snapshot: u32) -> Vec<Range<u32>> {
    let changed =
        cx.store().versions(chunk).map(|index| index.changed(snapshot..SnapshotId::CURRENT, 0..TRIMMED_BLOCK));
    runs::of_blocks(changed.unwrap_or_default())
}

fn allocated(cx: &Context, chunk: ChunkId) -> Vec<Range<u32>> {
    runs::with_data(&cx.store().allocated(chunk), &[], 0..TRIMMED_BLOCK)
}

fn bytes(cx: &Context, chunk: ChunkId) -> u64 {
    cx.store().allocated_bytes(chunk) + cx.store().old_content_bytes(chunk)
}

fn survey(cx: &Context, chunk: ChunkId, snapshot: u32) -> PruneFindings {
    let unneeded = unneeded(cx, chunk, snapshot);
    let is_unfinished = cx.store().replica(chunk).is_some_and(|stored| stored.prune_mark() == Some(PruneMark::Pruning));
    let has_work = is_unfinished || !intersect_runs(&unneeded, &allocated(cx, chunk)).is_empty();
    PruneFindings { unneeded, has_work, bytes: bytes(cx, chunk) }
}

fn set_mark(cx: &mut Context, chunk: ChunkId, mark: PruneMark) -> Result<(), StoreError> {
    let mut state = cx.store().replica(chunk).cloned().ok_or(StoreError::NoReplica(chunk))?;
    state.set_prune_mark(mark);
    cx.patch(chunk, Some(state), Vec::new(), false, None, AfterPatch::Nothing)
}

/// Discards ranges from the end of `todo` while the journal has space. Returns true once none is left.
fn discard(cx: &mut Context, chunk: ChunkId, todo: &mut Vec<Range<u32>>) -> Result<bool, StoreError> {
    while !todo.is_empty() && !cx.store().is_busy() {
        let first = todo.len().saturating_sub(RUNS_PER_RECORD);
        let hole = |run: &Range<u32>| Extent {
            offset: run.start * BLOCK,
            length: (run.end - run.start) * BLOCK,
            crcs: Vec::new(),
            payload: None,
        };
        cx.patch(chunk, None, todo[first..].iter().map(hole).collect(), false, None, AfterPatch::Nothing)?;
        todo.truncate(first);
    }
    Ok(todo.is_empty())
}
