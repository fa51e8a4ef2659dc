//! Turns the first chunk of a part into requests, and into parts for the rest and for the snapshot's base.

use super::layers::{Layer, Missing, Place, page_of};
use super::requests::{Request, Use};
use super::{Goal, Part, SnapshotReader};
use crate::bitmap::{Bitmap, Runs, clip};
use crate::op::ClientError;
use bytes::Bytes;
use host::node::Effects;
use std::collections::btree_map::Entry;
use std::ops::Range;
use types::BLOCK;
use wire::file_snapshots::{SnapshotId, bitmap_range};
use wire::versions::{Query, READ_MAX};

const BLOCK_BYTES: u64 = BLOCK as u64;

/// What to do about the start of a part.
#[derive(Default)]
struct Plan {
    index: u32,
    /// The offset at which the chunk starts.
    origin: u64,
    /// What to ask its members about.
    own: Runs,
    /// Ranges that belong to the result without asking.
    known: Runs,
    inline: Option<Bytes>,
    further: Vec<Part>,
}

enum Obstacle {
    Missing(Missing),
    Lost,
}

impl SnapshotReader<'_> {
    pub(super) fn resolve(&mut self, mut part: Part, fx: &mut Effects) {
        let reads = &mut *self.reads;
        let Some(job) = reads.jobs.get_mut(&part.job) else { return };
        reads.layers.touch(part.source, self.env.now());
        if let Some(layer) = reads.layers.get(part.source) {
            job.note_size(part.source, layer.size);
            // A file that has been truncated keeps old content beyond its end.
            if !matches!(job.goal, Goal::Usage { .. }) {
                part.limit = part.limit.min(layer.size);
            }
        }
        let Plan { index, origin, own, known, inline, further } = match plan(&reads.layers, &job.goal, &part) {
            Ok(plan) => plan,
            Err(Obstacle::Lost) => return reads.fail(part.job, ClientError::DataLost),
            Err(Obstacle::Missing(missing)) => return self.wait(missing, part, fx),
        };
        inline.into_iter().for_each(|content| job.add_data(0, content, part.limit.min(BLOCK_BYTES)));
        job.add_runs(known);
        for further in further.into_iter().filter(|further| !further.runs.is_empty()) {
            job.begin_part();
            reads.ready.push_front(further);
        }
        for (query, runs) in queries(&job.goal, part.source, origin, own) {
            job.begin_part();
            let used = Use::Part { job: part.job, origin, runs, limit: part.limit };
            reads.requests.send(
                Request::new(used, part.source, index, query),
                &mut reads.layers,
                self.servers,
                self.env,
                fx,
            );
        }
        reads.end_part(part.job);
    }

    fn wait(&mut self, missing: Missing, part: Part, fx: &mut Effects) {
        let reads = &mut *self.reads;
        match reads.waiting.entry(missing) {
            Entry::Occupied(parts) => return parts.into_mut().push(part),
            Entry::Vacant(parts) => parts.insert(vec![part]),
        };
        match missing {
            Missing::Map(snapshot, first) => self.request_map(snapshot, first),
            Missing::Bitmap(snapshot, index) => {
                let (offset, length) = bitmap_range(reads.layers.get(snapshot).map_or(0, |layer| layer.chunk_log2));
                let query = Query::Blocks {
                    snapshot: snapshot.id,
                    blocks: (offset / BLOCK..(offset + length) / BLOCK).collect(),
                };
                let request = Request::new(Use::Bitmap(snapshot, index), snapshot, index, query);
                reads.requests.send(request, &mut reads.layers, self.servers, self.env, fx);
            }
        }
    }
}

