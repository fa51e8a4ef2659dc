//! The operations on a repository.

use crate::images::{backup, catalog};
use crate::maintenance::{delete, prune, verify};
use crate::storage::index::RetainedIndex;
use crate::storage::keys;
use crate::storage::lock::{Lock, Mode};
use crate::storage::objects::{Kind, Objects};
use crate::storage::store::Store;
use crate::{
    BackupReport, BackupRequest, Depth, Id, ImageReader, Listing, Monitor, Options, PruneReport, Result, VerifyReport,
};
use backup_target::{Secret, Target};
use std::sync::Arc;

/// An open repository. It holds no lock and sends no request between operations.
///
/// An operation does not wait for a conflicting one, but fails with [`crate::Error::Locked`].
pub struct Repository {
    store: Arc<Store>,
    index: RetainedIndex,
}

impl Repository {
    pub fn init(target: Arc<dyn Target>, password: &Secret, options: Options) -> Result<Self> {
        keys::init(Objects { target }, password, options).map(Self::new)
    }

    pub fn open(target: Arc<dyn Target>, password: &Secret, options: Options) -> Result<Self> {
        keys::open(Objects { target }, password, options).map(Self::new)
    }

    fn new(store: Store) -> Self {
        Self { store: Arc::new(store), index: RetainedIndex::default() }
    }

    pub fn id(&self) -> Id {
        self.store.id
    }

    /// Adds another password that opens the repository, and returns the id of its key file.
    pub fn add_key(&self, password: &Secret) -> Result<Id> {
        let _lock = Lock::acquire(&self.store, Mode::Shared)?;
        keys::add(&self.store, password)
    }

    /// Stores all images in one snapshot. This needs no right to delete or overwrite anything outside `locks/`.
    pub fn back_up(&self, request: &BackupRequest, monitor: &dyn Monitor) -> Result<BackupReport> {
        backup::run(&self.store, &self.index, request, monitor)
    }

    /// Takes no lock, so it also works during pruning.
    pub fn list(&self, monitor: &dyn Monitor) -> Result<Listing> {
        catalog::list(&self.store, monitor)
    }

    /// Opens an image for reading or restoring.
    pub fn open_image(&self, backup: Id, name: &str, monitor: &dyn Monitor) -> Result<ImageReader> {
        ImageReader::open(&self.store, &self.index, backup, name, monitor)
    }

    /// Damage is part of the report. An error means that the verification could not be completed.
    pub fn verify(&self, depth: Depth, monitor: &dyn Monitor) -> Result<VerifyReport> {
        self.index.clear();
        verify::run(&self.store, depth, monitor)
    }

    /// Deletes backups, ignoring those that do not exist. Their data stays until the next [`prune`](Self::prune).
    pub fn forget(&self, backups: &[Id], monitor: &dyn Monitor) -> Result<()> {
        if backups.is_empty() {
            return Ok(());
        }
        let lock = Lock::acquire(&self.store, Mode::Exclusive)?;
        delete::objects(&self.store, &lock, Kind::Snapshot, backups, monitor)
    }

    /// Deletes unused packs, repacks those with more than `max_unused_percent` of unused bytes, and merges the index files.
    /// With 100, nothing is repacked, which suits a nearly full target.
    pub fn prune(&self, max_unused_percent: u8, monitor: &dyn Monitor) -> Result<PruneReport> {
        self.index.clear();
        prune::run(&self.store, max_unused_percent, monitor)
    }
}
