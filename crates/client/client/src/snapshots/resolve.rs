//! Turns the first chunk of a part into requests, and into parts for the rest and for the snapshot's base.

use super::hidden::Fact;
use super::layers::{BitmapId, Chunk, Layer, Missing, Place, page_of};
use super::requests::{Request, Use};
use super::{Goal, Part, SnapshotReader};
use crate::bitmap::{Bitmap, Runs, clip};
use crate::op::ClientError;
use bytes::Bytes;
use host::node::Effects;
use std::collections::btree_map::Entry;
use std::ops::Range;
use types::{BLOCK, ChunkId};
use wire::file_snapshots::{SnapshotId, bitmap_range};
use wire::stripes::Geometry;
use wire::versions::{Query, READ_MAX};

const BLOCK_BYTES: u64 = BLOCK as u64;

/// What to do about the start of a part.
#[derive(Default)]
struct Plan {
    index: u32,
    /// The offset at which the chunk starts.
    origin: u64,
    /// What to ask the chunk and the stripe about.
    own: Vec<(ChunkId, Option<Geometry>, Runs)>,
    /// What to ask a stripe about the ranges that a snapshot may share.
    hidden: Vec<(ChunkId, u32, Fact, Runs)>,
    /// Ranges that belong to the result without asking.
    known: Runs,
    inline: Option<Bytes>,
    further: Vec<Part>,
}

enum Obstacle {
    Missing(Missing),
    Failed(ClientError),
}

impl SnapshotReader<'_> {
    pub(super) fn resolve(&mut self, mut part: Part, fx: &mut Effects) {
        let reads = &mut *self.reads;
        let Some(job) = reads.jobs.get_mut(&part.job) else { return };
        if matches!(job.goal, Goal::SharedWithCounted { .. }) {
            return self.wait(Missing::Listing(part.source.ino, part.job), part, fx);
        }
        reads.layers.touch(part.source, self.env.now());
        if let Some(layer) = reads.layers.get(part.source) {
            job.note_size(part.source, layer.size);
            // A file that has been truncated keeps old content beyond its end.
            if !matches!(job.goal, Goal::Usage { .. }) {
                part.limit = part.limit.min(layer.size);
            }
            let start = part.runs.first().map(|run| run.start);
            start.filter(|at| *at < part.limit && layer.is_stored(*at)).into_iter().for_each(|at| job.note_chunk(at));
        }
        part.limit = part.limit.min(job.end);
        let Plan { index, origin, own, hidden, known, inline, further } = match plan(&reads.layers, &job.goal, &part) {
            Ok(plan) => plan,
            Err(Obstacle::Failed(error)) => return reads.fail(part.job, error),
            Err(Obstacle::Missing(missing)) => return self.wait(missing, part, fx),
        };
        inline.into_iter().for_each(|content| job.add_data(0, content, part.limit.min(BLOCK_BYTES)));
        job.add_runs(known);
        for further in further.into_iter().filter(|further| !further.runs.is_empty()) {
            job.begin_part();
            reads.ready.push_front(further);
        }
        for (holder, geometry, runs) in own {
            for (query, runs) in queries(&job.goal, stored_id(part.source), geometry, origin, runs) {
                job.begin_part();
                let used = Use::Part { job: part.job, origin, runs, limit: part.limit };
                let request = Request::new(used, part.source, index, holder, query);
                reads.requests.send(request, &mut reads.layers, self.servers, self.env, fx);
            }
        }
        for (stripe, snapshot, fact, runs) in hidden {
            let query = fact.query(snapshot, block_span(origin, &runs));
            job.begin_part();
            let used = Use::Hidden { job: part.job, origin, runs, snapshot, fact };
            let request = Request::new(used, part.source, index, stripe, query);
            reads.requests.send(request, &mut reads.layers, self.servers, self.env, fx);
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
            Missing::Listing(ino, job) => self.request_listing(ino, job),
            Missing::Bitmap(id) => {
                let (offset, length) = bitmap_range(reads.layers.get(id.layer).map_or(0, |layer| layer.chunk_log2));
                let query =
                    Query::Blocks { snapshot: id.as_of, blocks: (offset / BLOCK..(offset + length) / BLOCK).collect() };
                let request = Request::new(Use::Bitmap(id), id.layer, id.index, id.holder, query);
                reads.requests.send(request, &mut reads.layers, self.servers, self.env, fx);
            }
        }
    }
}

