//! Checks that the history of one block is that of a linearizable register.
//!
//! Every write has a unique value, so the exact test of Gibbons and Korach applies: a write and its reads form a
//! cluster, and no two clusters may each have to precede the other. When all replicas lose their memory a new era
//! begins, whose initial value may be any that could have been the latest durable one.

use crate::block::Seen;
use std::collections::{BTreeMap, BTreeSet};

/// A time later than any other.
pub const NEVER: u64 = u64::MAX;

/// One operation on one block. Times are global simulation times, greater than 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOp {
    /// True for a write, false for a read.
    pub write: bool,
    /// The value written or read.
    pub value: Seen,
    /// When the operation was submitted.
    pub start: u64,
    /// When it completed, or [`NEVER`] for a write with an unknown outcome.
    pub end: u64,
    /// For a write, the time from which it must survive a power loss of all replicas.
    pub durable: u64,
    /// The operation's index in the history.
    pub index: usize,
}

/// A violation of linearizability.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Anomaly {
    /// A description of the violation.
    pub text: String,
    /// The history indexes of the operations involved.
    pub indexes: Vec<usize>,
}

/// A value with its reads within one era.
#[derive(Clone, Copy, Debug)]
struct Cluster {
    value: u64,
    /// The earliest completion of an operation in the cluster. The value was written by then.
    first_end: u64,
    /// The latest start of an operation in the cluster. The value was current then or later.
    last_start: u64,
    /// Operations that set the two times.
    from: (usize, usize),
    durable: u64,
}

/// Checks the operations on one block. `losses` are the times, in ascending order, at which unflushed writes may have
/// been lost. Zeros can be written many times, so each zero write gets a synthetic unique value, and each read of zeros
/// is checked separately for a moment at which the block could have been zero.
pub fn check(ops: &[RegisterOp], losses: &[u64]) -> Result<(), Anomaly> {
    let zero = |o: &RegisterOp| o.value == Seen::Value(0);
    if !ops.iter().any(|o| o.write && zero(o)) {
        return check_named(ops, losses);
    }
    for o in ops.iter().filter(|o| !o.write && zero(o)) {
        check_zero_read(o, ops, losses)?;
    }
    let name = |(i, o): (usize, &RegisterOp)| match o.write && zero(o) {
        true => RegisterOp { value: Seen::Value(ZERO | i as u64), ..*o },
        false => *o,
    };
    let named: Vec<RegisterOp> = ops.iter().enumerate().filter(|(_, o)| o.write || !zero(o)).map(name).collect();
    check_named(&named, losses)
}

/// Flag bit of the synthetic values given to zero writes.
const ZERO: u64 = 1 << 62;

/// Checks that the initial state or a zero write can explain this read, with no other value known to lie in between.
fn check_zero_read(read: &RegisterOp, ops: &[RegisterOp], losses: &[u64]) -> Result<(), Anomaly> {
    let shows = |o: &&RegisterOp| {
        let lost = losses.iter().any(|l| *l >= o.start && *l <= read.end);
        o.value != Seen::Value(0) && o.end < read.start && !lost
    };
    // After the last nonzero observation, zeros are possible only if a zero write could have followed it.
    let last = ops.iter().filter(shows).max_by_key(|o| o.start);
    let Some(last) = last else { return Ok(()) };
    let later = |o: &RegisterOp| o.write && o.value == Seen::Value(0) && o.start < read.end && o.end >= last.start;
    if ops.iter().any(later) {
        return Ok(());
    }
    let text = format!("read zeros after {:?}, but no zeros were written since", last.value);
    Err(Anomaly { text, indexes: vec![last.index, read.index] })
}

fn check_named(ops: &[RegisterOp], losses: &[u64]) -> Result<(), Anomaly> {
    let mut written = BTreeMap::new();
    for o in ops.iter().filter(|o| o.write) {
        if let Seen::Value(v) = o.value
            && let Some(other) = written.insert(v, *o)
        {
            return Err(Anomaly {
                text: format!("invalid workload: value {v} was written twice"),
                indexes: vec![other.index, o.index],
            });
        }
    }
    for o in ops.iter().filter(|o| !o.write) {
        let bad = |text: String| Err(Anomaly { text, indexes: vec![o.index] });
        match o.value {
            Seen::Torn(v, at) => return bad(format!("torn block: starts as value {v} but differs at byte {at}")),
            Seen::Value(0) => {}
            Seen::Value(v) => match written.get(&v) {
                None => return bad(format!("value {v} was never written to this block")),
                Some(w) if o.end < w.start => return bad(format!("value {v} was read before it was written")),
                Some(_) => {}
            },
        }
    }
    let mut first = BTreeSet::from([0]);
    let bounds: Vec<u64> = std::iter::once(0).chain(losses.iter().copied()).chain([NEVER]).collect();
    for era in bounds.windows(2) {
        first = check_era(ops, era[0], era[1], &first)?;
    }
    Ok(())
}

