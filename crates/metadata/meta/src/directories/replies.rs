//! Follows up on a batch that has passed through the log, and replies with the directories that it has acquired.

use super::{Directories, HeldReply};
use crate::attr_caches;
use crate::attr_caches::AttrCaches;
use crate::capacity;
use crate::context::Context;
use crate::fences::Fences;
use crate::grants::{Declarations, FileSizes};
use crate::leases::Leases;
use crate::log::RaftLog;
use crate::requests::BatchRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::takeovers::Takeovers;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{BatchOutcome, Holder, messages};
use types::{InodeId, Layout, NodeId, Seq, SessionId};
use wire::details::Details;
use wire::directories::{BatchResult, DirectoryMsg, LeasedDirectory, LeasedEntry};
use wire::hello::Features;
use wire::locks::LockFamily;
use wire::names::{DirEntry, FileKind, MetaOp, MetaOutcome};

/// Holders that cannot use reserved space may together use up this fraction of the free space per second. The rest covers the
/// delay of the servers' reports.
const CREDIT_DIVISOR: u64 = 4;

/// Replies to the batches of directory lease holders.
pub(crate) struct BatchReplies<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub attr_caches: &'a mut AttrCaches,
    pub leases: &'a mut Leases,
    pub fences: &'a Fences,
    pub takeovers: &'a Takeovers,
    pub declarations: &'a Declarations,
    pub directories: &'a mut Directories,
}

