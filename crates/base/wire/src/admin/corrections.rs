//! What a restore writes to the log in order to repeat the facts of the [ledger](super::ledger).

use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, View};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Correction {
    /// Invalidates the certificates for a name below this trust version. Those of a host that was readmitted stay valid.
    Revoke {
        name: String,
        version: u64,
    },
    /// Adds a chunk from after the backup at an index where its file has nothing.
    AdoptChunk {
        ino: InodeId,
        index: u32,
        chunk: ChunkId,
        view: View,
    },
    Quarantine {
        ino: InodeId,
        quarantine: Quarantine,
    },
    /// Makes a file readable again, apart from what was deleted after the backup.
    Release {
        ino: InodeId,
    },
}

/// The lists have ascending snapshot ids. They may name snapshots that no longer exist, because ids are never reused.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quarantine {
    /// The file's current content may have lost data after the backup.
    pub has_current: bool,
    /// The file was deleted after the backup, and its current content was freed. That is never released.
    pub is_deleted: bool,
    /// The snapshots that have lost data after the backup.
    pub damaged: Vec<u32>,
    /// The snapshots that were deleted after the backup. They are never released.
    pub deleted: Vec<u32>,
}

impl Quarantine {
    pub fn covers_current(&self) -> bool {
        self.has_current || self.is_deleted
    }

    /// Whether the file counts as lost. Deleted snapshots alone are only marked as damaged.
    pub fn is_lost(&self) -> bool {
        self.covers_current() || !self.damaged.is_empty()
    }

    /// Whether an operator can release a part of it by accepting the loss.
    pub fn awaits_release(&self) -> bool {
        self.has_current || !self.damaged.is_empty()
    }

    /// Returns the union of both.
    pub fn with(mut self, other: &Quarantine) -> Quarantine {
        self.has_current |= other.has_current;
        self.is_deleted |= other.is_deleted;
        for (ids, more) in [(&mut self.damaged, &other.damaged), (&mut self.deleted, &other.deleted)] {
            ids.extend(more);
            ids.sort_unstable();
            ids.dedup();
        }
        self
    }
}
