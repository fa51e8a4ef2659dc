//! A test harness that runs the file system without a kernel or a cluster, and records its replies and operations.

use bytes::Bytes;
use client::{ClientAnswer, ClientError, ClientOp, FileView};
use fuse::notify::Notice;
use fuse::reply::Reply;
use fuse::request::{Op, Request};
use mount::{After, FileSystem, Settings, Shell};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{InodeId, Layout, Nanos, SessionId};
use wire::details::Details;
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome};

/// A [`Shell`] that records the file system's output in order.
#[derive(Default)]
pub struct Recorder {
    /// Encoded replies, with the unique id of their request.
    pub replies: Vec<(u64, Vec<u8>)>,
    /// Submitted operations that have not completed.
    pub submitted: Vec<(u64, ClientOp)>,
    pub notices: Vec<(Notice, After)>,
    /// How long attributes may be cached.
    pub attr_ttl: Duration,
    pub cache_generation: u64,
    pub views: BTreeMap<InodeId, FileView>,
    /// The cluster is unreachable.
    pub unreachable: bool,
    /// The file system has asked to re-establish contact.
    pub contact_requested: bool,
    /// The kernel lacks FUSE_EXPIRE_ONLY and FUSE_HANDLE_KILLPRIV_V2.
    pub old_kernel: bool,
    pub details: Details,
}
impl Shell for Recorder {
    fn reply(&mut self, unique: u64, reply: Reply<'_>) {
        self.replies.push((unique, reply.message(unique)));
    }
    fn submit(&mut self, ticket: u64, op: ClientOp) {
        self.submitted.push((ticket, op));
    }
    fn view(&self, ino: InodeId) -> Option<FileView> {
        self.views.get(&ino).copied()
    }
    fn attr_ttl(&self, _: InodeId, _: Nanos) -> Duration {
        self.attr_ttl
    }
    fn wall_time(&self) -> i64 {
        1_000_000_000_000
    }
    fn session(&self) -> SessionId {
        SessionId(3)
    }
    fn in_contact(&self) -> bool {
        !self.unreachable
    }
    fn seek_contact(&mut self) {
        self.contact_requested = true;
    }
    fn can_expire_entries(&self) -> bool {
        !self.old_kernel
    }
    fn reports_privileges(&self) -> bool {
        !self.old_kernel
    }
    fn details(&self, _: InodeId) -> Details {
        self.details
    }
    fn cache_generation(&self) -> u64 {
        self.cache_generation
    }
    fn notify(&mut self, notice: Notice, after: After) {
        self.notices.push((notice, after));
    }
}

/// A file system and its recorder.
pub struct Harness {
    pub fs: FileSystem,
    pub record: Recorder,
    pub now: Nanos,
    next: u64,
}

impl Harness {
    pub fn new(settings: Settings) -> Harness {
        Harness { fs: FileSystem::new(settings), record: Recorder::default(), now: Nanos::from_secs(1), next: 0 }
    }
    /// Sends a kernel request and returns its unique id.
    pub fn request(&mut self, nodeid: u64, op: Op<'_>) -> u64 {
        self.request_as(0, nodeid, op, &[])
    }
    pub fn request_as(&mut self, uid: u32, nodeid: u64, op: Op<'_>, data: &'static [u8]) -> u64 {
        self.next += 1;
        let r = Request { unique: self.next, nodeid, uid, gid: uid, pid: 1, supp_group: None, op };
        self.fs.request(self.now, &r, Bytes::from_static(data), &mut self.record);
        self.next
    }
    /// Returns the oldest pending operation.
    pub fn op(&mut self) -> ClientOp {
        self.record.submitted.first().map(|a| a.1.clone()).expect("an operation is pending")
    }
    pub fn meta(&mut self) -> MetaOp {
        match self.op() {
            ClientOp::Meta { op, .. } => op,
            other => panic!("expected a metadata operation, got {other:?}"),
        }
    }
    /// Completes the oldest pending operation.
    pub fn complete(&mut self, answer: Result<ClientAnswer, ClientError>) {
        let (ticket, _) = self.record.submitted.remove(0);
        self.fs.finished(self.now, ticket, answer, &mut self.record);
    }
    pub fn complete_with_attr(&mut self, a: Attr) {
        let layout = Layout::default();
        self.complete(Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr: a, layout, inline: false, zero: None })));
    }
    pub fn done(&mut self) {
        self.complete(Ok(ClientAnswer::Done));
    }
    pub fn fail(&mut self, e: MetaError) {
        self.complete(Err(ClientError::Meta(e)));
    }
    /// Completes all pending operations successfully.
    pub fn settle(&mut self) {
        while !self.record.submitted.is_empty() {
            self.done();
        }
    }
    /// Returns the body or errno of the reply to a request. Panics unless there is exactly one reply.
    pub fn reply(&self, unique: u64) -> Result<Vec<u8>, i32> {
        let mut all = self.record.replies.iter().filter(|r| r.0 == unique);
        let (Some(one), None) = (all.next(), all.next()) else {
            panic!("expected exactly one reply to request {unique}")
        };
        let error = i32::from_le_bytes(one.1[4..8].try_into().expect("four bytes"));
        if error == 0 { Ok(one.1[16..].to_vec()) } else { Err(-error) }
    }
    pub fn replied(&self, unique: u64) -> bool {
        self.record.replies.iter().any(|r| r.0 == unique)
    }
    pub fn advance(&mut self, seconds: u64) {
        self.now = self.now + Nanos::from_secs(seconds);
        self.fs.tick(self.now, &mut self.record);
    }
    /// Opens an existing file.
    pub fn open(&mut self, ino: u64) {
        let u = self.request(ino, Op::Open { flags: 2, kill_suidgid: false });
        self.complete_with_attr(file(ino));
        assert!(self.reply(u).is_ok());
        self.settle();
    }
    pub fn release(&mut self, ino: u64) {
        let u = self.request(ino, Op::Release { fh: 0, flags: 0, flush: false, flock_owner: None });
        assert!(self.reply(u).is_ok());
    }
    /// Counts the pending `Forget` operations, which release orphans.
    pub fn forgets(&self) -> usize {
        let is = |o: &ClientOp| matches!(o, ClientOp::Meta { op: MetaOp::Forget { .. }, .. });
        self.record.submitted.iter().filter(|a| is(&a.1)).count()
    }
}

pub fn file(ino: u64) -> Attr {
    Attr::new(InodeId(ino), FileKind::File, 0o644)
}
pub fn removed(attr: Attr) -> Result<ClientAnswer, ClientError> {
    Ok(ClientAnswer::Meta(MetaOutcome::Removed { gone: Some(attr) }))
}
