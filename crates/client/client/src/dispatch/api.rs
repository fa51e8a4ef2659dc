//! The public methods of the [`Client`], other than those of a node. Each asks one component.

use super::Client;
use crate::direct::DirectReadStats;
use crate::event::Event;
use crate::files::FileView;
use crate::op::{ClientAnswer, ClientError, ClientOp};
use crate::writeback::{LogStore, Unfinished, WritebackStats};
use host::node::Effects;
use types::{CsId, InodeId, MdsId, Nanos};

/// Counters for monitoring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClientStats {
    /// Writes acknowledged to the application.
    pub writes: u64,
    /// Reads completed.
    pub reads: u64,
    /// Reads that had to be repeated, for example because they overlapped a write.
    pub repeated: u64,
    /// Leases that the leader revoked.
    pub gone: u64,
    /// Read replies whose checksums did not match.
    pub bad_crc: u64,
}

impl Client {
    /// Starts an operation. `ticket` identifies it in [`Self::finished`]; it must be below 2^63 and unique among the
    /// operations in flight.
    pub fn submit(&mut self, now: Nanos, ticket: u64, op: ClientOp, fx: &mut Effects) {
        self.env.advance_clock(now);
        let first_sent = fx.send.len();
        if self.writeback.is_enabled() {
            // Operations that can continue go first, so that this one does not overtake them.
            self.resume_writeback_waiters(fx);
            if let Some((ticket, op)) = self.writeback_handler().submit(ticket, op) {
                self.start(ticket, op, fx);
            }
        } else {
            self.start(ticket, op, fx);
        }
        self.pump(fx);
        self.route_requests(first_sent, fx);
    }
    /// Returns the tickets and results of the operations that have ended since the last call.
    pub fn finished(&mut self) -> Vec<(u64, Result<ClientAnswer, ClientError>)> {
        self.ops.take_finished()
    }
    /// Returns the events since the last call. Lease events cover only files whose content is cached (see
    /// [`crate::ClientOp::Cached`]).
    pub fn events(&mut self) -> Vec<Event> {
        self.env.take_events()
    }
    /// Number of application operations in flight.
    pub fn outstanding(&self) -> usize {
        self.ops.outstanding() + self.writeback.waiting()
    }
    /// Returns the counters of the reads that bypass a chunk server on this host.
    pub fn direct_read_stats(&self) -> DirectReadStats {
        self.direct.stats()
    }
    /// Returns the client's counters.
    pub fn stats(&self) -> ClientStats {
        ClientStats {
            writes: self.ops.completed_writes(),
            reads: self.ops.completed_reads(),
            repeated: self.data.fetches.repeated(),
            gone: self.files.revocations(),
            bad_crc: self.data.fetches.corrupt_replies(),
        }
    }
    /// Returns the recent I/O load and latency of the client's applications.
    pub fn load(&mut self, now: Nanos) -> wire::load::Load {
        self.ops.load(now)
    }
    /// The meter behind [`Self::load`].
    pub fn meter(&self) -> &wire::load::Meter {
        self.ops.meter()
    }

