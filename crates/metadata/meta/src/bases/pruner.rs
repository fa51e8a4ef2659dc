//! Passes over the retained files, one at a time. A pass frees what no snapshot of the file shows, and measures the rest.
//!
//! The progress is not replicated. A new leader passes over every file once, which changes nothing in one that has been pruned.

use super::prune_task::{Ended, RequestIds, Task};
use crate::background::{Cursor, JobStatus, LastError};
use crate::budget::Budget;
use crate::context::Context;
use crate::servers::ChunkServers;
use crate::takeovers::Takeovers;
use host::node::Effects;
use meta_state::{BaseChange, REMOVE_CHUNKS_MAX, RetainedContent, State, StripeTotals};
use std::collections::BTreeMap;
use types::{BLOCK, ChunkId, CsId, InodeId, Nanos};
use wire::versions::VersionMsg;

/// The most chunks and stripes that are being pruned.
const TASKS_MAX: usize = 8;
/// The most files that one step examines to find the next pass.
const SEARCH_MAX: usize = 1024;
/// The least time between two passes over a file.
const PAUSE: Nanos = Nanos::from_secs(1);
/// The pause after an incomplete pass doubles this often.
const BACKOFF_MAX: u32 = 6;
/// A file is also examined after this long without a change, in case a conversion has overtaken its pass.
const REFRESH_INTERVAL: Nanos = Nanos::from_secs(3600);

/// What the result of a pass depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    trim_round: u64,
    needs_trim: bool,
    chunks: (u32, u32),
    stripes: StripeTotals,
}

impl Stamp {
    /// Returns `None` unless the file is retained.
    fn of(state: &State, ino: InodeId) -> Option<Stamp> {
        let file = state.file_snapshots().get(ino).filter(|file| file.is_removed)?;
        let (chunks, stripes) = (state.count_chunks(ino), state.stripes().of_file(ino));
        Some(Stamp { trim_round: file.trim_round, needs_trim: file.needs_trim, chunks, stripes })
    }
}

/// The result of the last pass over a file.
struct Record {
    stamp: Stamp,
    ended_at: Nanos,
    /// The number of consecutive incomplete passes.
    failures: u32,
    used: Option<u64>,
}

impl Record {
    fn is_due(&self, now: Nanos, stamp: Stamp) -> bool {
        let pause = match self.failures {
            _ if self.stamp != stamp => PAUSE,
            0 => REFRESH_INTERVAL,
            failures => Nanos(PAUSE.0 << failures.min(BACKOFF_MAX)),
        };
        now.since(self.ended_at) >= pause
    }
}

#[derive(Default)]
pub(super) struct Progress {
    /// The bytes in one replica and in the stripes.
    pub used: Option<u64>,
    pub is_complete: bool,
}

struct Pass {
    ino: InodeId,
    /// The state of the file when the pass began.
    stamp: Stamp,
    content: RetainedContent,
    /// The next index, or `None` at the end.
    next: Option<u32>,
    tasks: BTreeMap<ChunkId, Task>,
    used: Option<u64>,
    is_complete: bool,
}

#[derive(Default)]
pub(super) struct Pruner {
    pass: Option<Pass>,
    /// Has only retained files, and those that were retained during the last round of the search.
    records: BTreeMap<InodeId, Record>,
    /// The file that the search has examined last.
    cursor: Cursor<InodeId>,
    ids: RequestIds,
    last_error: Option<LastError>,
}

impl Pruner {
    pub fn status(&self) -> JobStatus {
        let tasks = self.pass.as_ref().map_or(0, |pass| pass.tasks.len());
        let status = JobStatus::new("prune-bases").with_cursor(&self.cursor).with_pending(tasks as u64);
        status.with_error(self.last_error.clone())
    }

    pub fn progress(&self, state: &State, ino: InodeId) -> Progress {
        let Some(record) = self.records.get(&ino) else { return Progress::default() };
        Progress { used: record.used, is_complete: record.failures == 0 && Some(record.stamp) == Stamp::of(state, ino) }
    }

    /// Returns true if the pass can continue.
    pub fn on_reply(&mut self, cs: CsId, reply: VersionMsg) -> bool {
        let (VersionMsg::Pruned { chunk, .. } | VersionMsg::Runs { chunk, .. }) = reply else { return false };
        self.pass.as_mut().and_then(|pass| pass.tasks.get_mut(&chunk)).is_some_and(|task| task.on_reply(cs, reply))
    }

