//! Tests the checker against a model of buffering mounts that crash and get partitioned. Histories of the correct model
//! must be accepted, and each injectable bug must be detected.

use super::checker::check_history;
use super::history::{Fault, History, Mount, Worker};
use super::record::{NEVER, Op, Outcome, Request};
use super::stamp::{BlockId, Content, Stamp, UNWRITTEN};
use std::collections::BTreeMap;
use testkit::rng::Rng;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    /// Reads sometimes skip the writeback of another mount's dirty data.
    ReadSkipsWriteback,
    /// Fsync succeeds without writing anything back.
    FsyncSkipsWriteback,
    /// A partitioned mount does not report the writes that it lost.
    LossNotReported,
    /// Other mounts write while a partitioned mount still serves reads from its cache.
    WritersDoNotWait,
    /// Direct writes are lost when the mount dies.
    DirectLost,
    /// An interrupted write is applied again later.
    WrittenTwice,
}
use Bug::*;

const HOSTS: usize = 3;
const BLOCKS: u16 = 2;
const STEPS: usize = 2500;

/// The state of a failed mount.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MountFault {
    Dead,
    /// Partitioned, but not yet noticed by other hosts.
    Partitioned,
    /// Its lease has been revoked, but it still serves reads from its cache.
    Revoked,
    /// It no longer serves reads.
    Expired,
}

