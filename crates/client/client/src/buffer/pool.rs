//! The memory that all files' dirty data shares, and the deadlines by which it must be written out.

use crate::calls::{CallPurpose, Calls};
use crate::env::Env;
use marks::invariant;
use std::collections::BTreeSet;
use types::{InodeId, Nanos};
use wire::names::MetaOp;

/// How long the leader's free space figure stays valid.
const SPACE_AGE: Nanos = Nanos::from_secs(5);

/// The dirty data of all files.
#[derive(Debug, Default)]
pub(crate) struct BufferPool {
    /// Number of dirty bytes, including those being written out.
    bytes: u64,
    /// Dirty files, ordered by the time at which they must be written out.
    deadlines: BTreeSet<(Nanos, InodeId)>,
    /// Files with buffered writes that are waiting for buffer space.
    starved: BTreeSet<InodeId>,
    /// The cluster's free space in bytes, and when it was reported.
    space: Option<(u64, Nanos)>,
    space_requested_at: Nanos,
}

impl BufferPool {
    /// Number of dirty bytes, including those being written out.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
    pub(super) fn charge(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
    /// Records that dirty bytes have been written out or discarded.
    pub fn release(&mut self, bytes: u64) {
        invariant!(bytes <= self.bytes, "only bytes that were charged are released: {bytes} of {}", self.bytes);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The file that has been dirty the longest, and when it must be written out.
    pub fn oldest(&self) -> Option<(Nanos, InodeId)> {
        self.deadlines.first().copied()
    }
    /// Returns the files that must be written out by now.
    pub fn overdue(&self, now: Nanos) -> Vec<InodeId> {
        self.deadlines.iter().take_while(|(due, _)| *due <= now).map(|(_, ino)| *ino).collect()
    }
    pub(super) fn add_deadline(&mut self, due: Nanos, ino: InodeId) {
        self.deadlines.insert((due, ino));
    }
    pub(super) fn remove_deadline(&mut self, due: Nanos, ino: InodeId) {
        self.deadlines.remove(&(due, ino));
    }

    /// Resumes the file when a write-out has finished or the free space is known.
    pub fn wait_for_room(&mut self, ino: InodeId) {
        self.starved.insert(ino);
    }
    pub fn resume_starved(&mut self, env: &mut Env) {
        env.resume_all(std::mem::take(&mut self.starved));
    }
    /// Returns the cluster's free space as last reported, and requests a new figure if that is old or missing.
    pub fn cluster_space(&mut self, calls: &mut Calls, now: Nanos) -> Option<u64> {
        if self.space.is_none_or(|(_, at)| now.since(at) >= SPACE_AGE) && self.space_requested_at == Nanos::ZERO {
            self.space_requested_at = now;
            calls.call(CallPurpose::Space, MetaOp::Statfs);
        }
        self.space.map(|(free, _)| free)
    }
    /// Handles the reply to that request. `free` is `None` if it failed.
    pub fn on_cluster_space(&mut self, free: Option<u64>, env: &mut Env) {
        self.space = free.map(|free| (free, env.now())).or(self.space);
        self.space_requested_at = Nanos::ZERO;
        self.resume_starved(env);
    }
}
