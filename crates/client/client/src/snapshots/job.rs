//! One read of a snapshot, and the results of its parts so far.

use super::requests::Answer;
use crate::bitmap::{Runs, clip, push_run};
use crate::op::ClientError;
use bytes::Bytes;
use std::ops::Range;
use types::{BLOCK, InodeId, LeaseEpoch};
use wire::file_snapshots::SnapshotId;
use wire::versions::SnapshotUsage;

/// An application's query for ranges ends this far after its first chunk, which bounds the size of the answer.
const RANGES_STEP: u64 = 1 << 30;

/// What waits for the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner {
    /// An application's operation, with the range of bytes that it has asked for.
    Operation { ticket: u64, offset: u64, length: u64 },
    /// One attempt of a clone's fetch.
    Fetch { id: u64, attempt: u64 },
    /// The writes to a chunk under one lease.
    Writes { ino: InodeId, epoch: LeaseEpoch, index: u32 },
    /// A clone's search for the end of the hole at `offset` in its base.
    BaseHole { ino: InodeId, base: SnapshotId, offset: u64 },
}

#[derive(Clone, Debug)]
pub(crate) enum Goal {
    Data,
    /// The ranges that have data.
    Allocated,
    /// The ranges that may differ from this earlier snapshot.
    Changed {
        since: u32,
    },
    /// The ranges that a write would have to copy for this snapshot.
    Shared {
        snapshot: u32,
    },
    /// The usage of each of these snapshots.
    Usage {
        live: Vec<u32>,
    },
}

#[derive(Debug)]
pub(crate) enum Output {
    /// The content from the start of the first range to the end of the last. It is zeros between them.
    Data(Bytes),
    Runs(Runs),
    Usage(Vec<SnapshotUsage>),
}

/// With the size of the snapshot, or the offset at which the job has ended early.
pub(crate) type JobResult = Result<(Output, u64), ClientError>;

#[derive(Debug)]
pub(super) struct Job {
    pub owner: Owner,
    pub goal: Goal,
    source: SnapshotId,
    size: u64,
    span: Range<u64>,
    /// Nothing from this offset on is read.
    pub end: u64,
    /// The parts and requests that have not ended.
    parts: usize,
    /// Each with its offset in the file.
    data: Vec<(u64, Bytes)>,
    /// In any order.
    runs: Runs,
    usage: Vec<SnapshotUsage>,
}

impl Job {
    pub fn new(owner: Owner, goal: Goal, source: SnapshotId, runs: &[Range<u64>]) -> Job {
        let span = runs.first().zip(runs.last()).map_or(0..0, |(first, last)| first.start..last.end);
        let usage = vec![SnapshotUsage::default(); if let Goal::Usage { live } = &goal { live.len() } else { 0 }];
        Job { owner, goal, source, size: 0, span, end: u64::MAX, parts: 1, data: Vec::new(), runs: Runs::new(), usage }
    }

    pub fn note_size(&mut self, snapshot: SnapshotId, size: u64) {
        if snapshot == self.source {
            self.size = size;
        }
    }

    /// Notes that the snapshot or one of its bases has a chunk at `offset`.
    pub fn note_chunk(&mut self, offset: u64) {
        let step = match (self.owner, &self.goal) {
            (Owner::BaseHole { .. }, _) => 0,
            (Owner::Operation { .. }, Goal::Allocated | Goal::Changed { .. }) => RANGES_STEP,
            _ => return,
        };
        self.end = self.end.min(offset + step);
    }

    pub fn begin_part(&mut self) {
        self.parts += 1;
    }

    /// Returns true if it was the last.
    pub fn end_part(&mut self) -> bool {
        self.parts -= 1;
        self.parts == 0
    }

    /// Adds bytes that start at `offset`, as far as they lie below `limit`.
    pub fn add_data(&mut self, offset: u64, mut data: Bytes, limit: u64) {
        data.truncate(usize::try_from(limit.saturating_sub(offset)).unwrap_or(usize::MAX));
        self.data.extend((!data.is_empty()).then_some((offset, data)));
    }

    pub fn add_runs(&mut self, runs: impl IntoIterator<Item = Range<u64>>) {
        self.runs.extend(runs);
    }

    /// Adds what a chunk server has answered about `wanted`. The chunk starts at `origin`.
    pub fn add(&mut self, answer: Answer, origin: u64, wanted: &[Range<u64>], limit: u64) {
        match answer {
            Answer::Data(mut data) => {
                wanted
                    .iter()
                    .for_each(|run| self.add_data(run.start, data.split_to((run.end - run.start) as usize), limit));
            }
            Answer::Runs(blocks) => {
                let offset = |block: u32| origin + u64::from(block) * u64::from(BLOCK);
                self.add_runs(blocks.into_iter().flat_map(|run| clip(wanted, offset(run.start)..offset(run.end))));
            }
            Answer::Usage(usage) => {
                for (sum, part) in self.usage.iter_mut().zip(usage) {
                    (sum.overwritten, sum.exclusive) =
                        (sum.overwritten + part.overwritten, sum.exclusive + part.exclusive);
                }
            }
        }
    }

    pub fn finish(mut self) -> (Owner, JobResult) {
        let output = match self.goal {
            Goal::Data => Output::Data(assemble(self.span, self.data)),
            Goal::Usage { .. } => Output::Usage(self.usage),
            Goal::Allocated | Goal::Changed { .. } | Goal::Shared { .. } => {
                self.runs.sort_unstable_by_key(|run| run.start);
                let mut merged = Runs::new();
                for run in self.runs {
                    let covered = merged.last().map_or(0, |last| last.end);
                    push_run(&mut merged, run.start.max(covered)..run.end);
                }
                Output::Runs(merged)
            }
        };
        (self.owner, Ok((output, self.size.min(self.end))))
    }
}

fn assemble(span: Range<u64>, pieces: Vec<(u64, Bytes)>) -> Bytes {
    let length = (span.end - span.start) as usize;
    if let [(_, whole)] = &pieces[..]
        && whole.len() == length
    {
        return whole.clone();
    }
    let mut all = vec![0; length];
    for (offset, data) in pieces {
        all[(offset - span.start) as usize..][..data.len()].copy_from_slice(&data);
    }
    all.into()
}