fn plan(layers: &super::Layers, goal: &Goal, part: &Part) -> Result<Plan, Obstacle> {
    let unknown = |snapshot: SnapshotId, first| match snapshot.id {
        SnapshotId::STRIPES => Obstacle::Failed(ClientError::LeaseLost),
        _ => Obstacle::Missing(Missing::Map(snapshot, first)),
    };
    let layer_of = |snapshot| layers.get(snapshot).ok_or_else(|| unknown(snapshot, 0));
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
    let (mut chunk, mut stripe, next_index) = match layer.place(index) {
        // Chunks beside inline data are from an interrupted attempt to replace it.
        _ if layer.inline.is_some() => (None, None, u32::MAX),
        Place::Unknown => return Err(unknown(part.source, page_of(index))),
        Place::Hole { end } => (None, None, end),
        Place::Stored { chunk, stripe } => (chunk, stripe, index + 1),
    };
    let border = (u64::from(next_index) << layer.chunk_log2).min(end);
    let mut runs = Runs::from_iter(clip(&part.runs, start..border));
    plan.further.push(Part { runs: clip(&part.runs, border..end).collect(), ..*part });
    let bitmap =
        |holder: &Chunk, as_of| bitmap(layer, holder, BitmapId { layer: part.source, index, holder: holder.id, as_of });
    if !matches!(goal, Goal::Data | Goal::Allocated) {
        // A discard of inherited blocks changes only the bitmap. A stripe lists those itself.
        if let Some((chunk, (older, _))) =
            chunk.zip(older.filter(|(_, older)| stripe.is_some() || older.base.is_some()))
        {
            let marked = bitmap(chunk, part.source.id)?.difference(bitmap(chunk, older.id)?);
            plan.known.extend(marked.split(plan.origin, &runs).0);
        }
        chunk.take_if(|chunk| chunk.is_lost && matches!(goal, Goal::Usage { .. }));
        stripe.take_if(|stripe| stripe.is_lost && !matches!(goal, Goal::Changed { .. }));
        match (goal, chunk, stripe) {
            // The chunks get a part each, so that they wait for their bitmaps at the same time.
            (Goal::Usage { .. }, Some(_), Some(_)) if plan.further.iter().any(|rest| !rest.runs.is_empty()) => {
                plan.further.push(Part { runs, ..*part });
                return Ok(plan);
            }
            (Goal::Usage { live }, Some(chunk), Some(stripe)) => {
                for (number, snapshot) in live.iter().enumerate() {
                    let next = live.get(number + 1).copied().unwrap_or(SnapshotId::CURRENT);
                    let marked = bitmap(chunk, next)?.difference(bitmap(chunk, *snapshot)?);
                    let previous = number.checked_sub(1).map(|previous| live[previous]);
                    plan.ask_about_hidden(stripe, *snapshot, previous, marked.split(plan.origin, &runs).0);
                }
            }
            (Goal::Shared { snapshot }, _, Some(stripe)) => {
                let marked = chunk.map(|chunk| bitmap(chunk, SnapshotId::CURRENT)).transpose()?;
                let unmarked = marked.map_or_else(|| runs.clone(), |marked| marked.split(plan.origin, &runs).1);
                plan.ask_about_hidden(stripe, *snapshot, None, unmarked);
            }
            _ => {}
        }
        stripe.take_if(|_| matches!(goal, Goal::Shared { .. } | Goal::Replicated));
        chunk.into_iter().chain(stripe).try_for_each(|holder| plan.ask(holder, runs.clone()))?;
        return Ok(plan);
    }
    // Each of the two takes the blocks that it has marked, and passes the others down.
    let (as_of, base) = (stored_id(part.source), layer.base.filter(|base| start < base.size));
    let base_end = base.map_or(0, |base| base.size.next_multiple_of(BLOCK_BYTES));
    for (holder, inherits_upto) in [(chunk, if stripe.is_some() { u64::MAX } else { base_end }), (stripe, base_end)] {
        let Some(holder) = holder else { continue };
        let inheritable = Runs::from_iter(clip(&runs, 0..inherits_upto));
        let (mut own, inherited) = match inheritable.is_empty() {
            true => Default::default(),
            false => bitmap(holder, as_of)?.split(plan.origin, &inheritable),
        };
        own.extend(clip(&runs, inherits_upto..u64::MAX));
        // Data whose bitmap record was lost counts too, so that flattening overwrites it.
        let lists_all = part.source.id == SnapshotId::STRIPES && matches!(goal, Goal::Allocated);
        plan.ask(holder, if lists_all { runs } else { own })?;
        runs = inherited;
    }
    plan.further.extend(layer.base.map(|base| Part {
        source: base.snapshot,
        runs,
        limit: part.limit.min(base.size),
        ..*part
    }));
    Ok(plan)
}