    /// Starts or continues a pass. Returns the changes to propose.
    pub fn step(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        takeovers: &Takeovers,
        fx: &mut Effects,
    ) -> Vec<BaseChange> {
        if self.pass.is_none() && !self.cursor.is_resting(cx.now) {
            self.pass = self.next_pass(cx);
        }
        let Some(pass) = &mut self.pass else { return Vec::new() };
        let mut changes = pass.step_tasks(cx, takeovers, &mut self.ids, fx);
        changes.extend(pass.add_tasks(cx, servers));
        changes.extend(pass.step_tasks(cx, takeovers, &mut self.ids, fx));
        if let Some(Pass { ino, stamp, used, is_complete, .. }) = self.pass.take_if(|pass| pass.has_ended()) {
            let before =
                self.records.get(&ino).filter(|record| record.stamp == stamp).map_or(0, |record| record.failures);
            let failures = if is_complete { 0 } else { before.saturating_add(1) };
            // A pass that frees chunks is incomplete too, so a single one is no error.
            if failures > 1 && !stamp.needs_trim {
                let message = format!("{failures} passes in a row have left parts of inode {ino} unpruned");
                self.last_error = Some(LastError::new(cx.now, message));
            }
            self.records.insert(ino, Record { stamp, ended_at: cx.now, failures, used });
        }
        changes
    }

    fn next_pass(&mut self, cx: &Context) -> Option<Pass> {
        let mut files = cx.state.file_snapshots().all_after(self.cursor.position_or_start());
        let mut budget = Budget::new(SEARCH_MAX);
        while budget.take() {
            let Some((ino, _)) = files.next() else {
                self.records.retain(|ino, _| cx.state.is_retained(*ino));
                self.cursor.finish();
                self.cursor.schedule(cx.now + PAUSE);
                return None;
            };
            self.cursor.advance(ino);
            let is_due = |stamp: &Stamp| self.records.get(&ino).is_none_or(|record| record.is_due(cx.now, *stamp));
            let is_worthwhile = cx.state.is_retained(ino) && cx.state.may_have_unneeded_content(ino);
            if let Some(stamp) = is_worthwhile.then(|| Stamp::of(&cx.state, ino)).flatten().filter(is_due) {
                let content = cx.state.retained_content(ino)?;
                let used = stamp.stripes.content_blocks * u64::from(BLOCK);
                let tasks = BTreeMap::new();
                let is_complete = !stamp.needs_trim;
                return Some(Pass { ino, stamp, content, next: Some(0), tasks, used: Some(used), is_complete });
            }
        }
        None
    }
}

impl Pass {
    fn has_ended(&self) -> bool {
        self.next.is_none() && self.tasks.is_empty()
    }

    fn step_tasks(
        &mut self,
        cx: &Context,
        takeovers: &Takeovers,
        ids: &mut RequestIds,
        fx: &mut Effects,
    ) -> Vec<BaseChange> {
        let mut changes = Vec::new();
        self.tasks.retain(|_, task| {
            let Some(Ended { is_complete, bytes, change }) = task.step(cx, takeovers, ids, fx) else { return true };
            self.is_complete &= is_complete;
            self.used = self.used.zip(bytes).map(|(used, bytes)| used + bytes);
            changes.extend(change);
            false
        });
        changes
    }

    /// Examines the next indexes. Returns the change that frees what no snapshot contains.
    fn add_tasks(&mut self, cx: &Context, servers: &ChunkServers) -> Option<BaseChange> {
        let (state, snapshot, mut unneeded) = (&cx.state, self.content.newest_snapshot, Vec::new());
        // The replicas must first have recorded which snapshots are deleted, because those may show the blocks.
        let may_prune = !self.stamp.needs_trim;
        for _ in 0..REMOVE_CHUNKS_MAX {
            let Some(first) = self.next.filter(|_| self.tasks.len() < TASKS_MAX) else { break };
            let place = state.next_place(self.ino, first);
            self.next = place.and_then(|place| place.index.checked_add(1));
            let Some(place) = place else { break };
            match place.chunk.and_then(|(chunk, _)| Some((chunk, state.chunk(chunk)?))) {
                Some((chunk, _)) if !self.content.contains(place.index, chunk) => unneeded.push(chunk),
                Some(chunk) if !state.lost_chunks().contains(&chunk.0) => {
                    self.tasks.insert(chunk.0, Task::for_chunk(cx, servers, chunk, snapshot, may_prune));
                }
                _ => {}
            }
            match place.stripe.and_then(|stripe| Some((stripe, state.stripe(stripe)?))) {
                Some((stripe, record)) if !self.content.contains(place.index, record.origin.chunk) => {
                    unneeded.push(stripe)
                }
                // A chunk over the stripe is freed or merged first, which starts another pass.
                Some((stripe, record))
                    if may_prune && place.chunk.is_none() && !state.lost_chunks().contains(&stripe) =>
                {
                    self.tasks.insert(stripe, Task::for_stripe(cx, servers, stripe, &record, snapshot));
                }
                _ => {}
            }
        }
        self.is_complete &= unneeded.is_empty();
        (!unneeded.is_empty()).then_some(BaseChange::Free { ino: self.ino, chunks: unneeded })
    }
}
