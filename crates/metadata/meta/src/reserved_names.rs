//! The names in the root under which the cluster keeps its volumes and records.

use meta_state::{ROOT, State};
use types::InodeId;
use wire::health::{DISK_REQUESTS_DIRECTORY, DISKS_DIRECTORY};
use wire::volume::backups::{BACKUP_TARGETS_DIRECTORY, SCHEDULES_DIRECTORY};
use wire::volume::deleted::DELETED_DIRECTORY;
use wire::volume::mirrors::{MIRRORS_DIRECTORY, PEERS_DIRECTORY};
use wire::volume::{DIRECTORY, HOSTS_DIRECTORY, SERVICES_DIRECTORY, STORES_DIRECTORY, TARGETS_DIRECTORY};

pub(crate) const NAMES: [&str; 13] = [
    DIRECTORY,
    DELETED_DIRECTORY,
    HOSTS_DIRECTORY,
    TARGETS_DIRECTORY,
    STORES_DIRECTORY,
    SERVICES_DIRECTORY,
    DISKS_DIRECTORY,
    DISK_REQUESTS_DIRECTORY,
    BACKUP_TARGETS_DIRECTORY,
    SCHEDULES_DIRECTORY,
    PEERS_DIRECTORY,
    MIRRORS_DIRECTORY,
    wire::file_shares::SHARES_DIRECTORY,
];

/// Whether a directory has one of those names.
pub(crate) fn is_reserved_directory(state: &State, ino: InodeId) -> bool {
    NAMES.iter().any(|name| state.subdirectory(ROOT, name.as_bytes()) == Some(ino))
}
