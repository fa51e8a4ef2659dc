//! Searches for one order of all namespace operations that respects real time and explains every result.
//!
//! A client that dies or loses its leases may have its newest changes rolled back, once. The rollback cannot reach a change
//! that the client has synced, or that lies at or before one which another client has come across. After a rollback, the
//! client's next sync must fail.

use super::model::{Answer, Model, Op, Undo};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;

const STEPS_MAX: usize = 500_000;

/// One operation. Times are positions in the order of all events.
#[derive(Clone, Debug)]
pub struct Record {
    pub op: Op,
    pub answer: Answer,
    pub begin: u64,
    /// `u64::MAX` if it never returned.
    pub end: u64,
    /// It was answered from the client's attribute cache.
    pub is_cached: bool,
}

/// The history of one client process, which runs one operation at a time.
#[derive(Default, Debug)]
pub struct ProcessHistory {
    pub records: Vec<Record>,
    /// When it learned of each loss. `u64::MAX` stands for its death.
    pub losses: Vec<u64>,
}

#[derive(Clone, Default)]
struct Position {
    records: usize,
    losses: usize,
    /// The changes that may still be rolled back, oldest first.
    volatile: Vec<Rc<Undo>>,
    owes_error: bool,
}

#[derive(Clone)]
struct State {
    model: Model,
    positions: Vec<Position>,
    rolled_back: u64,
}

/// Returns the number of changes that were rolled back in the order that was found.
pub fn check(processes: &[ProcessHistory]) -> Result<u64, String> {
    let first = State { model: Model::new(), positions: vec![Position::default(); processes.len()], rolled_back: 0 };
    let (mut stack, mut seen, mut furthest) = (vec![first], BTreeSet::new(), (0, 0));
    while let Some(state) = stack.pop().filter(|_| seen.len() < STEPS_MAX) {
        let heads = || processes.iter().zip(&state.positions).map(|(process, at)| process.records.get(at.records));
        let Some((end, process)) = heads().enumerate().filter_map(|(process, head)| Some((head?.end, process))).min()
        else {
            return Ok(state.rolled_back);
        };
        let summary: Vec<_> =
            state.positions.iter().map(|p| (p.records, p.losses, p.volatile.len(), p.owes_error)).collect();
        if seen.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one((&state.model, summary))) {
            furthest = furthest.max((end, process));
            push_successors(processes, &state, end, &mut stack);
        }
    }
    let (end, process) = furthest;
    let record = processes[process].records.iter().find(|record| record.end == end);
    let cause = if seen.len() < STEPS_MAX { "no order explains" } else { "the search gave up at" };
    Err(format!("{cause} this operation of process {process}: {record:?}"))
}

/// Pushes the possible next states, the most likely last. `first_end` is the earliest end of a remaining operation.
fn push_successors(processes: &[ProcessHistory], state: &State, first_end: u64, stack: &mut Vec<State>) {
    let next_loss = |process: usize| processes[process].losses.get(state.positions[process].losses).copied();
    let limit = (0..processes.len()).filter_map(next_loss).fold(first_end, u64::min);
    let head = |process: usize| {
        processes[process].records.get(state.positions[process].records).map(|record| (process, record))
    };
    let mut ready: Vec<(usize, &Record)> =
        (0..processes.len()).filter_map(head).filter(|(_, r)| r.begin < limit).collect();
    ready.sort_by_key(|(_, record)| std::cmp::Reverse(record.end));
    for (process, learned) in (0..processes.len()).filter_map(|process| Some((process, next_loss(process)?))) {
        // A rollback can be put off until another client would notice it.
        let volatile = &state.positions[process].volatile;
        let notices = |(other, record): &(usize, &Record)| {
            *other != process
                && state.model.operands(record.op).iter().any(|tag| volatile.iter().any(|u| u.concerns(*tag)))
        };
        if (learned == limit && learned < u64::MAX) || ready.iter().any(notices) {
            stack.extend((0..=volatile.len()).map(|kept| roll_back(state, process, kept)));
        }
    }
    for (process, record) in ready {
        if record.answer == Answer::Unknown {
            let mut skipped = state.clone();
            skipped.positions[process].records += 1;
            skipped.positions[process].owes_error &= record.op != Op::Sync;
            stack.push(skipped);
        }
        stack.extend(apply(state, process, record));
    }
}

fn roll_back(state: &State, process: usize, kept: usize) -> State {
    let mut next = state.clone();
    let position = &mut next.positions[process];
    let lost = std::mem::take(&mut position.volatile).split_off(kept);
    lost.iter().rev().for_each(|undo| next.model.revert(undo));
    position.losses += 1;
    position.owes_error |= !lost.is_empty();
    next.rolled_back += lost.len() as u64;
    next
}

fn apply(state: &State, process: usize, record: &Record) -> Option<State> {
    let mut next = state.clone();
    let (answer, undo) = match record.op {
        // Only a session for which the orphan is retained can link it.
        Op::Link { tag, .. } if record.answer == Answer::Refused && next.model.linked(tag).is_none() => {
            (Answer::Refused, Undo::default())
        }
        op => next.model.apply(op),
    };
    let is_sync = record.op == Op::Sync;
    match record.answer {
        Answer::Unknown if undo.is_empty() => return None,
        Answer::Unknown => {}
        _ if answer != record.answer || (is_sync && state.positions[process].owes_error) => return None,
        _ => {}
    }
    let operands = if record.is_cached { Vec::new() } else { state.model.operands(record.op) };
    for (_, other) in next.positions.iter_mut().enumerate().filter(|(other, _)| *other != process) {
        let seen = other.volatile.iter().rposition(|undo| operands.iter().any(|tag| undo.concerns(*tag)));
        other.volatile.drain(..seen.map_or(0, |index| index + 1));
    }
    let position = &mut next.positions[process];
    position.records += 1;
    if is_sync {
        position.volatile.clear();
    } else if !undo.is_empty() {
        position.volatile.push(Rc::new(undo));
    }
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client creates the names 1 and 2 and dies. Another then lists the root.
    fn check_after_death(syncs: bool, listed: &[u8]) -> Result<u64, String> {
        let record = |time, op, answer| Record { op, answer, begin: time, end: time + 1, is_cached: false };
        let create = |n: u8| Op::Create { name: (0, n), tag: n.into(), is_directory: false };
        let mut records = vec![record(0, create(1), Answer::Done), record(4, create(2), Answer::Done)];
        records.splice(1..1, syncs.then(|| record(2, Op::Sync, Answer::Done)));
        let listing = record(6, Op::List { tag: 0 }, Answer::Names(listed.into()));
        check(&[
            ProcessHistory { records, losses: vec![u64::MAX] },
            ProcessHistory { records: vec![listing], losses: vec![] },
        ])
    }

    #[test]
    fn only_a_prefix_that_includes_the_synced_changes_may_survive() {
        assert_eq!([&[1, 2][..], &[1], &[]].map(|listed| check_after_death(false, listed)), [Ok(0), Ok(1), Ok(2)]);
        assert!(check_after_death(false, &[2]).is_err(), "not a prefix");
        assert_eq!(check_after_death(true, &[1]), Ok(1));
        assert!(check_after_death(true, &[]).is_err(), "the first name was synced");
    }
}