/// Checks the era from `from` to `to`, whose initial value is one of `first`. Returns the possible initial values of
/// the next era.
fn check_era(ops: &[RegisterOp], from: u64, to: u64, first: &BTreeSet<u64>) -> Result<BTreeSet<u64>, Anomaly> {
    let mut clusters: BTreeMap<u64, Cluster> = BTreeMap::new();
    for o in ops.iter().filter(|o| o.write && o.start < to && o.end > from) {
        let Seen::Value(value) = o.value else { continue };
        // A write in flight at an era boundary may take effect in either era, or not at all.
        let end = if o.start < from || o.end >= to { NEVER } else { o.end };
        let start = o.start.max(from);
        let durable = if o.start < from { NEVER } else { o.durable };
        let c = Cluster { value, first_end: end, last_start: start, from: (o.index, o.index), durable };
        clusters.insert(value, c);
    }
    let mut initial: Option<Cluster> = None;
    // A read that spans a loss may have seen either era, so it is ignored.
    for o in ops.iter().filter(|o| !o.write && o.start >= from && o.end < to) {
        let Seen::Value(value) = o.value else { continue };
        let c = match clusters.get_mut(&value) {
            Some(c) => c,
            None => {
                let fresh = initial.is_none();
                let c = initial.get_or_insert(Cluster {
                    value,
                    first_end: from,
                    last_start: from,
                    from: (o.index, o.index),
                    durable: NEVER,
                });
                if c.value != value {
                    let text = format!("value {value} reappeared, but this era began with value {}", c.value);
                    return Err(Anomaly { text, indexes: vec![c.from.1, o.index] });
                }
                if fresh && !first.contains(&value) {
                    let text = if from == 0 {
                        format!("value {value} was read, but no write of it precedes the read")
                    } else {
                        format!(
                            "value {value} was read after a power loss that it cannot have survived \
                             (possible values: {first:?})"
                        )
                    };
                    return Err(Anomaly { text, indexes: vec![o.index] });
                }
                c
            }
        };
        if o.end < c.first_end {
            (c.first_end, c.from.0) = (o.end, o.index);
        }
        if o.start > c.last_start {
            (c.last_start, c.from.1) = (o.start, o.index);
        }
    }
    let begun = initial.map(|c| c.value);
    let all: Vec<Cluster> = initial.into_iter().chain(clusters.values().copied()).collect();
    if let Some((a, b)) = conflict(&all) {
        let text = format!("value {} has to be both before and after value {}", a.value, b.value);
        return Err(Anomaly { text, indexes: vec![a.from.0, a.from.1, b.from.0, b.from.1] });
    }
    Ok(outcomes(&clusters, begun, first, to))
}

/// Finds two clusters that must each precede the other, in O(n log n). "Forward" clusters, which certainly held the
/// register's value from `first_end` to `last_start`, must not overlap, and no other cluster may lie within one.
fn conflict(all: &[Cluster]) -> Option<(Cluster, Cluster)> {
    let mut forward: Vec<&Cluster> = all.iter().filter(|c| c.first_end < c.last_start).collect();
    forward.sort_by_key(|c| c.first_end);
    for w in forward.windows(2) {
        if w[0].last_start > w[1].first_end {
            return Some((*w[0], *w[1]));
        }
    }
    for b in all.iter().filter(|c| c.first_end >= c.last_start) {
        let i = forward.partition_point(|f| f.first_end < b.last_start);
        if i > 0 && b.first_end < forward[i - 1].last_start {
            return Some((*forward[i - 1], *b));
        }
    }
    None
}

/// Returns the values that may survive a loss at `to`: all that no durable value is known to have overwritten.
fn outcomes(clusters: &BTreeMap<u64, Cluster>, begun: Option<u64>, first: &BTreeSet<u64>, to: u64) -> BTreeSet<u64> {
    if to == NEVER {
        return BTreeSet::new();
    }
    let mut durable: Vec<&Cluster> = clusters.values().filter(|c| c.durable <= to).collect();
    durable.sort_by_key(|c| std::cmp::Reverse(c.last_start));
    let mut left = match (durable.is_empty(), begun) {
        (false, _) => BTreeSet::new(),
        (true, Some(v)) => BTreeSet::from([v]),
        (true, None) => first.clone(),
    };
    let replaced = |c: &Cluster| durable.iter().take(2).any(|d| d.value != c.value && c.first_end < d.last_start);
    left.extend(clusters.values().filter(|c| !replaced(c)).map(|c| c.value));
    left
}
