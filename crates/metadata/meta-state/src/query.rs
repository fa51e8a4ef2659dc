//! Read-only queries on the state.

use crate::chunks::{self, AdminState, ChunkRecord, Loss, Server};
use crate::command::EndSource;
use crate::events::{self, Event};
use crate::kv::Kv;
use crate::locks::Table as LockTable;
use crate::members::{self, Member};
use crate::namespace::{self, Inode};
use crate::router::State;
use crate::sessions::{self, Admission, Block, Session};
use crate::settings::{self, Cluster};
use crate::table;
use crate::trust::{self, PreviousTrust, Trust};
use types::{ChunkId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, MdsId, OpId, ReplicaId, SessionId};
use wire::meta::FileEnd;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome};

/// Maximum number of chunks in an `Info` reply. [`State::file_chunks`] returns the rest.
pub const INFO_CHUNKS_MAX: usize = 1 << 16;

/// The memory of a file's entry among the native snapshots, with the unused part of its tree node.
const SNAPSHOTTED_FILE_BYTES: u64 = 200;

/// An inode as clients see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeView {
    /// The inode's attributes.
    pub attr: Attr,
    /// The file's layout, or for a directory the layout that new entries inherit.
    pub layout: Layout,
    /// True if the content or symlink target is stored in the inode.
    pub inline: bool,
    /// Pending zero range of a file.
    pub zero: Option<(u64, u64)>,
    /// Leases below this epoch are invalid.
    pub min_lease_epoch: LeaseEpoch,
}

/// Totals over the state, which every command keeps up to date.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Number of inodes of all types.
    pub inodes: u64,
    /// Number of directories.
    pub dirs: u64,
    /// Number of regular files.
    pub files: u64,
    /// Total size of all regular files, including holes.
    pub bytes: u64,
    /// Number of chunks.
    pub chunks: u64,
    /// Number of chunks with at least `norm` members.
    pub healthy: u64,
    /// Number of chunks with fewer than `norm` members.
    pub degraded: u64,
    /// Number of chunks with a joining replica.
    pub joining: u64,
    /// Number of live sessions.
    pub sessions: u64,
    /// Number of rows in all tables.
    pub rows: u64,
}