impl Plan {
    fn ask(&mut self, holder: &Chunk, runs: Runs) -> Result<(), Obstacle> {
        match runs.is_empty() {
            true => {}
            false if holder.is_lost => return Err(Obstacle::Failed(ClientError::DataLost)),
            false => self.own.push((holder.id, holder.geometry, runs)),
        }
        Ok(())
    }

    fn ask_about_hidden(&mut self, stripe: &Chunk, snapshot: u32, previous: Option<u32>, runs: Runs) {
        let facts = [Fact::Allocated, Fact::ChangedLater].into_iter().chain(previous.map(Fact::ChangedSince));
        self.hidden.extend(facts.filter(|_| !runs.is_empty()).map(|fact| (stripe.id, snapshot, fact, runs.clone())));
    }
}

/// Returns the blocks from the start of the first range to the end of the last. Their chunk starts at `origin`.
fn block_span(origin: u64, runs: &[Range<u64>]) -> Range<u32> {
    let block = |offset: u64| ((offset - origin) / BLOCK_BYTES) as u32;
    runs.first().zip(runs.last()).map_or(0..0, |(first, last)| block(first.start)..block(last.end))
}

/// Returns the id under which chunk servers know the content.
fn stored_id(source: SnapshotId) -> u32 {
    if source.id == SnapshotId::STRIPES { SnapshotId::CURRENT } else { source.id }
}

fn bitmap<'a>(layer: &'a Layer, holder: &Chunk, id: BitmapId) -> Result<&'a Bitmap, Obstacle> {
    let obstacle =
        if holder.is_lost { Obstacle::Failed(ClientError::DataLost) } else { Obstacle::Missing(Missing::Bitmap(id)) };
    layer.bitmap(id).ok_or(obstacle)
}

/// Returns the queries for some ranges of one chunk or stripe, each with the ranges that it covers.
fn queries(goal: &Goal, snapshot: u32, geometry: Option<Geometry>, origin: u64, runs: Runs) -> Vec<(Query, Runs)> {
    let block = |offset: u64| ((offset - origin) / BLOCK_BYTES) as u32;
    let Some(span) = runs.first().zip(runs.last()).map(|(first, last)| first.start..last.end) else {
        return Vec::new();
    };
    let blocks = block_span(origin, &runs);
    let query = match goal {
        Goal::Data => {
            let step = READ_MAX as u64 * BLOCK_BYTES;
            let groups = span.step_by(step as usize).map(|start| Runs::from_iter(clip(&runs, start..start + step)));
            let groups = groups.flat_map(|runs| by_shard(geometry, origin, runs));
            let blocks = |runs: &[Range<u64>]| runs.iter().flat_map(|run| block(run.start)..block(run.end)).collect();
            let reads = groups.filter(|runs| !runs.is_empty());
            return reads.map(|runs| (Query::Blocks { snapshot, blocks: blocks(&runs) }, runs)).collect();
        }
        Goal::Allocated | Goal::Replicated => Query::Allocated { snapshot, blocks },
        Goal::Changed { since } => Query::Changed { snapshots: *since..snapshot, blocks },
        Goal::Shared { snapshot } | Goal::SharedWithCounted { newest: snapshot } => {
            Query::Shared { snapshot: *snapshot }
        }
        Goal::Usage { live } => Query::Usage { live: live.clone() },
    };
    vec![(query, runs)]
}

/// Divides ranges by the data shard of a stripe that holds them.
fn by_shard(geometry: Option<Geometry>, origin: u64, runs: Runs) -> Vec<Runs> {
    let Some(geometry) = geometry else { return vec![runs] };
    let (unit, mut shards) =
        (u64::from(geometry.unit.max(1)) * BLOCK_BYTES, vec![Runs::new(); geometry.scheme.data.max(1).into()]);
    for run in runs {
        for nth in (run.start - origin) / unit..(run.end - origin).div_ceil(unit) {
            let piece = run.start.max(origin + nth * unit)..run.end.min(origin + (nth + 1) * unit);
            shards[geometry.shard_of((nth * unit / BLOCK_BYTES) as u32)].push(piece);
        }
    }
    shards
}