fn plan(layers: &super::Layers, goal: &Goal, part: &Part) -> Result<Plan, Obstacle> {
    let layer_of = |snapshot| layers.get(snapshot).ok_or(Obstacle::Missing(Missing::Map(snapshot, 0)));
    let layer = layer_of(part.source)?;
    let end = part.limit.min(u64::from(u32::MAX) << layer.chunk_log2).next_multiple_of(BLOCK_BYTES);
    let Some(start) = clip(&part.runs, 0..end).next().map(|run| run.start) else { return Ok(Plan::default()) };
    let older = match *goal {
        Goal::Changed { since } => {
            let older = SnapshotId { id: since, ..part.source };
            Some((older, layer_of(older)?))
        }
        _ => None,
    };
    let index = (start >> layer.chunk_log2) as u32;
    let mut plan = Plan { index, origin: u64::from(index) << layer.chunk_log2, ..Plan::default() };
    if start == 0 {
        let has_inline = layer.inline.is_some() || older.is_some_and(|(_, older)| older.inline.is_some());
        plan.inline = layer.inline.as_deref().filter(|_| matches!(goal, Goal::Data)).map(Bytes::copy_from_slice);
        plan.known
            .extend((has_inline && matches!(goal, Goal::Allocated | Goal::Changed { .. })).then_some(0..BLOCK_BYTES));
    }
    let (is_stored, next_index) = match layer.place(index) {
        // Chunks beside inline data are from an interrupted attempt to replace it.
        _ if layer.inline.is_some() => (false, u32::MAX),
        Place::Unknown => return Err(Obstacle::Missing(Missing::Map(part.source, page_of(index)))),
        Place::Hole { end } => (false, end),
        Place::Chunk(chunk) if chunk.is_lost && !matches!(goal, Goal::Usage { .. }) => return Err(Obstacle::Lost),
        Place::Chunk(chunk) => (!chunk.is_lost, index + 1),
    };
    let border = (u64::from(next_index) << layer.chunk_log2).min(end);
    let runs = Runs::from_iter(clip(&part.runs, start..border));
    plan.further.push(Part { runs: clip(&part.runs, border..end).collect(), ..*part });
    let base = layer.base.filter(|_| matches!(goal, Goal::Data | Goal::Allocated));
    let inherited;
    (plan.own, inherited) = match base.filter(|base| start < base.size) {
        _ if !is_stored => (Runs::new(), runs),
        Some(base) => {
            let base_end = base.size.next_multiple_of(BLOCK_BYTES);
            let (mut own, inherited) =
                bitmap(layer, part.source, index)?.split(plan.origin, &Runs::from_iter(clip(&runs, 0..base_end)));
            own.extend(clip(&runs, base_end..u64::MAX));
            (own, inherited)
        }
        None => (runs, Runs::new()),
    };
    plan.further.extend(base.map(|base| Part {
        source: base.snapshot,
        runs: inherited,
        limit: part.limit.min(base.size),
        ..*part
    }));
    // A discard of inherited blocks changes only the bitmap.
    if let Some((older, older_layer)) = older.filter(|(_, older)| is_stored && older.base.is_some()) {
        let marked = bitmap(layer, part.source, index)?.difference(bitmap(older_layer, older, index)?);
        plan.known.extend(marked.split(plan.origin, &plan.own).0);
    }
    Ok(plan)
}

fn bitmap(layer: &Layer, snapshot: SnapshotId, index: u32) -> Result<&Bitmap, Obstacle> {
    match layer.place(index) {
        Place::Unknown => Err(Obstacle::Missing(Missing::Map(snapshot, page_of(index)))),
        Place::Hole { .. } => Ok(Bitmap::EMPTY),
        Place::Chunk(chunk) if chunk.is_lost => Err(Obstacle::Lost),
        Place::Chunk(_) => layer.bitmap(index).ok_or(Obstacle::Missing(Missing::Bitmap(snapshot, index))),
    }
}

/// Returns the queries for some ranges of one chunk, each with the ranges that it covers.
fn queries(goal: &Goal, source: SnapshotId, origin: u64, runs: Runs) -> Vec<(Query, Runs)> {
    let block = |offset: u64| ((offset - origin) / BLOCK_BYTES) as u32;
    let Some(span) = runs.first().zip(runs.last()).map(|(first, last)| first.start..last.end) else {
        return Vec::new();
    };
    let (snapshot, blocks) = (source.id, block(span.start)..block(span.end));
    let query = match goal {
        Goal::Data => {
            let step = READ_MAX as u64 * BLOCK_BYTES;
            let groups = span.step_by(step as usize).map(|start| Runs::from_iter(clip(&runs, start..start + step)));
            let blocks = |runs: &[Range<u64>]| runs.iter().flat_map(|run| block(run.start)..block(run.end)).collect();
            let reads = groups.filter(|runs| !runs.is_empty());
            return reads.map(|runs| (Query::Blocks { snapshot, blocks: blocks(&runs) }, runs)).collect();
        }
        Goal::Allocated => Query::Allocated { snapshot, blocks },
        Goal::Changed { since } => Query::Changed { snapshots: *since..snapshot, blocks },
        Goal::Shared { snapshot } => Query::Shared { snapshot: *snapshot },
        Goal::Usage { live } => Query::Usage { live: live.clone() },
    };
    vec![(query, runs)]
}
