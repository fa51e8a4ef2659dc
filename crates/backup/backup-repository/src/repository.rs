//! The operations on a repository.

use crate::images::{backup, catalog};
use crate::maintenance::{delete, prune, verify};
use crate::storage::damage::Records;
use crate::storage::index::RetainedIndex;
use crate::storage::keys;
use crate::storage::lock::{self, Lock, Mode, UnlockReport};
use crate::storage::objects::{Kind, Objects};
use crate::storage::store::Store;
use crate::{
    Backup, BackupReport, BackupRequest, Depth, DirectoryRequest, Id, ImageReader, Listing, Monitor, Options,
    PathReader, PruneReport, ReadLog, Result, Unmonitored, VerifyReport, directories,
};
use backup_target::{Secret, Target};
use std::sync::Arc;

/// An open repository. It holds no lock and sends no request between operations.
///
/// Pruning conflicts with backing up, verifying and pruning. An operation waits for [`Options::lock_wait`], and then fails with
/// [`crate::Error::Locked`].
pub struct Repository {
    store: Arc<Store>,
    index: Arc<RetainedIndex>,
}

impl Repository {
    /// Whether to call [`open`](Self::open) rather than [`init`](Self::init).
    pub fn exists(target: Arc<dyn Target>) -> Result<bool> {
        keys::exists(&Objects { target })
    }

    /// Also completes an initialisation that was interrupted.
    pub fn init(target: Arc<dyn Target>, password: &Secret, options: Options) -> Result<Self> {
        keys::init(Objects { target }, password, options).map(Self::new)
    }

    pub fn open(target: Arc<dyn Target>, password: &Secret, options: Options) -> Result<Self> {
        keys::open(Objects { target }, password, options).map(Self::new)
    }

    fn new(store: Store) -> Self {
        Self { store: Arc::new(store), index: Arc::default() }
    }

    pub fn id(&self) -> Id {
        self.store.id
    }

    /// Adds another password that opens the repository, and returns the id of its key file.
    pub fn add_key(&self, password: &Secret) -> Result<Id> {
        let _lock = Lock::acquire(&self.store, Mode::Shared, &Unmonitored)?;
        keys::add(&self.store, password)
    }

    /// Stores all images in one snapshot. This needs no right to delete or overwrite anything outside `locks/`.
    pub fn back_up(&self, request: &BackupRequest, monitor: &dyn Monitor) -> Result<BackupReport> {
        backup::run(&self.store, &self.index, request, monitor)
    }

    /// Like [`Self::back_up`], for directories.
    pub fn back_up_directories(&self, request: &DirectoryRequest, monitor: &dyn Monitor) -> Result<BackupReport> {
        directories::backup::run(&self.store, &self.index, request, monitor)
    }

    /// Opens a directory of a backup, or anything below one, for restoring. This never waits for a lock.
    pub fn open_path(&self, backup: Id, path: &str, monitor: &dyn Monitor) -> Result<PathReader> {
        PathReader::open(&self.store, &self.index, backup, path, monitor)
    }

    /// Takes no lock, so it also works during pruning.
    pub fn list(&self, monitor: &dyn Monitor) -> Result<Listing> {
        catalog::list(&self.store, monitor)
    }

    /// Sets [`Backup::is_unrestorable`] from the target's records of damage, which costs a request.
    pub fn mark_unrestorable(&self, backups: &mut [Backup]) -> Result<()> {
        let recorded = Records::list(&self.store)?.damage.backups;
        for backup in backups {
            backup.is_unrestorable = recorded.contains(&backup.id);
        }
        Ok(())
    }

    /// Opens an image for reading or restoring. This never waits for a lock.
    pub fn open_image(&self, backup: Id, name: &str, monitor: &dyn Monitor) -> Result<ImageReader> {
        ImageReader::open(&self.store, &self.index, backup, name, monitor)
    }

    /// Damage is part of the report. An error means that the verification could not be completed.
    ///
    /// The damage is also recorded in the target. Later backups store the affected blobs again, which repairs older backups.
    pub fn verify(&self, depth: Depth, monitor: &dyn Monitor) -> Result<VerifyReport> {
        self.index.clear();
        verify::run(&self.store, depth, monitor)
    }

    /// Returns when the verifications have last proved each backup readable.
    pub fn read_log(&self) -> Result<ReadLog> {
        ReadLog::load(&self.store).map(|(log, _)| log)
    }

    /// Deletes backups, ignoring those that do not exist. Their data stays until the next [`prune`](Self::prune).
    ///
    /// This takes no lock. A backup that uses one of them as its parent holds a lock itself, which keeps the data from being pruned.
    pub fn forget(&self, backups: &[Id], monitor: &dyn Monitor) -> Result<()> {
        delete::objects(&self.store, None, Kind::Snapshot, backups, monitor)
    }

    /// Removes the locks that have not been refreshed for 30 minutes, including restic's, and those whose holders ran on this
    /// machine and have ended.
    ///
    /// With `all`, it removes every lock. If a backup is still running, pruning can then delete data that the backup needs.
    pub fn unlock(&self, all: bool) -> Result<UnlockReport> {
        lock::unlock(&self.store, all)
    }

    /// Drops the index, which the next operation that needs it loads again. A backup of unchanged images does not need it.
    pub fn release_memory(&self) {
        self.index.clear();
    }

    /// Deletes unused packs, repacks those with more than `max_unused_percent` of unused bytes, and merges the index files.
    /// It also moves the needed blobs out of damaged packs, and fails with [`crate::Error::PruneBlocked`] if one is lost.
    /// With 100, nothing is repacked, which suits a nearly full target.
    pub fn prune(&self, max_unused_percent: u8, monitor: &dyn Monitor) -> Result<PruneReport> {
        self.index.clear();
        prune::run(&self.store, max_unused_percent, monitor)
    }
}
