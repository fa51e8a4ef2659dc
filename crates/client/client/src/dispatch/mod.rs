//! The [`Client`]. It owns the components, routes operations, messages and timers to them, and routes their results.

mod api;
mod directory_snapshots;
mod messages;
mod quotas;
mod replies;
mod session;
mod snapshots;
mod submit;
#[cfg(test)]
mod tests;

pub use api::ClientStats;

use crate::attr_cache::{AttrCache, DetailsCache};
use crate::calls::Calls;
use crate::config::ClientConfig;
use crate::detours::Detours;
use crate::direct::DirectReads;
use crate::env::{BUSY_TICK, Env};
use crate::files::{DataPath, Files, FilesHandler};
use crate::flush::{FlushHandler, Flushes};
use crate::inspections::Inspections;
use crate::locks::{LockHandler, Locks};
use crate::operations::Operations;
use crate::queries::ClusterQueries;
use crate::quota::OwnerChanges;
use crate::session::{Admission, Session};
use crate::snapshots::SnapshotReads;
use crate::writeback::{Writeback, WritebackHandler};
use host::direct::DirectEvent;
use host::node::{Effects, Input, Node};
use types::{Nanos, NodeId};

/// Interval of the timers while no operation is in flight.
const IDLE_TICK: Nanos = Nanos::from_millis(500);

/// A client of a pstorage cluster. See the [crate documentation](crate) for an overview.
pub struct Client {
    /// Set its origin before the first input.
    pub admission: Admission,
    /// The allocation, flags and other details that came with the attributes of inodes.
    pub details: DetailsCache,
    env: Env,
    ops: Operations,
    session: Session,
    calls: Calls,
    queries: ClusterQueries,
    attr_cache: AttrCache,
    inspections: Inspections,
    locks: Locks,
    owner_changes: OwnerChanges,
    data: DataPath,
    detours: Detours,
    direct: DirectReads,
    snapshots: SnapshotReads,
    files: Files,
    flushes: Flushes,
    writeback: Writeback,
}

impl Client {
    /// Creates a client that has not contacted any server yet.
    pub fn new(mut cfg: ClientConfig, now: Nanos) -> Client {
        cfg.record_max = cfg.record_max.min(replica::state::TAIL_BYTES_MAX as u32);
        Client {
            admission: Admission::default(),
            details: DetailsCache::default(),
            session: Session::new(&cfg),
            env: Env::new(cfg, now),
            ops: Operations::new(now),
            calls: Calls::new(),
            queries: ClusterQueries::default(),
            attr_cache: AttrCache::default(),
            inspections: Inspections::default(),
            locks: Locks::default(),
            owner_changes: OwnerChanges::default(),
            data: DataPath::new(),
            detours: Detours::default(),
            direct: DirectReads::default(),
            snapshots: SnapshotReads::default(),
            files: Files::default(),
            flushes: Flushes::default(),
            writeback: Writeback::default(),
        }
    }

