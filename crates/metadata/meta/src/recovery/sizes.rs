//! The sizes of the replicas that are to be copied to nearly full servers. The metadata has only the size of a file, which says too
//! much for a sparse chunk and too little for one with snapshots, so the leader asks a member.

use crate::context::Context;
use crate::servers::ChunkServers;
use host::node::Effects;
use meta_state::ChunkRecord;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Member, Nanos, NodeId, ReplicaId};
use wire::stripes::{Inspection, StripeMsg};

/// Distinguishes these queries from those of the conversions, which use the same message.
const QUERY_FLAG: u64 = 1 << 63;
const ENTRIES_MAX: usize = 8192;
/// The most chunks that one sweep asks about.
const QUERIES_PER_SWEEP: usize = 64;
/// A size that has not arrived by then is estimated.
const QUERY_TIMEOUT: Nanos = Nanos::from_secs(2);
const SIZE_TTL: Nanos = Nanos::from_secs(20);
/// A replica is assumed to hold the old content of at most this many snapshots.
const SNAPSHOTS_ASSUMED_MAX: u32 = 7;

#[derive(Clone, Copy, Debug)]
struct Entry {
    asked_at: Nanos,
    /// `None` while the query is running.
    bytes: Option<u64>,
}

/// A replica whose size is wanted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    /// That of any member.
    Current(ChunkId),
    /// The outdated one on a server that has left the view.
    Former(ChunkId, CsId),
}

#[derive(Debug, Default)]
pub(super) struct Sizes {
    entries: BTreeMap<Subject, Entry>,
    /// The subjects of each running query, and when it was sent.
    queries: BTreeMap<u64, (Nanos, Vec<Subject>)>,
    last_query: u64,
    next_expiry: Nanos,
}

/// Returns the most that a replica of the chunk is expected to occupy.
pub(super) fn upper_bound(cx: &Context, servers: &ChunkServers, chunk: ChunkId, record: &ChunkRecord) -> u64 {
    let snapshots = cx.state.file_snapshots().terms(record.ino).newest.min(SNAPSHOTS_ASSUMED_MAX);
    let bytes = match servers.placing(cx).replica_bytes(chunk) {
        // The file has grown, and its writer has not reported the new size yet.
        0 if record.index > 0 => cx.state.inode(record.ino).map_or(0, |inode| inode.layout.chunk_bytes()),
        bytes => bytes,
    };
    bytes * u64::from(1 + snapshots)
}

/// Returns the average size of a replica on the chunk's first running member, if the file's size allows that much.
pub(super) fn estimate(cx: &Context, servers: &ChunkServers, chunk: ChunkId, record: &ChunkRecord) -> u64 {
    let average =
        |member: Member| Some(servers.get(member.cs)?.space.allocated / cx.state.replicas_on(member.cs).max(1));
    let average = source(cx, servers, record).and_then(average).unwrap_or(u64::MAX);
    upper_bound(cx, servers, chunk, record).min(average)
}

/// A joining replica reads from the first member that answers.
pub(super) fn source(cx: &Context, servers: &ChunkServers, record: &ChunkRecord) -> Option<Member> {
    record.view.members.iter().copied().find(|member| servers.is_running(cx, member.cs))
}

/// Whether a reply with this id belongs to this module.
pub(crate) fn is_size_query(id: u64) -> bool {
    id & QUERY_FLAG != 0
}

impl Sizes {
    pub fn get(&self, chunk: ChunkId) -> Option<u64> {
        self.entries.get(&Subject::Current(chunk))?.bytes
    }

    /// Returns the bytes by which the former replica on `cs` grows when it is brought up to date.
    pub fn resync_growth(&self, chunk: ChunkId, cs: CsId) -> Option<u64> {
        let former = self.entries.get(&Subject::Former(chunk, cs))?.bytes?;
        Some(self.get(chunk)?.saturating_sub(former))
    }

    /// Forgets old sizes, and asks for those of these subjects.
    pub fn sweep(&mut self, cx: &Context, servers: &ChunkServers, subjects: &[Subject], fx: &mut Effects) {
        let overdue = self.queries.extract_if(.., |_, (since, _)| cx.now.since(*since) >= QUERY_TIMEOUT);
        for subject in Vec::from_iter(overdue.flat_map(|(_, (_, subjects))| subjects)) {
            self.record(cx, servers, subject, None);
        }
        if cx.now >= self.next_expiry {
            self.next_expiry = cx.now + QUERY_TIMEOUT;
            self.entries.retain(|_, entry| cx.now.since(entry.asked_at) < SIZE_TTL);
        }
        let mut by_server: BTreeMap<CsId, Vec<_>> = BTreeMap::new();
        let mut left = QUERIES_PER_SWEEP.min(ENTRIES_MAX - self.entries.len());
        for subject in subjects {
            if left > 0
                && !self.entries.contains_key(subject)
                && let Some((cs, replica)) = subject.locate(cx, servers)
            {
                left -= 1;
                self.entries.insert(*subject, Entry { asked_at: cx.now, bytes: None });
                by_server.entry(cs).or_default().push((*subject, replica));
            }
        }
        for (cs, wanted) in by_server {
            self.last_query += 1;
            let id = QUERY_FLAG | self.last_query;
            let (subjects, replicas) = wanted.into_iter().unzip();
            self.queries.insert(id, (cx.now, subjects));
            fx.send.push((NodeId::Cs(cs), StripeMsg::Inspect { id, replicas }.into()));
        }
    }

    pub fn on_reply(&mut self, cx: &Context, servers: &ChunkServers, id: u64, replicas: &[Option<Inspection>]) {
        let Some((_, subjects)) = self.queries.remove(&id) else { return };
        for (index, subject) in subjects.into_iter().enumerate() {
            let inspection = replicas.get(index).copied().flatten();
            self.record(cx, servers, subject, inspection.map(|inspection| inspection.bytes));
        }
    }

    fn record(&mut self, cx: &Context, servers: &ChunkServers, subject: Subject, bytes: Option<u64>) {
        let estimated = || match subject {
            Subject::Current(chunk) => cx.state.chunk(chunk).map_or(0, |record| estimate(cx, servers, chunk, &record)),
            Subject::Former(..) => 0,
        };
        if let Some(entry) = self.entries.get_mut(&subject) {
            entry.bytes = Some(bytes.unwrap_or_else(estimated));
        }
    }
}

impl Subject {
    /// Returns the server to ask, and the replica to ask about.
    fn locate(self, cx: &Context, servers: &ChunkServers) -> Option<(CsId, (ChunkId, ReplicaId))> {
        match self {
            Subject::Current(chunk) => {
                let member = source(cx, servers, &cx.state.chunk(chunk)?)?;
                Some((member.cs, (chunk, member.replica())))
            }
            Subject::Former(chunk, cs) => Some((cs, (chunk, ReplicaId::NONE))),
        }
    }
}
