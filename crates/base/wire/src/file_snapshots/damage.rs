//! The record of whether a file's content derives from lost data. See `docs/internals/decisions/0115-damage-follows-the-data.md`.

use serde::{Deserialize, Serialize};

/// The feature level from which a file's current content can be marked as damaged, and passes the mark on to its snapshots.
pub const DAMAGE_LEVEL: u16 = 16;
/// No csnap store has more snapshots.
pub const EXCEPTIONS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Damage {
    /// The current content has lost a chunk, or was copied from content that has.
    pub is_damaged: bool,
    /// The UUIDs of the csnap snapshots whose state is the opposite of `is_damaged`. Native snapshots have their own flag.
    pub exceptions: Vec<u128>,
    /// Rises with each accepted loss. A change is refused unless it has the current value.
    pub losses: u64,
}

impl Damage {
    pub fn includes_csnap_snapshot(&self, uuid: u128) -> bool {
        self.is_damaged != self.exceptions.contains(&uuid)
    }
}
