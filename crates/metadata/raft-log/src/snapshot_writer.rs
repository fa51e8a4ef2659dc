//! Writes one snapshot file at a time from pieces, and tracks the files that are durable.

use crate::block::{BLOCK, Identity};
use crate::log::{OpKind, Ticket};
use crate::record::Base;
use crate::snapshot::{SNAPSHOT_DATA_OFFSET, SnapshotInfo, pad};
use host::disk::{DiskOp, FileId};

/// A durable snapshot.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub info: SnapshotInfo,
    pub file: FileId,
}

/// The next operation of a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Create,
    Data,
    Flush,
    /// The flush has been submitted.
    Done,
}

/// The task of writing one snapshot file.
struct Job {
    ticket: Ticket,
    /// Its checksum covers the data accepted so far.
    info: SnapshotInfo,
    /// The base that a local snapshot establishes. `None` for a snapshot from a peer.
    base: Option<Base>,
    file: Option<FileId>,
    stage: Stage,
    /// Data that has been accepted but not submitted. It starts at offset `submitted`.
    pending: Vec<u8>,
    submitted: u64,
}

/// A job whose file has become durable.
pub(crate) enum Finished {
    /// The log must now record this base.
    Local(Ticket, Base),
    /// The file waits for [`Snapshots::install`].
    FromPeer(Ticket),
}

/// The snapshot that is being written, and all durable ones.
pub(crate) struct Snapshots {
    job: Option<Job>,
    /// True while an operation is in flight. It may belong to a job that has been discarded since.
    busy: bool,
    /// The file name of a job that was discarded with an operation in flight.
    discarded: Option<String>,
    /// A durable snapshot from a peer that the log does not refer to yet.
    staged: Option<SnapshotFile>,
    /// In ascending order of index. The log refers to one of them, and is about to refer to the later ones.
    durable: Vec<SnapshotFile>,
}

impl Snapshots {
    pub fn new(current: SnapshotFile) -> Snapshots {
        Snapshots { job: None, busy: false, discarded: None, staged: None, durable: vec![current] }
    }
    /// Returns true if a snapshot is being written or waits to be installed.
    pub fn is_occupied(&self) -> bool {
        self.job.is_some() || self.staged.is_some()
    }
    /// Starts a job. The caller has checked [`Self::is_occupied`].
    pub fn begin(&mut self, ticket: Ticket, info: SnapshotInfo, base: Option<Base>) {
        let (info, pending) = (SnapshotInfo { crc: 0, ..info }, Vec::new());
        self.job = Some(Job { ticket, info, base, file: None, stage: Stage::Create, pending, submitted: 0 });
    }
    /// Appends data to the job, if there is one.
    pub fn write(&mut self, data: &[u8]) {
        let Some(job) = &mut self.job else { return };
        assert!(job.submitted + (job.pending.len() + data.len()) as u64 <= job.info.len, "the snapshot is too long");
        job.info.crc = checksum::crc32c_append(job.info.crc, data);
        job.pending.extend_from_slice(data);
    }
    /// Returns the number of accepted bytes that have not been submitted, or `None` without a job.
    pub fn backlog(&self) -> Option<usize> {
        self.job.as_ref().map(|job| job.pending.len())
    }
    /// Returns the highest index of any snapshot that the log refers to or is about to.
    pub fn newest(&self) -> u64 {
        self.durable.last().map_or(0, |s| s.info.index)
    }
    /// Returns the durable snapshots.
    pub fn files(&self) -> impl Iterator<Item = &SnapshotFile> {
        self.durable.iter()
    }

    /// Returns the next disk operation. The header follows the data, because it holds the checksum. A file is created
    /// only if `may_create` is set.
    pub fn next(&mut self, id: Identity, may_create: bool) -> Option<(OpKind, DiskOp)> {
        let job = self.job.as_mut().filter(|_| !self.busy)?;
        let op = match (job.stage, job.file) {
            (Stage::Create, _) if may_create => {
                (OpKind::SnapCreate, DiskOp::Create { name: job.info.file_name(), size: job.info.file_bytes() })
            }
            (Stage::Data, Some(file)) if job.submitted == job.info.len => {
                job.stage = Stage::Flush;
                (OpKind::SnapPiece, DiskOp::Write { file, offset: 0, data: vec![pad(&job.info.encode_header(id))] })
            }
            (Stage::Data, Some(file)) => {
                let is_last = job.submitted + job.pending.len() as u64 == job.info.len;
                let len = if is_last { job.pending.len() } else { job.pending.len() / BLOCK * BLOCK };
                if len == 0 {
                    return None;
                }
                let (offset, data) = (SNAPSHOT_DATA_OFFSET + job.submitted, vec![pad(&job.pending[..len])]);
                job.pending.drain(..len);
                job.submitted += len as u64;
                (OpKind::SnapPiece, DiskOp::Write { file, offset, data })
            }
            (Stage::Flush, Some(file)) => {
                job.stage = Stage::Done;
                (OpKind::SnapFlush, DiskOp::Flush { file })
            }
            _ => return None,
        };
        self.busy = true;
        Some(op)
    }
    /// Ends the operation in flight. If its job was discarded meanwhile, returns the file to remove, and the result of
    /// the operation must be ignored.
    pub fn end_operation(&mut self) -> Option<String> {
        self.busy = false;
        self.discarded.take()
    }
    /// Records that the job's file was created.
    pub fn created(&mut self, file: FileId) {
        if let Some(job) = &mut self.job {
            (job.file, job.stage) = (Some(file), Stage::Data);
        }
    }
    /// Completes the job, whose file is durable.
    pub fn finish(&mut self) -> Option<Finished> {
        let Job { ticket, info, base, file, .. } = self.job.take()?;
        let written = SnapshotFile { info, file: file? };
        Some(match base {
            Some(base) => {
                self.durable.push(written);
                Finished::Local(ticket, base)
            }
            None => {
                self.staged = Some(written);
                Finished::FromPeer(ticket)
            }
        })
    }
    /// Handles a full disk. A local snapshot is abandoned and its ticket is returned. A peer's snapshot is required, so
    /// its creation is tried again.
    pub fn handle_disk_full(&mut self) -> Option<Ticket> {
        self.job.take_if(|job| job.base.is_some()).map(|job| job.ticket)
    }
    /// Drops the job or the staged snapshot. Returns the file to remove, unless that has to wait for an operation.
    pub fn discard(&mut self) -> Option<String> {
        let Some(job) = self.job.take() else { return self.staged.take().map(|s| s.info.file_name()) };
        if self.busy && self.discarded.is_none() {
            self.discarded = Some(job.info.file_name());
            return None;
        }
        job.file.map(|_| job.info.file_name())
    }
    /// Makes the staged snapshot one that the log is about to refer to, and returns its index and term.
    pub fn install(&mut self) -> Option<(u64, u64)> {
        let staged = self.staged.take()?;
        let position = (staged.info.index, staged.info.term);
        self.durable.push(staged);
        Some(position)
    }
    /// Removes the oldest snapshot from the list if it is older than `index`, and returns its file name.
    pub fn drop_older(&mut self, index: u64) -> Option<String> {
        self.durable.first().filter(|s| s.info.index < index)?;
        Some(self.durable.remove(0).info.file_name())
    }
}
