//! The space that the chunk servers have reserved for content that is only in this client's memory.

use types::{BLOCK, Nanos, UNIT};
use wire::directories::DIRECTORY_LEASE_TERM;

/// After this time, the leader has heard that a server has used reserved space, or counts that server as dead.
const REPORT_DELAY: Nanos = DIRECTORY_LEASE_TERM;
/// A replica may need a page of the block map, and a spare block to rewrite that page.
const MAP_BYTES: u64 = 2 * BLOCK as u64;

/// Returns the most reserved space that a file of this size uses on one server.
pub(super) fn space_for(size: usize) -> u64 {
    let blocks = (size as u64).next_multiple_of(BLOCK.into());
    // The last extent can leave as much of a unit unusable as it takes itself.
    if size == 0 { 0 } else { blocks + blocks.min(UNIT.into()) + MAP_BYTES }
}

/// The credit in the last reply to a batch.
#[derive(Debug, Default)]
pub(super) struct Credit {
    pub bytes: u64,
    /// When that batch was sent.
    pub requested_at: Nanos,
}

impl Credit {
    /// Returns the reserved bytes. Space that a server has used is not reserved again until the leader confirms it.
    pub fn available(&self, depleted_at: Option<Nanos>) -> u64 {
        if depleted_at.is_some_and(|at| self.requested_at < at + REPORT_DELAY) { 0 } else { self.bytes }
    }
}
