//! Checks that the commands to a SCSI logical unit are linearizable: reservation changes, reads and writes in one order. A
//! write that takes effect after its initiator was preempted fits no order, because the model would refuse it there.
//!
//! The model is written from SPC-4 and shares no code with the target.

use std::collections::BTreeSet;

/// The number of I_T nexuses. Each writes to the block with its index.
pub const NEXUSES: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// REGISTER AND IGNORE EXISTING KEY. Key 0 unregisters.
    Register(u64),
    Reserve {
        key: u64,
        kind: u8,
    },
    Release {
        key: u64,
        kind: u8,
    },
    Preempt {
        key: u64,
        victim: u64,
        kind: u8,
        aborts: bool,
    },
    Clear {
        key: u64,
    },
    ReadStatus,
    Write(u64),
    Read {
        block: usize,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Good,
    Conflict,
    /// ILLEGAL REQUEST.
    Invalid,
    Value(u64),
    Status(Reservations),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Reservations {
    /// 0 for a nexus that is not registered.
    pub keys: [u64; NEXUSES],
    /// The type, and the holder unless all registrants hold it.
    pub held: Option<(u8, Option<usize>)>,
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub nexus: usize,
    pub command: Command,
    pub start: u64,
    /// When it was answered, or else the time after which it can no longer take effect.
    pub end: u64,
    /// `None` if it may or may not have taken effect.
    pub answer: Option<Answer>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Model {
    reservations: Reservations,
    blocks: [u64; NEXUSES],
}

impl Reservations {
    fn is_holder(&self, nexus: usize) -> bool {
        self.keys[nexus] != 0 && self.held.is_some_and(|(_, holder)| holder.is_none_or(|holder| holder == nexus))
    }

    fn may_write(&self, nexus: usize) -> bool {
        self.held.is_none_or(|(kind, _)| self.is_holder(nexus) || (kind >= 5 && self.keys[nexus] != 0))
    }

    fn take(&mut self, nexus: usize, kind: u8) {
        self.held = Some((kind, (kind < 7).then_some(nexus)));
    }

    fn remove(&mut self, is_removed: impl Fn(usize, u64) -> bool) {
        self.keys = std::array::from_fn(|nexus| if is_removed(nexus, self.keys[nexus]) { 0 } else { self.keys[nexus] });
        if !(0..NEXUSES).any(|nexus| self.is_holder(nexus)) {
            self.held = None;
        }
    }
}

impl Model {
    fn apply(&mut self, nexus: usize, command: Command) -> Answer {
        let state = &mut self.reservations;
        match command {
            Command::ReadStatus => return Answer::Status(state.clone()),
            Command::Read { block } if state.may_write(nexus) || matches!(state.held, Some((1 | 5 | 7, _))) => {
                return Answer::Value(self.blocks[block]);
            }
            Command::Write(value) if state.may_write(nexus) => self.blocks[nexus] = value,
            Command::Read { .. } | Command::Write(_) => return Answer::Conflict,
            Command::Register(0) => state.remove(|other, _| other == nexus),
            Command::Register(key) => state.keys[nexus] = key,
            Command::Reserve { key, .. }
            | Command::Release { key, .. }
            | Command::Preempt { key, .. }
            | Command::Clear { key }
                if key == 0 || key != state.keys[nexus] =>
            {
                return Answer::Conflict;
            }
            Command::Reserve { kind, .. } => match state.held {
                None => state.take(nexus, kind),
                Some((held, _)) if held == kind && state.is_holder(nexus) => {}
                Some(_) => return Answer::Conflict,
            },
            Command::Release { .. } if !state.is_holder(nexus) => {}
            Command::Release { kind, .. } if state.held.is_some_and(|(held, _)| held != kind) => {
                return Answer::Invalid;
            }
            Command::Release { .. } => state.held = None,
            Command::Clear { .. } => *state = Reservations::default(),
            Command::Preempt { victim, kind, .. } => match state.held {
                Some((_, Some(_))) if victim == 0 => return Answer::Invalid,
                Some((_, holder)) if holder.map_or(0, |holder| state.keys[holder]) == victim => {
                    state.remove(|other, key| other != nexus && (victim == 0 || key == victim));
                    state.take(nexus, kind);
                }
                _ if victim != 0 && state.keys.contains(&victim) => state.remove(|_, key| key == victim),
                _ => return Answer::Conflict,
            },
        }
        Answer::Good
    }
}

/// Follows all orders at once: a state of the search is the model, with the open operations that it includes already.
pub fn check(operations: &[Operation]) -> Result<(), String> {
    let mut events: Vec<(u64, bool, usize)> = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        events.extend([(operation.start, false, index), (operation.end, true, index)]);
    }
    events.sort_unstable();
    let (mut open, mut states) = (BTreeSet::new(), BTreeSet::from([(Model::default(), BTreeSet::new())]));
    for (_, is_end, index) in events {
        if !is_end {
            open.insert(index);
            continue;
        }
        let mut unexplored: Vec<_> = states.iter().cloned().collect();
        while let Some((model, included)) = unexplored.pop() {
            for &other in open.difference(&included).filter(|_| !included.contains(&index)) {
                let (Operation { nexus, command, answer, .. }, mut next) = (&operations[other], model.clone());
                let expected = next.apply(*nexus, *command);
                let is_useful = answer.as_ref().map_or(next != model, |answer| *answer == expected);
                let state = (next, included.iter().copied().chain([other]).collect());
                unexplored.extend((is_useful && states.insert(state.clone())).then_some(state));
            }
        }
        let (operation, example) = (&operations[index], states.first().map(|(model, _)| model.clone()));
        let keep = |(model, mut included): (Model, BTreeSet<usize>)| {
            (included.remove(&index) || operation.answer.is_none()).then_some((model, included))
        };
        states = states.into_iter().filter_map(keep).collect();
        open.remove(&index);
        if states.is_empty() {
            let concurrent: Vec<_> = open.iter().map(|other| &operations[*other]).collect();
            return Err(format!(
                "not linearizable: {operation:?}\nin a state such as {example:?}\nbeside {concurrent:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_write_may_precede_a_preemption_but_not_follow_it() {
        let op = |nexus, command, start, end, answer| Operation { nexus, command, start, end, answer };
        let history = |first_read| {
            [
                op(0, Command::Register(1), 1, 2, Some(Answer::Good)),
                op(1, Command::Register(2), 3, 4, Some(Answer::Good)),
                op(0, Command::Reserve { key: 1, kind: 5 }, 5, 6, Some(Answer::Good)),
                op(0, Command::Write(7), 7, u64::MAX, None),
                op(1, Command::Preempt { key: 2, victim: 1, kind: 5, aborts: false }, 8, 9, Some(Answer::Good)),
                op(1, Command::Read { block: 0 }, 10, 11, Some(Answer::Value(first_read))),
                op(1, Command::Read { block: 0 }, 12, 13, Some(Answer::Value(7))),
            ]
        };
        assert_eq!(check(&history(7)), Ok(()));
        assert!(check(&history(0)).is_err());
    }
}
