//! Tests the checker against a model of buffering mounts that crash and get partitioned. Histories of the correct model
//! must be accepted, and each injectable bug must be detected.

use super::checker::judge;
use super::history::{Fault, History, Mount, Player};
use super::record::{Answer, NEVER, Op, What};
use super::stamp::{NOBODY, Place, Seen, Stamp};
use std::collections::BTreeMap;
use testkit::rng::Chance;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mistake {
    /// Reads sometimes skip the writeback of another mount's dirty data.
    ReadersDoNotAsk,
    /// Fsync succeeds without writing anything back.
    FsyncLies,
    /// A partitioned mount does not report the writes that it lost.
    LossesUntold,
    /// Other mounts write while a partitioned mount still serves reads from its cache.
    WritersDoNotWait,
    /// Direct writes are lost when the mount dies.
    DirectLost,
    /// An interrupted write is applied again later.
    WrittenTwice,
}
use Mistake::*;

const HOSTS: usize = 3;
const BLOCKS: u16 = 2;
const STEPS: usize = 2500;

/// The state of a failed mount.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trouble {
    Dead,
    /// Partitioned, but not yet noticed by other hosts.
    Cut,
    /// Its lease has been revoked, but it still serves reads from its cache.
    Deposed,
    /// It no longer serves reads.
    Lapsed,
}

struct World {
    mistake: Option<Mistake>,
    chance: Chance,
    clock: u64,
    h: History,
    /// The current mount of each host.
    mounts: [usize; HOSTS],
    /// In-flight operations by worker, with the result once the operation has taken effect.
    asked: BTreeMap<u32, (What, u64, Option<Answer>)>,
    versions: u32,
    servers: BTreeMap<u16, Stamp>,
    before: BTreeMap<u16, Stamp>,
    dirty: Option<(usize, BTreeMap<u16, Stamp>)>,
    failed: Vec<usize>,
    trouble: Option<(usize, Trouble, u64)>,
    shown: BTreeMap<u16, Stamp>,
    again: Option<(u16, Stamp)>,
}

impl World {
    fn new(seed: u64, bug: Option<Mistake>) -> World {
        let mut w = World {
            mistake: bug,
            chance: Chance::of(&[seed]),
            clock: 1,
            h: History::default(),
            mounts: [0; HOSTS],
            asked: BTreeMap::new(),
            versions: 0,
            servers: (0..BLOCKS).map(|b| (b, NOBODY)).collect(),
            before: BTreeMap::new(),
            dirty: None,
            failed: Vec::new(),
            trouble: None,
            shown: BTreeMap::new(),
            again: None,
        };
        (0..HOSTS).for_each(|host| w.begin(host));
        w
    }
    fn begin(&mut self, host: usize) {
        self.mounts[host] = self.h.mounts.len();
        self.h.mounts.push(Mount { host, ..Mount::default() });
        for direct in [true, true, false] {
            let number = self.h.players.len() as u32 + 1;
            self.h.players.insert(number, Player { mount: self.mounts[host], direct });
        }
    }
    fn alive(&self) -> Vec<u32> {
        self.h.players.iter().filter(|p| !self.h.mounts[p.1.mount].died).map(|p| *p.0).collect()
    }
    fn makes(&self, m: Mistake) -> bool {
        self.mistake == Some(m)
    }
    fn tick(&mut self) -> u64 {
        self.clock += 1 + self.chance.below(3);
        self.clock
    }
    fn written_out(&mut self) {
        for (block, stamp) in self.dirty.take().map(|d| d.1).unwrap_or_default() {
            self.servers.insert(block, stamp);
        }
    }

