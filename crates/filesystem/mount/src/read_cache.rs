//! A read cache in a local file. It sits between the file system and the client and sees every operation and result.
//!
//! Like pages in the kernel, blocks are valid only under the lease they were read under and while the cluster is
//! reachable. Both conditions are checked again after the data has been loaded from the file. A local change evicts its
//! blocks when it begins, and a read that overlaps a change in range and time is neither served from the cache nor
//! admitted. On any failure the read falls back to the cluster. This module holds the policy and does no I/O; `index`
//! maps blocks to file offsets and `file` performs the I/O.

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
/// How long a read waits for the cache device.
const LOAD_TIMEOUT: Nanos = Nanos::from_secs(2);
/// How long the cache is bypassed after its device failed or timed out.
const BYPASS_DURATION: Nanos = Nanos::from_secs(30);
/// Maximum bytes queued for writing to the device. Beyond it, no blocks are admitted.
const MAX_BACKLOG: usize = 32 << 20;

/// The result of a read that the cache intercepted.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The read was served from the cache.
    Hit(u64, Bytes),
    /// The read must be submitted to the client after all.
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
    fn overlaps(&self, other: &Span) -> bool {
        self.ino == other.ino && self.blocks.start < other.blocks.end && other.blocks.start < self.blocks.end
    }
}

/// A read in flight, in the cache or in the client.
struct PendingRead {
    span: Span,
    offset: u64,
    length: u32,
    /// The lease epoch when the read began, or `None` if it has been invalidated since.
    epoch: Option<LeaseEpoch>,
    /// The read may see buffered writes, which can still be lost.
    dirty: bool,
}
impl PendingRead {
    fn is_valid(&self, view: Option<FileView>) -> bool {
        view.is_some_and(|v| Some(v.epoch) == self.epoch)
    }
    fn miss(&self, ticket: u64) -> Outcome {
        Outcome::Miss(ticket, ClientOp::Read { ino: self.span.ino, offset: self.offset, length: self.length })
    }
}

/// The parts of a read that are being loaded from the cache file.
struct PendingLoad {
    due: Nanos,
    parts: Vec<Option<Bytes>>,
}

/// The read cache. The `lease` argument of its methods returns the client's current lease on a file, or `None` while
/// the client is out of contact with the cluster.
pub(crate) struct ReadCache {
    index: Index,
    reads: BTreeMap<u64, PendingRead>,
    loads: BTreeMap<u64, PendingLoad>,
    changes: BTreeMap<u64, Span>,
    backlog: usize,
    bypass_until: Nanos,
    lookups: u64,
    hits: u64,
    corrupt: u64,
    /// I/O to perform on the cache file, in order.
    pub jobs: Vec<Job>,
    /// Messages for the caller to log.
    pub log_lines: Vec<String>,
}

impl ReadCache {
    /// Creates an empty cache with a capacity of `bytes`. `key` makes its checksums unpredictable.
    pub fn new(bytes: u64, key: u64) -> ReadCache {
        ReadCache {
            index: Index::new(bytes, key),
            reads: BTreeMap::new(),
            loads: BTreeMap::new(),
            changes: BTreeMap::new(),
            backlog: 0,
            bypass_until: Nanos::ZERO,
            lookups: 0,
            hits: 0,
            corrupt: 0,
            jobs: Vec::new(),
            log_lines: Vec::new(),
        }
    }
    /// Returns hit and corruption statistics for the log.
    pub fn summary(&self) -> String {
        format!("{} of {} reads served from the cache, {} found corrupt blocks", self.hits, self.lookups, self.corrupt)
    }

