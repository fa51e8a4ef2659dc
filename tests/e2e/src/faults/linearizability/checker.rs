//! Checks that every block behaves as a linearizable register shared by all hosts. Performs no I/O.
//!
//! Each block is checked separately. Stamps are unique, so [`order`](super::order) can decide exactly. The rules are:
//!
//! * **A read** counts if it returned a single stamp. Reads that failed or never returned are ignored.
//! * **A successful write** took effect between its call and its return. A write that failed or never returned may take
//!   effect at any time after its call, or never.
//! * **A successful O_DIRECT write must persist**, because all members have it.
//! * **A successful buffered write must persist** if a later fsync of the file on the same mount (by any process)
//!   succeeded, if another mount ever read it (which requires writeback), or if no loss was reported. It *may be lost*
//!   if its mount died with its host, or if an fsync of the file on that mount failed with EIO after the write
//!   returned. Such an fsync reports all earlier losses once, so later successful fsyncs do not cover the writes before
//!   it. Data that the mount still returns after that fsync must persist. A buffered write that never returned may be
//!   lost unless another mount read it.
//! * **A lost write** counts like any other until the first fault that ends after its call. From then on it is ignored,
//!   along with the reads of it on its own mount. (For 2.5 s a partitioned host still serves its applications data that
//!   other hosts will never see, and readers elsewhere do not wait for that.) A loss without a fault is a violation.
//! * **A block with mixed stamps** is a violation, unless a buffered read overlaps writes on its own mount and all
//!   stamps but one belong to those writes. Such a read is ignored: on every file system the kernel modifies pages
//!   while they are being read.
//! * **A buffered read that overlaps a write on its own mount** is widened to cover that write. The kernel exposes a
//!   page before it passes the write to the mount, and invalidates a page only after a direct write has completed.
//! * **A buffered read on a host that is resuming from a freeze** (until
//!   [`THAW_GRACE_NS`](super::history::THAW_GRACE_NS) afterwards) is ignored, because applications frozen together with
//!   their mount may briefly see a stale page (docs/internals/protocols/sessions-and-leases.md). This exemption applies
//!   neither to partitioned hosts nor to O_DIRECT.

use super::history::{History, Mount};
use super::order::{Zone, find_conflict};
use super::record::{NEVER, Op, Outcome, Request};
use super::stamp::{BlockId, Content, Stamp, UNWRITTEN};
use super::syncs::Syncs;
use std::collections::{BTreeMap, BTreeSet};

/// A consistency violation on one block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The affected block.
    pub place: BlockId,
    /// Description of the violation.
    pub text: String,
    /// Indexes into the history of the operations that demonstrate the violation.
    pub ops: Vec<usize>,
}

/// The result of checking a history.
#[derive(Clone, Default, Debug)]
pub struct CheckResult {
    /// The first violation of each block, and every torn read.
    pub violations: Vec<Violation>,
    /// Number of successful buffered writes that were lost in a permitted way.
    pub lost: u64,
    /// Number of reads ignored because they were torn by writes on the same mount or overlapped a freeze.
    pub ignored: u64,
    /// Number of buffered reads whose interval was widened to cover a concurrent write.
    pub widened: u64,
}

/// A write and the times that the checker derives for it.
#[derive(Clone, Copy, Debug)]
struct Write {
    op: usize,
    mount: usize,
    start: u64,
    /// The latest time at which the write can have taken effect, or [`NEVER`] if unknown.
    end: u64,
    /// When the call returned, successfully or not.
    returned: u64,
    /// The time from which the write counts as lost, or [`NEVER`].
    lost_from: u64,
}
#[derive(Clone, Copy, Debug)]
struct Read {
    op: usize,
    stamp: Stamp,
    mount: usize,
    start: u64,
    end: u64,
}

/// Checks a history against the rules in the module documentation.
pub fn check_history(h: &History) -> CheckResult {
    let mut v = CheckResult::default();
    let syncs = Syncs::new(h);
    let mut places: BTreeMap<BlockId, Vec<usize>> = BTreeMap::new();
    for (i, o) in h.ops.iter().enumerate() {
        if let Request::Write(place, _) | Request::Read(place) = o.request {
            places.entry(place).or_default().push(i);
        }
    }
    for (place, ops) in places {
        let mut b = Block { h, place, writes: BTreeMap::new(), reads: Vec::new() };
        if let Err(violation) = b.collect_ops(&ops, &mut v).and_then(|()| b.check_reads_were_written()) {
            v.violations.push(violation);
            continue;
        }
        b.mark_lost_writes(&syncs, &mut v);
        v.violations.extend(b.check().err());
    }
    v
}

struct Block<'a> {
    h: &'a History,
    place: BlockId,
    writes: BTreeMap<Stamp, Write>,
    reads: Vec<Read>,
}