    fn step(&mut self) {
        match self.trouble {
            None if self.chance.one_in(60) => self.harm(),
            Some(_) if self.chance.one_in(15) => self.go_on(),
            _ => {}
        }
        let alive = self.alive();
        let worker = alive[self.chance.below(alive.len() as u64) as usize];
        let block = self.chance.below(BLOCKS.into()) as u16;
        let place = Place { file: 0, block };
        if self.asked.contains_key(&worker) {
            return self.carry_on(worker);
        }
        let what = match self.chance.below(8) {
            0..2 => What::Fsync(0),
            2..5 => What::Read(place),
            _ => {
                self.versions += 1;
                What::Write(place, Stamp { writer: worker, version: self.versions })
            }
        };
        let start = self.tick();
        self.asked.insert(worker, (what, start, None));
    }
    /// Advances a worker's operation by one step: applies it, or returns its result.
    fn carry_on(&mut self, worker: u32) {
        let Some((what, start, answer)) = self.asked.remove(&worker) else { return };
        if let Some(answer) = answer {
            let end = self.tick();
            return self.h.ops.push(Op { player: worker, what, start, end, answer: Some(answer) });
        }
        let answer = self.happens(worker, what);
        self.asked.insert(worker, (what, start, answer));
    }
    /// Applies an operation. Returns `None` if it has to wait.
    fn happens(&mut self, worker: u32, what: What) -> Option<Answer> {
        let Player { mount, direct } = self.h.players[&worker];
        match self.trouble {
            Some((m, Trouble::Deposed, _)) if m == mount => {
                let What::Read(place) = what else { return None };
                return Some(Answer::Saw(Seen::Whole(self.shown[&place.block])));
            }
            Some((m, Trouble::Lapsed, _)) if m == mount => return None,
            Some((_, Trouble::Deposed, _)) if matches!(what, What::Write(..)) && !self.makes(WritersDoNotWait) => {
                return None;
            }
            _ => {}
        }
        if let Some((holder, _)) = self.dirty.as_ref().filter(|d| d.0 != mount) {
            if self.trouble.is_some_and(|t| t.0 == *holder) {
                return None;
            }
            let forgets = self.makes(ReadersDoNotAsk) && matches!(what, What::Read(_)) && self.chance.one_in(5);
            if !forgets {
                self.written_out();
            }
        }
        let own = self.dirty.as_ref().filter(|d| d.0 == mount).map(|d| d.1.clone()).unwrap_or_default();
        Some(match what {
            What::Read(p) => Answer::Saw(Seen::Whole(own.get(&p.block).copied().unwrap_or(self.servers[&p.block]))),
            What::Write(p, stamp) if direct => {
                self.written_out();
                self.before.insert(p.block, self.servers[&p.block]);
                self.servers.insert(p.block, stamp);
                Answer::Done
            }
            What::Write(p, stamp) => {
                self.dirty.get_or_insert_with(|| (mount, BTreeMap::new())).1.insert(p.block, stamp);
                Answer::Done
            }
            What::Fsync(_) => {
                if !self.makes(FsyncLies) {
                    self.written_out();
                }
                match self.failed.iter().position(|m| *m == mount) {
                    None => Answer::Done,
                    Some(at) => {
                        self.failed.swap_remove(at);
                        Answer::Error(nix::libc::EIO)
                    }
                }
            }
        })
    }

