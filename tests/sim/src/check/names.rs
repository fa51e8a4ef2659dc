//! Checks that namespace operations take effect exactly once.
//!
//! Operations on one directory are issued one at a time, so a model can predict every result. The exception is an
//! operation interrupted by a client crash, which may take effect at any later time or never; the model tracks all
//! possibilities.

use crate::actor::{AppOp, AppResult, NameOp, NameResult};
use crate::history::History;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of possible states tracked. Beyond it, the directory is no longer checked.
const STATES_MAX: usize = 4_096;

/// One possible directory state: names with their file identities (0 if not yet known), and incomplete operations that
/// may still take effect.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct State {
    names: BTreeMap<u32, u64>,
    late: Vec<NameOp>,
}

impl State {
    /// Applies `op`. A created file gets identity 0.
    fn apply(&mut self, op: NameOp) -> NameResult {
        match op {
            NameOp::Create { name, .. } => match self.names.contains_key(&name) {
                true => NameResult::Exists,
                false => {
                    self.names.insert(name, 0);
                    NameResult::Done(0)
                }
            },
            NameOp::Remove { name, .. } => match self.names.remove(&name) {
                Some(_) => NameResult::Done(0),
                None => NameResult::Missing,
            },
            NameOp::Rename { name, to, .. } => match (self.names.get(&name).copied(), self.names.contains_key(&to)) {
                (None, _) => NameResult::Missing,
                (Some(_), true) => NameResult::Exists,
                (Some(id), false) => {
                    self.names.remove(&name);
                    self.names.insert(to, id);
                    NameResult::Done(0)
                }
            },
            NameOp::Lookup { name, .. } => match self.names.get(&name) {
                Some(id) => NameResult::Done(*id),
                None => NameResult::Missing,
            },
            NameOp::Replace { name, to, .. } => match self.names.remove(&name) {
                Some(id) => {
                    self.names.insert(to, id);
                    NameResult::Done(0)
                }
                None => NameResult::Missing,
            },
            NameOp::Exchange { name, to, .. } => match (self.names.get(&name).copied(), self.names.get(&to).copied()) {
                (Some(a), Some(b)) => {
                    self.names.extend([(name, b), (to, a)]);
                    NameResult::Done(0)
                }
                _ => NameResult::Missing,
            },
            NameOp::Tmp { .. } | NameOp::UnlinkFile { .. } => NameResult::Done(0),
        }
    }
    /// Applies `op` and returns true if `answer` is a possible result in this state.
    fn agrees(&mut self, op: NameOp, answer: NameResult) -> bool {
        match (self.apply(op), answer) {
            (NameResult::Done(known), NameResult::Done(reported)) => {
                let (NameOp::Create { name, .. } | NameOp::Lookup { name, .. }) = op else { return true };
                if reported != 0 && known == 0 {
                    self.names.insert(name, reported);
                }
                known == 0 || reported == 0 || known == reported
            }
            (a, b) => a == b,
        }
    }
}

/// Returns every state reachable from `states` by applying incomplete operations.
fn with_late(states: BTreeSet<State>) -> BTreeSet<State> {
    let mut all = states.clone();
    let mut work: Vec<State> = states.into_iter().collect();
    while let Some(s) = work.pop() {
        for i in 0..s.late.len() {
            let mut t = s.clone();
            let op = t.late.remove(i);
            t.apply(op);
            if all.len() < STATES_MAX && all.insert(t.clone()) {
                work.push(t);
            }
        }
    }
    all
}

/// Checks every directory. The error identifies the first operation whose result no possible state explains.
pub fn check(history: &History) -> Result<(), (usize, String)> {
    let mut dirs: BTreeMap<u32, Option<BTreeSet<State>>> = BTreeMap::new();
    for (index, r) in history.records.iter().enumerate() {
        let AppOp::Name(op) = r.op else { continue };
        let Some(dir) = op.dir() else { continue };
        let entry = dirs.entry(dir).or_insert_with(|| Some(BTreeSet::from([State::default()])));
        let Some(states) = entry.take() else { continue };
        let states = match &r.end {
            Some((_, AppResult::Name(answer))) => {
                let now: BTreeSet<State> =
                    with_late(states).into_iter().filter_map(|mut s| s.agrees(op, *answer).then_some(s)).collect();
                if now.is_empty() {
                    return Err((
                        index,
                        format!("{op:?} returned {answer:?}, which no possible directory state explains"),
                    ));
                }
                now
            }
            // Lookups and temporary files change no names.
            _ if matches!(op, NameOp::Lookup { .. } | NameOp::Tmp { .. }) => states,
            _ => states
                .into_iter()
                .map(|mut s| {
                    s.late.push(op);
                    s
                })
                .collect(),
        };
        *entry = (states.len() < STATES_MAX).then_some(states);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actor::SlotId;
    use crate::history::Record;

    fn history(ops: &[(NameOp, Option<NameResult>)]) -> History {
        let record = |(i, (op, a)): (usize, &(NameOp, Option<NameResult>))| Record {
            slot: SlotId(0),
            generation: 1,
            op: AppOp::Name(*op),
            start: i as u64,
            end: a.map(|a| (i as u64, AppResult::Name(a))),
        };
        History { records: ops.iter().enumerate().map(record).collect(), ..History::default() }
    }

    #[test]
    fn duplicated_and_lost_creates_are_detected() {
        use NameResult::{Done, Exists, Missing};
        let create = NameOp::Create { dir: 1, name: 5 };
        let find = NameOp::Lookup { dir: 1, name: 5 };
        let remove = NameOp::Remove { dir: 1, name: 5 };
        let ok = |ops: &[_]| check(&history(ops)).is_ok();
        assert!(ok(&[(create, Some(Done(7))), (find, Some(Done(7))), (remove, Some(Done(0))), (find, Some(Missing))]));
        assert!(!ok(&[(create, Some(Exists))]), "executed twice, returning the second result");
        assert!(!ok(&[(create, Some(Done(7))), (find, Some(Missing))]), "lost");
        assert!(!ok(&[(create, Some(Done(7))), (find, Some(Done(8)))]), "another file");
        assert!(ok(&[(create, None), (find, Some(Missing)), (find, Some(Done(9))), (find, Some(Done(9)))]));
        assert!(
            !ok(&[(create, None), (find, Some(Done(9))), (find, Some(Missing))]),
            "took effect and then disappeared"
        );
        let rename = NameOp::Rename { dir: 1, name: 5, to: 6 };
        assert!(ok(&[(create, Some(Done(7))), (rename, None), (find, Some(Missing)), (create, Some(Done(8)))]));
        assert!(!ok(&[(rename, Some(Done(0)))]));
        let other = NameOp::Create { dir: 1, name: 6 };
        let swap = NameOp::Exchange { dir: 1, name: 5, to: 6 };
        let two = [(create, Some(Done(7))), (other, Some(Done(8))), (swap, Some(Done(0)))];
        assert!(ok(&[&two[..], &[(find, Some(Done(8)))]].concat()));
        assert!(!ok(&[&two[..], &[(find, Some(Done(7)))]].concat()), "swapped twice");
        assert!(!ok(&[(create, Some(Done(7))), (swap, Some(Done(0)))]));
        let over = NameOp::Replace { dir: 1, name: 6, to: 5 };
        assert!(ok(&[&two[..2], &[(over, Some(Done(0))), (find, Some(Done(8))), (over, Some(Missing))]].concat()));
    }
}
