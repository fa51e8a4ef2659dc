//! Brings a store's catalog into line with restored metadata. The store has kept its later content, while the volumes
//! around it have gone back to the backup. See `docs/internals/protocols/restore.md`.

use csnap_store::{Catalog, CloneState, Role, Snapshot};

/// The tolerance for clocks, and for the time that taking a snapshot lasts, in seconds.
const CLOCK_MARGIN: u64 = 120;

/// What the restored metadata says about a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Backup {
    /// Seconds since 1970.
    pub time: u64,
    /// The id of the last snapshot that had been taken. Earlier releases do not record it.
    pub generation: Option<u32>,
    /// The id and the device of each volume that is marked as a clone.
    pub clones: Vec<(u32, [u8; 16])>,
    /// The origin may lack writes from after the backup.
    pub origin_has_gaps: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reconciled {
    pub catalog: Catalog,
    /// The names of the snapshots that were deleted, because they may share the missing writes with the origin.
    pub removed: Vec<String>,
    /// The devices of the clones that the store no longer has a map of.
    pub unknown_clones: Vec<[u8; 16]>,
}

impl Backup {
    fn contains(&self, snapshot: &Snapshot) -> bool {
        // Snapshots and clones share one series of ids.
        let is_before_a_clone = self.clones.iter().any(|(id, _)| snapshot.id < *id);
        let is_old = snapshot.created.saturating_add(CLOCK_MARGIN) < self.time;
        is_before_a_clone || self.generation.map_or(is_old, |generation| snapshot.id <= generation)
    }

    /// Applying this to its own result changes nothing more.
    pub fn reconcile(&self, mut catalog: Catalog) -> Reconciled {
        for clone in catalog.clones.iter_mut().filter(|clone| !self.clones.contains(&(clone.id, clone.device))) {
            clone.state = CloneState::Deleted;
            catalog.writers.retain(|writer| writer.role != Role::Copier(clone.id));
        }
        let is_known = |key: &(u32, [u8; 16])| {
            catalog.clones.iter().any(|clone| (clone.id, clone.device) == *key && clone.state != CloneState::Deleted)
        };
        let unknown_clones = self.clones.iter().filter(|key| !is_known(key)).map(|(_, device)| *device).collect();
        let mut removed = Vec::new();
        for snapshot in catalog.snapshots.iter_mut().filter(|snapshot| !snapshot.is_deleted) {
            if self.origin_has_gaps && !self.contains(snapshot) {
                snapshot.is_deleted = true;
                removed.push(snapshot.name.clone());
            }
        }
        Reconciled { catalog, removed, unknown_clones }
    }
}
