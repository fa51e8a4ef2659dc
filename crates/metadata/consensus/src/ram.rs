//! The in-memory log that the Raft library reads: the position of the newest snapshot and the entries since the last compaction.

use crate::convert;
use bytes::Bytes;
use raft::eraftpb::{self as pb, ConfState, HardState};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;
use wire::raft::RaftConf;

const FREED_AT_ONCE: usize = 512;

/// The position of a snapshot, with the membership at its index. The data is only on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RamSnapshot {
    pub index: u64,
    pub term: u64,
    pub conf: RaftConf,
}

/// The library's storage. It never waits for the disk: everything in it has been passed to the on-disk log, but may not
/// be flushed yet.
pub(crate) struct RamLog {
    /// The hard state and configuration from which the library starts. They are not updated afterwards.
    pub hard: HardState,
    pub conf: ConfState,
    /// The index of the first entry.
    pub first: u64,
    /// The term of the entry before the first.
    pub prev_term: u64,
    pub entries: VecDeque<pb::Entry>,
    /// The total size of the entries' data in bytes.
    pub bytes: u64,
    pub snapshot: RamSnapshot,
    /// Entries that have left the log but are not freed yet.
    pub retired: Vec<VecDeque<pb::Entry>>,
    /// Set when a member needs a newer snapshot. It is a `Cell` because the library requests snapshots through a shared
    /// reference.
    pub snapshot_wanted: Cell<bool>,
}

impl RamLog {
    pub fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }
    /// Appends entries, replacing any existing ones from the first new index on.
    pub fn append(&mut self, entries: &[pb::Entry]) {
        let Some(at) = entries.first().map(|e| e.index) else { return };
        while self.last() >= at {
            let Some(old) = self.entries.pop_back() else { break };
            self.bytes -= old.data.len() as u64;
        }
        for e in entries {
            self.bytes += e.data.len() as u64;
            self.entries.push_back(e.clone());
        }
    }
    /// Replaces the whole log with a snapshot from a peer.
    pub fn restart(&mut self, s: RamSnapshot) {
        self.retired.push(std::mem::take(&mut self.entries));
        self.bytes = 0;
        (self.first, self.prev_term) = (s.index + 1, s.term);
        self.snapshot = s;
    }
    /// Installs a local snapshot and drops the entries before `first`.
    pub fn compact(&mut self, s: RamSnapshot, first: u64, prev_term: u64) {
        let count = (first.saturating_sub(self.first) as usize).min(self.entries.len());
        let kept = self.entries.split_off(count);
        self.retired.push(std::mem::replace(&mut self.entries, kept));
        self.bytes = self.entries.iter().map(|e| e.data.len() as u64).sum();
        self.first += count as u64;
        self.prev_term = prev_term;
        self.snapshot = s;
    }
    /// Frees a few retired entries. A large state is compacted by a million entries at a time, and freeing them at once
    /// would stall the leader for long enough to cause an election.
    pub fn free_retired(&mut self) {
        if let Some(entries) = self.retired.last_mut() {
            entries.truncate(entries.len().saturating_sub(FREED_AT_ONCE));
        }
        self.retired.pop_if(|entries| entries.is_empty());
    }
    /// Returns the first entry to retain before a snapshot at `index`: at most `count` entries and `bytes` bytes back.
    pub fn first_retained(&self, index: u64, count: u64, bytes: u64) -> u64 {
        let covered = self.entries.iter().take((index + 1).saturating_sub(self.first) as usize);
        let totals = covered.rev().take(count as usize).scan(0, |total, e| {
            *total += e.data.len() as u64;
            Some(*total)
        });
        index + 1 - totals.take_while(|total| *total <= bytes).count() as u64
    }
    /// Returns the term of an entry in memory, or of the entry just before them.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index + 1 == self.first {
            return Some(self.prev_term);
        }
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?).map(|e| e.term)
    }
}

impl Storage for RamLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.conf.clone()))
    }
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<pb::Entry>> {
        if low < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 || low > high {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let range = (low - self.first) as usize..(high - self.first) as usize;
        // Add up sizes before cloning, because the caller often wants only the first megabyte of a long range.
        let limit = max_size.into().unwrap_or(u64::MAX);
        let (mut out, mut bytes) = (Vec::new(), 0u64);
        for e in self.entries.range(range) {
            bytes = bytes.saturating_add(e.data.len() as u64 + 24);
            if !out.is_empty() && bytes > limit {
                break;
            }
            out.push(e.clone());
        }
        Ok(out)
    }
    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_of(index).ok_or(Error::Store(if index < self.first {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        }))
    }
    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first)
    }
    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<pb::Snapshot> {
        // A member silently ignores a snapshot whose configuration does not include it, so one that joined later needs
        // a newer snapshot.
        let conf = &self.snapshot.conf;
        let named = [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|list| list.contains(&to));
        if self.snapshot.index < request_index || !named {
            self.snapshot_wanted.set(true);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let s = &self.snapshot;
        Ok(convert::snapshot(s.index, s.term, &s.conf, Bytes::new()))
    }
}
