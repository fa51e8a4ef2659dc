//! Writes files into the cluster, from this host or from elsewhere in the cluster.
//!
//! Many files are in flight at once, each as a small state machine driven by replies. A file gets its final name only
//! after it is complete and flushed.

use crate::partial_upload::{self, Record};
use crate::progress::Meter;
use crate::source::{self, Source};
use crate::{damage_checks, path};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{ClientAnswer, ClientError, ClientOp};
use session::link::{Link, OpResult};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use types::{InodeId, Layout};
use wire::LeaseKind;
use wire::details::AclKind;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr, SetTime, XattrMode};

/// Maximum number of files in flight.
const MAX_FILES_IN_FLIGHT: usize = 48;
/// Size of one write, in bytes.
const WRITE_SIZE: u64 = 1 << 20;
/// Maximum number of writes in flight per file and in total. The total matches what a chunk server accepts from one
/// client.
const MAX_WRITES_PER_FILE: usize = 8;
const MAX_WRITES_TOTAL: usize = 32;
/// Complete files are flushed and named in batches of this many files or bytes.
const BATCH_FILES: usize = 64;
const BATCH_BYTES: u64 = 8 << 20;
/// Maximum number of complete files waiting for their names. No new file starts beyond this limit.
const MAX_UNNAMED_FILES: usize = 512;
/// How far a resumable transfer may run ahead of its progress record, which bounds the data that a resume must send
/// again.
const MAX_UNRECORDED_BYTES: u64 = 16 << 20;
/// Time limit for each step of saving progress after an interrupt.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The permission bits of a file's owner.
pub(crate) const OWNER_PERMISSIONS: u16 = 0o700;

/// A file to create.
pub struct NewFile {
    /// The path to show in error messages.
    pub display_path: String,
    /// The directory that will contain `name`.
    pub parent: InodeId,
    pub name: Vec<u8>,
    pub new: NewInode,
    /// Access time to set, if any.
    pub atime: Option<i64>,
    /// An empty access control list removes the one that the file inherits.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The content comes from a damaged file, and gets the same mark.
    pub is_damaged: bool,
    /// Layout to use instead of the inherited one.
    pub layout: Option<Layout>,
    pub content: Content,
}
/// The type and content of a new file.
pub enum Content {
    /// A file whose data is stored inline in the inode.
    Inline(Vec<u8>),
    Symlink(Vec<u8>),
    /// A device, FIFO or socket.
    Special(FileKind, u64),
    /// A file with `size` bytes.
    Data {
        source: Source,
        size: u64,
        record: Option<Record>,
    },
}
/// A partial upload to resume: its temporary name, already claimed by this process, its inode, and its progress record.
pub struct Leftover {
    pub name: Vec<u8>,
    pub ino: InodeId,
    pub record: Record,
}

/// The purpose of a request in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    Step,
    Holes,
    Read(u64),
    Write(u64),
    ProgressFlush(u64),
    ProgressRecord(u64),
    Attribute,
    DamageMark,
}
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Creating,
    Transferring,
    Attributes,
    Finishing,
    Flushing,
    /// Waiting for the next batch flush.
    Ready,
    Linking,
    LinkingTemporary,
    Renaming,
    RemovingRecord,
}

struct Job {
    file: NewFile,
    ino: InodeId,
    step: Step,
    /// The temporary name that the file has until it is complete.
    temp_name: Option<Vec<u8>>,
    /// The (offset, end) ranges still to be read, or `None` until they are known.
    extents: Option<VecDeque<(u64, u64)>>,
    /// Offsets of the writes in flight.
    pieces: BTreeSet<u64>,
    /// Progress offsets: a flush has been requested up to `flushing`, has completed up to `flushed`, and is stored in
    /// the progress record up to `recorded`. `recording` is set while an update of the record is in flight.
    flushing: u64,
    flushed: u64,
    recorded: u64,
    recording: bool,
    attributes: usize,
    /// Only the owner has access until the access control list is set. Without the list, the mode would admit others.
    is_private: bool,
}
impl Job {
    fn is_data(&self) -> bool {
        matches!(self.file.content, Content::Data { .. })
    }
    fn record(&self) -> Option<&Record> {
        match &self.file.content {
            Content::Data { record, .. } => record.as_ref(),
            _ => None,
        }
    }
    fn size(&self) -> u64 {
        match &self.file.content {
            Content::Data { size, .. } => *size,
            Content::Inline(b) => b.len() as u64,
            _ => 0,
        }
    }
    /// Returns the offset below which all writes have been acknowledged.
    fn acknowledged_offset(&self) -> u64 {
        let waits = self.extents.as_ref().map_or(Some(0), |e| e.front().map(|x| x.0));
        self.pieces.first().copied().into_iter().chain(waits).min().unwrap_or(self.size())
    }
}

