//! Takes a holder's batch through the log, and replies with the directories that it has acquired.

use super::{Directories, HeldReply};
use crate::attr_caches;
use crate::capacity;
use crate::context::Context;
use crate::grants::GrantHandler;
use crate::log::OnApply;
use crate::requests::BatchRequest;
use host::node::Effects;
use marks::coverage_point;
use meta_state::{BatchOutcome, Command, Holder, messages};
use types::{CsId, Incarnation, InodeId, Layout, NodeId, Seq, SessionId};
use wire::details::Details;
use wire::directories::{
    Batch, BatchResult, DIRECTORY_LEASE_LEVEL, DirectoryMsg, LeasedDirectory, LeasedEntry, NameChange, NewContent,
    REQUESTS_MAX,
};
use wire::hello::Features;
use wire::locks::LockFamily;
use wire::names::{DirEntry, FileKind, MetaOp, MetaOutcome};

/// Holders that cannot use reserved space may together use up this fraction of the free space per second. The rest covers the
/// delay of the servers' reports.
const CREDIT_DIVISOR: u64 = 4;

/// Serves the batches of directory lease holders.
pub(crate) struct DirectoryHandler<'a> {
    /// Lends what is known about files and their leases.
    pub grants: GrantHandler<'a>,
    pub directories: &'a mut Directories,
}

