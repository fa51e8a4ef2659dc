//! Recognizes the chunks that wait for servers, so that they do not hold up the rest of their file.

use super::{Chunk, FileChunks, POSITION_TIMEOUT};
use crate::servers::ChunkServers;
use types::Nanos;

/// The leader answers a report by a new view or a revocation well within this time, if it can do anything.
const REPORT_TIMEOUT: Nanos = Nanos::from_secs(1);

impl Chunk {
    fn is_blocked(&self, servers: &ChunkServers, now: Nanos) -> bool {
        match &self.sequencer {
            Some(sequencer) => sequencer.overdue_members(now, REPORT_TIMEOUT).any(|cs| servers.down(cs).is_some()),
            None => self.queried_at != Nanos::ZERO && now.since(self.since) >= POSITION_TIMEOUT + REPORT_TIMEOUT,
        }
    }
}

impl FileChunks {
    /// Whether the chunk's position is still unknown, or a member that is down lacks a record, although the leader has been told.
    pub fn is_blocked(&self, index: u32, servers: &ChunkServers, now: Nanos) -> bool {
        self.get(index).is_some_and(|chunk| chunk.is_blocked(servers, now))
    }

    /// Whether a record in flight is in such a chunk.
    pub fn has_blocked_record(&self, servers: &ChunkServers, now: Nanos) -> bool {
        self.busy_chunks().any(|(_, chunk)| chunk.sequencer.is_some() && chunk.is_blocked(servers, now))
    }
}