    /// Whether the session is attached to a responsive leader.
    pub fn attached(&self) -> bool {
        self.session.is_attached()
    }
    /// The metadata server that the client takes for the leader.
    pub fn presumed_leader(&self) -> MdsId {
        self.session.leader()
    }
    /// The session id, or `SessionId::NONE` if there is no session.
    pub fn session(&self) -> types::SessionId {
        self.session.id()
    }
    /// Declares whether only programs on this host use the client. If they have all ended in a power loss, the cluster need not
    /// wait for its unflushed writes. The default is false.
    pub fn set_local(&mut self, is_local: bool) {
        self.session.set_local(is_local);
    }
    /// Makes unsent changes of the metadata fail when the current session ends. Otherwise they run in the next one, without its locks.
    pub fn depend_on_session(&mut self) {
        self.calls.depend_on_session();
    }
    /// Names the site of this host, whose replicas reads then prefer. A host with a chunk server does not need this.
    pub fn set_site(&mut self, site: &str) {
        self.data.servers.sites.configured = Some(site.into());
    }
    /// The cluster settings for clients as (name, value) pairs, from the last renewal.
    pub fn settings(&self) -> &[(String, String)] {
        self.session.settings()
    }
    /// Returns all metadata servers with their client addresses, once after each change. The caller should persist them
    /// for the next start.
    pub fn new_metadata_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        self.session.take_changed_addresses()
    }
    /// Also tries these metadata servers, at these addresses, until a leader has sent its own list.
    pub fn add_metadata_servers(&mut self, servers: Vec<(MdsId, String)>, fx: &mut host::node::Effects) {
        self.session.on_discovery(servers, fx);
    }
    /// Takes note of a chunk server that was declared dead before this client attached. The leader announces only later ones.
    pub fn note_server_down(&mut self, cs: CsId) {
        self.data.servers.note_down(cs);
    }

    /// Number of files on which a lease is held.
    pub fn leases(&self) -> usize {
        self.files.lease_count()
    }
    /// Returns the file's attributes under the current lease, or `None` without a lease. They include buffered writes
    /// and may be newer than the leader's. The lease may have been revoked since the leader last confirmed it, so use
    /// this for attributes only, not for decisions about content.
    pub fn view_of(&self, ino: InodeId) -> Option<FileView> {
        self.files.get(ino).filter(|file| file.lease().held().is_some())?.view()
    }
    /// Number of bytes acknowledged to the application but held only in memory, including those being written out.
    pub fn buffered(&self) -> u64 {
        self.data.writes.pool().bytes() + self.writeback.buffered()
    }
    /// Flushes acknowledged writes to disk in the background, once per `interval`.
    pub fn flush_every(&mut self, interval: Nanos) {
        self.data.schedule.flush_every(interval, self.env.now());
    }
    /// Flushes a file before returning its write lease, and a write through a write proxy before it completes. The flush of
    /// another client that has a lease then has nothing of this one's left to cover.
    pub fn flush_before_returning_leases(&mut self) {
        self.data.schedule.flush_before_returning_leases();
    }

    /// Turns on metadata write-back, before the first operation and with [`crate::ClientConfig::may_cache`]. Namespace
    /// changes are then acknowledged from memory where a directory lease can be had. They are committed in order, within a
    /// second or by the next flush, which fails if any were lost. An entry of a listing that is not `certain` may have only
    /// its inode number and type.
    ///
    /// New content that finds the cluster full is kept and retried. [`ClientOp::SyncAll`] and a flush of the file fail
    /// meanwhile. A [`ClientOp::Flush`] of all files gives it up after one more attempt.
    pub fn enable_metadata_writeback(&mut self) {
        self.writeback.enable();
        self.calls.reserve_handover_slots();
    }
    /// Keeps a copy of the changes that metadata write-back has acknowledged, and of the new files that were closed, until
    /// the cluster has them. Call it before the first operation that writes.
    pub fn log_changes_to(&mut self, store: Box<dyn LogStore>) {
        self.writeback.log_to(store);
    }
    /// Makes a new client take over the session of one that was killed, whose id it must have. Its only operation must be
    /// [`ClientOp::Detach`], which ends when the work is done. [`Self::writeback_stats`] then shows any losses.
    pub fn replay(&mut self, work: Unfinished) {
        self.enable_metadata_writeback();
        self.flush_before_returning_leases();
        self.session.inherit(self.writeback.begin_replay(work));
        self.calls.skip_used_numbers();
    }
    /// Returns the counters of metadata write-back.
    pub fn writeback_stats(&self) -> WritebackStats {
        self.writeback.stats()
    }
    /// Whether a directory lease shows that the name does not exist. That may be cached as long as the attributes of the
    /// directory.
    pub fn is_absent(&self, parent: InodeId, name: &[u8]) -> bool {
        self.writeback.is_absent(parent, name)
    }
    /// Reports the last close of a file. Returns true if it is a new file that has no file lease; the front end must then
    /// treat the content that it has cached as invalid.
    pub fn release_new_file(&mut self, ino: InodeId) -> bool {
        let mut writeback = self.writeback_handler();
        writeback.on_file_closed(ino);
        writeback.save_log();
        self.writeback.is_new_file(ino)
    }

    /// Whether the front end may serve its cached content and cache more.
    pub fn in_contact(&self, now: Nanos) -> bool {
        self.data.contact.is_valid(now, &self.env)
    }
    /// Probes until a leader answers. Call this when the front end delays a reply because [`Self::in_contact`] is
    /// false.
    pub fn seek_contact(&mut self) {
        self.data.contact.seek(&mut self.env);
    }
    /// Returns how long the attributes received so far for this inode may be served from a cache; zero means not at
    /// all. Further replies extend the time, and [`Event::Forget`] ends it immediately.
    pub fn attr_cache_ttl(&self, ino: InodeId, now: Nanos) -> Nanos {
        let leased = self.writeback.time_left(ino, now);
        leased.unwrap_or_else(|| self.attr_cache.time_left(ino, now, &self.session, &self.env))
    }
    /// Returns the cache generation, which changes whenever cached attributes may have become invalid. Attributes are
    /// current if they were received in the present generation and [`Self::attr_cache_ttl`] is non-zero.
    pub fn cache_generation(&self) -> u64 {
        self.attr_cache.generation()
    }
    /// The former name of [`Self::attr_cache_ttl`], kept for existing programs.
    #[doc(hidden)]
    pub fn kept(&self, ino: InodeId, now: Nanos) -> Nanos {
        self.attr_cache_ttl(ino, now)
    }
    /// The former name of [`Self::cache_generation`], kept for existing programs.
    #[doc(hidden)]
    pub fn spell(&self) -> u64 {
        self.cache_generation()
    }
}
