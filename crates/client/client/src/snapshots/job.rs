//! One read of a snapshot, and the results of its parts so far.

use super::hidden::{Fact, HiddenBlocks, merge};
use super::requests::Answer;
use crate::bitmap::{Runs, clip};
use crate::op::ClientError;
use bytes::Bytes;
use std::ops::Range;
use types::{BLOCK, ChunkId, InodeId, LeaseEpoch};
use wire::file_snapshots::SnapshotId;
use wire::versions::SnapshotUsage;

/// An application's query for ranges ends this far after its first chunk, which bounds the size of the answer.
const RANGES_STEP: u64 = 1 << 30;

/// What waits for the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner {
    /// An application's operation, with the range of bytes that it has asked for. Unless it `is_whole`, a list of ranges may
    /// end early.
    Operation { ticket: u64, ino: InodeId, offset: u64, length: u64, is_whole: bool },
    /// One attempt of a clone's fetch.
    Fetch { id: u64, attempt: u64 },
    /// The writes to a chunk under one lease.
    Writes { ino: InodeId, epoch: LeaseEpoch, index: u32 },
    /// A clone's search for the end of the hole at `offset` in its base.
    BaseHole { ino: InodeId, base: SnapshotId, offset: u64 },
    /// The discards of blocks in a stripe that has no chunk over it.
    StripeData { ino: InodeId, stripe: ChunkId },
}

#[derive(Clone, Debug)]
pub(crate) enum Goal {
    Data,
    /// The ranges that have data.
    Allocated,
    /// The ranges that the replicas hold, without stripes and bases.
    Replicated,
    /// The ranges that may differ from this earlier snapshot.
    Changed {
        since: u32,
    },
    /// Becomes `Shared` for the newest snapshot that counts towards the file's limit. `newest` may belong to a backup or a mirror.
    SharedWithCounted {
        newest: u32,
    },
    /// The ranges that a write would turn into old content of this snapshot.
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
    hidden: HiddenBlocks,
}

impl Job {
    pub fn new(owner: Owner, goal: Goal, source: SnapshotId, runs: &[Range<u64>]) -> Job {
        let span = runs.first().zip(runs.last()).map_or(0..0, |(first, last)| first.start..last.end);
        let usage = vec![SnapshotUsage::default(); if let Goal::Usage { live } = &goal { live.len() } else { 0 }];
        let (data, runs, hidden) = Default::default();
        Job { owner, goal, source, size: 0, span, end: u64::MAX, parts: 1, data, runs, usage, hidden }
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
            (Owner::Operation { is_whole: false, .. }, Goal::Allocated | Goal::Replicated | Goal::Changed { .. }) => {
                RANGES_STEP
            }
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
            Answer::Runs(blocks) => self.add_runs(to_bytes(blocks, origin, wanted)),
            Answer::Usage(usage) => {
                for (sum, part) in self.usage.iter_mut().zip(usage) {
                    (sum.overwritten, sum.exclusive) =
                        (sum.overwritten + part.overwritten, sum.exclusive + part.exclusive);
                }
            }
        }
    }

    /// Like [`Self::add`], for a fact about hidden blocks.
    pub fn add_hidden(&mut self, answer: Answer, origin: u64, wanted: &[Range<u64>], snapshot: u32, fact: Fact) {
        if let Answer::Runs(blocks) = answer {
            self.hidden.add(snapshot, fact, to_bytes(blocks, origin, wanted));
        }
    }

    pub fn finish(mut self) -> (Owner, JobResult) {
        let output = match self.goal {
            Goal::Data => Output::Data(assemble(self.span, self.data)),
            Goal::Usage { live } => {
                let bytes = |runs: &Runs| runs.iter().map(|run| run.end - run.start).sum::<u64>();
                for (number, (usage, snapshot)) in self.usage.iter_mut().zip(live).enumerate() {
                    let (hidden, with_previous) = self.hidden.take(snapshot);
                    usage.overwritten += bytes(&hidden);
                    usage.exclusive += bytes(&hidden) - if number > 0 { bytes(&with_previous) } else { 0 };
                }
                Output::Usage(self.usage)
            }
            Goal::Shared { snapshot } | Goal::SharedWithCounted { newest: snapshot } => {
                Output::Runs(merge([self.runs, self.hidden.take(snapshot).0].concat()))
            }
            Goal::Allocated | Goal::Replicated | Goal::Changed { .. } => Output::Runs(merge(self.runs)),
        };
        (self.owner, Ok((output, self.size.min(self.end))))
    }
}

/// Returns the parts of `wanted` within some blocks of the chunk that starts at `origin`.
fn to_bytes(blocks: Vec<Range<u32>>, origin: u64, wanted: &[Range<u64>]) -> impl Iterator<Item = Range<u64>> {
    let offset = move |block: u32| origin + u64::from(block) * u64::from(BLOCK);
    blocks.into_iter().flat_map(move |run| clip(wanted, offset(run.start)..offset(run.end)))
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
