//! Snapshots and clones of ordinary files.

use super::Files;
use crate::Result;
use transfer::snapshots::{self, Cloned, FileSnapshots, Snapshot, SnapshotName};

impl Files<'_> {
    /// Takes snapshots of up to 64 files at one instant, also while they are being written. They go with their file.
    pub fn take_snapshots(&self, names: &[SnapshotName]) -> Result<Vec<Snapshot>> {
        self.0.with_link(|link| snapshots::take(link, names))
    }

    pub fn snapshots(&self, path: &str) -> Result<FileSnapshots> {
        self.0.with_link(|link| snapshots::list(link, path))
    }

    /// Its clones keep their content.
    pub fn delete_snapshot(&self, name: SnapshotName) -> Result<Snapshot> {
        self.0.with_link(|link| snapshots::delete(link, name))
    }

    /// Declares a damaged file's current content intact. Its snapshots keep their marks. Returns false if it was not damaged.
    pub fn clear_damage(&self, path: &str) -> Result<bool> {
        self.0.with_link(|link| snapshots::clear_damage(link, path))
    }

    /// Creates `target` with the mode and owner of `path`, and with the content of its `snapshot` or else its current content.
    pub fn create_clone(&self, path: &str, snapshot: Option<&str>, target: &str) -> Result<Cloned> {
        self.0.with_link(|link| snapshots::clone(link, path, snapshot, target))
    }
}