impl DirectoryHandler<'_> {
    /// Proposes a batch. One that is dropped here is repeated by its sender.
    pub fn handle(&mut self, client: Incarnation, session: SessionId, stamp: u64, mut batch: Batch, fx: &mut Effects) {
        let (cx, Batch { epoch, number, is_cached, .. }) = (self.grants.cx, &batch);
        let (epoch, number, is_cached) = (*epoch, *number, *is_cached);
        let mut request =
            BatchRequest { client, session, epoch, number, stamp, is_cached, wanted: vec![], placed: vec![] };
        if cx.state.feature_level() < DIRECTORY_LEASE_LEVEL {
            return reply(cx, &request, BatchResult::LevelTooLow, fx);
        }
        let Directories { busy, cut_off, .. } = &*self.directories;
        if busy.contains(&session) || cut_off.contains_key(&session) || self.grants.hold.is_active(cx) {
            return;
        }
        for directory in batch.acquire.iter().take(REQUESTS_MAX).filter_map(|ino| cx.state.covering_directory(*ino)) {
            request.wanted.extend((!request.wanted.contains(&directory)).then_some(directory));
        }
        // Without them, this leader does not know which files other sessions have open.
        let has_declarations = self.grants.declarations.check(cx, self.grants.sessions, self.grants.fences);
        let may_grant = has_declarations && !capacity::is_memory_full(cx) && cx.state.may_cache(session);
        let is_available = |directory: &InodeId| may_grant && self.directories.is_uncontended(cx, *directory);
        batch.acquire = request.wanted.iter().copied().filter(is_available).collect();
        let Some(places) = self.place_first_chunks(&batch) else { return };
        request.placed = places.iter().map(|(ino, _)| *ino).collect();
        if self.grants.log.propose(cx, &Command::DirectoryBatch { session, batch, places }, OnApply::Batch(request)) {
            self.directories.busy.insert(session);
        }
    }

    /// Chooses servers for the new files that need a chunk. If there are too few, the holder's own request deals with that.
    /// Returns `None` if the batch must wait for servers to register, because that request cannot use reserved space.
    fn place_first_chunks(&self, batch: &Batch) -> Option<Vec<(InodeId, Vec<CsId>)>> {
        let cx = self.grants.cx;
        let mut layouts = std::collections::BTreeMap::new();
        let stored = |ino: &InodeId| cx.state.inode(*ino).map(|inode| inode.layout);
        for (_, change) in &batch.names {
            if let NameChange::Create { parent, ino, .. } = change {
                let layout: Option<Layout> = layouts.get(parent).copied().or_else(|| stored(parent));
                layouts.extend(layout.map(|layout| (*ino, layout)));
            }
        }
        let (choose, mut places) = (self.grants.servers.reserved_placement(cx), Vec::new());
        for ino in batch.updates.iter().filter(|u| u.content == Some(NewContent::Chunk)).map(|u| u.ino) {
            let Some(layout) = layouts.get(&ino).copied().or_else(|| stored(&ino)) else { continue };
            let servers = choose(&layout, ino.0.rotate_left(32));
            if servers.len() >= layout.min.into() {
                places.push((ino, servers));
            } else if self.grants.servers.placing(cx).has_unregistered_servers() {
                return None;
            }
        }
        Some(places)
    }

    /// Follows up on a batch that has passed through the log.
    pub fn on_applied(&mut self, request: BatchRequest, outcome: BatchOutcome, fx: &mut Effects) {
        let GrantHandler { cx, log, sessions, attr_caches, leases, .. } = &mut self.grants;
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
        let GrantHandler { cx, sessions, attr_caches, .. } = &mut self.grants;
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
        let GrantHandler { cx, attr_caches, .. } = &self.grants;
        let is_due = |held: &mut HeldReply| held.waits.iter().all(|wait| attr_caches.is_invalidated(*wait, cx.now));
        for HeldReply { request, .. } in self.directories.held_replies.extract_if(.., is_due).collect::<Vec<_>>() {
            self.complete(&request, self.describe_grants(&request), fx);
        }
    }

    fn complete(&mut self, request: &BatchRequest, granted: Vec<LeasedDirectory>, fx: &mut Effects) {
        let (cx, session) = (self.grants.cx, request.session);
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
        let (cx, leases) = (self.grants.cx, self.grants.cx.state.directory_leases());
        let mut layouts: Vec<Layout> = Vec::new();
        for inode in leases.held_by(session).filter_map(|directory| cx.state.inode(directory)) {
            layouts.extend((!layouts.contains(&inode.layout)).then_some(inode.layout));
        }
        if cx.client_supports(client, Features::RESERVED_SPACE) {
            let is_reserved = self.grants.servers.has_reserved_space(cx, &layouts);
            return if is_reserved { cx.options.writeback_reservation } else { 0 };
        }
        let free = layouts.iter().map(|layout| self.grants.servers.space(cx, layout).1).min().unwrap_or(0);
        let holders = leases.sessions().filter(|holder| leases.held_by(*holder).next().is_some()).count();
        free / CREDIT_DIVISOR / holders.max(1) as u64
    }

    /// Lists those of the requested directories that the session holds.
    fn describe_grants(&self, request: &BatchRequest) -> Vec<LeasedDirectory> {
        let (state, session) = (&self.grants.cx.state, request.session);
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
        let (GrantHandler { cx, leases, .. }, DirEntry { name, attr, bare, .. }) = (&self.grants, entry);
        let (state, ino) = (&cx.state, attr.ino);
        let is_written = leases.writer(ino).is_some_and(|(writer, _)| writer == session);
        let is_covered = attr.kind != FileKind::Dir
            && attr.nlink == 1
            && bare
            && state.covering_directory(ino) == Some(directory)
            && state.details(&attr) == Details::default()
            && [LockFamily::Bytes, LockFamily::Whole].iter().all(|family| state.locks().file(ino, *family).is_none())
            && leases.users(ino, session, cx.rules).is_empty()
            && self.grants.sizes().has_no_other_writer(ino, session);
        Some(LeasedEntry { name, layout: state.inode(ino)?.layout, attr, is_covered, is_written })
    }
}

fn reply(cx: &Context, request: &BatchRequest, result: BatchResult, fx: &mut Effects) {
    let BatchRequest { client, session, epoch, number, stamp, .. } = *request;
    let message = DirectoryMsg::Reply { session, term: cx.term(), epoch, number, stamp, result };
    fx.send.push((NodeId::Client(client), message.into()));
}
