//! What the other components observe for the monitor and the health report. This affects reporting only.

mod failures;

pub(crate) use failures::Streak;

use crate::context::Context;
use crate::log::RaftLog;
use failures::Failures;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, Layout, Member, Nanos, ViewVer};

/// How long a layout is still checked after an allocation for it failed.
const REFUSAL_TTL: Nanos = Nanos::from_secs(60);

/// The observations that have yet to be reported.
#[derive(Default)]
pub(crate) struct Observations {
    starts: BTreeMap<CsId, Starts>,
    dropped: BTreeMap<CsId, Dropped>,
    /// When a chunk allocation last found too few servers, with the numbers needed and found.
    no_space: Option<(Nanos, u8, usize)>,
    /// The layout of that chunk's file. Unlike `no_space`, it is retained after the event is written.
    refused_layout: Option<(Nanos, Layout)>,
    failures: Failures,
}

/// The starts of one chunk server.
#[derive(Default, Debug)]
pub(crate) struct Starts {
    newest: Incarnation,
    /// Number of starts not yet reported.
    pub count: u32,
    pub lost_memory: bool,
}

/// The replicas that were dropped from one chunk server.
#[derive(Debug)]
pub(crate) struct Dropped {
    pub since: Nanos,
    pub chunks: u64,
    pub first: ChunkId,
    pub why: &'static str,
    /// The view versions and the reporter of the first drop.
    pub detail: String,
}

impl Observations {
    pub fn end_term(&mut self) {
        self.failures = Failures::default();
    }

    /// Records a chunk server's registration. `known` is the incarnation in the replicated state.
    pub fn record_registration(&mut self, cs: CsId, incarnation: Incarnation, known: Incarnation, lost_memory: bool) {
        let starts = self.starts.entry(cs).or_default();
        if incarnation != known && incarnation != starts.newest {
            starts.count += 1;
            starts.lost_memory = lost_memory;
        }
        starts.newest = incarnation;
    }

    pub fn unreported_starts(&self, cs: CsId) -> Option<&Starts> {
        self.starts.get(&cs).filter(|starts| starts.count > 0)
    }

    pub fn mark_starts_reported(&mut self, cs: CsId) {
        self.starts.entry(cs).and_modify(|starts| starts.count = 0);
    }

    /// Records that a chunk with view version `ver` drops its replica on `cs`. Each drop goes to this server's log, and
    /// the event log gets a summary.
    pub fn record_drop(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        (chunk, ver): (ChunkId, ViewVer),
        cs: CsId,
        why: &'static str,
        reporter: &str,
    ) {
        let detail = format!("view {} -> {}, reported by {reporter}", ver.0, ver.next().0);
        log.note(format!("dropping the replica of chunk {chunk} on chunk server {cs}: {why}; {detail}"));
        let new = || Dropped { since: cx.now, chunks: 0, first: chunk, why, detail };
        self.dropped.entry(cs).or_insert_with(new).chunks += 1;
    }

    /// Offers each server's drops to `report`, and forgets those for which it returns true.
    pub fn report_drops(&mut self, mut report: impl FnMut(CsId, &Dropped) -> bool) {
        self.dropped.retain(|cs, dropped| !report(*cs, dropped));
    }

    /// Records that a new chunk with this layout found only `found` servers.
    pub fn record_no_space(&mut self, now: Nanos, layout: Layout, found: usize) {
        self.no_space = Some((now, layout.min, found));
        self.refused_layout = Some((now, layout));
    }

    /// Removes and returns the numbers of servers that an allocation needed and found, if it failed less than `age`
    /// ago.
    pub fn take_no_space(&mut self, now: Nanos, age: Nanos) -> Option<(u8, usize)> {
        self.no_space.take_if(|(at, ..)| now.since(*at) < age).map(|(_, needed, found)| (needed, found))
    }

    /// Returns the layout for which an allocation has failed recently.
    pub fn refused_layout(&self, now: Nanos) -> Option<Layout> {
        self.refused_layout.filter(|(at, _)| now.since(*at) < REFUSAL_TTL).map(|(_, layout)| layout)
    }

    /// Records that the takeover of `chunk` has failed for the `failures`th time.
    pub fn record_failed_takeover(&mut self, now: Nanos, chunk: ChunkId, failures: u32, cause: &'static str) {
        self.failures.takeover_failed(now, chunk, failures, cause);
    }

    /// Records that a new replica of a chunk with these members is about to be copied. `cause` has ended the previous
    /// attempt.
    pub fn record_resync(&mut self, now: Nanos, chunk: ChunkId, members: Vec<Member>, cause: Option<&'static str>) {
        self.failures.resync_started(now, chunk, members, cause);
    }

    /// Drops the failures of tasks that have ended. `takeovers` are the chunks whose takeover has started and not
    /// ended.
    pub fn prune_failures(&mut self, cx: &Context, takeovers: impl Iterator<Item = ChunkId>) {
        self.failures.retain_takeovers(cx.now, takeovers);
        let inspect = |chunk| cx.state.chunk(chunk).map(|record| (record.view.members, record.view.joiner.is_some()));
        self.failures.retain_resyncs(cx.now, inspect);
    }

    pub fn failing_takeovers(&self, now: Nanos) -> impl Iterator<Item = (ChunkId, Streak)> {
        self.failures.failing_takeovers(now)
    }

    pub fn failing_resyncs(&self, now: Nanos) -> impl Iterator<Item = (ChunkId, Streak)> {
        self.failures.failing_resyncs(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_incarnation_counts_as_one_start() {
        let (cs, old, new) = (CsId(1025), Incarnation(7), Incarnation(8));
        let mut seen = Observations::default();
        // Running servers also register with a new leader.
        seen.record_registration(cs, old, old, false);
        assert_eq!(seen.starts[&cs].count, 0);
        for known in [old, old, new] {
            seen.record_registration(cs, new, known, false);
        }
        assert_eq!(seen.starts[&cs].count, 1);
        seen.record_registration(cs, Incarnation(9), new, true);
        assert!(seen.starts[&cs].count == 2 && seen.starts[&cs].lost_memory);
    }
}
