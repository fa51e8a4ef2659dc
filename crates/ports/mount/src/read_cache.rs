//! A read cache in a local file, between the file system and the client: it sees every operation and every answer.
//!
//! Blocks count as pages of the kernel do: under the lease under which they were read, and while the cluster answers. Both are
//! looked at again when the bytes have come from the file. A change through this mount removes its blocks when it begins, and a
//! read that overlaps a change in place and time is neither answered from the cache nor kept. Whatever goes wrong, the read goes
//! to the cluster. This part decides and knows no file or clock; `index` knows what stands where, `file` carries it there.

mod file;
mod index;
#[cfg(test)]
mod tests;

pub(crate) use file::Workers;
pub use file::{CacheError, CacheFile};

use bytes::Bytes;
use client::{ClientAnswer, ClientError, ClientOp, Event, FileView};
use file::{Done, Fault, Job};
use index::Index;
use std::collections::BTreeMap;
use std::ops::Range;
use types::{InodeId, LeaseEpoch, Nanos};

const BLOCK: u64 = types::BLOCK as u64;
/// A read waits so long for the cache's device.
const PATIENCE: Nanos = Nanos::from_secs(2);
/// A device that failed or was late is left alone for so long.
const REST: Nanos = Nanos::from_secs(30);
/// Bytes on their way to the device at most; beyond it nothing is admitted.
const BACKLOG: usize = 32 << 20;

/// What becomes of a read that the cache had taken.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Its answer.
    Hit(u64, Bytes),
    /// It goes to the client after all.
    Miss(u64, ClientOp),
}

/// Whole blocks of a file.
struct Span {
    ino: InodeId,
    blocks: Range<u64>,
}
impl Span {
    fn around(ino: InodeId, offset: u64, length: u64) -> Span {
        Span { ino, blocks: offset / BLOCK..offset.saturating_add(length).div_ceil(BLOCK) }
    }
    fn meets(&self, other: &Span) -> bool {
        self.ino == other.ino && self.blocks.start < other.blocks.end && other.blocks.start < self.blocks.end
    }
}

/// A read under way, here or in the client.
struct Reading {
    span: Span,
    offset: u64,
    length: u32,
    /// The lease at its beginning; None = something has crossed it since.
    under: Option<LeaseEpoch>,
    /// It may see buffered writes, which can still be lost.
    dirty: bool,
}
impl Reading {
    fn stands(&self, view: Option<FileView>) -> bool {
        view.is_some_and(|v| Some(v.epoch) == self.under)
    }
    fn miss(&self, ticket: u64) -> Outcome {
        Outcome::Miss(ticket, ClientOp::Read { ino: self.span.ino, offset: self.offset, length: self.length })
    }
}

/// The pieces of a read that come from the file.
struct Loading {
    due: Nanos,
    parts: Vec<Option<Bytes>>,
}

/// The cache. Where a method takes `lease`, that tells what the client holds of a file now, and nothing while it is out of contact.
pub(crate) struct ReadCache {
    index: Index,
    reads: BTreeMap<u64, Reading>,
    loads: BTreeMap<u64, Loading>,
    changes: BTreeMap<u64, Span>,
    backlog: usize,
    rests_until: Nanos,
    asked: u64,
    hits: u64,
    damaged: u64,
    /// What the file is to do, in this order.
    pub jobs: Vec<Job>,
    /// Lines for the log.
    pub notes: Vec<String>,
}

impl ReadCache {
    /// An empty one with room for `bytes`; `key` makes its checksums unforeseeable.
    pub fn new(bytes: u64, key: u64) -> ReadCache {
        ReadCache {
            index: Index::new(bytes, key),
            reads: BTreeMap::new(),
            loads: BTreeMap::new(),
            changes: BTreeMap::new(),
            backlog: 0,
            rests_until: Nanos::ZERO,
            asked: 0,
            hits: 0,
            damaged: 0,
            jobs: Vec::new(),
            notes: Vec::new(),
        }
    }
    /// What it was good for.
    pub fn summary(&self) -> String {
        format!("{} of {} reads answered, {} found damaged", self.hits, self.asked, self.damaged)
    }