    /// Inspects an operation before it is submitted to the client. Returns true if the cache serves it; an [`Outcome`]
    /// follows.
    pub fn intercept(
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
            // An append changes no complete block, but a concurrent read may see bytes that never reach the servers.
            ClientOp::Append { ino, .. } => Span::around(ino, lease(ino).map_or(0, |v| v.size), u64::MAX),
            _ => return false,
        };
        self.invalidate(&changed);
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
        self.lookups += 1;
        let Some(view) = view else {
            self.index.remove(ino, 0..u64::MAX);
            return false;
        };
        let span = Span::around(ino, offset, length.into());
        if length == 0 || now < self.bypass_until || self.changes.values().any(|c| c.overlaps(&span)) {
            return false;
        }
        let found = self.index.find(ino, view.epoch, span.blocks.clone());
        self.reads.insert(ticket, PendingRead { span, offset, length, epoch: Some(view.epoch), dirty: view.dirty });
        let Some(runs) = found else { return false };
        self.loads.insert(ticket, PendingLoad { due: now + LOAD_TIMEOUT, parts: vec![None; runs.len()] });
        self.jobs.extend(runs.into_iter().enumerate().map(|(part, run)| Job::Load { ticket, part, run }));
        true
    }
    fn invalidate(&mut self, span: &Span) {
        self.index.remove(span.ino, span.blocks.clone());
        self.reads.values_mut().filter(|r| r.span.overlaps(span)).for_each(|r| r.epoch = None);
    }

    /// Handles the client's result for an operation, and admits the data of a read that is still valid.
    pub fn on_result(
        &mut self,
        ticket: u64,
        answer: &Result<ClientAnswer, ClientError>,
        lease: impl Fn(InodeId) -> Option<FileView>,
    ) {
        self.changes.remove(&ticket);
        let (Some(read), Ok(ClientAnswer::Data(data))) = (self.reads.remove(&ticket), answer) else { return };
        let ino = read.span.ino;
        let Some(epoch) = read.epoch.filter(|_| read.is_valid(lease(ino).filter(|v| !v.dirty)) && !read.dirty) else {
            return;
        };
        if self.backlog < MAX_BACKLOG {
            for (at, data) in self.index.offer(ino, epoch, read.offset, data) {
                self.backlog += data.len();
                self.jobs.push(Job::Store { at, data });
            }
        }
    }

    /// Invalidates whatever the client event invalidates in the kernel's page cache.
    pub fn event(&mut self, event: &Event) {
        match *event {
            Event::Revoke { ino, .. } | Event::Lost { ino } => self.invalidate(&Span::around(ino, 0, u64::MAX)),
            Event::OutOfContact | Event::SessionLost => {
                self.index.clear();
                self.reads.values_mut().for_each(|r| r.epoch = None);
            }
            Event::Forget { .. } | Event::Nameless { .. } => {}
        }
    }

    /// Handles a completed job. A hit is valid only at this moment, so the caller must deliver it before doing anything
    /// else.
    pub fn on_job_done(
        &mut self,
        now: Nanos,
        done: Done,
        lease: impl Fn(InodeId) -> Option<FileView>,
    ) -> Option<Outcome> {
        let (ticket, part, loaded) = match done {
            Done::Loaded { ticket, part, data } => (ticket, part, data),
            Done::Stored { bytes, result } => {
                self.backlog -= bytes;
                result.unwrap_or_else(|e| self.bypass(now, &format!("failed to write to the cache file: {e}")));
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
        if !read.is_valid(lease(read.span.ino)) {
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
            Fault::Device(e) => self.bypass(now, &format!("failed to read from the cache file: {e}")),
            Fault::Corrupt => {
                self.corrupt += 1;
                // Log at powers of two, which shows that corruption continues without flooding the log.
                if self.corrupt.is_power_of_two() {
                    let n = self.corrupt;
                    self.log_lines.push(format!(
                        "checksum mismatch in {n} reads so far, which were served from the cluster instead; \
                         check the cache device"
                    ));
                }
            }
        }
        self.loads.remove(&ticket);
        let read = self.reads.get(&ticket)?;
        self.index.remove(read.span.ino, read.span.blocks.clone());
        Some(read.miss(ticket))
    }
    /// Fails a read that has timed out on the cache device, if there is one.
    pub fn take_timed_out(&mut self, now: Nanos) -> Option<Outcome> {
        let (&ticket, _) = self.loads.first_key_value().filter(|(_, load)| load.due <= now)?;
        self.failed(now, ticket, Fault::Device(std::io::ErrorKind::TimedOut.into()))
    }
    fn bypass(&mut self, now: Nanos, why: &str) {
        if now >= self.bypass_until {
            self.log_lines.push(format!("{why}; bypassing the cache temporarily; check the cache device"));
            self.bypass_until = now + BYPASS_DURATION;
        }
    }
}
