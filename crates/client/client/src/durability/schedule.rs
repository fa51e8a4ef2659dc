//! What has to be flushed, and when.

use std::collections::BTreeSet;
use types::{InodeId, Nanos};

/// Something that happened to a file and that starts or affects a flush.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FlushNotice {
    /// Flush the acknowledged records, without waiting for other operations, and then end a part of `ticket`.
    FlushRecords { ticket: u64 },
    /// Flush the records that a write proxy has acknowledged, and then end a part of the write `ticket`.
    WriteThrough { ticket: u64 },
    /// A write proxy has reported that writes were lost.
    ProxyLostWrites,
    /// A lease has been granted.
    Granted,
}

/// Timer of the background flush.
#[derive(Clone, Copy, Debug)]
struct Periodic {
    interval: Nanos,
    due: Nanos,
}

/// The input of the flushes, over all files.
#[derive(Debug, Default)]
pub(crate) struct FlushSchedule {
    /// Files that may have unflushed writes or an error for the next flush.
    unsynced: BTreeSet<InodeId>,
    notices: Vec<(InodeId, FlushNotice)>,
    periodic: Option<Periodic>,
    before_return: bool,
}

impl FlushSchedule {
    pub fn note_unsynced(&mut self, ino: InodeId) {
        self.unsynced.insert(ino);
    }
    pub fn note_synced(&mut self, ino: InodeId) {
        self.unsynced.remove(&ino);
    }
    pub fn unsynced(&self) -> impl Iterator<Item = InodeId> {
        self.unsynced.iter().copied()
    }

    pub fn notify(&mut self, ino: InodeId, notice: FlushNotice) {
        self.notices.push((ino, notice));
    }
    /// Removes the notices and returns them, oldest first.
    pub fn take_notices(&mut self) -> impl Iterator<Item = (InodeId, FlushNotice)> {
        self.notices.drain(..)
    }

    pub fn flush_every(&mut self, interval: Nanos, now: Nanos) {
        self.periodic = Some(Periodic { interval, due: now + interval });
    }
    pub fn is_periodic(&self) -> bool {
        self.periodic.is_some()
    }
    /// Returns true once per interval of the background flush.
    pub fn take_periodic_turn(&mut self, now: Nanos) -> bool {
        let Some(timer) = self.periodic.as_mut().filter(|timer| now >= timer.due) else { return false };
        timer.due = now + timer.interval;
        true
    }
    pub fn flush_before_returning_leases(&mut self) {
        self.before_return = true;
    }
    /// Whether a file is flushed before its write lease is returned, and a proxied write before it completes.
    pub fn flushes_before_return(&self) -> bool {
        self.before_return
    }
}
