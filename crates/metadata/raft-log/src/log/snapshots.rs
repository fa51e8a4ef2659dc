//! The snapshot operations of an open log: writing a file in pieces, and reading one back for a peer.

use super::{Done, Item, Log, OpKind, Ticket};
use crate::block::{BLOCK, padded};
use crate::error::LogError;
use crate::record::Base;
use crate::snapshot::{SNAPSHOT_DATA_OFFSET, Snapshot, SnapshotInfo};
use crate::snapshot_writer::Finished;
use host::disk::{DiskDone, DiskError, DiskErrorKind, DiskOp, Tag};

/// What a snapshot is written for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotPurpose {
    /// It was taken locally. Once it is durable, the log is compacted and [`Done::SnapshotSaved`] is reported.
    Compact {
        /// The first entry to retain: at most the snapshot's index + 1, and not before the current start of the log.
        first: u64,
        /// The term of entry `first` − 1.
        prev_term: u64,
    },
    /// It comes from a peer. After [`Done::SnapshotStaged`], an [`super::Append`] with `restart` set installs it.
    Install,
}

impl Log {
    /// Starts a snapshot file, while appends continue. Exactly `info.len` bytes must follow through
    /// [`Self::write_snapshot`]. The snapshot ends as `purpose` describes, or with [`Done::SnapshotAbandoned`].
    ///
    /// Fails if an argument is out of bounds or another snapshot is in progress.
    pub fn begin_snapshot(
        &mut self,
        ticket: Ticket,
        info: SnapshotInfo,
        purpose: SnapshotPurpose,
    ) -> Result<(), LogError> {
        info.check()?;
        if self.snapshots.is_occupied() {
            return Err(LogError::Config("another snapshot is in progress".into()));
        }
        let (index, term) = (info.index, info.term);
        let base = match purpose {
            SnapshotPurpose::Install => None,
            SnapshotPurpose::Compact { first, prev_term } => {
                if first == 0 || first > index + 1 || (first < self.base.first && index > self.base.index) {
                    let what = format!("a snapshot at index {index} cannot retain entries from index {first}");
                    return Err(LogError::Config(what));
                }
                Some(Base { index, term, first, prev_term })
            }
        };
        if index <= self.snapshots.newest() || self.stop.is_some() {
            let why = format!("the snapshot at index {index} is not newer than the log's latest snapshot");
            self.done.push(Done::SnapshotAbandoned(ticket, why));
        } else {
            self.snapshots.begin(ticket, info, base);
        }
        Ok(())
    }
    /// Appends to the data of the snapshot in progress. Does nothing if that was abandoned.
    pub fn write_snapshot(&mut self, data: &[u8]) {
        self.snapshots.write(data);
    }
    /// Writes a whole local snapshot; see [`SnapshotPurpose::Compact`].
    pub fn save_snapshot(&mut self, ticket: Ticket, s: &Snapshot, first: u64, prev_term: u64) -> Result<(), LogError> {
        self.begin_snapshot(ticket, s.info(), SnapshotPurpose::Compact { first, prev_term })?;
        self.write_snapshot(&s.data);
        Ok(())
    }
    /// Returns how many bytes of the snapshot in progress wait for the disk, or `None` if none is being written.
    pub fn snapshot_backlog(&self) -> Option<usize> {
        self.snapshots.backlog()
    }
    /// Drops the snapshot that is being written or is staged, and removes its file. Nothing is reported for it.
    pub fn discard_snapshot(&mut self) {
        self.trash.extend(self.snapshots.discard());
    }
    /// Returns the durable snapshot at `index`, unless a newer one has replaced it.
    pub fn snapshot_at(&self, index: u64) -> Option<&SnapshotInfo> {
        self.snapshots.files().map(|s| &s.info).find(|info| info.index == index)
    }
    /// Reads up to `len` bytes of the snapshot at `index`, which completes with [`Done::SnapshotRead`]. Returns false if
    /// that snapshot does not exist, or `offset` is not a multiple of 4096 within it.
    pub fn read_snapshot(
        &mut self,
        ticket: Ticket,
        index: u64,
        offset: u64,
        len: u32,
        ops: &mut Vec<(Tag, DiskOp)>,
    ) -> bool {
        let Some(s) = self.snapshots.files().find(|s| s.info.index == index) else { return false };
        if offset >= s.info.len || !offset.is_multiple_of(BLOCK as u64) || len == 0 || self.stop.is_some() {
            return false;
        }
        let len = (s.info.len - offset).min(len.into()) as usize;
        let op = DiskOp::Read { file: s.file, offset: SNAPSHOT_DATA_OFFSET + offset, len: padded(len) as u32 };
        self.submit(OpKind::SnapRead(ticket, len), op, ops);
        true
    }

    pub(super) fn step_snapshot(&mut self, ops: &mut Vec<(Tag, DiskOp)>) {
        // A file that waits for its removal takes up space, and may have the same name.
        let may_create = self.trash.is_empty() && !self.trash_busy && self.full.is_none();
        match self.snapshots.next(self.id, may_create) {
            // With the rule disabled by a test, the file is used without being flushed.
            Some((OpKind::SnapFlush, _)) if !self.rules.snapshot_before_base => {
                self.complete_snapshot_op(OpKind::SnapFlush, DiskDone::Ok)
            }
            Some((what, op)) => self.submit(what, op, ops),
            None => {}
        }
    }
    /// Handles the completion of an operation that writes a snapshot file.
    pub(super) fn complete_snapshot_op(&mut self, what: OpKind, result: DiskDone) {
        if let Some(discarded) = self.snapshots.end_operation() {
            return self.trash.push_back(discarded);
        }
        match (what, result) {
            (OpKind::SnapCreate, DiskDone::Created(file)) => self.snapshots.created(file),
            (OpKind::SnapCreate, DiskDone::Failed(e)) if e.kind == DiskErrorKind::Full => {
                match self.snapshots.handle_disk_full() {
                    Some(ticket) => {
                        let why = format!("{e}; free up space on the disk of this metadata server");
                        self.done.push(Done::SnapshotAbandoned(ticket, why));
                    }
                    None => self.full = Some(e),
                }
            }
            (_, DiskDone::Failed(e)) => self.failed = Some(LogError::Disk(e)),
            (OpKind::SnapPiece, _) => {}
            (OpKind::SnapFlush, _) => match self.snapshots.finish() {
                Some(Finished::Local(ticket, base)) => self.queue.push_back(Item::Base { ticket, base }),
                Some(Finished::FromPeer(ticket)) => self.done.push(Done::SnapshotStaged(ticket)),
                None => {}
            },
            (_, other) => {
                let detail = format!("unexpected result {other:?} while creating a snapshot file");
                self.failed = Some(LogError::Disk(DiskError { kind: DiskErrorKind::Io, detail }));
            }
        }
    }
}
