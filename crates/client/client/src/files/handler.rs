//! The handler of one file. It lends the file's parts to each component, and passes results from one to the next.

use super::{DataPath, File};
use crate::bitmap::Runs;
use crate::calls::{Calls, Outcome};
use crate::chunks::{ChunkHandler, MapReply, Mapped};
use crate::durability::Unflushed;
use crate::env::Env;
use crate::fetch::{Fetched, Fetcher, Found, Purpose};
use crate::op::ClientError;
use crate::operations::Operations;
use crate::read::Reader;
use crate::session::Session;
use crate::share::{ShareHandler, ShareResults};
use crate::write::{QueuedChange, Writer};
use host::node::Effects;
use marks::coverage_point;
use types::{CsId, Incarnation, InodeId, LeaseEpoch};
use wire::names::MetaError;
use wire::share::{ShareMsg, ShareReply};
use wire::{ReplicaReply, ReplicaReport};

/// Handles one input for one file.
pub(crate) struct FileHandler<'a> {
    pub(super) file: &'a mut File,
    pub(super) data: &'a mut DataPath,
    pub(super) session: &'a mut Session,
    pub(super) calls: &'a mut Calls,
    pub(super) ops: &'a mut Operations,
    pub(super) env: &'a mut Env,
}

impl FileHandler<'_> {
    pub fn chunks(&mut self) -> ChunkHandler<'_> {
        let FileHandler { file: File { chunks, lease, .. }, data, session, env, .. } = self;
        ChunkHandler { chunks, lease, servers: &mut data.servers, session, env }
    }
    pub fn fetcher(&mut self) -> Fetcher<'_> {
        let FileHandler { file: File { stalled, chunks, lease, .. }, data, session, env, .. } = self;
        Fetcher { fetches: &mut data.fetches, stalled, chunks, lease, servers: &mut data.servers, session, env }
    }
    pub fn writer(&mut self) -> Writer<'_> {
        let FileHandler { file, data, session, calls, ops, env } = self;
        let File { writes: file, lease, chunks, stalled, unflushed, .. } = file;
        let DataPath { writes: path, servers, fetches, schedule, proxy, .. } = data;
        Writer {
            file,
            path,
            lease,
            chunks,
            servers,
            fetches,
            stalled,
            session,
            calls,
            ops,
            unflushed,
            schedule,
            proxy,
            env,
        }
    }
    pub(super) fn reader(&mut self) -> Reader<'_> {
        let FileHandler {
            file: File { reads: queue, lease, writes, chunks, stalled, .. }, data, calls, ops, env, ..
        } = self;
        let config = env.config();
        let is_in_contact = config.keeps_pages && config.may_cache && data.contact.is_valid(env.now(), env);
        Reader { queue, lease, chunks, is_in_contact, writes, fetches: &mut data.fetches, stalled, calls, ops, env }
    }
    pub fn share(&mut self) -> ShareHandler<'_> {
        let FileHandler { file, data: DataPath { slots, .. }, session, ops, env, .. } = self;
        let File { share, lease, writes, reads, unflushed, .. } = file;
        ShareHandler { share, slots, lease, writes, reads, unflushed, session: session.id(), ops, env }
    }
    /// Handles the reply of the file's write proxy.
    pub fn on_proxy_reply(&mut self, from: Incarnation, message: ShareMsg, reply: ShareReply) {
        let Some(executed) = self.share().on_reply(from, message, reply) else { return };
        let FileHandler { file: File { share, lease, unflushed, .. }, data, ops, env, .. } = self;
        ShareResults { ino: lease.ino(), now: env.now(), share, unflushed, schedule: &mut data.schedule, ops }
            .finish(executed);
    }
    pub(super) fn ino(&self) -> InodeId {
        self.file.lease.ino()
    }
    /// Schedules another step of the file.
    pub(super) fn resume(&mut self) {
        self.env.resume(self.file.lease.ino());
    }

    /// Queues an application's change.
    pub fn submit_change(&mut self, change: QueuedChange) {
        self.file.lease.note_request(self.env.now());
        if change.is_empty() {
            self.ops.finish(change.ticket, None, self.env.now());
        } else {
            self.file.writes.push_change(change);
        }
        self.resume();
    }
    pub fn submit_read(&mut self, ticket: u64) {
        self.file.lease.note_request(self.env.now());
        self.submit_extent_query(ticket);
    }
    pub fn submit_extent_query(&mut self, ticket: u64) {
        self.file.reads.push(ticket);
        self.resume();
    }
    /// Fails all queued operations.
    pub fn fail_queued(&mut self, error: ClientError) {
        let reads = self.file.reads.take_all().chain(self.data.fetches.cancel_stalled(&mut self.file.stalled));
        self.writer().fail_queued(reads, error);
        self.note_served();
    }
    /// Tells the lease and the page cache if an application's read or write has ended. This must precede any change of
    /// the lease, because the data is cached under the lease that served it.
    pub(super) fn note_served(&mut self) {
        if self.ops.take_served() {
            self.file.lease.note_served(self.env.now());
            self.file.pages.note_served(&self.file.lease, &mut self.data.contact, self.env);
        }
    }

    /// Gives an input to the chunks, and completes the writes whose records it has acknowledged.
    pub fn drive_chunks(&mut self, input: impl FnOnce(&mut ChunkHandler) -> Vec<u64>) {
        for token in input(&mut self.chunks()) {
            self.writer().on_acknowledged(token);
        }
    }
    /// Gives an input to the fetcher. If that ends a fetch, passes the result to the read or write that needs it.
    pub fn drive_fetch(&mut self, fx: &mut Effects, input: impl FnOnce(&mut Fetcher, &mut Effects) -> Option<Fetched>) {
        let Some(fetched) = input(&mut self.fetcher(), fx) else { return };
        match fetched.purpose {
            Purpose::Rmw { token, .. } => self.writer().on_fetched(token, fetched, fx),
            Purpose::Read { .. } | Purpose::Extents { .. } => self.reader().on_fetched(fetched),
            Purpose::Bitmap { .. } => {
                let stored =
                    if let Found::Data(stored) = &fetched.found { Ok(&stored[..]) } else { Err(ClientError::DataLost) };
                self.file.chunks.set_bitmap(fetched.range.index, stored);
                self.resume();
            }
        }
        self.note_served();
    }
    /// Handles the blocks of a chunk that a write under the lease `epoch` would have to copy for a snapshot.
    pub fn on_shared_blocks(&mut self, epoch: LeaseEpoch, index: u32, runs: Result<Runs, ClientError>) {
        if self.file.lease.epoch() == Some(epoch) {
            self.file.chunks.set_shared(index, runs);
            self.resume();
        }
    }
    /// Handles the result of a search in a clone's base.
    pub fn on_base_hole(&mut self, base: wire::file_snapshots::SnapshotId, offset: u64, end: u64) {
        self.file.chunks.base_holes.on_found(base, offset, end);
        self.resume();
    }
    /// Handles the ranges in which a stripe has data. `None` means that they could not be listed.
    pub fn on_stripe_data(&mut self, stripe: types::ChunkId, runs: Option<Runs>) {
        self.file.chunks.stripe_data.on_listed(stripe, runs);
        self.resume();
    }
    /// Handles the reply to a truncation that was made under the lease `epoch`.
    pub fn on_truncated(&mut self, epoch: LeaseEpoch, ticket: u64, size: u64, outcome: Outcome) {
        // A later lease comes with the new terms.
        if outcome.is_ok() && self.file.lease.epoch() == Some(epoch) {
            self.file.lease.on_truncated(size);
        }
        self.on_leased_reply(epoch, outcome, |writer, outcome| writer.on_truncated(epoch, ticket, size, outcome));
    }
    /// Handles a member's position in the chunk at `index`.
    pub fn on_position(
        &mut self,
        index: u32,
        cs: CsId,
        reply: &ReplicaReply,
        report: Option<ReplicaReport>,
        fx: &mut Effects,
    ) {
        if self.with_unflushed(|chunks, unflushed| chunks.on_position(index, cs, reply, report, unflushed, fx)) {
            self.writer().resolve_in_doubt();
        }
    }
    /// Handles the reply to a chunk map request. Returns the index of the chunk that it has allocated, if any.
    pub fn on_mapped(&mut self, epoch: LeaseEpoch, id: u64, reply: MapReply) -> Option<u32> {
        let needs_ops = self.needs_applied_ops();
        match self.with_unflushed(|chunks, unflushed| chunks.on_mapped((epoch, id), reply, needs_ops, unflushed))? {
            // The map may give the positions, or show that a chunk was converted.
            Mapped::Found => self.writer().resolve_in_doubt(),
            Mapped::Allocated { index } => return Some(index),
            // The leader has ended the lease. In-flight operations wait for the next one.
            Mapped::Failed { error: MetaError::NotHeld, .. } => {
                coverage_point!("client.map-not-held");
                self.suspend();
            }
            Mapped::Failed { index, error } => self.writer().on_map_failed(index, error),
        }
        None
    }
    /// Whether writes to this file must be looked up among the operations that the replicas have applied.
    pub(super) fn needs_applied_ops(&self) -> bool {
        self.env.config().is_write_proxy() || self.file.writes.has_retries()
    }
    /// Gives an input to the chunks that can reveal lost or truncated records.
    pub(super) fn with_unflushed<R>(&mut self, input: impl FnOnce(&mut ChunkHandler, &mut Unflushed) -> R) -> R {
        let FileHandler { file: File { chunks, lease, unflushed, .. }, data, session, env, .. } = self;
        input(&mut ChunkHandler { chunks, lease, servers: &mut data.servers, session, env }, unflushed)
    }
    /// Handles the inline data that was fetched for the read `ticket`.
    pub fn on_inline_read(&mut self, ticket: u64, outcome: Outcome) {
        if !self.reader().on_inline_data(ticket, outcome) {
            self.writer().on_inline_missing();
        }
    }
    /// Passes the write path the reply to a call that was made under the lease `epoch`, and drops that lease if the
    /// leader has already ended it.
    pub fn on_leased_reply(&mut self, epoch: LeaseEpoch, outcome: Outcome, handle: impl FnOnce(&mut Writer, Outcome)) {
        let has_ended = matches!(outcome, Err(MetaError::NotHeld)) && self.file.lease.epoch() == Some(epoch);
        handle(&mut self.writer(), outcome);
        if has_ended {
            self.suspend();
        }
    }
}
