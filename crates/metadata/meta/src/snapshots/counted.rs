//! Measures the old content that the user's snapshots need, in files that also have snapshots of backups or mirrors.
//!
//! Only the user's snapshots count towards limits and quotas. Telling the two kinds apart needs a replica's version index, so the
//! leader asks only about files whose total is too large. The result never counts too much.

use crate::context::Context;
use crate::servers::ChunkServers;
use host::node::Effects;
use meta_state::State;
use std::collections::BTreeMap;
use types::{ChunkId, InodeId, NodeId};
use wire::versions::{Query, VersionMsg};
use wire::volume::is_internal_snapshot;

/// The most chunks that one measurement examines. The others count with their last result.
const BATCH: usize = 64;
/// Tells these queries from the leader's others.
const ID_BIT: u64 = 1 << 39;

/// Returns the ascending ids of the snapshots that count towards a limit or a quota.
pub(super) fn counted_snapshots(state: &State, ino: InodeId) -> Vec<u32> {
    let counted = state.snapshots_of(ino).filter(|snapshot| !is_internal_snapshot(&snapshot.name));
    counted.map(|snapshot| snapshot.id).collect()
}

#[derive(Default)]
struct FileResults {
    /// The snapshots that the results are about.
    snapshots: Vec<u32>,
    bytes: BTreeMap<ChunkId, u64>,
    /// The index at which the next measurement continues.
    cursor: u32,
    /// The number of chunks that have been examined for these snapshots.
    examined: usize,
    /// The number of chunks that have been examined since the file was last written.
    examined_at_rest: usize,
    chunks: usize,
}

/// A lower bound on the old content in a file's replicas.
pub(super) struct Estimate {
    pub bytes: u64,
    /// Each chunk has been examined at least once.
    pub is_complete: bool,
}

#[derive(Default)]
pub(super) struct CountedContent {
    files: BTreeMap<InodeId, FileResults>,
    /// The file that is being measured.
    ino: InodeId,
    queries: BTreeMap<u64, ChunkId>,
    last_id: u64,
}

impl CountedContent {
    /// Starts to measure a file, if [`Self::estimate`] has asked for that. Returns false if another measurement has to follow.
    pub fn start(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        ino: InodeId,
        has_writer: bool,
        fx: &mut Effects,
    ) -> bool {
        self.ino = ino;
        self.queries.clear();
        let Some(results) = self.files.get_mut(&ino) else { return true };
        let snapshots = counted_snapshots(&cx.state, ino);
        // A new snapshot only adds to the old content, but a deletion outdates the results.
        if !snapshots.starts_with(&results.snapshots) {
            *results = FileResults::default();
        }
        results.snapshots = snapshots;
        let mut all = Vec::from_iter(cx.state.all_chunks(ino));
        let old = std::mem::take(&mut results.bytes);
        results.bytes.extend(all.iter().filter_map(|(_, chunk, _)| Some((*chunk, *old.get(chunk)?))));
        results.chunks = all.len();
        if has_writer {
            results.examined_at_rest = 0;
        } else if results.examined_at_rest >= all.len() {
            return true;
        }
        let first = all.partition_point(|(index, ..)| *index < results.cursor);
        all.rotate_left(first);
        results.cursor = all.get(BATCH).map_or(0, |(index, ..)| *index);
        for (_, chunk, record) in all.iter().take(BATCH) {
            results.examined += 1;
            results.examined_at_rest += usize::from(!has_writer);
            let Some(member) = record.view.members.iter().find(|member| servers.is_running(cx, member.cs)) else {
                continue;
            };
            self.last_id += 1;
            // The id tells terms apart, because a reply may reach the same server as a later leader.
            let id = cx.term().0 << 40 | ID_BIT | self.last_id;
            self.queries.insert(id, *chunk);
            let query = Query::Usage { live: results.snapshots.clone() };
            let message = VersionMsg::Query { chunk: *chunk, replica: member.replica(), id, query };
            fx.send.push((NodeId::Cs(member.cs), message.into()));
        }
        results.examined_at_rest >= all.len()
    }

    /// A chunk about which the query is refused keeps its last result.
    pub fn on_reply(&mut self, reply: &VersionMsg) {
        match reply {
            VersionMsg::Usage { id, usage, .. } => {
                if let Some((chunk, results)) = self.queries.remove(id).zip(self.files.get_mut(&self.ino)) {
                    let bytes = usage.iter().map(|own| own.overwritten).fold(0, u64::saturating_add);
                    results.bytes.insert(chunk, bytes);
                }
            }
            VersionMsg::Refused { id, .. } => _ = self.queries.remove(id),
            _ => {}
        }
    }

    pub fn is_complete(&self) -> bool {
        self.queries.is_empty()
    }

    /// The file's next measurements improve the estimate, until [`Self::forget`] is called.
    pub fn estimate(&mut self, ino: InodeId) -> Estimate {
        let results = self.files.entry(ino).or_default();
        Estimate {
            bytes: results.bytes.values().copied().fold(0, u64::saturating_add),
            is_complete: !results.snapshots.is_empty() && results.examined >= results.chunks,
        }
    }

    pub fn forget(&mut self, ino: InodeId) {
        self.files.remove(&ino);
    }

    pub fn retain(&mut self, is_needed: impl Fn(InodeId) -> bool) {
        self.files.retain(|ino, _| is_needed(*ino));
    }
}