    fn harm(&mut self) {
        // Prefer a mount that has dirty data.
        let any = self.mounts[self.chance.below(HOSTS as u64) as usize];
        let mount = self.dirty.as_ref().map(|d| d.0).filter(|_| self.chance.one_in(2)).unwrap_or(any);
        let started = self.tick();
        if self.chance.one_in(2) {
            self.trouble = Some((mount, Trouble::Cut, started));
            return;
        }
        self.trouble = Some((mount, Trouble::Dead, started));
        self.h.mounts[mount].died = true;
        self.dirty.take_if(|d| d.0 == mount);
        if self.makes(DirectLost) {
            self.servers.extend(std::mem::take(&mut self.before));
        }
        // In-flight operations never return, but some of them take effect.
        let theirs: Vec<u32> = self.asked.keys().copied().filter(|p| self.h.players[p].mount == mount).collect();
        for worker in theirs {
            let Some((what, start, happened)) = self.asked.remove(&worker) else { continue };
            let (writes, direct) = (matches!(what, What::Write(..)), self.h.players[&worker].direct);
            if happened.is_none() && writes && direct && self.dirty.is_none() && self.chance.one_in(2) {
                self.happens(worker, what);
            }
            self.h.ops.push(Op { player: worker, what, start, end: NEVER, answer: None });
        }
    }
    fn go_on(&mut self) {
        let Some((mount, trouble, started)) = self.trouble.take() else { return };
        match trouble {
            Trouble::Cut => {
                let dirty = self.dirty.take_if(|d| d.0 == mount).map(|d| d.1).unwrap_or_default();
                if !dirty.is_empty() && !self.makes(LossesUntold) && !self.failed.contains(&mount) {
                    self.failed.push(mount);
                }
                // Buffered writes that were applied but have not returned must fail, or their loss would go unreported.
                for (worker, (what, _, answer)) in &mut self.asked {
                    let p = self.h.players[worker];
                    if p.mount == mount && !p.direct && matches!(what, What::Write(..)) && answer.is_some() {
                        *answer = Some(Answer::Error(nix::libc::EIO));
                    }
                }
                self.shown = self.servers.clone();
                self.shown.extend(dirty);
                // Find a direct write that was applied but has not returned.
                let interrupted = self.asked.iter().find_map(|(p, (what, _, answer))| match (what, answer) {
                    (What::Write(place, stamp), Some(_)) if self.h.players[p].direct => Some((place.block, *stamp)),
                    _ => None,
                });
                self.again = interrupted.filter(|_| self.makes(WrittenTwice));
                // If another mount is writing the file, this mount has no valid cache to serve from.
                let next = if self.dirty.is_some() { Trouble::Lapsed } else { Trouble::Deposed };
                self.trouble = Some((mount, next, started));
            }
            Trouble::Deposed => self.trouble = Some((mount, Trouble::Lapsed, started)),
            Trouble::Lapsed | Trouble::Dead => {
                if trouble == Trouble::Dead {
                    let host = self.h.mounts[mount].host;
                    self.begin(host);
                }
                if let Some((block, stamp)) = self.again.take() {
                    self.servers.insert(block, stamp);
                }
                let over = self.tick();
                self.h.faults.push(Fault { what: "model fault".into(), host: None, begun: started, over });
            }
        }
    }
    /// Completes the fault and all operations, then has every worker sync and read all blocks.
    fn finish(mut self) -> History {
        while self.trouble.is_some() {
            self.go_on();
        }
        let workers = self.alive();
        let done = |w: &mut World, worker: u32| {
            while w.asked.contains_key(&worker) {
                w.carry_on(worker);
            }
        };
        workers.iter().for_each(|p| done(&mut self, *p));
        for worker in workers {
            let reads = (0..BLOCKS).map(|block| What::Read(Place { file: 0, block }));
            for what in [What::Fsync(0)].into_iter().chain(reads) {
                let start = self.tick();
                self.asked.insert(worker, (what, start, None));
                done(&mut self, worker);
            }
        }
        self.h
    }
}

fn played(seed: u64, bug: Option<Mistake>) -> History {
    let mut w = World::new(seed, bug);
    (0..STEPS).for_each(|_| w.step());
    w.finish()
}

#[test]
fn correct_model_is_accepted() {
    let (mut lost, mut widened) = (0, 0);
    for seed in 0..200 {
        let h = played(seed, None);
        let v = judge(&h);
        assert!(v.violations.is_empty(), "seed {seed}: {}", super::report::violations(&h, &v));
        lost += v.lost;
        widened += v.widened;
    }
    assert!(lost > 200 && widened > 200, "{lost} lost, {widened} widened: the model exercises these rules too rarely");
}

#[test]
fn every_bug_is_detected() {
    for bug in [ReadersDoNotAsk, FsyncLies, LossesUntold, WritersDoNotWait, DirectLost, WrittenTwice] {
        let noticed = (0..200).filter(|seed| !judge(&played(*seed, Some(bug))).violations.is_empty()).count();
        assert!(noticed >= 10, "{bug:?} was detected in only {noticed} of 200 histories");
    }
}