struct World {
    bug: Option<Bug>,
    rng: Rng,
    clock: u64,
    h: History,
    /// The current mount of each host.
    mounts: [usize; HOSTS],
    /// In-flight operations by worker, with the result once the operation has taken effect.
    in_flight: BTreeMap<u32, (Request, u64, Option<Outcome>)>,
    versions: u32,
    servers: BTreeMap<u16, Stamp>,
    before: BTreeMap<u16, Stamp>,
    dirty: Option<(usize, BTreeMap<u16, Stamp>)>,
    failed: Vec<usize>,
    fault: Option<(usize, MountFault, u64)>,
    cached: BTreeMap<u16, Stamp>,
    replay: Option<(u16, Stamp)>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut w = World {
            bug,
            rng: Rng::from_parts(&[seed]),
            clock: 1,
            h: History::default(),
            mounts: [0; HOSTS],
            in_flight: BTreeMap::new(),
            versions: 0,
            servers: (0..BLOCKS).map(|b| (b, UNWRITTEN)).collect(),
            before: BTreeMap::new(),
            dirty: None,
            failed: Vec::new(),
            fault: None,
            cached: BTreeMap::new(),
            replay: None,
        };
        (0..HOSTS).for_each(|host| w.start_mount(host));
        w
    }
    fn start_mount(&mut self, host: usize) {
        self.mounts[host] = self.h.mounts.len();
        self.h.mounts.push(Mount { host, ..Mount::default() });
        for direct in [true, true, false] {
            let number = self.h.workers.len() as u32 + 1;
            self.h.workers.insert(number, Worker { mount: self.mounts[host], direct });
        }
    }
    fn alive(&self) -> Vec<u32> {
        self.h.workers.iter().filter(|p| !self.h.mounts[p.1.mount].died).map(|p| *p.0).collect()
    }
    fn has_bug(&self, m: Bug) -> bool {
        self.bug == Some(m)
    }
    fn tick(&mut self) -> u64 {
        self.clock += 1 + self.rng.below(3);
        self.clock
    }
    fn write_back(&mut self) {
        for (block, stamp) in self.dirty.take().map(|d| d.1).unwrap_or_default() {
            self.servers.insert(block, stamp);
        }
    }

    fn step(&mut self) {
        match self.fault {
            None if self.rng.one_in(60) => self.inject_fault(),
            Some(_) if self.rng.one_in(15) => self.advance_fault(),
            _ => {}
        }
        let alive = self.alive();
        let worker = alive[self.rng.below(alive.len() as u64) as usize];
        let block = self.rng.below(BLOCKS.into()) as u16;
        let place = BlockId { file: 0, block };
        if self.in_flight.contains_key(&worker) {
            return self.advance_op(worker);
        }
        let what = match self.rng.below(8) {
            0..2 => Request::Fsync(0),
            2..5 => Request::Read(place),
            _ => {
                self.versions += 1;
                Request::Write(place, Stamp { writer: worker, version: self.versions })
            }
        };
        let start = self.tick();
        self.in_flight.insert(worker, (what, start, None));
    }
    /// Advances a worker's operation by one step: applies it, or returns its result.
    fn advance_op(&mut self, worker: u32) {
        let Some((request, start, answer)) = self.in_flight.remove(&worker) else { return };
        if let Some(answer) = answer {
            let end = self.tick();
            return self.h.ops.push(Op { worker, request, start, end, outcome: Some(answer) });
        }
        let answer = self.apply_op(worker, request);
        self.in_flight.insert(worker, (request, start, answer));
    }
    /// Applies an operation. Returns `None` if it has to wait.
    fn apply_op(&mut self, worker: u32, what: Request) -> Option<Outcome> {
        let Worker { mount, direct } = self.h.workers[&worker];
        match self.fault {
            Some((m, MountFault::Revoked, _)) if m == mount => {
                let Request::Read(place) = what else { return None };
                return Some(Outcome::Saw(Content::Whole(self.cached[&place.block])));
            }
            Some((m, MountFault::Expired, _)) if m == mount => return None,
            Some((_, MountFault::Revoked, _))
                if matches!(what, Request::Write(..)) && !self.has_bug(WritersDoNotWait) =>
            {
                return None;
            }
            _ => {}
        }
        if let Some((holder, _)) = self.dirty.as_ref().filter(|d| d.0 != mount) {
            if self.fault.is_some_and(|t| t.0 == *holder) {
                return None;
            }
            let forgets = self.has_bug(ReadSkipsWriteback) && matches!(what, Request::Read(_)) && self.rng.one_in(5);
            if !forgets {
                self.write_back();
            }
        }
        let own = self.dirty.as_ref().filter(|d| d.0 == mount).map(|d| d.1.clone()).unwrap_or_default();
        Some(match what {
            Request::Read(p) => {
                Outcome::Saw(Content::Whole(own.get(&p.block).copied().unwrap_or(self.servers[&p.block])))
            }
            Request::Write(p, stamp) if direct => {
                self.write_back();
                self.before.insert(p.block, self.servers[&p.block]);
                self.servers.insert(p.block, stamp);
                Outcome::Done
            }
            Request::Write(p, stamp) => {
                self.dirty.get_or_insert_with(|| (mount, BTreeMap::new())).1.insert(p.block, stamp);
                Outcome::Done
            }
            Request::Fsync(_) => {
                if !self.has_bug(FsyncSkipsWriteback) {
                    self.write_back();
                }
                match self.failed.iter().position(|m| *m == mount) {
                    None => Outcome::Done,
                    Some(at) => {
                        self.failed.swap_remove(at);
                        Outcome::Error(nix::libc::EIO)
                    }
                }
            }
        })
    }

    fn inject_fault(&mut self) {
        // Prefer a mount that has dirty data.
        let any = self.mounts[self.rng.below(HOSTS as u64) as usize];
        let mount = self.dirty.as_ref().map(|d| d.0).filter(|_| self.rng.one_in(2)).unwrap_or(any);
        let started = self.tick();
        if self.rng.one_in(2) {
            self.fault = Some((mount, MountFault::Partitioned, started));
            return;
        }
        self.fault = Some((mount, MountFault::Dead, started));
        self.h.mounts[mount].died = true;
        self.dirty.take_if(|d| d.0 == mount);
        if self.has_bug(DirectLost) {
            self.servers.extend(std::mem::take(&mut self.before));
        }
        // In-flight operations never return, but some of them take effect.
        let theirs: Vec<u32> = self.in_flight.keys().copied().filter(|p| self.h.workers[p].mount == mount).collect();
        for worker in theirs {
            let Some((request, start, happened)) = self.in_flight.remove(&worker) else { continue };
            let (writes, direct) = (matches!(request, Request::Write(..)), self.h.workers[&worker].direct);
            if happened.is_none() && writes && direct && self.dirty.is_none() && self.rng.one_in(2) {
                self.apply_op(worker, request);
            }
            self.h.ops.push(Op { worker, request, start, end: NEVER, outcome: None });
        }
    }
    fn advance_fault(&mut self) {
        let Some((mount, trouble, started)) = self.fault.take() else { return };
        match trouble {
            MountFault::Partitioned => {
                let dirty = self.dirty.take_if(|d| d.0 == mount).map(|d| d.1).unwrap_or_default();
                if !dirty.is_empty() && !self.has_bug(LossNotReported) && !self.failed.contains(&mount) {
                    self.failed.push(mount);
                }
                // Buffered writes that were applied but have not returned must fail, or their loss would go unreported.
                for (worker, (what, _, answer)) in &mut self.in_flight {
                    let p = self.h.workers[worker];
                    if p.mount == mount && !p.direct && matches!(what, Request::Write(..)) && answer.is_some() {
                        *answer = Some(Outcome::Error(nix::libc::EIO));
                    }
                }
                self.cached = self.servers.clone();
                self.cached.extend(dirty);
                // Find a direct write that was applied but has not returned.
                let interrupted = self.in_flight.iter().find_map(|(p, (what, _, answer))| match (what, answer) {
                    (Request::Write(place, stamp), Some(_)) if self.h.workers[p].direct => Some((place.block, *stamp)),
                    _ => None,
                });
                self.replay = interrupted.filter(|_| self.has_bug(WrittenTwice));
                // If another mount is writing the file, this mount has no valid cache to serve from.
                let next = if self.dirty.is_some() { MountFault::Expired } else { MountFault::Revoked };
                self.fault = Some((mount, next, started));
            }
            MountFault::Revoked => self.fault = Some((mount, MountFault::Expired, started)),
            MountFault::Expired | MountFault::Dead => {
                if trouble == MountFault::Dead {
                    let host = self.h.mounts[mount].host;
                    self.start_mount(host);
                }
                if let Some((block, stamp)) = self.replay.take() {
                    self.servers.insert(block, stamp);
                }
                let recovered = self.tick();
                self.h.faults.push(Fault { what: "model fault".into(), host: None, started, recovered });
            }
        }
    }
    /// Completes the fault and all operations, then has every worker sync and read all blocks.
    fn finish(mut self) -> History {
        while self.fault.is_some() {
            self.advance_fault();
        }
        let workers = self.alive();
        let done = |w: &mut World, worker: u32| {
            while w.in_flight.contains_key(&worker) {
                w.advance_op(worker);
            }
        };
        workers.iter().for_each(|p| done(&mut self, *p));
        for worker in workers {
            let reads = (0..BLOCKS).map(|block| Request::Read(BlockId { file: 0, block }));
            for what in [Request::Fsync(0)].into_iter().chain(reads) {
                let start = self.tick();
                self.in_flight.insert(worker, (what, start, None));
                done(&mut self, worker);
            }
        }
        self.h
    }
}

fn simulate(seed: u64, bug: Option<Bug>) -> History {
    let mut w = World::new(seed, bug);
    (0..STEPS).for_each(|_| w.step());
    w.finish()
}

#[test]
fn correct_model_is_accepted() {
    let (mut lost, mut widened) = (0, 0);
    for seed in 0..200 {
        let h = simulate(seed, None);
        let v = check_history(&h);
        assert!(v.violations.is_empty(), "seed {seed}: {}", super::report::violations(&h, &v));
        lost += v.lost;
        widened += v.widened;
    }
    assert!(lost > 200 && widened > 200, "{lost} lost, {widened} widened: the model exercises these rules too rarely");
}

#[test]
fn every_bug_is_detected() {
    for bug in [ReadSkipsWriteback, FsyncSkipsWriteback, LossNotReported, WritersDoNotWait, DirectLost, WrittenTwice] {
        let noticed = (0..200).filter(|seed| !check_history(&simulate(*seed, Some(bug))).violations.is_empty()).count();
        assert!(noticed >= 10, "{bug:?} was detected in only {noticed} of 200 histories");
    }
}