    fn lock_handler(&mut self) -> LockHandler<'_> {
        let Client { locks, calls, ops, env, .. } = self;
        LockHandler { locks, calls, ops, env }
    }
    fn files_handler(&mut self) -> FilesHandler<'_> {
        let Client { files, data, session, calls, ops, env, .. } = self;
        FilesHandler { files, data, session, calls, ops, env }
    }
    fn flush_handler(&mut self) -> FlushHandler<'_> {
        let Client { flushes, files, data, session, calls, ops, env, .. } = self;
        FlushHandler::new(flushes, FilesHandler { files, data, session, calls, ops, env })
    }
    fn writeback_handler(&mut self) -> WritebackHandler<'_> {
        let Client { writeback: state, attr_cache, details, files, data, session, calls, ops, env, .. } = self;
        WritebackHandler { state, client: FilesHandler { files, data, session, calls, ops, env }, attr_cache, details }
    }

    /// Runs all work that has become possible.
    fn pump(&mut self, fx: &mut Effects) {
        if self.writeback.is_enabled() {
            self.resume_writeback_waiters(fx);
            self.writeback_handler().advance(fx);
        }
        self.files_handler().run_steps(fx);
        self.advance_snapshot_reads(fx);
        self.flush_handler().advance_all(fx);
        self.report_sizes();
        self.send_queued_calls(fx);
        self.detach_if_done(fx);
        self.writeback_handler().save_log();
    }

    /// Chooses the path of the messages from position `first` of the effects.
    fn route_requests(&mut self, first: usize, fx: &mut Effects) {
        self.detours.reroute(&self.env, self.session.id(), first, fx);
        self.direct.intercept(first, &self.data.servers, &self.session, &self.env, fx);
    }

    fn resume_writeback_waiters(&mut self, fx: &mut Effects) {
        for (ticket, op) in self.writeback_handler().resume_waiters() {
            self.start(ticket, op, fx);
        }
    }

    fn tick(&mut self, fx: &mut Effects) {
        let now = self.env.now();
        // This must match `deadline`: anything due there but skipped here would be due again at once.
        if now < self.env.wake_time().min(self.session.deadline()) {
            return;
        }
        if self.env.config().is_write_proxy() && self.sleep_if_dormant(fx) {
            return;
        }
        self.data.contact.tick(|| self.files.is_any_cached(), &mut self.calls, &mut self.env);
        self.tick_session(fx);
        self.files_handler().tick_files(fx);
        self.files_handler().tick_fetches(fx);
        self.snapshot_reader().tick(fx);
        self.flush_handler().start_periodic();
        self.flush_handler().advance_all(fx);
        self.files_handler().tick_buffers();
        self.attr_cache.tick(now);
        self.inspections.tick(&mut self.ops, now, fx);
        let session = self.session.id();
        self.lock_handler().tick(session);

        let is_idle = self.ops.is_empty() && !self.files.has_timers() && self.snapshots.is_idle();
        self.env.sleep_until(now + if is_idle { IDLE_TICK } else { BUSY_TICK });
        if let Some((due, _)) = self.data.writes.pool().oldest() {
            self.env.wake_at(due);
        }
        self.env.wake_at(self.data.contact.deadline());
    }
}

impl Node for Client {
    fn id(&self) -> NodeId {
        NodeId::Client(self.env.config().incarnation)
    }
    fn connected(&mut self, peer: NodeId, features: wire::hello::Features) {
        if let NodeId::Mds(mds) = peer {
            self.session.on_connected(mds, features);
        }
    }
    fn found_on_same_host(&mut self, peer: NodeId) {
        if let NodeId::Cs(cs) = peer {
            self.data.servers.note_local(cs);
        }
    }
    fn direct_reads(&mut self, _now: Nanos, event: DirectEvent) {
        if let DirectEvent::Shared(NodeId::Cs(cs), memory) = event {
            self.direct.on_shared(cs, memory);
        }
    }
    fn input(&mut self, now: Nanos, input: Input, fx: &mut Effects) {
        self.env.advance_clock(now);
        let first_sent = fx.send.len();
        match input {
            Input::Message(from, message) => {
                if self.env.wake_time() == Nanos::NEVER {
                    self.env.wake_within(Nanos::ZERO);
                }
                if let NodeId::Cs(cs) = from {
                    self.detours.on_direct_message(cs, self.env.now());
                }
                self.on_message(from, message, fx);
            }
            Input::Reset(node) => self.on_reset(node, fx),
            Input::Disk(tag, done) => match self.direct.on_disk(tag, done, &self.env, fx) {
                Some(read) => self.on_direct_read(read, fx),
                // The request of a direct read that has failed must not be intercepted again.
                None => return self.detours.reroute(&self.env, self.session.id(), first_sent, fx),
            },
            Input::Time => {}
        }
        self.writeback_handler().save_log();
        self.route_requests(first_sent, fx);
    }
    fn settle(&mut self, now: Nanos, fx: &mut Effects) {
        self.env.advance_clock(now);
        let first_sent = fx.send.len();
        self.tick(fx);
        self.pump(fx);
        self.route_requests(first_sent, fx);
        if self.env.config().is_write_proxy() {
            for (ticket, result) in self.ops.take_finished() {
                self.data.proxy.reply(ticket, result, |ino| self.files.size_of(ino), fx);
            }
        }
    }
    fn set_wall_base(&mut self, wall_base: i64) {
        self.env.set_wall_base(wall_base);
    }
    fn deadline(&self) -> Nanos {
        if self.env.has_runnable() || self.snapshots.has_work() || self.data.fetches.has_orders() {
            self.env.now()
        } else if self.env.wake_time() == Nanos::NEVER {
            Nanos::NEVER
        } else {
            let writeback = self.writeback.deadline(self.session.is_attached(), self.env.now()).max(self.env.now());
            self.env.wake_time().min(self.session.deadline()).min(writeback)
        }
    }
}
