//! Writes snapshot files one at a time and tracks those that are durable.

use crate::block::{Identity, snapshot_name};
use crate::log::{OpKind, Ticket};
use crate::record::Base;
use crate::snapshot::Snapshot;
use host::disk::{DiskOp, FileId};
use std::collections::VecDeque;

/// A durable snapshot as (index, term, file, file size).
pub(crate) type SnapshotFile = (u64, u64, FileId, u64);

/// The task of writing one snapshot file.
struct Job {
    id: u64,
    snapshot: Snapshot,
    /// For a local snapshot, its ticket and the base it establishes. `None` for a snapshot from a peer.
    local: Option<(Ticket, Base)>,
    file: Option<FileId>,
    piece: usize,
    state: JobState,
}
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobState {
    /// The next operation can start.
    Ready,
    /// An operation is in flight.
    Busy,
    /// The disk had no space for the file.
    Full,
}

/// All pending and durable snapshots. Only the first job can have an operation in flight.
pub(crate) struct Snapshots {
    jobs: VecDeque<Job>,
    next_job: u64,
    /// In ascending order of index.
    durable: Vec<SnapshotFile>,
    /// The jobs of peer snapshots whose files are durable.
    written: Vec<u64>,
    /// The highest index of any queued or written peer snapshot.
    restart_index: u64,
}

impl Snapshots {
    pub fn new(current: SnapshotFile) -> Snapshots {
        Snapshots { jobs: VecDeque::new(), next_job: 0, durable: vec![current], written: Vec::new(), restart_index: 0 }
    }
    /// Queues a snapshot from a peer. Returns the job id to pass to [`Self::is_written`].
    pub fn queue_from_peer(&mut self, snapshot: Snapshot) -> u64 {
        self.restart_index = self.restart_index.max(snapshot.index);
        self.push_job(snapshot, None)
    }
    /// Queues a local snapshot.
    pub fn queue_local(&mut self, snapshot: Snapshot, ticket: Ticket, base: Base) {
        self.push_job(snapshot, Some((ticket, base)));
    }
    fn push_job(&mut self, snapshot: Snapshot, local: Option<(Ticket, Base)>) -> u64 {
        self.next_job += 1;
        let id = self.next_job;
        self.jobs.push_back(Job { id, snapshot, local, file: None, piece: 0, state: JobState::Ready });
        id
    }
    /// Returns the highest index of any snapshot, durable or not.
    pub fn newest(&self) -> u64 {
        let all = self.jobs.iter().map(|j| j.snapshot.index).chain(self.durable.iter().map(|s| s.0));
        all.max().unwrap_or(0).max(self.restart_index)
    }
    /// Returns true if no snapshot is waiting to be written.
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }
    pub fn is_written(&self, job: u64) -> bool {
        self.written.contains(&job)
    }
    /// Removes a finished job once a batch has restarted the log from its snapshot.
    pub fn mark_installed(&mut self, job: Option<u64>) {
        self.written.retain(|w| Some(*w) != job);
    }
    /// Returns the durable snapshots.
    pub fn files(&self) -> impl Iterator<Item = SnapshotFile> + '_ {
        self.durable.iter().copied()
    }

    /// Returns the next disk operation. The flush comes last, after all pieces have been written.
    pub fn next(&mut self, id: Identity) -> Option<(OpKind, DiskOp)> {
        let job = self.jobs.front_mut().filter(|j| j.state == JobState::Ready)?;
        job.state = JobState::Busy;
        let Some(file) = job.file else {
            let (name, size) = (job.snapshot.name(), job.snapshot.file_bytes());
            return Some((OpKind::SnapCreate, DiskOp::Create { name, size }));
        };
        let Some((offset, bytes)) = job.snapshot.piece(id, job.piece) else {
            return Some((OpKind::SnapFlush, DiskOp::Flush { file }));
        };
        job.piece += 1;
        Some((OpKind::SnapPiece, DiskOp::Write { file, offset, data: vec![bytes] }))
    }
    /// Advances the first job after its file was created or a piece was written.
    pub fn advance(&mut self, created: Option<FileId>) {
        if let Some(job) = self.jobs.front_mut() {
            (job.file, job.state) = (created.or(job.file), JobState::Ready);
        }
    }
    /// Completes the first job, whose file is durable. For a local snapshot, returns the ticket and the base that the
    /// log must now record.
    pub fn finish_job(&mut self) -> Option<(Ticket, Base)> {
        let job = self.jobs.pop_front()?;
        let s = &job.snapshot;
        self.durable.extend(job.file.map(|f| (s.index, s.term, f, s.file_bytes())));
        if job.local.is_none() {
            self.written.push(job.id);
        }
        job.local
    }
    /// Handles a full disk. A local snapshot is abandoned and its ticket is returned. A peer's snapshot is required, so
    /// it waits for [`Self::retry`].
    pub fn handle_disk_full(&mut self) -> Option<Ticket> {
        let job = self.jobs.front_mut()?;
        job.state = JobState::Full;
        let (ticket, _) = job.local?;
        self.jobs.pop_front();
        Some(ticket)
    }
    pub fn retry(&mut self) {
        if let Some(job) = self.jobs.front_mut().filter(|j| j.state == JobState::Full) {
            job.state = JobState::Ready;
        }
    }
    /// Removes the oldest snapshot from the list if it is older than `index`, and returns its file name.
    pub fn drop_older(&mut self, index: u64) -> Option<String> {
        self.durable.first().filter(|s| s.0 < index)?;
        let (index, term, ..) = self.durable.remove(0);
        Some(snapshot_name(index, term))
    }
}
