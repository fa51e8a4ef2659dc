//! The values and assertions that the unit tests share.

#[path = "../../../client/session/tests/shared/refusal.rs"]
mod refusal;

pub use refusal::assert_refused;

use crate::catalog::{CLUSTER_ID_TAG, CLUSTER_TAG, volume_tag};
use crate::metadata::WholeFile;
use backup_repository::{Backup, BackupRequest, DirectorySummary, Id, Image, Options, Repository, Unmonitored};
use backup_target::{Directory, Secret};
use jiff::Timestamp;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use types::snapshots::Snapshot;

/// Only a repository can make a [`Backup`], so the tests change copies of this one.
static TEMPLATE: LazyLock<Backup> = LazyLock::new(|| {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { key_cost: 1, lock_delay: Duration::ZERO, ..Options::new("h1") };
    let password = Secret::new("password".to_owned());
    let repository = Repository::init(Arc::new(Directory::new(directory.path())), &password, options).unwrap();
    let source = WholeFile::of(&|path| Ok(std::fs::write(path, "content")?)).unwrap();
    let request =
        BackupRequest { images: &[Image { name: "v", source: &source, settings: &[] }], ..BackupRequest::default() };
    repository.back_up(&request, &Unmonitored).unwrap().backup
});

/// Returns a backup of a volume or a directory with this inode. Its time in seconds, and each byte of its id, is `number`.
pub fn backup(number: u8, cluster: u128, name: &str, inode: u64) -> Backup {
    let mut backup = TEMPLATE.clone();
    backup.id = Id([number; 32]);
    backup.time = Timestamp::from_second(number.into()).unwrap();
    backup.stored = None;
    backup.tags = vec![format!("{CLUSTER_TAG}c{cluster}"), format!("{CLUSTER_ID_TAG}{cluster:032x}")];
    if crate::paths::is_path(name) {
        backup.images.clear();
        backup.directories.push(DirectorySummary { path: name.into(), size: 0, files: 0, inode, damaged: 0 });
    } else {
        backup.images[0].name = name.into();
        backup.tags.push(format!("{}{inode}", volume_tag(name)));
    }
    backup
}

pub fn tagged(mut backup: Backup, tag: String) -> Backup {
    backup.tags.push(tag);
    backup
}

/// Returns one backup with the volumes of both.
pub fn joined(mut first: Backup, second: Backup) -> Backup {
    first.images.extend(second.images);
    first.tags.extend(second.tags);
    first
}

/// Returns a backup from another cluster that has the name of cluster 1.
pub fn namesake(number: u8, name: &str) -> Backup {
    let mut backup = backup(number, u128::from_be_bytes([0xab; 16]), name, 10);
    backup.tags[0] = format!("{CLUSTER_TAG}c1");
    backup
}

pub fn snapshot(id: u32, size: u64) -> Snapshot {
    let uuid = 100 + u128::from(id);
    Snapshot { id, uuid, name: format!("s{id}"), size, created: 0, priority: 0, schedule: None, is_deleted: false }
}