impl Block<'_> {
    fn violation(&self, text: String, ops: impl Into<Vec<usize>>) -> Violation {
        let mut ops = ops.into();
        ops.sort_unstable();
        ops.dedup();
        Violation { place: self.place, text, ops }
    }
    fn mount(&self, o: &Op) -> usize {
        self.h.workers[&o.worker].mount
    }

    /// Collects the writes and the reads that count.
    fn collect_ops(&mut self, ops: &[usize], v: &mut CheckResult) -> Result<(), Violation> {
        for i in ops {
            let o = &self.h.ops[*i];
            let Request::Write(_, stamp) = o.request else { continue };
            let end = if o.outcome == Some(Outcome::Done) { o.end } else { NEVER };
            let w = Write { op: *i, mount: self.mount(o), start: o.start, end, returned: o.end, lost_from: NEVER };
            if let Some(other) = self.writes.insert(stamp, w) {
                return Err(self.violation(format!("test bug: {stamp} was written twice"), [other.op, *i]));
            }
        }
        for i in ops {
            let o = &self.h.ops[*i];
            let (Request::Read(_), Some(Outcome::Saw(seen))) = (o.request, &o.outcome) else { continue };
            let mount = self.mount(o);
            // Only concurrent writes on the same mount can justify a torn or widened read.
            let buffered = !self.h.workers[&o.worker].direct;
            let beside = |w: &&Write| buffered && w.mount == mount && w.start < o.end && o.start < w.returned;
            let stamp = match seen {
                Content::Whole(stamp) => *stamp,
                Content::Mixed(all) => {
                    let own = |s: &&Stamp| self.writes.get(s).as_ref().is_some_and(beside);
                    let others = all.iter().filter(|s| !own(s)).count();
                    if others == all.len() || others > 1 {
                        v.violations.push(self.violation(format!("torn: {seen}"), [*i]));
                    } else {
                        v.ignored += 1;
                    }
                    continue;
                }
                Content::Foreign => {
                    v.violations.push(self.violation("read data that was never written to this block".into(), [*i]));
                    continue;
                }
            };
            if buffered && self.h.mounts[mount].is_frozen_or_thawing(o.start, o.end) {
                v.ignored += 1;
                continue;
            }
            let mut r = Read { op: *i, stamp, mount, start: o.start, end: o.end };
            let widened = self.writes.values().filter(beside).fold(false, |_, w| {
                (r.start, r.end) = (r.start.min(w.start), r.end.max(w.returned));
                true
            });
            v.widened += u64::from(widened);
            self.reads.push(r);
        }
        Ok(())
    }

    /// Checks that every stamp read was written, and that its write started before the read ended.
    fn check_reads_were_written(&self) -> Result<(), Violation> {
        for r in self.reads.iter().filter(|r| r.stamp != UNWRITTEN) {
            match self.writes.get(&r.stamp) {
                None => {
                    return Err(self.violation(format!("{} was read but never written to this block", r.stamp), [r.op]));
                }
                Some(w) if self.h.ops[r.op].end < w.start => {
                    return Err(self.violation(format!("{} was read before it was written", r.stamp), [r.op, w.op]));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Marks the writes that the rules allow to be lost.
    fn mark_lost_writes(&mut self, syncs: &Syncs, v: &mut CheckResult) {
        let mut elsewhere: BTreeSet<Stamp> = BTreeSet::new();
        let mut last: BTreeMap<Stamp, u64> = BTreeMap::new();
        for r in &self.reads {
            if self.writes.get(&r.stamp).is_some_and(|w| w.mount != r.mount) {
                elsewhere.insert(r.stamp);
            }
            let at = last.entry(r.stamp).or_default();
            // Use the actual start time, because widening must not hide that the mount returned the stamp.
            *at = (*at).max(self.h.ops[r.op].start);
        }
        for (stamp, w) in &mut self.writes {
            let worker = &self.h.workers[&self.h.ops[w.op].worker];
            if worker.direct || elsewhere.contains(stamp) {
                continue;
            }
            let shown = last.get(stamp).copied().unwrap_or(0);
            let mount: &Mount = &self.h.mounts[w.mount];
            let file = (w.mount, self.place.file);
            let lost = w.end == NEVER
                || !syncs.is_covered(file, w.end) && (mount.died || syncs.has_failed_after(file, w.end.max(shown)));
            if lost {
                w.lost_from = self.h.earliest_loss(w.start);
                v.lost += u64::from(w.end != NEVER && w.lost_from != NEVER);
            }
        }
    }

    /// Checks the history up to each time at which a write is lost, and then in full.
    fn check(&self) -> Result<(), Violation> {
        let mut moments: BTreeSet<u64> = self.writes.values().map(|w| w.lost_from).filter(|t| *t > 0).collect();
        moments.insert(NEVER);
        moments.into_iter().try_for_each(|until| self.check_until(until))
    }
    fn check_until(&self, until: u64) -> Result<(), Violation> {
        // The two operations are the ones that determine the zone's two times. The initial value has none.
        let mut clusters: BTreeMap<Stamp, (Zone, [Option<usize>; 2])> = BTreeMap::new();
        clusters.insert(UNWRITTEN, (Zone { first_end: 0, last_start: 0 }, [None; 2]));
        for (stamp, w) in self.writes.iter().filter(|(_, w)| w.start < until && w.lost_from >= until) {
            let first_end = if w.end < until { w.end } else { NEVER };
            clusters.insert(*stamp, (Zone { first_end, last_start: w.start }, [Some(w.op); 2]));
        }
        for r in self.reads.iter().filter(|r| r.end < until) {
            let Some((zone, from)) = clusters.get_mut(&r.stamp) else { continue };
            if r.end < zone.first_end {
                (zone.first_end, from[0]) = (r.end, Some(r.op));
            }
            if r.start > zone.last_start {
                (zone.last_start, from[1]) = (r.start, Some(r.op));
            }
        }
        let zones: Vec<Zone> = clusters.values().map(|c| c.0).collect();
        let Some((a, b)) = find_conflict(&zones) else { return Ok(()) };
        let pair: Vec<_> = [a, b].iter().filter_map(|i| clusters.iter().nth(*i)).collect();
        let names: Vec<String> = pair.iter().map(|(stamp, _)| stamp.to_string()).collect();
        let own = pair.iter().filter_map(|(stamp, _)| self.writes.get(stamp)).map(|w| w.op);
        let ops: Vec<usize> = pair.iter().flat_map(|(_, c)| c.1).flatten().chain(own).collect();
        Err(self.violation(format!("ordering cycle between {}", names.join(" and ")), ops))
    }
}
