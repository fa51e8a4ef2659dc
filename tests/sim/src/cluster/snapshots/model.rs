//! What is known about the files and their snapshots.

use crate::actor::{AppOp, AppResult, SlotId};
use crate::block::Seen;
use crate::history::{History, Record, Transfer, TransferKind};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::InodeId;
use wire::file_snapshots::SnapshotId;

/// The origin of the records that no client has made.
const NO_SLOT: SlotId = SlotId(999);
/// What a file of another workload holds before that begins, apart from zeros. Such workloads write lower values, and the
/// clients higher ones.
pub const INITIAL_VALUE: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Its creation has not ended, or has been abandoned.
    New,
    Ready,
    /// Its removal has begun.
    Removed,
}

/// Who changes a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writers {
    /// The run's own clients.
    Clients,
    /// Another workload, whose operations are imported at the end. The clients only read it.
    Others,
    /// Likewise, and the cluster admits no other writer.
    Exclusive,
}

pub struct File {
    pub writers: Writers,
    /// The file from whose snapshot it was cloned.
    pub origin: Option<u32>,
    pub ino: InodeId,
    /// Its session keeps the file while that has no name.
    pub creator: SlotId,
    pub stage: Stage,
    /// It was made as a clone, and no flattening is known to have succeeded.
    pub is_clone: bool,
    /// It has got a link in the directory that has snapshots.
    pub is_in_tree: bool,
}

/// Where a file's snapshot is that is part of a directory's.
#[derive(Clone, Copy)]
pub struct InTree {
    pub snapshot: SnapshotId,
    /// The file's inode below `.snapshots`.
    pub ino: InodeId,
}

pub struct Snapshot {
    pub file: u32,
    pub id: SnapshotId,
    pub tree: Option<InTree>,
    pub size: u64,
    /// Its index in [`Model::takes`].
    pub take: usize,
    /// Its deletion has begun.
    pub is_deleted: bool,
    /// The cells that have been read.
    pub content: BTreeMap<u32, Seen>,
}

/// A list of changes has said that these cells are equal in two snapshots.
pub struct Unchanged {
    pub snapshots: [usize; 2],
    pub cells: Vec<u32>,
}

#[derive(Default)]
pub struct Model {
    /// The operations on the current content.
    pub history: History,
    /// The index is the file's number.
    pub files: Vec<File>,
    pub snapshots: Vec<Snapshot>,
    pub tree_snapshots: Vec<SnapshotId>,
    /// For each command that takes snapshots, the times between which it has taken effect, if it has.
    pub takes: Vec<Range<u64>>,
    pub unchanged: Vec<Unchanged>,
    /// For each file and cell, the value that was last read or written.
    pub latest: BTreeMap<(u32, u32), u64>,
    last_value: u64,
    /// The records of the writes that may have been in the mount's buffer when its lease was revoked.
    delayed: Vec<usize>,
}

impl Model {
    pub fn new_values(&mut self, count: usize) -> Vec<u64> {
        self.last_value += count as u64;
        (self.last_value + 1 - count as u64..=self.last_value).map(|value| INITIAL_VALUE + value).collect()
    }

    pub fn ready_files(&self) -> Vec<u32> {
        (0..self.files.len() as u32).filter(|file| self.files[*file as usize].stage == Stage::Ready).collect()
    }

    /// Returns the ready files that the clients change.
    pub fn own_files(&self) -> Vec<u32> {
        self.ready_files().into_iter().filter(|file| self.is_own(*file)).collect()
    }

    pub fn is_own(&self, file: u32) -> bool {
        self.files[file as usize].writers == Writers::Clients
    }

    pub fn may_be_deleted(&self, snapshot: usize) -> bool {
        let snapshot = &self.snapshots[snapshot];
        snapshot.is_deleted || snapshot.tree.is_none() && self.files[snapshot.file as usize].stage == Stage::Removed
    }

    /// Whether the changes between two snapshots can be listed. Those of directories have no such query.
    pub fn are_comparable(&self, a: usize, b: usize) -> bool {
        let [a, b] = [a, b].map(|snapshot| &self.snapshots[snapshot]);
        a.file == b.file && a.tree.is_none() && b.tree.is_none()
    }

    pub fn live_snapshots(&self) -> Vec<usize> {
        (0..self.snapshots.len()).filter(|snapshot| !self.may_be_deleted(*snapshot)).collect()
    }

