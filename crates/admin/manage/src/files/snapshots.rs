//! The snapshots of ordinary files and directories, and the clones of files.

use super::Files;
use crate::Result;
use crate::backups::schedules::warn_of_snapshots_below;
use crate::snapshots::Retention;
use transfer::directory_snapshots;
use transfer::snapshots::{self, Cloned, FileSnapshots, History, Snapshot, SnapshotName};
use transfer::tree::TreeSummary;

impl Files<'_> {
    /// Takes snapshots of up to 64 files or directories at one instant, also while they are being written. Those of a file go
    /// with it.
    pub fn take_snapshots(&self, names: &[SnapshotName]) -> Result<Vec<Snapshot>> {
        self.with_link(|link| {
            let taken = snapshots::take(link, names)?;
            warn_of_snapshots_below(link, &Vec::from_iter(names.iter().map(|name| name.path)), self.0.observer());
            Ok(taken)
        })
    }

    pub fn snapshots(&self, path: &str) -> Result<FileSnapshots> {
        self.with_link(|link| snapshots::list(link, path))
    }

    pub fn snapshot(&self, name: SnapshotName) -> Result<Snapshot> {
        self.with_link(|link| snapshots::get(link, name))
    }

    /// Unlike [`Self::snapshots`], it asks no chunk server.
    pub fn snapshot_history(&self, path: &str) -> Result<History> {
        self.with_link(|link| snapshots::history(link, path))
    }

    /// Its clones keep their content.
    pub fn delete_snapshot(&self, name: SnapshotName) -> Result<Snapshot> {
        self.with_link(|link| snapshots::delete(link, name, self.0.expected.snapshot))
    }

    /// Sets the schedule with this interval in seconds, or without `keep` ends it.
    pub fn set_schedule(&self, path: &str, interval: u64, keep: Option<Retention>) -> Result<()> {
        self.with_link(|link| {
            snapshots::set_schedule(link, path, interval, keep)?;
            if keep.is_some() {
                warn_of_snapshots_below(link, &[path], self.0.observer());
            }
            Ok(())
        })
    }

    /// Fails if [`Self::roll_back`] could not begin.
    pub fn check_rollback(&self, name: SnapshotName) -> Result<()> {
        self.with_link(|link| directory_snapshots::check_rollback(link, name, self.0.expected.snapshot).map(drop))
    }

    /// Makes a directory equal to one of its snapshots, all of which stay. An interrupted call can be repeated.
    pub fn roll_back(&self, name: SnapshotName) -> Result<TreeSummary> {
        let observer = self.0.observer();
        self.with_link(|link| {
            let rollback = directory_snapshots::check_rollback(link, name, self.0.expected.snapshot)?;
            observer.enable_cancellation()?;
            let shared = crate::shares::SharedDirectories::below(link, &[name.path]);
            let result = rollback.run(link, observer);
            shared.report_changes(link, observer);
            if result.is_err() {
                let SnapshotName { path, name } = name;
                observer.warn(&format!(
                    "until a rollback succeeds, you can read the snapshot's files in `{path}/.snapshots/{name}`"
                ));
            }
            result
        })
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