impl BatchReplies<'_> {
    /// Follows up on a batch that has passed through the log.
    pub fn on_applied(&mut self, request: BatchRequest, outcome: BatchOutcome, fx: &mut Effects) {
        let BatchReplies { cx, log, sessions, attr_caches, leases, .. } = self;
        let session = request.session;
        if request.is_cached && cx.rules.released_stay_cached {
            attr_caches.assume_all_cached(session, cx.now);
        }
        match outcome {
            BatchOutcome::Applied => {
                for (ino, chunk) in request.placed.iter().filter_map(|ino| Some((*ino, cx.state.chunk_at(*ino, 0)?))) {
                    leases.set_last_record(ino, chunk, Seq(0));
                }
            }
            BatchOutcome::Repeated => coverage_point!("directories.batch-repeated"),
            BatchOutcome::OutOfOrder => {
                self.directories.busy.remove(&session);
                return;
            }
            BatchOutcome::Revoked => {}
            BatchOutcome::Failed(error) => {
                log.record_event(cx, messages::writeback_refused(session, sessions.description(session), error))
            }
        }
        let granted = self.describe_grants(&request);
        let BatchReplies { cx, sessions, attr_caches, .. } = self;
        let entries = granted.iter().flat_map(|d| &d.entries).filter(|entry| entry.attr.kind != FileKind::Dir);
        let inodes: Vec<InodeId> = granted.iter().map(|d| d.attr.ino).chain(entries.map(|e| e.attr.ino)).collect();
        let invalidations = attr_caches.invalidate(session, &inodes, cx.now);
        if invalidations.is_empty() || !cx.rules.directory_grants_invalidate {
            return self.complete(&request, granted, fx);
        }
        let waits = attr_caches::send(cx, sessions, invalidations, fx);
        self.directories.held_replies.push(HeldReply { request, waits });
    }

    /// Sends the replies whose invalidations have completed.
    pub fn serve_held_replies(&mut self, fx: &mut Effects) {
        let BatchReplies { cx, attr_caches, .. } = self;
        let is_due = |held: &mut HeldReply| held.waits.iter().all(|wait| attr_caches.is_invalidated(*wait, cx.now));
        for HeldReply { request, .. } in self.directories.held_replies.extract_if(.., is_due).collect::<Vec<_>>() {
            self.complete(&request, self.describe_grants(&request), fx);
        }
    }

    fn complete(&mut self, request: &BatchRequest, granted: Vec<LeasedDirectory>, fx: &mut Effects) {
        let (cx, session) = (self.cx, request.session);
        self.directories.busy.remove(&session);
        let Holder { epoch, committed, inodes } = cx.state.directory_leases().holder(session);
        if !cx.is_session_live(session) {
            return; // The client has been told that its session has ended.
        }
        if epoch != request.epoch {
            return reply(cx, request, BatchResult::Revoked { epoch, committed }, fx);
        }
        self.directories.extended.insert(session, cx.now);
        if capacity::is_memory_full(cx) {
            // Creates must fail from now on, which only the ordinary path can report.
            let directories = cx.state.directory_leases().held_by(session).collect();
            fx.send.push((NodeId::Client(request.client), DirectoryMsg::Recall { directories }.into()));
        }
        reply(cx, request, BatchResult::Committed { granted, inodes, credit: self.credit(request) }, fx);
    }

    /// Returns the space that is reserved for the session in all layouts of its directories. An older client gets its share of
    /// the free space.
    fn credit(&self, &BatchRequest { client, session, .. }: &BatchRequest) -> u64 {
        let (cx, leases) = (self.cx, self.cx.state.directory_leases());
        let mut layouts: Vec<Layout> = Vec::new();
        for inode in leases.held_by(session).filter_map(|directory| cx.state.inode(directory)) {
            layouts.extend((!layouts.contains(&inode.layout)).then_some(inode.layout));
        }
        if cx.client_supports(client, Features::RESERVED_SPACE) {
            let is_reserved = self.servers.has_reserved_space(cx, &layouts);
            return if is_reserved { cx.options.writeback_reservation } else { 0 };
        }
        let free = layouts.iter().map(|layout| self.servers.space(cx, layout).1).min().unwrap_or(0);
        let holders = leases.sessions().filter(|holder| leases.held_by(*holder).next().is_some()).count();
        free / CREDIT_DIVISOR / holders.max(1) as u64
    }

    /// Lists those of the requested directories that the session holds.
    fn describe_grants(&self, request: &BatchRequest) -> Vec<LeasedDirectory> {
        let (state, session) = (&self.cx.state, request.session);
        let describe = |ino: InodeId| {
            let (inode, mut entries) = (state.inode(ino)?, Vec::<LeasedEntry>::new());
            loop {
                let after = entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
                let page = state.query(&MetaOp::Readdir { ino, after, limit: u32::MAX });
                let Ok(MetaOutcome::Names { entries: page, end }) = page else { return None };
                entries.extend(page.into_iter().filter_map(|entry| self.describe_entry(session, ino, entry)));
                if end {
                    let has_xattrs = state.query(&MetaOp::Listxattr { ino }) != Ok(MetaOutcome::List(vec![]));
                    let parent = state.query(&MetaOp::Parent { ino }).ok()?.inodes().next()?.ino;
                    return Some(LeasedDirectory {
                        attr: inode.attr,
                        layout: inode.layout,
                        parent,
                        has_xattrs,
                        entries,
                    });
                }
            }
        };
        let is_held = |directory: &InodeId| state.directory_leases().holder_of(*directory) == Some(session);
        request.wanted.iter().copied().filter(is_held).filter_map(describe).collect()
    }

    fn describe_entry(&self, session: SessionId, directory: InodeId, entry: DirEntry) -> Option<LeasedEntry> {
        let (BatchReplies { cx, leases, fences, takeovers, declarations, .. }, DirEntry { name, attr, bare, .. }) =
            (self, entry);
        let (state, ino) = (&cx.state, attr.ino);
        let is_written = leases.writer(ino).is_some_and(|(writer, _)| writer == session);
        let is_covered = attr.kind != FileKind::Dir
            && attr.nlink == 1
            && bare
            && state.covering_directory(ino) == Some(directory)
            && state.details(&attr) == Details::default()
            && [LockFamily::Bytes, LockFamily::Whole].iter().all(|family| state.locks().file(ino, *family).is_none())
            && leases.users(ino, session, cx.rules).is_empty()
            && FileSizes { cx, leases, fences, takeovers, declarations }.has_no_other_writer(ino, session);
        Some(LeasedEntry { name, layout: state.inode(ino)?.layout, attr, is_covered, is_written })
    }
}

pub(super) fn reply(cx: &Context, request: &BatchRequest, result: BatchResult, fx: &mut Effects) {
    let BatchRequest { client, session, epoch, number, stamp, .. } = *request;
    let message = DirectoryMsg::Reply { session, term: cx.term(), epoch, number, stamp, result };
    fx.send.push((NodeId::Client(client), message.into()));
}
