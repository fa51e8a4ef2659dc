//! The size and modification time of a file. The holder of the write lease is authoritative for both, and reports them
//! to the leader with its renewals and when it returns the lease.

use crate::lease::FileLease;
use std::collections::BTreeSet;
use types::{InodeId, LeaseEpoch};
use wire::meta::{FileEnd, Grant};
use wire::names::{Attr, SetAttr, SetTime};

/// Maximum number of file sizes reported per renewal.
const ENDS_PER_RENEWAL: usize = 1024;

/// The files whose size the leader may not know yet.
#[derive(Debug, Default)]
pub(crate) struct UnreportedSizes {
    files: BTreeSet<InodeId>,
    /// Where the next renewal continues.
    cursor: InodeId,
}

impl UnreportedSizes {
    /// Returns all reports. `reports_of` returns those of one file.
    pub fn all<I: Iterator<Item = FileEnd>>(&self, reports_of: impl Fn(InodeId) -> I) -> Vec<FileEnd> {
        self.files.iter().copied().flat_map(reports_of).collect()
    }
    /// Like [`Self::all`], but returns only the next batch for a renewal.
    pub fn next_batch<I: Iterator<Item = FileEnd>>(&mut self, reports_of: impl Fn(InodeId) -> I) -> Vec<FileEnd> {
        let order = self.files.range(self.cursor..).chain(self.files.range(..self.cursor));
        let batch: Vec<FileEnd> = order.copied().flat_map(reports_of).take(ENDS_PER_RENEWAL).collect();
        self.cursor = batch.last().map_or(InodeId::NONE, |end| InodeId(end.ino.0 + 1));
        batch
    }
    pub fn remove(&mut self, ino: InodeId) {
        self.files.remove(&ino);
    }
}

/// The size of one file at each point of the write path, and its modification time.
#[derive(Debug, Default)]
pub(crate) struct FileSize {
    ino: InodeId,
    /// The size including all issued writes.
    issued: u64,
    /// The size including all writes acknowledged to the application.
    acknowledged: u64,
    /// The size including all dequeued changes.
    dequeued: u64,
    mtime: i64,
    truncate_gen: u32,
    /// The size or time has changed under the current lease.
    has_changed: bool,
    /// The report at the time its lease was revoked, retained until the leader acknowledges it.
    revoked_report: Option<FileEnd>,
    /// The range left by a truncation. It must be durably zeroed before anything is written beyond its start.
    stale_range: Option<(u64, u64)>,
    /// That range has been zeroed. The leader learns this with the next report.
    zeroed: bool,
}

impl FileSize {
    pub fn new(ino: InodeId) -> FileSize {
        FileSize { ino, ..FileSize::default() }
    }
    /// The size including all issued writes.
    pub fn issued(&self) -> u64 {
        self.issued
    }
    /// The size as the application sees it.
    pub fn visible(&self) -> u64 {
        self.issued.max(self.acknowledged)
    }
    /// The size once all dequeued changes have been written.
    pub fn planned(&self) -> u64 {
        self.visible().max(self.dequeued)
    }
    pub fn mtime(&self) -> i64 {
        self.mtime
    }
    pub fn truncate_gen(&self) -> u32 {
        self.truncate_gen
    }
    /// The range that a truncation has left to be zeroed.
    pub fn stale_range(&self) -> Option<(u64, u64)> {
        self.stale_range
    }
    /// Whether that range must be zeroed before the file is written up to `end`.
    pub fn must_zero_before(&self, end: u64) -> bool {
        self.stale_range.is_some_and(|(start, _)| end > start)
    }
    pub fn is_zeroed(&self) -> bool {
        self.zeroed
    }

    /// Records that a change up to `end` has left the queue.
    pub fn note_dequeued(&mut self, end: u64) {
        self.dequeued = self.dequeued.max(end);
    }
    /// Records that a write up to `end` has been acknowledged from memory.
    pub fn note_acknowledged(&mut self, end: u64) {
        self.acknowledged = self.acknowledged.max(end);
    }
    /// Records that a record up to `end` has been issued.
    pub fn note_issued(&mut self, end: u64, unreported: &mut UnreportedSizes) {
        self.issued = self.issued.max(end);
        self.note_changed(unreported);
    }
    /// Records that the inode now holds `length` bytes of inline data.
    pub fn note_stored_inline(&mut self, length: u64) {
        self.issued = length;
    }
    /// Advances the modification time to `wall`.
    pub fn touch(&mut self, wall: i64) {
        self.mtime = self.mtime.max(wall);
    }
    /// Records that the leader needs a report.
    pub fn note_changed(&mut self, unreported: &mut UnreportedSizes) {
        self.has_changed = true;
        unreported.files.insert(self.ino);
    }
    /// Records that the range left by a truncation is durably zero.
    pub fn note_zeroed(&mut self, unreported: &mut UnreportedSizes) {
        (self.stale_range, self.zeroed) = (None, true);
        self.note_changed(unreported);
    }
    /// Starts again from the size `issued`. The other arguments are the ends of the writes that are still to be issued.
    pub fn reset(&mut self, issued: u64, acknowledged: u64, dequeued: u64) {
        self.issued = issued;
        self.acknowledged = issued.max(acknowledged);
        self.dequeued = self.acknowledged.max(dequeued);
    }