/// Drives all files that are being written into the cluster.
pub struct Uploader<'a> {
    pub link: &'a mut Link,
    pub meter: Meter<'a>,
    jobs: BTreeMap<u64, Job>,
    tickets: BTreeMap<u64, (u64, Request)>,
    next: u64,
    pieces: usize,
    /// Files waiting for the total number of writes in flight to drop.
    starved: BTreeSet<u64>,
    /// Complete files waiting for the next flush. `batches` holds those whose flush is in flight, by ticket.
    ready: Vec<u64>,
    ready_bytes: u64,
    batches: BTreeMap<u64, Vec<u64>>,
    waiting: usize,
    /// Totals of files completed and bytes transferred.
    pub files: u64,
    pub bytes: u64,
}

impl<'a> Uploader<'a> {
    pub fn new(link: &'a mut Link, meter: Meter<'a>) -> Uploader<'a> {
        Uploader {
            link,
            meter,
            jobs: BTreeMap::new(),
            tickets: BTreeMap::new(),
            next: 1,
            pieces: 0,
            starved: BTreeSet::new(),
            ready: vec![],
            ready_bytes: 0,
            batches: BTreeMap::new(),
            waiting: 0,
            files: 0,
            bytes: 0,
        }
    }

    /// Starts a file, first waiting until the concurrency limits allow it.
    pub fn begin(&mut self, mut w: NewFile) -> Result<()> {
        self.wait_for_capacity()?;
        if let Content::Inline(data) = &mut w.content
            && !data.is_empty()
            && self.link.is_inline_budget_used_up()
        {
            let size = data.len() as u64;
            w.content = Content::Data { source: Source::Memory(std::mem::take(data).into()), size, record: None };
        }
        let mut job = Self::new_job(w);
        if job.record().is_some() {
            job.temp_name = Some(self.new_temp_name(&job)?);
        }
        let (id, op) = (self.next_id(), create_op(&job));
        let want = if job.is_data() { LeaseKind::Write } else { LeaseKind::None };
        self.submit(id, Request::Step, ClientOp::Meta { op, want });
        self.jobs.insert(id, job);
        Ok(())
    }
    /// Resumes a file that another process started.
    pub fn resume(&mut self, w: NewFile, left: Leftover) -> Result<()> {
        self.wait_for_capacity()?;
        let mut job = Self::new_job(w);
        (job.ino, job.temp_name, job.recorded) = (left.ino, Some(left.name), left.record.upto);
        (job.flushing, job.flushed) = (job.recorded, job.recorded);
        if let Content::Data { record, .. } = &mut job.file.content {
            *record = Some(left.record);
        }
        let id = self.next_id();
        self.meter.advance(job.recorded);
        if self.start_transfer(id, &mut job)? {
            self.jobs.insert(id, job);
        }
        Ok(())
    }
    fn new_job(w: NewFile) -> Job {
        Job {
            is_private: w.xattrs.iter().any(|(name, _)| name == AclKind::Access.xattr()),
            file: w,
            ino: InodeId::NONE,
            step: Step::Creating,
            temp_name: None,
            extents: None,
            pieces: BTreeSet::new(),
            flushing: 0,
            flushed: 0,
            recorded: 0,
            recording: false,
            attributes: 0,
        }
    }
    fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
    fn submit(&mut self, id: u64, what: Request, op: ClientOp) {
        let t = self.link.submit(op);
        self.tickets.insert(t, (id, what));
    }
    fn submit_meta(&mut self, id: u64, what: Request, op: MetaOp) {
        self.submit(id, what, ClientOp::Meta { op, want: LeaseKind::None });
    }
    fn new_temp_name(&self, job: &Job) -> Result<Vec<u8>> {
        Ok(partial_upload::temporary(
            &job.file.name,
            host::random::nonzero_u64().context("failed to get random bytes")?,
        ))
    }
    fn wait_for_capacity(&mut self) -> Result<()> {
        if self.waiting >= MAX_UNNAMED_FILES {
            self.flush_ready();
        }
        while self.incomplete_files() > MAX_FILES_IN_FLIGHT || self.waiting >= MAX_UNNAMED_FILES {
            self.poll()?;
        }
        Ok(())
    }
    /// Returns the number of files that are not complete yet.
    fn incomplete_files(&self) -> usize {
        self.jobs.len() - self.waiting
    }

    /// Runs one event loop iteration and handles the replies.
    fn poll(&mut self) -> Result<()> {
        if self.link.should_stop() {
            return self.save_progress();
        }
        self.link.poll(Duration::from_millis(100))?;
        for (t, a) in self.link.take_completed() {
            if let Some(batch) = self.batches.remove(&t) {
                a.context("flush failed")?;
                self.link_batch(batch);
                continue;
            }
            let Some((id, what)) = self.tickets.remove(&t) else { continue };
            let Some(mut job) = self.jobs.remove(&id) else { continue };
            let show = format!("`{}`", job.file.display_path);
            if self.handle_reply(id, &mut job, what, a).context(show)? {
                self.jobs.insert(id, job);
            }
        }
        if self.ready.len() >= BATCH_FILES || self.ready_bytes >= BATCH_BYTES {
            self.flush_ready();
        }
        self.resume_starved()
    }
    /// Resumes files that were waiting for write capacity.
    fn resume_starved(&mut self) -> Result<()> {
        while self.pieces < MAX_WRITES_TOTAL {
            let Some(id) = self.starved.pop_first() else { break };
            let Some(mut job) = self.jobs.remove(&id) else { continue };
            let show = format!("`{}`", job.file.display_path);
            if self.advance(id, &mut job).context(show)? {
                self.jobs.insert(id, job);
            }
        }
        Ok(())
    }
    /// Starts a flush for the complete files.
    fn flush_ready(&mut self) {
        self.ready_bytes = 0;
        let batch = std::mem::take(&mut self.ready);
        if !batch.is_empty() {
            let t = self.link.submit(ClientOp::Flush { ino: None });
            self.batches.insert(t, batch);
        }
    }
    /// Links a batch of flushed files to their final names.
    fn link_batch(&mut self, batch: Vec<u64>) {
        self.waiting -= batch.len();
        for id in batch {
            let Some(job) = self.jobs.get_mut(&id) else { continue };
            job.step = Step::Linking;
            let op = MetaOp::Link { ino: job.ino, parent: job.file.parent, name: job.file.name.clone() };
            self.submit_meta(id, Request::Step, op);
        }
    }
    /// Waits until every file is complete, flushed and named.
    pub fn flush(&mut self) -> Result<()> {
        while self.incomplete_files() > 0 {
            self.poll()?;
        }
        self.flush_ready();
        while !self.jobs.is_empty() {
            self.poll()?;
        }
        self.link.poll_until(0)?;
        self.link.take_completed();
        Ok(())
    }
    /// Flushes and records the progress after an interrupt, so that a resume need not send that data again. Always
    /// returns an error.
    fn save_progress(&mut self) -> Result<()> {
        let far = |j: &Job| j.record().map(|r| (j.ino, Record { upto: j.acknowledged_offset(), ..r.clone() }));
        let moving = |j: &&Job| j.step == Step::Transferring && j.acknowledged_offset() > j.recorded;
        let records: Vec<_> = self.jobs.values().filter(moving).filter_map(far).collect();
        self.link.run_with_timeout(SAVE_TIMEOUT, ClientOp::Flush { ino: None })??;
        for (ino, record) in records {
            let op = path::set_record_op(ino, &record);
            self.link.run_with_timeout(SAVE_TIMEOUT, ClientOp::Meta { op, want: LeaseKind::None })??;
        }
        bail!("interrupted")
    }
    fn close(&mut self, ino: InodeId) {
        self.link.submit(ClientOp::Close { ino });
    }

    /// Handles one reply for a file. Returns false once the file is done.
    fn handle_reply(&mut self, id: u64, job: &mut Job, what: Request, a: OpResult) -> Result<bool> {
        match what {
            Request::Step => return self.complete_step(id, job, a),
            Request::Holes => {
                let ClientAnswer::Extents(runs) = a? else {
                    bail!("unexpected reply from the cluster: expected extents")
                };
                let data = runs.iter().filter(|e| e.data).map(|e| (e.offset, e.offset + e.length));
                job.extents = Some(data.collect());
            }
            Request::Read(at) => {
                let ClientAnswer::Data(data) = a? else {
                    bail!("unexpected reply from the cluster: expected file data")
                };
                self.write(id, job, at, data);
            }
            Request::Write(at) => {
                a?;
                job.pieces.remove(&at);
                self.pieces -= 1;
            }
            Request::ProgressFlush(at) => {
                a?;
                job.flushed = job.flushed.max(at);
            }
            Request::ProgressRecord(at) => {
                a?;
                (job.recorded, job.recording) = (at, false);
            }
            Request::Attribute => {
                a?;
                job.attributes -= 1;
            }
            Request::DamageMark => {
                damage_checks::check_marked(a)?;
                job.attributes -= 1;
            }
        }
        self.advance(id, job)
    }
    fn write(&mut self, id: u64, job: &mut Job, at: u64, data: Bytes) {
        self.meter.advance(data.len() as u64);
        self.bytes += data.len() as u64;
        self.submit(id, Request::Write(at), ClientOp::Write { ino: job.ino, offset: at, data, buffered: false });
    }

    fn start_transfer(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        job.step = Step::Transferring;
        let (marked, ino) = (job.recorded, job.ino);
        let Content::Data { source, size, record } = &job.file.content else {
            bail!("internal error: the file has no data to transfer")
        };
        match source {
            Source::Local(f) => {
                job.extents = Some(source::extents(f, marked, *size).context("failed to find holes in the file")?);
                if let (Some(r), 0) = (record, marked) {
                    let op = path::set_record_op(ino, r);
                    job.recording = true;
                    self.submit_meta(id, Request::ProgressRecord(0), op);
                }
            }
            Source::Memory(_) => job.extents = Some([(0, *size)].into()),
            Source::Cluster(from) => {
                let op = ClientOp::Extents { ino: *from, offset: 0, length: *size };
                self.submit(id, Request::Holes, op);
            }
        }
        self.advance(id, job)
    }
    /// Advances a file as far as possible. Returns false once it is done.
    fn advance(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        match job.step {
            Step::Transferring => {
                self.submit_writes(id, job)?;
                self.record_progress(id, job);
                let moved = job.pieces.is_empty() && job.extents.as_ref().is_some_and(|e| e.is_empty());
                if moved && !job.recording && job.flushed == job.flushing {
                    return self.finish_transfer(id, job);
                }
            }
            Step::Attributes if job.attributes == 0 => return self.finish(id, job),
            _ => {}
        }
        Ok(true)
    }
    fn submit_writes(&mut self, id: u64, job: &mut Job) -> Result<()> {
        while job.pieces.len() < MAX_WRITES_PER_FILE {
            let Some(&(at, end)) = job.extents.as_ref().and_then(|e| e.front()) else { break };
            if job.record().is_some() && at >= job.recorded + MAX_UNRECORDED_BYTES {
                break; // Continues once the progress record has been updated.
            }
            if self.pieces >= MAX_WRITES_TOTAL {
                self.starved.insert(id);
                break;
            }
            let n = (end - at).min(WRITE_SIZE - at % WRITE_SIZE);
            if let Some(e) = &mut job.extents {
                e.pop_front();
                if at + n < end {
                    e.push_front((at + n, end));
                }
            }
            job.pieces.insert(at);
            self.pieces += 1;
            let Content::Data { source, .. } = &job.file.content else { break };
            match source {
                Source::Local(f) => {
                    let data = source::read_piece(f, at, n as usize)?;
                    self.write(id, job, at, data);
                }
                Source::Memory(data) => self.write(id, job, at, data.slice(at as usize..(at + n) as usize)),
                Source::Cluster(from) => {
                    let op = ClientOp::Read { ino: *from, offset: at, length: n as u32 };
                    self.submit(id, Request::Read(at), op);
                }
            }
        }
        Ok(())
    }
    /// Flushes the data written so far and updates the progress record, concurrently with further writes.
    fn record_progress(&mut self, id: u64, job: &mut Job) {
        let Some(record) = job.record().cloned() else { return };
        let low = job.acknowledged_offset();
        if low >= job.flushing + partial_upload::RECORD_INTERVAL_BYTES && low < job.size() {
            job.flushing = low;
            self.submit(id, Request::ProgressFlush(low), ClientOp::Flush { ino: Some(job.ino) });
        }
        if job.flushed > job.recorded && !job.recording && low < job.size() {
            job.recording = true;
            let op = path::set_record_op(job.ino, &Record { upto: job.flushed, ..record });
            self.submit_meta(id, Request::ProgressRecord(job.flushed), op);
        }
    }
    fn finish_transfer(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        if job.recorded > 0
            && let Content::Data { source: Source::Local(f), record: Some(r), .. } = &job.file.content
        {
            let now = partial_upload::Identity {
                source: r.of.source.clone(),
                ..partial_upload::Identity::of("".as_ref(), &f.metadata()?)
            };
            if now != r.of {
                bail!(
                    "the file changed during the upload; run the same command again to restart it from the \
                     beginning"
                );
            }
        }
        if let Content::Data { source: Source::Cluster(from), .. } = &job.file.content {
            let from = *from;
            self.close(from);
        }
        self.set_attributes(id, job)
    }
    fn set_attributes(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        job.step = Step::Attributes;
        for (name, value) in std::mem::take(&mut job.file.xattrs) {
            job.attributes += 1;
            let op = MetaOp::Setxattr { ino: job.ino, name, value, mode: XattrMode::Either };
            self.submit_meta(id, Request::Attribute, op);
        }
        if job.file.is_damaged {
            job.attributes += 1;
            self.submit_meta(id, Request::DamageMark, damage_checks::mark_op(job.ino));
        }
        self.advance(id, job)
    }
    fn finish(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        let atime = job.file.atime.map(SetTime::At);
        if !job.is_data() && atime.is_none() && !job.is_private {
            return self.rename_to_final(id, job);
        }
        job.step = Step::Finishing;
        let size = job.is_data().then(|| job.size());
        let mtime = job.file.new.mtime.map(SetTime::At);
        let mode = job.is_private.then_some(job.file.new.mode);
        let set = SetAttr { mode, mtime, atime, size, ..SetAttr::default() };
        self.submit_meta(id, Request::Step, MetaOp::Setattr { ino: job.ino, set });
        Ok(true)
    }

    /// Handles the reply that completes the file's current step.
    fn complete_step(&mut self, id: u64, job: &mut Job, a: OpResult) -> Result<bool> {
        match (job.step, a) {
            (Step::Creating, Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) => {
                job.ino = attr.ino;
                if job.is_data() {
                    return self.start_transfer(id, job);
                }
                self.meter.advance(job.size());
                self.bytes += job.size();
                self.set_attributes(id, job)
            }
            (Step::Creating, Ok(o)) => bail!("unexpected reply from the cluster to a create request: {o:?}"),
            (Step::Creating, Err(ClientError::Meta(MetaError::Exists))) if job.temp_name.is_none() => {
                // Keep the old file until the new one is complete, then replace it atomically.
                job.temp_name = Some(self.new_temp_name(job)?);
                let op = create_op(job);
                self.submit_meta(id, Request::Step, op);
                Ok(true)
            }
            (Step::Linking, Err(ClientError::Meta(MetaError::Exists))) => {
                let name = self.new_temp_name(job)?;
                let op = MetaOp::Link { ino: job.ino, parent: job.file.parent, name: name.clone() };
                (job.temp_name, job.step) = (Some(name), Step::LinkingTemporary);
                self.submit_meta(id, Request::Step, op);
                Ok(true)
            }
            (_, Err(e)) => Err(e.into()),
            (Step::Finishing, Ok(_)) => self.flush_file(id, job),
            (Step::Flushing | Step::LinkingTemporary, Ok(_)) => self.rename_to_final(id, job),
            (Step::Linking | Step::RemovingRecord, Ok(_)) => self.complete(job),
            (Step::Renaming, Ok(_)) if job.record().is_some() => {
                // Remove the record only after the rename, so that the upload stays resumable if the rename fails.
                job.step = Step::RemovingRecord;
                let op = MetaOp::Removexattr { ino: job.ino, name: partial_upload::ATTRIBUTE.to_vec() };
                self.submit_meta(id, Request::Step, op);
                Ok(true)
            }
            (Step::Renaming, Ok(_)) => self.complete(job),
            (Step::Transferring | Step::Attributes | Step::Ready, Ok(_)) => {
                bail!("internal error: received a reply with no request in flight")
            }
        }
    }
    fn flush_file(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        if !job.is_data() {
            return self.rename_to_final(id, job);
        }
        if job.temp_name.is_some() {
            job.step = Step::Flushing;
            self.submit(id, Request::Step, ClientOp::Flush { ino: Some(job.ino) });
            return Ok(true);
        }
        job.step = Step::Ready;
        self.ready.push(id);
        self.waiting += 1;
        self.ready_bytes += job.size();
        // Close the source now. Keeping a whole batch open would use too many file descriptors.
        if let Content::Data { source, .. } = &mut job.file.content {
            *source = Source::Cluster(InodeId::NONE);
        }
        Ok(true)
    }
    /// Renames the file to its final name if it has a temporary one.
    fn rename_to_final(&mut self, id: u64, job: &mut Job) -> Result<bool> {
        let Some(name) = job.temp_name.clone() else { return self.complete(job) };
        job.step = Step::Renaming;
        let (parent, to_name) = (job.file.parent, job.file.name.clone());
        let op = MetaOp::Rename { parent, name, to_parent: parent, to_name, mode: RenameMode::Replace, keep: false };
        self.submit_meta(id, Request::Step, op);
        Ok(true)
    }
    fn complete(&mut self, job: &Job) -> Result<bool> {
        if job.is_data() {
            self.close(job.ino);
        }
        self.files += 1;
        Ok(false)
    }
}

/// Returns the operation that creates the inode. A file with data stays unnamed until it is complete, unless it is
/// resumable and a later run must be able to find it.
fn create_op(job: &Job) -> MetaOp {
    let w = &job.file;
    let (parent, layout) = (w.parent, w.layout);
    let mode = if job.is_private { w.new.mode & OWNER_PERMISSIONS } else { w.new.mode };
    let new = NewInode { mode, ..w.new.clone() };
    let name = job.temp_name.as_ref().unwrap_or(&w.name).clone();
    match &w.content {
        Content::Inline(b) => MetaOp::Create { parent, name, new, body: Some(b.clone()), layout, exclusive: true },
        Content::Symlink(target) => MetaOp::Symlink { parent, name, new, target: target.clone() },
        Content::Special(kind, rdev) => MetaOp::Mknod { parent, name, new, kind: *kind, rdev: *rdev },
        Content::Data { record: Some(_), .. } => {
            MetaOp::Create { parent, name, new, body: None, layout, exclusive: true }
        }
        Content::Data { .. } => MetaOp::Tmpfile { parent, new, layout },
    }
}