impl<K: Kv> State<K> {
    /// Returns the metadata servers in id order.
    pub fn members(&self) -> impl Iterator<Item = (MdsId, Member)> + use<'_, K> {
        members::all(&self.kv)
    }
    /// Returns the record of a metadata server.
    pub fn member(&self, id: MdsId) -> Option<Member> {
        members::get(&self.kv, id)
    }
    /// Returns the certificate authority and password verifier, or `None` if the cluster has no password.
    pub fn trust(&self) -> Option<Trust> {
        trust::get(&self.kv)
    }
    /// Returns the trust state from before the last password change.
    pub fn previous_trust(&self) -> Option<PreviousTrust> {
        trust::previous(&self.kv)
    }
    /// Returns the trust version, or 0 if the cluster has no password. It is cheap, as it is polled on every loop
    /// iteration.
    pub fn trust_version(&self) -> u64 {
        trust::version(&self.kv)
    }
    /// Returns the revoked hosts, each with the trust version of its revocation.
    pub fn revoked(&self) -> impl Iterator<Item = (String, u64)> + use<'_, K> {
        trust::revoked(&self.kv)
    }
    /// Returns true if the metadata server was a member and has left. Ids are never reused.
    pub fn has_member_left(&self, id: MdsId) -> bool {
        id < members::next(&self.kv) && members::get(&self.kv, id).is_none()
    }
    /// Evaluates a read-only operation. Modifying operations fail with `Invalid`.
    pub fn query(&self, op: &MetaOp) -> Result<MetaOutcome, MetaError> {
        if let Some(answer) = self.query_in_snapshot(op).or_else(|| self.locks.query(op)) {
            return answer;
        }
        if let MetaOp::Snapshots(query) = op {
            return self.query_snapshots(query).map(|reply| MetaOutcome::Snapshots(Box::new(reply)));
        }
        if let MetaOp::OwnerQuotas { ino, query } = *op {
            return self.query_owner_quotas(ino, query);
        }
        if let MetaOp::Share(op) = op {
            return self.query_share(op);
        }
        if let MetaOp::Settings = op {
            // Omit internal keys, which are not user-visible settings.
            let set = self.settings().filter(|(name, _)| wire::settings::Setting::from_name(name).is_some()).collect();
            return Ok(MetaOutcome::Settings { version: settings::version(&self.kv), set });
        }
        let mut outcome = namespace::query(&self.kv, op)?;
        if let MetaOutcome::Info { attr, chunks, .. } = &mut outcome {
            *chunks = self.file_chunks(attr.ino, 0, INFO_CHUNKS_MAX).map(|(i, c, r)| (i, c, r.view)).collect();
        }
        Ok(outcome)
    }
    /// Returns the nodes, service groups and lockspaces.
    pub fn coordination(&self) -> &crate::coordination::Coordination {
        &self.coordination
    }
    /// Returns the access modes and owners of volumes.
    pub fn attachments(&self) -> &crate::Attachments {
        &self.attachments
    }
    /// Returns the table of file locks.
    pub fn locks(&self) -> &LockTable {
        self.locks.table()
    }
    /// Returns true if applying this size report could change the state. That includes a report from another truncation
    /// generation, which may not have been applied here yet.
    pub fn end_may_change_state(&self, end: &FileEnd, source: EndSource) -> bool {
        namespace::live(&self.kv, end.ino).is_none_or(|before: Inode| {
            let mut after = before.clone();
            let unzeroed = after.apply_end(end, source);
            unzeroed || after != before || end.truncate_gen != before.truncate_gen
        })
    }
    /// Returns an inode in O(log n).
    pub fn inode(&self, ino: InodeId) -> Option<InodeView> {
        let i: Inode = namespace::live(&self.kv, ino)?;
        Some(InodeView {
            attr: i.attr(ino),
            layout: i.layout,
            inline: i.inline_data.is_some(),
            zero: i.zero,
            min_lease_epoch: i.min_lease_epoch,
        })
    }
    /// Returns each combination of replica counts, tier and failure domain that a file or directory has.
    pub fn layouts(&self) -> impl Iterator<Item = Layout> {
        self.namespace.layouts()
    }
    /// Returns a chunk's record in O(log n).
    pub fn chunk(&self, chunk: ChunkId) -> Option<ChunkRecord> {
        chunks::get(&self.kv, chunk)
    }
    /// Returns the chunk at `index` in a file.
    pub fn chunk_at(&self, ino: InodeId, index: u32) -> Option<ChunkId> {
        chunks::mapped(&self.kv, ino, index)
    }
    /// Returns at most `count` chunks of a file from index `first` on, in order. Holes are skipped.
    pub fn file_chunks(
        &self,
        ino: InodeId,
        first: u32,
        count: usize,
    ) -> impl Iterator<Item = (u32, ChunkId, ChunkRecord)> {
        chunks::file_chunks(&self.kv, ino, first)
            .take(count)
            .filter_map(|(i, c)| chunks::get(&self.kv, c).map(|r| (i, c, r)))
    }
    /// Returns a file's chunks with an index in `first..first + count`, in order. Holes are skipped.
    pub fn chunks_between(
        &self,
        ino: InodeId,
        first: u32,
        count: u32,
    ) -> impl Iterator<Item = (u32, ChunkId, ChunkRecord)> {
        self.file_chunks(ino, first, count as usize).take_while(move |(i, _, _)| i - first < count)
    }
    /// Returns all chunks of a file in order.
    pub fn all_chunks(&self, ino: InodeId) -> impl Iterator<Item = (u32, ChunkId, ChunkRecord)> {
        self.file_chunks(ino, 0, usize::MAX)
    }
    /// Returns the index of members and joining replicas by server.
    pub fn replicas(&self) -> &chunks::ReplicaIndex {
        &self.chunks.by_server
    }
    /// Returns the chunks with a member or a joining replica on a server, in id order starting at `from`.
    pub fn chunks_on(&self, cs: CsId, from: ChunkId) -> impl DoubleEndedIterator<Item = ChunkId> {
        self.replicas().chunks_on(cs, from)
    }
    /// Returns the number of members, joining replicas and shards on a server in O(log n).
    pub fn replicas_on(&self, cs: CsId) -> u64 {
        self.replicas().count_on(cs) + self.stripes().count_on(cs)
    }
    /// Returns the id of the chunk's member, joining replica or shard on a server.
    pub fn replica_on(&self, cs: CsId, chunk: ChunkId) -> Option<ReplicaId> {
        self.replicas().replica_on(cs, chunk).or_else(|| self.stripes().shard_on(cs, chunk))
    }
    /// Returns the indexes of the erasure-coded chunks.
    pub fn stripes(&self) -> &chunks::Stripes {
        &self.chunks.stripes
    }
    pub fn stripe(&self, stripe: ChunkId) -> Option<chunks::StripeRecord> {
        chunks::stripe(&self.kv, stripe)
    }
    /// Returns a file's stripes from the index `first` on.
    pub fn file_stripes(&self, ino: InodeId, first: u32) -> impl Iterator<Item = (ChunkId, chunks::StripeRecord)> {
        self.stripes().in_file(ino, first).filter_map(|(_, id)| Some((id, self.stripe(id)?)))
    }
    /// Returns what a file has at the first index from `first` on at which it has anything.
    pub fn next_place(&self, ino: InodeId, first: u32) -> Option<chunks::Place> {
        let next = chunks::file_chunks(&self.kv, ino, first).take(1).chain(self.stripes().in_file(ino, first).take(1));
        next.map(|(index, _)| index).min().map(|index| self.place(ino, index))
    }
    pub fn place(&self, ino: InodeId, index: u32) -> chunks::Place {
        self.chunks.place(&self.kv, ino, index)
    }
    /// Returns the first file after `after` that has a chunk or a stripe.
    pub fn next_stored_file(&self, after: InodeId) -> Option<InodeId> {
        let encoded = self.stripes().from((InodeId(after.0.saturating_add(1)), 0)).take(1).map(|((ino, _), _)| ino);
        self.chunks_by_file(after).take(1).map(|(ino, _)| ino).chain(encoded).min()
    }
    /// Returns the number of a file's replicated chunks, and of the indexes at which it has a chunk or a stripe.
    pub fn count_chunks(&self, ino: InodeId) -> (u32, u32) {
        let replicated = self.chunks.count_after_first(ino) + u32::from(self.chunk_at(ino, 0).is_some());
        (replicated, replicated + self.chunks.count_bare_stripes(ino) as u32)
    }
    /// Returns the number of files and directories that have an encoding.
    pub fn inodes_with_encoding(&self) -> u64 {
        self.namespace.totals().encoded
    }
    /// Returns the chunks with fewer than `norm` members, ordered by spare members (fewest first), then by id.
    pub fn degraded(&self) -> impl ExactSizeIterator<Item = ChunkId> {
        self.chunks.degraded()
    }
    /// Like [`Self::degraded`], but resumes after `after` and also yields each chunk's number of spare members.
    pub fn degraded_after(&self, after: (usize, ChunkId)) -> impl Iterator<Item = (usize, ChunkId)> {
        self.chunks.degraded_after(after)
    }
    /// Returns the chunks with more than `norm` members, in id order.
    pub fn surplus(&self) -> impl ExactSizeIterator<Item = ChunkId> {
        self.chunks.surplus()
    }
    /// Like [`Self::surplus`], but resumes after `after`.
    pub fn surplus_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> {
        self.chunks.surplus_after(after)
    }
    /// Returns all chunks with an id above `after`, in id order.
    pub fn chunks_after(&self, after: ChunkId) -> impl Iterator<Item = ChunkId> {
        chunks::all_after(&self.kv, after)
    }
    /// Returns the chunks with a joining replica, in id order.
    pub fn joining(&self) -> impl ExactSizeIterator<Item = ChunkId> {
        self.chunks.joining()
    }
    /// Returns the replicas that a server should delete, as `(chunk, replica id, log index at which it became
    /// obsolete)`. Replicas that may serve as a resync base are left out.
    pub fn tombstones(&self, cs: CsId) -> impl Iterator<Item = (ChunkId, ReplicaId, u64)> {
        chunks::tombstones(&self.kv, cs)
    }
    /// Like [`Self::tombstones`], but starts at `from` and includes the replicas that are kept, without a log index.
    pub fn tombstones_from(
        &self,
        cs: CsId,
        from: (ChunkId, ReplicaId),
    ) -> impl Iterator<Item = (ChunkId, ReplicaId, Option<u64>)> {
        chunks::tombstones_from(&self.kv, cs, from)
    }
    /// Returns true if the server has a former replica of the chunk from which a new one could resync.
    pub fn has_resync_base(&self, cs: CsId, chunk: ChunkId) -> bool {
        chunks::has_resync_base(&self.kv, cs, chunk)
    }
    /// Returns true if this state may have allocated the replica. If not, the replica comes from a newer state.
    pub fn may_have_allocated(&self, chunk: ChunkId, replica: ReplicaId) -> bool {
        chunks::may_have_allocated(&self.kv, chunk, replica)
    }
    /// Returns the losses of a file, ordered by chunk.
    pub fn losses(&self, ino: InodeId) -> impl Iterator<Item = Loss> {
        chunks::losses(&self.kv, ino)
    }
    /// Checks that a new chunk with `layout` may be placed on these servers.
    pub fn check_placement(&self, layout: &Layout, place: &[CsId]) -> Result<(), crate::AllocError> {
        chunks::check_placement(&self.kv, layout, place)
    }
    /// Returns the record of a chunk server.
    pub fn server(&self, cs: CsId) -> Option<Server> {
        chunks::server(&self.kv, cs)
    }
    /// Returns all chunk servers in id order.
    pub fn servers(&self) -> impl Iterator<Item = (CsId, Server)> {
        chunks::servers(&self.kv)
    }
    /// Returns the location and the tier that a chunk server has last reported.
    pub fn server_location(&self, cs: CsId) -> Option<wire::server::Site> {
        crate::server_locations::get(&self.kv, cs)
    }
    /// Returns the chunk servers that have a [location](Self::server_location).
    pub fn located_servers(&self) -> impl Iterator<Item = CsId> {
        crate::server_locations::servers(&self.kv)
    }
    /// Returns the administrative state of a chunk server.
    pub fn admin_state(&self, cs: CsId) -> AdminState {
        self.chunks.admin_state(cs)
    }
    /// Returns the chunk servers that are being released.
    pub fn releasing(&self) -> impl Iterator<Item = CsId> + '_ {
        self.chunks.releasing()
    }
    /// Returns when the server entered its administrative state, in nanoseconds since 1970, or `None` if it is
    /// `Serving`.
    pub fn admin_state_since(&self, cs: CsId) -> Option<i64> {
        chunks::admin_state_since(&self.kv, cs)
    }
    /// Returns the most recently allocated chunk id, or `NONE` if there is none.
    pub fn newest_chunk(&self) -> ChunkId {
        ChunkId(table::counter(&self.kv, table::system::NEXT_CHUNK, 1) - 1)
    }
    /// Returns a live or blocked session.
    pub fn session(&self, session: SessionId) -> Option<Session> {
        sessions::get(&self.kv, session)
    }
    /// Returns true if the session exists and its client may cache.
    pub fn may_cache(&self, session: SessionId) -> bool {
        self.session(session).is_some_and(|s| s.may_cache)
    }
    /// Returns the live session of a client incarnation.
    pub fn session_of(&self, incarnation: Incarnation) -> Option<SessionId> {
        self.sessions.by_incarnation(incarnation)
    }
    /// Returns all live and blocked sessions in id order.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, Session)> {
        sessions::all(&self.kv)
    }
    /// Returns the blocked sessions that are not yet retired, in id order.
    pub fn blocked(&self) -> impl Iterator<Item = (SessionId, Block)> {
        self.sessions.blocked()
    }
    /// Returns the sessions that are closed, settled or retired.
    pub fn ended_sessions(&self) -> wire::server::EndedSessions {
        self.sessions.ended(&self.kv)
    }
    /// Returns the witnesses of an unsettled session's fence, if that was declared final.
    pub fn fence_witnesses(&self, session: SessionId) -> Option<sessions::Witnesses> {
        sessions::witnesses(&self.kv, session)
    }
    /// Returns the low-water mark. Sessions below it are rejected.
    pub fn low_water(&self) -> SessionId {
        sessions::low_water(&self.kv)
    }
    /// Returns the orphans of a session. For `SessionId::NONE`, returns the inodes that are being removed.
    pub fn orphans(&self, session: SessionId) -> Vec<InodeId> {
        self.first_orphans(session, usize::MAX)
    }
    pub fn first_orphans(&self, session: SessionId, count: usize) -> Vec<InodeId> {
        namespace::orphans(&self.kv, session).take(count).collect()
    }
    pub fn is_orphan_of(&self, session: SessionId, ino: InodeId) -> bool {
        namespace::is_orphan_of(&self.kv, session, ino)
    }
    /// Returns true if this operation was already applied, so that a retry is served from the reply cache.
    pub fn has_cached_reply(&self, id: OpId) -> bool {
        matches!(sessions::admit(&self.kv, id), Admission::Replay(_))
    }
    /// Returns the id, name and initial metadata servers of the cluster, or `None` before `Init`.
    pub fn cluster(&self) -> Option<Cluster> {
        settings::cluster(&self.kv)
    }
    /// Returns the feature level, or 0 before `Init`. If it exceeds [`wire::hello::FEATURE_LEVEL`], this binary is too old to
    /// serve.
    pub fn feature_level(&self) -> u16 {
        table::feature_level(&self.kv)
    }
    /// Returns the value of a setting.
    pub fn setting(&self, key: &str) -> Option<String> {
        settings::get(&self.kv, key)
    }
    /// Returns all settings in key order.
    pub fn settings(&self) -> impl Iterator<Item = (String, String)> {
        settings::all(&self.kv)
    }
    /// Returns the newest `count` events, oldest first.
    pub fn events(&self, count: usize) -> Vec<Event> {
        events::newest(&self.kv, count)
    }
    /// Returns the selected events with sequence numbers above `after`, oldest first.
    pub fn events_matching(&self, after: u64, is_selected: impl Fn(&events::EventRecord) -> bool) -> Vec<Event> {
        events::matching(&self.kv, after, is_selected)
    }
    /// Examines the newest `count` records of the audit log whose numbers are below `before`, and returns the selected ones.
    pub fn audit_page(
        &self,
        before: u64,
        count: usize,
        is_selected: impl Fn(&events::EventRecord) -> bool,
    ) -> crate::AuditPage {
        events::audit::page(&self.kv, before, count, is_selected)
    }
    /// Returns totals over the state in O(1).
    pub fn counts(&self) -> Counts {
        let t = self.namespace.totals();
        let (chunks, degraded) = (self.chunks.total(), self.chunks.degraded().len() as u64);
        Counts {
            inodes: t.inodes,
            dirs: t.dirs,
            files: t.files,
            bytes: t.bytes.try_into().unwrap_or(u64::MAX),
            chunks,
            healthy: chunks - degraded,
            degraded,
            joining: self.chunks.joining().len() as u64,
            sessions: self.sessions.live_count(),
            rows: self.kv.rows(),
        }
    }
    /// Returns a digest of the whole state. It is equal on all servers that have applied the same log.
    pub fn digest(&self) -> u64 {
        self.kv.digest()
    }
    /// Returns the underlying rows, for tools that print or compare states.
    pub fn kv(&self) -> &K {
        &self.kv
    }
}

/// The memory that a row takes beyond its key and value: its slot in the tree, and the allocator's overhead.
const ROW_OVERHEAD: u64 = 80;
/// The memory that an entry of a chunk index takes.
const INDEX_ENTRY_BYTES: u64 = 32;
/// The memory that the usage of a directory takes.
const DIRECTORY_USAGE_BYTES: u64 = 152;

impl State {
    /// Estimates the memory of the state in bytes.
    pub fn memory_bytes(&self) -> u64 {
        let entries = self.chunks.index_entries() + self.namespace.link_index_entries();
        let indexes = entries * INDEX_ENTRY_BYTES
            + self.namespace.totals().dirs * DIRECTORY_USAGE_BYTES
            + self.snapshots.file_count() as u64 * SNAPSHOTTED_FILE_BYTES;
        self.kv.payload_bytes() + self.kv.rows() * ROW_OVERHEAD + indexes
    }
    /// Returns the total size of the file contents that are stored in inodes.
    pub fn inline_bytes(&self) -> u64 {
        self.namespace.totals().inline
    }
}