    /// Tracks the values that an application sets, because the write-lease holder is authoritative for them.
    pub fn on_setattr(&mut self, set: &SetAttr, lease: &FileLease, unreported: &mut UnreportedSizes) {
        if let Some(SetTime::At(mtime)) = set.mtime {
            self.mtime = mtime;
        }
        self.issued = self.issued.max(set.size.unwrap_or(0));
        if lease.is_write() && (matches!(set.mtime, Some(SetTime::At(_))) || set.size.is_some()) {
            self.note_changed(unreported);
        }
    }
    /// Adopts the modification time that the leader assigned to a "set to now" request.
    pub fn on_touched(&mut self, mtime: i64, lease: &FileLease, unreported: &mut UnreportedSizes) {
        if lease.is_write() {
            self.mtime = mtime;
            self.note_changed(unreported);
        }
    }
    /// Adopts the attributes after a truncation, except for the size, which needs a [`Self::reset`].
    pub fn on_truncated(&mut self, attr: &Attr, stale_range: Option<(u64, u64)>) {
        (self.truncate_gen, self.mtime) = (attr.truncate_gen, attr.mtime);
        (self.stale_range, self.zeroed) = (stale_range, false);
        (self.has_changed, self.revoked_report) = (false, None);
    }
    /// Adopts the attributes in a grant, and returns the size for a [`Self::reset`]. The grant does not reflect dirty
    /// data or an unacknowledged report.
    pub fn on_grant(&mut self, grant: &Grant, is_dirty: bool) -> u64 {
        let attr = &grant.attr;
        self.mtime = if is_dirty { self.mtime.max(attr.mtime) } else { attr.mtime };
        self.truncate_gen = attr.truncate_gen;
        self.stale_range = grant.zero;
        let Some(report) = self.revoked_report.filter(|r| r.truncate_gen == attr.truncate_gen) else {
            return attr.size;
        };
        self.touch(report.mtime);
        report.size.max(attr.size)
    }

    /// Builds the report for the leader.
    pub fn report(&self, epoch: LeaseEpoch) -> FileEnd {
        let FileSize { ino, issued: size, mtime, truncate_gen, zeroed, .. } = *self;
        FileEnd { ino, epoch, size, mtime, truncate_gen, zeroed }
    }
    /// The report under the current lease, if it is a write lease and anything has changed.
    pub fn pending_report(&self, lease: &FileLease) -> Option<FileEnd> {
        lease.write_epoch().filter(|_| self.has_changed).map(|epoch| self.report(epoch))
    }
    /// The unacknowledged report from a revoked lease.
    pub fn revoked_report(&self) -> Option<FileEnd> {
        self.revoked_report
    }
    /// Saves the pending report before the lease is dropped without being returned.
    pub fn save_report(&mut self, lease: &FileLease) {
        self.revoked_report = self.pending_report(lease).or(self.revoked_report);
        self.has_changed = false;
    }
    /// Handles the leader's confirmation that the lease `epoch` has ended. Returns true if that acknowledges the report
    /// from a revoked lease.
    pub fn on_return_confirmed(&mut self, epoch: LeaseEpoch, unreported: &mut UnreportedSizes) -> bool {
        let is_acknowledged = self.revoked_report.take_if(|report| report.epoch <= epoch).is_some();
        if is_acknowledged && !self.has_changed {
            unreported.remove(self.ino);
        }
        is_acknowledged
    }
    /// Records that the leader has the report that was sent with the return of the lease.
    pub fn on_reported(&mut self) {
        self.has_changed = false;
    }
    pub fn on_lease_ended(&mut self, unreported: &mut UnreportedSizes) {
        if self.revoked_report.is_none() {
            unreported.remove(self.ino);
        }
        (self.stale_range, self.zeroed) = (None, false);
    }
    /// Drops the report from a revoked lease, because the session's fence has recovered the size from the chunk
    /// servers.
    pub fn on_session_lost(&mut self, unreported: &mut UnreportedSizes) {
        self.revoked_report = None;
        unreported.remove(self.ino);
    }
}