    /// Records what a snapshot has shown of a cell, which must never change.
    pub fn observe(&mut self, snapshot: usize, cell: u32, seen: Seen) -> Result<(), String> {
        let Snapshot { file, id, take, content, .. } = &mut self.snapshots[snapshot];
        match content.insert(cell, seen) {
            Some(earlier) if earlier != seen => {
                Err(format!("cell {cell} of {id:?} was {earlier:?}, and is now {seen:?}"))
            }
            Some(_) => Ok(()),
            None => {
                // It counts as a read during the command.
                let (op, time) = (AppOp::Read { file: *file, block: cell, count: 1 }, self.takes[*take].clone());
                self.add_record(op, time, AppResult::Blocks(vec![seen]));
                Ok(())
            }
        }
    }

    /// Records a snapshot that has been read entirely as the durable, initial content of a clone.
    pub fn inherit(&mut self, file: u32, base: usize) {
        for (block, seen) in self.snapshots[base].content.clone() {
            if let Seen::Value(value @ 1..) = seen {
                self.latest.insert((file, block), value);
                self.add_record(
                    AppOp::Write { file, block, values: vec![value], buffered: false },
                    1..2,
                    AppResult::Done,
                );
            }
        }
        self.add_record(AppOp::Flush { file }, 3..4, AppResult::Done);
    }

    pub fn note_revocation(&mut self, ino: InodeId) {
        let is_in_file = |record: &Record| record.op.file().is_some_and(|file| self.files[file as usize].ino == ino);
        let records = || self.history.records.iter().enumerate().filter(|(_, record)| is_in_file(record));
        for (index, write) in records().filter(|(_, r)| matches!(r.op, AppOp::Write { buffered: true, .. })) {
            let acknowledged = write.end.as_ref().map_or(u64::MAX, |(end, _)| *end);
            let covers = |r: &Record| {
                r.slot == write.slot && r.start >= acknowledged && matches!(r.end, Some((_, AppResult::Done)))
            };
            if !records().any(|(_, record)| matches!(record.op, AppOp::Flush { .. }) && covers(record)) {
                self.delayed.push(index);
            }
        }
    }

    /// The leader cannot wait for a mount that does not respond, so its buffered writes may take effect after a snapshot.
    pub fn disregard_delayed_writes(&mut self) {
        self.delayed.iter().for_each(|index| self.history.records[*index].end = None);
    }

    /// Adds the operations of another workload on whole blocks. Its own checker knows when its buffered writes take effect.
    pub fn import_records(&mut self, records: &[Record]) {
        fn doubled<T: Copy>(items: &[T]) -> Vec<T> {
            items.iter().flat_map(|item| [*item; 2]).collect()
        }
        for mut record in records.iter().cloned() {
            match &mut record.op {
                AppOp::Write { block, values, .. } | AppOp::CompareWrite { block, values, .. } => {
                    (*block, *values) = (2 * *block, doubled(values))
                }
                AppOp::Read { block, count, .. } | AppOp::Zero { block, count, .. } => {
                    (*block, *count) = (2 * *block, 2 * *count)
                }
                AppOp::Truncate { blocks, .. } => *blocks *= 2,
                AppOp::Flush { .. } => {}
                _ => continue,
            }
            match (&mut record.op, &mut record.end) {
                (AppOp::Write { buffered: true, .. }, end) => *end = None,
                (AppOp::CompareWrite { expected, .. }, _) => *expected = doubled(expected),
                (_, Some((_, AppResult::Blocks(seen)))) => *seen = doubled(seen),
                _ => {}
            }
            self.history.records.push(record);
        }
    }

    /// Adds the transfers of other workloads. The clients' reads must be complete: an attempt that any read has shown counts
    /// as a write that ended in time.
    pub fn import_transfers(&mut self, transfers: &[Transfer]) {
        let (reads, writes): (Vec<_>, Vec<_>) = transfers.iter().partition(|t| t.kind == TransferKind::Read);
        for &Transfer { file, block, value, ref time, .. } in reads {
            let seen = AppResult::Blocks(vec![Seen::Value(value); 2]);
            self.add_record(AppOp::Read { file, block: 2 * block, count: 2 }, time.clone(), seen);
        }
        let mut shown = BTreeSet::new();
        for record in &self.history.records {
            if let (AppOp::Read { file, .. }, Some((_, AppResult::Blocks(seen)))) = (&record.op, &record.end) {
                shown.extend(seen.iter().map(|seen| (*file, *seen)));
            }
        }
        for &Transfer { file, block, value, kind, ref time } in writes {
            let has_had_effect = time.start <= time.end && shown.contains(&(file, Seen::Value(value)));
            if kind == TransferKind::Write || has_had_effect {
                let write = AppOp::Write { file, block: 2 * block, values: vec![value; 2], buffered: false };
                self.add_record(write, time.clone(), AppResult::Done);
            }
        }
    }

    fn add_record(&mut self, op: AppOp, time: Range<u64>, result: AppResult) {
        let end = Some((time.end, result));
        self.history.records.push(Record { slot: NO_SLOT, generation: 0, op, start: time.start, end });
    }
}
