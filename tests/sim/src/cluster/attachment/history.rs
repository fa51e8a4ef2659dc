//! What guests, readers and the operator have done, in the order of a logical clock.

use crate::history::{Transfer, TransferKind};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use types::SessionId;

/// The volume for which guests compete. Each gateway also has one of its own, which no command touches.
pub const CONTESTED: usize = 0;
pub const VOLUMES: [&str; 4] = ["contested", "bystander-0", "bystander-1", "bystander-2"];

pub type Tick = u64;

/// A program that uses a volume. It outlives its gateway, and opens the volume again after any error.
#[derive(Debug, Default)]
pub struct Guest {
    pub gateway: usize,
    pub volume: usize,
    pub is_reader: bool,
    pub started: Tick,
    /// When it first had the volume open.
    pub admitted: Option<Tick>,
    /// When the first command that took the volume from it returned.
    pub fenced: Option<Tick>,
    /// Its first error after it was admitted.
    pub error: Option<(Tick, String)>,
    pub has_exited: bool,
}

/// The write of the value that is its index plus one.
#[derive(Debug)]
pub struct Write {
    pub guest: usize,
    pub block: u32,
    pub start: Tick,
    pub acknowledged: Option<(Tick, SessionId)>,
}

#[derive(Debug)]
pub struct Read {
    pub volume: usize,
    pub block: u32,
    pub start: Tick,
    pub end: Tick,
    pub value: u64,
}

/// The end is [`Tick::MAX`] until it is known.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    pub start: Tick,
    pub end: Tick,
}

#[derive(Debug, Default)]
pub struct History {
    clock: Tick,
    /// The global time of each tick but the latest ones, starting with the first.
    times: Vec<u64>,
    /// A write may fail for lack of space.
    pub may_be_full: bool,
    /// The index is the process id.
    pub guests: Vec<Guest>,
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
    /// The commands that may fence a writer.
    pub fences: Vec<Interval>,
    pub migrations: Vec<Interval>,
    /// For each session that has ended, a time at which it had not.
    pub session_ends: BTreeMap<u64, Tick>,
}

pub type Shared = Rc<RefCell<History>>;

thread_local! {
    /// The kernel's view of [`Guest::has_exited`], for a function without a context.
    pub static EXITED: RefCell<BTreeSet<u32>> = RefCell::default();
}

impl History {
    pub fn tick(&mut self) -> Tick {
        self.clock += 1;
        self.clock
    }

    /// Records the global time of the ticks since the last call. Returns the last tick before them.
    pub fn record_time(&mut self, now: u64) -> Tick {
        let before = self.times.len() as Tick;
        self.times.resize(self.clock as usize, now);
        before
    }

    /// Returns the reads and writes, given the file of each volume.
    pub fn transfers(&self, files: [u32; VOLUMES.len()]) -> impl Iterator<Item = Transfer> {
        let time = |tick: Tick| self.times.get(tick as usize - 1).copied().unwrap_or(u64::MAX);
        let reads = self.reads.iter().map(move |&Read { volume, block, start, end, value }| Transfer {
            file: files[volume],
            block,
            value,
            kind: TransferKind::Read,
            time: time(start)..time(end),
        });
        let writes = self.writes.iter().zip(1..).map(move |(&Write { guest, block, start, acknowledged }, value)| {
            let Guest { volume, fenced, .. } = self.guests[guest];
            let (kind, end) = match acknowledged {
                Some((end, _)) => (TransferKind::Write, end),
                None => (TransferKind::Attempt, fenced.unwrap_or(Tick::MAX)),
            };
            Transfer { file: files[volume], block, value, kind, time: time(start)..time(end) }
        });
        reads.chain(writes)
    }

    pub fn start_guest(&mut self, gateway: usize, volume: usize, is_reader: bool) -> usize {
        let started = self.tick();
        self.guests.push(Guest { gateway, volume, is_reader, started, ..Guest::default() });
        self.guests.len() - 1
    }

    pub fn exit(&mut self, guest: usize) {
        self.guests[guest].has_exited = true;
        EXITED.with_borrow_mut(|exited| exited.insert(guest as u32));
    }

    /// Returns the guests that have not exited, oldest first.
    pub fn running(&self) -> impl DoubleEndedIterator<Item = (usize, &Guest)> {
        self.guests.iter().enumerate().filter(|(_, guest)| !guest.has_exited)
    }

    pub fn has_written(&self, guest: usize, since: Tick) -> bool {
        self.writes
            .iter()
            .rev()
            .any(|write| write.guest == guest && write.start > since && write.acknowledged.is_some())
    }
}
