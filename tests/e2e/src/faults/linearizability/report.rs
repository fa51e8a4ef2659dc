//! Formats the result of a run: a one-line summary, and the operations that led to each violation.

use super::checker::{CheckResult, Violation};
use super::history::History;
use super::record::{Op, Outcome, Request};
use super::stamp::{Content, Stamp};
use std::collections::BTreeMap;

/// Maximum number of operations printed per violation, and of violations printed.
const OPS: usize = 40;
const VIOLATIONS: usize = 5;
/// Time window printed before and after a violation.
const CONTEXT_NS: u64 = 20_000_000;

/// Returns the one-line summary.
pub fn summary(h: &History, v: &CheckResult, losses: usize) -> String {
    let mut kinds: BTreeMap<&str, u64> = BTreeMap::new();
    for o in &h.ops {
        let direct = h.workers[&o.worker].direct;
        let kind = match (&o.outcome, o.request) {
            (None, _) => "incomplete",
            (Some(Outcome::Error(_)), _) => "errors",
            (_, Request::Write(..)) if direct => "direct writes",
            (_, Request::Write(..)) => "buffered writes",
            (_, Request::Read(_)) if direct => "direct reads",
            (_, Request::Read(_)) => "buffered reads",
            (_, Request::Fsync(_)) => "fsyncs",
        };
        *kinds.entry(kind).or_default() += 1;
    }
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    for f in &h.faults {
        *faults.entry(&f.what).or_default() += 1;
    }
    let format_counts =
        |all: &BTreeMap<&str, u64>| all.iter().map(|(k, n)| format!("{n} {k}")).collect::<Vec<_>>().join(", ");
    let (calm, faulted) = (slowest_op(h, true), slowest_op(h, false));
    format!(
        "{} operations ({}); {} faults ({}); maximum latency {} on unaffected hosts, {} outside faults; {} \
         permitted losses of buffered writes, {losses} fsyncs reported a loss, {} reads ignored, {} widened; \
         {} violations",
        h.ops.len(),
        format_counts(&kinds),
        h.faults.len(),
        format_counts(&faults),
        format_latency(h, faulted),
        format_latency(h, calm),
        v.lost,
        v.ignored,
        v.widened,
        v.violations.len()
    )
}

/// Returns the slowest operation that overlaps no fault on its own host or, if `calm` is set, no fault at all.
pub fn slowest_op(h: &History, calm: bool) -> Option<&Op> {
    let counts = |o: &&Op| {
        let host = h.mounts[h.workers[&o.worker].mount].host;
        let concerns = |f: &super::history::Fault| calm || f.host == Some(host);
        o.outcome.is_some() && !h.faults.iter().any(|f| concerns(f) && f.started < o.end && o.start < f.recovered)
    };
    h.ops.iter().filter(counts).max_by_key(|o| o.end - o.start)
}
fn format_latency(h: &History, o: Option<&Op>) -> String {
    let Some(o) = o else { return "none".into() };
    let fault = h.faults.iter().find(|f| f.started < o.end && o.start < f.recovered);
    let during = fault.map(|f| format!(", {}", f.what)).unwrap_or_default();
    let kind = match o.request {
        Request::Write(..) => "write",
        Request::Read(_) => "read",
        Request::Fsync(_) => "fsync",
    };
    format!("{:.2} s ({kind}{during})", (o.end - o.start) as f64 / 1e9)
}

/// Formats violations with the surrounding operations on the block. Times are seconds since the first operation.
pub fn violations(h: &History, v: &CheckResult) -> String {
    let zero = h.ops.iter().map(|o| o.start).min().unwrap_or(0);
    v.violations.iter().take(VIOLATIONS).map(|one| violation(h, one, zero)).collect()
}
fn violation(h: &History, v: &Violation, zero: u64) -> String {
    let shown = v.ops.iter().map(|i| &h.ops[*i]);
    let from = shown.clone().map(|o| o.start).min().unwrap_or(0).saturating_sub(CONTEXT_NS);
    let to = shown.map(|o| if o.outcome.is_some() { o.end } else { o.start }).max().unwrap_or(0) + CONTEXT_NS;
    let stamps: Vec<_> = v.ops.iter().filter_map(|i| stamp(&h.ops[*i])).collect();
    let here = |o: &Op| matches!(o.request, Request::Write(p, _) | Request::Read(p) if p == v.place);
    let syncs = |o: &Op| matches!(o.request, Request::Fsync(f) if f == v.place.file);
    let mut around: Vec<usize> = (0..h.ops.len()).filter(|i| h.ops[*i].end >= from && h.ops[*i].start <= to).collect();
    around.retain(|i| here(&h.ops[*i]) || syncs(&h.ops[*i]));
    around.sort_by_key(|i| h.ops[*i].start);
    // If there are too many operations, keep only those that involve the same stamps.
    if around.len() > OPS {
        around.retain(|i| v.ops.contains(i) || stamp(&h.ops[*i]).is_some_and(|s| stamps.contains(&s)));
        around.truncate(OPS);
    }
    let at = |t: u64| t.saturating_sub(zero) as f64 / 1e9;
    let mut out = format!("{}: {}\n", v.place, v.text);
    for i in around {
        let o = &h.ops[i];
        let worker = h.workers[&o.worker];
        let mode = if worker.direct { "direct" } else { "buffered" };
        let mark = if v.ops.contains(&i) { '*' } else { ' ' };
        out += &format!("{mark} {:.9} host{} {mode} {o}\n", at(o.start), h.mounts[worker.mount].host);
    }
    for f in h.faults.iter().filter(|f| f.started < to && f.recovered > from) {
        out += &format!("  {:.9} to {:.9} {} {}\n", at(f.started), at(f.recovered), f.what, format_host(f.host));
    }
    out
}
fn format_host(host: Option<usize>) -> String {
    host.map(|n| format!("(host{n})")).unwrap_or_default()
}
fn stamp(o: &Op) -> Option<Stamp> {
    match (o.request, &o.outcome) {
        (Request::Write(_, stamp), _) => Some(stamp),
        (_, Some(Outcome::Saw(Content::Whole(stamp)))) => Some(*stamp),
        _ => None,
    }
}