    /// An operation is on its way to the client. True: the cache takes it, and an [`Outcome`] follows.
    pub fn takes(
        &mut self,
        now: Nanos,
        ticket: u64,
        op: &ClientOp,
        lease: impl Fn(InodeId) -> Option<FileView>,
    ) -> bool {
        let changed = match *op {
            ClientOp::Read { ino, offset, length } => return self.read(now, ticket, ino, offset, length, lease(ino)),
            ClientOp::Write { ino, offset, ref data, .. }
            | ClientOp::WritePage { ino, offset, ref data }
            | ClientOp::CompareWrite { ino, offset, ref data, .. } => Span::around(ino, offset, data.len() as u64),
            ClientOp::Zero { ino, offset, length, .. } => Span::around(ino, offset, length),
            ClientOp::Truncate { ino, size } => Span::around(ino, size, u64::MAX),
            ClientOp::Drop { ino } => Span::around(ino, 0, u64::MAX),
            // It changes no block that was whole, but a read beside it may see bytes that never reach the servers.
            ClientOp::Append { ino, .. } => Span::around(ino, lease(ino).map_or(0, |v| v.size), u64::MAX),
            _ => return false,
        };
        self.forget(&changed);
        self.changes.insert(ticket, changed);
        false
    }
    fn read(
        &mut self,
        now: Nanos,
        ticket: u64,
        ino: InodeId,
        offset: u64,
        length: u32,
        view: Option<FileView>,
    ) -> bool {
        self.asked += 1;
        let Some(view) = view else {
            self.index.remove(ino, 0..u64::MAX);
            return false;
        };
        let span = Span::around(ino, offset, length.into());
        if length == 0 || now < self.rests_until || self.changes.values().any(|c| c.meets(&span)) {
            return false;
        }
        let found = self.index.find(ino, view.epoch, span.blocks.clone());
        self.reads.insert(ticket, Reading { span, offset, length, under: Some(view.epoch), dirty: view.dirty });
        let Some(runs) = found else { return false };
        self.loads.insert(ticket, Loading { due: now + PATIENCE, parts: vec![None; runs.len()] });
        self.jobs.extend(runs.into_iter().enumerate().map(|(part, run)| Job::Load { ticket, part, run }));
        true
    }
    fn forget(&mut self, span: &Span) {
        self.index.remove(span.ino, span.blocks.clone());
        self.reads.values_mut().filter(|r| r.span.meets(span)).for_each(|r| r.under = None);
    }

    /// The client has answered an operation.
    pub fn answered(
        &mut self,
        ticket: u64,
        answer: &Result<ClientAnswer, ClientError>,
        lease: impl Fn(InodeId) -> Option<FileView>,
    ) {
        self.changes.remove(&ticket);
        let (Some(read), Ok(ClientAnswer::Data(data))) = (self.reads.remove(&ticket), answer) else { return };
        let ino = read.span.ino;
        let Some(epoch) = read.under.filter(|_| read.stands(lease(ino).filter(|v| !v.dirty)) && !read.dirty) else {
            return;
        };
        if self.backlog < BACKLOG {
            for (at, data) in self.index.offer(ino, epoch, read.offset, data) {
                self.backlog += data.len();
                self.jobs.push(Job::Store { at, data });
            }
        }
    }

    /// The client tells what the kernel has to drop; the same goes here.
    pub fn event(&mut self, event: &Event) {
        match *event {
            Event::Revoke { ino, .. } | Event::Lost { ino } => self.forget(&Span::around(ino, 0, u64::MAX)),
            Event::OutOfContact | Event::SessionLost => {
                self.index.clear();
                self.reads.values_mut().for_each(|r| r.under = None);
            }
            Event::Forget { .. } | Event::Nameless { .. } => {}
        }
    }

    /// A job has ended. A hit is true at this moment only: hand it on before anything else happens.
    pub fn done(&mut self, now: Nanos, done: Done, lease: impl Fn(InodeId) -> Option<FileView>) -> Option<Outcome> {
        let (ticket, part, loaded) = match done {
            Done::Loaded { ticket, part, data } => (ticket, part, data),
            Done::Stored { bytes, result } => {
                self.backlog -= bytes;
                result.unwrap_or_else(|e| self.rest(now, &format!("a write failed ({e})")));
                return None;
            }
        };
        let (load, read) = (self.loads.get_mut(&ticket)?, self.reads.get(&ticket)?);
        match loaded {
            Ok(data) => load.parts[part] = Some(data),
            Err(fault) => return self.failed(now, ticket, fault),
        }
        if load.parts.contains(&None) {
            return None;
        }
        let mut parts: Vec<Bytes> = self.loads.remove(&ticket)?.parts.into_iter().flatten().collect();
        if !read.stands(lease(read.span.ino)) {
            return Some(read.miss(ticket));
        }
        let read = self.reads.remove(&ticket)?;
        let blocks = if parts.len() == 1 { parts.remove(0) } else { parts.concat().into() };
        let skip = (read.offset % BLOCK) as usize;
        self.hits += 1;
        Some(Outcome::Hit(ticket, blocks.slice(skip..skip + read.length as usize)))
    }
    fn failed(&mut self, now: Nanos, ticket: u64, fault: Fault) -> Option<Outcome> {
        match fault {
            Fault::Device(e) => self.rest(now, &format!("a read failed ({e})")),
            Fault::Damaged => {
                self.damaged += 1;
                // Often enough to show that it goes on, and never a flood.
                if self.damaged.is_power_of_two() {
                    let n = self.damaged;
                    self.notes.push(format!(
                        "damaged blocks in {n} reads so far, which went to the cluster; check the device"
                    ));
                }
            }
        }
        self.loads.remove(&ticket);
        let read = self.reads.get(&ticket)?;
        self.index.remove(read.span.ino, read.span.blocks.clone());
        Some(read.miss(ticket))
    }
    /// A read that has waited too long for the device.
    pub fn overdue(&mut self, now: Nanos) -> Option<Outcome> {
        let (&ticket, _) = self.loads.first_key_value().filter(|(_, load)| load.due <= now)?;
        self.failed(now, ticket, Fault::Device(std::io::ErrorKind::TimedOut.into()))
    }
    fn rest(&mut self, now: Nanos, why: &str) {
        if now >= self.rests_until {
            self.notes.push(format!("{why}; reads go to the cluster for a while; check the device"));
            self.rests_until = now + REST;
        }
    }
}
