//! The chunks that cannot be written because a member that they cannot spare is out of space, while another server has space.
//!
//! Each refused write ends the lease, and with it every join in the file. A writer that keeps retrying would therefore never let
//! the chunk move. The file gets no lease while the chunk is copied.

use crate::context::Context;
use crate::servers::ChunkServers;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, Nanos};

const CHUNKS_MAX: usize = 64;
/// How long a file waits for the join to begin.
const START_TIMEOUT: Nanos = Nanos::from_secs(10);
/// How long a file waits at most. A join that keeps failing counts as making progress.
const WAIT_MAX: Nanos = Nanos::from_secs(60);
/// After a failure, no file is held back for this long, so that it can be read in between.
const FAILURE_PAUSE: Nanos = Nanos::from_secs(30);

#[derive(Debug)]
struct Replacement {
    ino: InodeId,
    full: CsId,
    since: Nanos,
    has_begun: bool,
}

#[derive(Debug, Default)]
pub(crate) struct FullMembers {
    chunks: BTreeMap<ChunkId, Replacement>,
    paused_until: Nanos,
}

impl FullMembers {
    pub fn insert(&mut self, now: Nanos, ino: InodeId, chunk: ChunkId, full: CsId) {
        if now >= self.paused_until && self.chunks.len() < CHUNKS_MAX {
            self.chunks.entry(chunk).or_insert(Replacement { ino, full, since: now, has_begun: false });
        }
    }

    /// Whether the file has to wait for its next lease.
    pub fn holds_back(&self, ino: InodeId) -> bool {
        self.chunks.values().any(|replacement| replacement.ino == ino)
    }

    /// Returns the chunks whose join has yet to begin, each with its full member.
    pub fn waiting(&self) -> impl Iterator<Item = (ChunkId, CsId)> {
        let waiting = self.chunks.iter().filter(|(_, replacement)| !replacement.has_begun);
        waiting.map(|(chunk, replacement)| (*chunk, replacement.full))
    }

    pub fn contains(&self, chunk: ChunkId) -> bool {
        self.chunks.contains_key(&chunk)
    }

    /// Forgets the chunks whose join has ended or has no server to go to, and returns their files.
    pub fn sweep(&mut self, cx: &Context, servers: &ChunkServers) -> Vec<InodeId> {
        let is_over = |chunk: &ChunkId, replacement: &mut Replacement| {
            let Some(record) = cx.state.chunk(*chunk) else { return true };
            if record.view.on(replacement.full).is_none() || servers.can_spare(cx, *chunk, replacement.full) {
                return true;
            }
            let waited = cx.now.since(replacement.since);
            let has_failed = match record.view.joiner {
                Some(joiner) => servers.is_out_of_space(joiner.cs) || waited >= WAIT_MAX,
                None if replacement.has_begun || waited >= START_TIMEOUT => true,
                // Servers tend to fill up together, and a refusal can arrive before the heartbeats that say so.
                None => return servers.place_successor(cx, *chunk, replacement.full, chunk.0).is_none(),
            };
            replacement.has_begun |= record.view.joiner.is_some();
            if has_failed {
                self.paused_until = cx.now + FAILURE_PAUSE;
            }
            has_failed
        };
        self.chunks.extract_if(.., is_over).map(|(_, replacement)| replacement.ino).collect()
    }
}
