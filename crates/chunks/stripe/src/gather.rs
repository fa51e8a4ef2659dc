//! Decides which shards to read in order to get some positions of one of them.

use crate::codec::{Decoding, Shard};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use types::{Nanos, Scheme};

#[derive(Debug)]
pub enum Step {
    /// Read this shard, and step again.
    Ask(usize),
    Wait,
    /// The wanted shard itself has it all.
    Found(Bytes),
    Decode(Decoding),
    /// `is_corrupt` if every candidate has been read, and they would be enough if they were intact.
    Failed {
        is_corrupt: bool,
    },
}

#[derive(Debug)]
pub struct Gather {
    scheme: Scheme,
    target: usize,
    blocks: usize,
    /// The shards that have not been asked, best first.
    candidates: VecDeque<usize>,
    /// How many there were.
    offered: usize,
    /// When each unanswered shard was asked.
    awaited: BTreeMap<usize, Nanos>,
    shards: BTreeMap<usize, Shard>,
}

impl Gather {
    pub fn new(scheme: Scheme, target: usize, blocks: usize, candidates: Vec<usize>) -> Gather {
        let (awaited, shards) = Default::default();
        Gather { scheme, target, blocks, offered: candidates.len(), candidates: candidates.into(), awaited, shards }
    }

    /// Takes a shard's reply, or `None` if it has none to give.
    pub fn on_reply(&mut self, number: usize, reply: Option<Shard>) {
        if self.awaited.remove(&number).is_some() {
            self.shards.extend(reply.filter(|shard| shard.is_intact.len() == self.blocks).map(|shard| (number, shard)));
        }
    }

    /// Returns the unanswered shards, each with the time at which it was asked.
    pub fn awaited(&self) -> impl Iterator<Item = (usize, Nanos)> {
        self.awaited.iter().map(|(number, since)| (*number, *since))
    }

    fn has_target_at(&self, at: usize) -> bool {
        self.shards.get(&self.target).is_some_and(|shard| shard.is_intact[at])
    }

    /// Returns how many further shards the worst position needs.
    fn lacking(&self) -> usize {
        let intact = |at: usize| self.shards.values().filter(|shard| shard.is_intact[at]).count();
        let open = (0..self.blocks).filter(|at| !self.has_target_at(*at));
        open.map(|at| usize::from(self.scheme.data).saturating_sub(intact(at))).max().unwrap_or(0)
    }

    /// A shard that has been silent for `patience` is no longer counted on, although its reply is still used.
    pub fn step(&mut self, now: Nanos, patience: Nanos) -> Step {
        if let Some(own) = self.shards.get(&self.target).filter(|shard| !shard.is_intact.contains(&false)) {
            return Step::Found(own.data.clone());
        }
        let lacking = self.lacking();
        if lacking == 0 {
            return Step::Decode(Decoding {
                scheme: self.scheme,
                target: self.target,
                shards: std::mem::take(&mut self.shards),
            });
        }
        let expected = || self.awaited().filter(|(_, since)| now.since(*since) < patience).map(|(number, _)| number);
        if expected().any(|number| number == self.target) || expected().count() >= lacking {
            return Step::Wait;
        }
        match self.candidates.pop_front() {
            Some(next) => {
                self.awaited.insert(next, now);
                Step::Ask(next)
            }
            None if self.awaited.is_empty() => {
                Step::Failed { is_corrupt: self.shards.len() >= self.offered.max(self.scheme.data.into()) }
            }
            None => Step::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Nanos = Nanos(10);

    fn asked(gather: &mut Gather, now: u64) -> Vec<usize> {
        std::iter::from_fn(
            || if let Step::Ask(number) = gather.step(Nanos(now), PATIENCE) { Some(number) } else { None },
        )
        .collect()
    }

    fn reply(is_intact: [bool; 2]) -> Option<Shard> {
        Some(Shard { data: Bytes::new(), is_intact: is_intact.into() })
    }

    #[test]
    fn only_as_many_shards_are_read_as_are_needed() {
        let mut gather = Gather::new(Scheme { data: 2, parity: 3 }, 0, 2, vec![0, 1, 2, 3, 4]);
        assert_eq!(
            [asked(&mut gather, 0), asked(&mut gather, 9), asked(&mut gather, 10)],
            [vec![0], vec![], vec![1, 2]]
        );
        gather.on_reply(1, None);
        gather.on_reply(2, reply([true, false]));
        assert_eq!(asked(&mut gather, 11), [3, 4]);
        gather.on_reply(3, reply([true, true]));
        gather.on_reply(4, reply([false, false]));
        assert!(matches!(gather.step(Nanos(12), PATIENCE), Step::Wait));
        gather.on_reply(0, reply([false, true]));
        assert!(matches!(gather.step(Nanos(13), PATIENCE), Step::Decode(_)));
    }

    #[test]
    fn data_is_corrupt_only_if_every_shard_has_answered() {
        for (last, is_lost) in [(reply([false, true]), true), (None, false)] {
            let mut gather = Gather::new(Scheme { data: 2, parity: 1 }, 0, 2, vec![1, 2, 0]);
            assert_eq!(asked(&mut gather, 0), [1, 2]);
            gather.on_reply(1, reply([true, true]));
            gather.on_reply(2, reply([false, true]));
            assert_eq!(asked(&mut gather, 1), [0]);
            gather.on_reply(0, last);
            assert!(matches!(gather.step(Nanos(2), PATIENCE), Step::Failed { is_corrupt } if is_corrupt == is_lost));
        }
    }
}
