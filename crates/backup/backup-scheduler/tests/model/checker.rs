//! What must hold after each step:
//!
//! * No restore returns wrong data, not even that of a backup which has failed.
//! * A backup that has succeeded exists until a policy deletes it, or until restic's repair deletes it as unreadable.
//! * It restores equal, unless something has been destroyed since it started, or the store had damage that was not yet found.
//! * If it does not restore, both the restore and a verification report damage.
//!
//! The checker cannot write to the store, so it never warns later backups of the damage that it finds.

use crate::commands::{self, Command};
use crate::process::Fate;
use crate::world::{Record, VOLUMES, World};
use backup_repository::{Backup, Depth, Error, Id, Listing, Repository, Result, Sink, Unmonitored};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// Checks each write as it arrives, so that even a failing restore cannot deliver wrong data unnoticed.
struct Comparison<'a> {
    expected: &'a [u8],
    written: Mutex<Vec<u8>>,
}

impl Sink for Comparison<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        let range = offset as usize..offset as usize + data.len();
        assert!(self.expected[range.clone()] == *data, "wrong data at {range:?}");
        self.written.lock().unwrap()[range].copy_from_slice(data);
        Ok(())
    }
}

pub fn restore(repository: &Repository, backup: Id, record: &Record) -> Result<()> {
    for (name, disk) in &record.images {
        let reader = repository.open_image(backup, name, &Unmonitored)?;
        let sink = Comparison { expected: &disk.data, written: Mutex::new(vec![0; reader.size() as usize]) };
        reader.restore(&sink, &Unmonitored)?;
        assert!(sink.written.into_inner().unwrap() == disk.data, "the restored image is incomplete");
    }
    Ok(())
}

fn open(world: &World) -> Repository {
    world.start_process(Fate { is_read_only: true, ..Fate::default() }).0
}

/// Leaves out the backups that restic has copied from another repository.
fn list(world: &World, repository: &Repository) -> Vec<Backup> {
    let Listing { backups, untagged, .. } = repository.list(&Unmonitored).unwrap();
    backups.into_iter().chain(untagged).filter(|backup| world.state().records.contains_key(&backup.time)).collect()
}

pub fn listed_times(world: &World) -> BTreeSet<Timestamp> {
    list(world, &open(world)).iter().map(|backup| backup.time).collect()
}

pub fn unrestorable_times(world: &World) -> BTreeSet<Timestamp> {
    let repository = open(world);
    let lost = repository.verify(Depth::Data, &Unmonitored).unwrap().unrestorable;
    list(world, &repository).iter().filter(|backup| lost.contains_key(&backup.id)).map(|backup| backup.time).collect()
}

pub fn is_reported(world: &World, object: &str) -> bool {
    open(world).verify(Depth::Structure, &Unmonitored).unwrap().damaged_objects.contains_key(object)
}

pub fn check(world: &World) {
    let repository = open(world);
    let (all, records) = (list(world, &repository), world.state().records.clone());
    for (time, _) in records.iter().filter(|(_, record)| record.has_succeeded && !record.may_be_gone) {
        assert!(all.iter().any(|backup| backup.time == *time), "backup {time} has disappeared");
    }
    let report = repository.verify(Depth::Data, &Unmonitored).unwrap();
    for backup in all {
        let (time, record) = (backup.time, &records[&backup.time]);
        let Err(error) = restore(&repository, backup.id, record) else {
            world.state().count("check", "equal");
            continue;
        };
        assert!(record.may_be_damaged || !record.has_succeeded, "backup {time} is damaged for no reason: {error}");
        // If restic has removed an image and then the tags, nothing shows that the backup has ever had that image.
        if backup.images.is_empty() && matches!(error, Error::NoSuchImage(_)) {
            world.state().count("check", "cut and untagged");
            continue;
        }
        assert!(error.is_damage(), "backup {time}: {error}");
        assert!(report.unrestorable.contains_key(&backup.id), "the verification misses backup {time}: {error}");
        world.state().count("check", "damaged");
    }
}

/// Follows the guide's steps for a damaged target. Both programs must then accept the repository, and restore a new backup.
pub fn recover(world: &Arc<World>) {
    let repository = world.start_process(Fate::default()).0;
    repository.unlock(true).unwrap();
    world.run_ours(Command::Verify(Depth::Data), false);
    let earlier = repository.list(&Unmonitored).unwrap().backups;
    let backup = commands::back_up(world, &repository, &VOLUMES, &earlier, None).unwrap();
    assert!(!world.state().records[&backup.time].may_be_damaged);
    check(world);
    let lost = repository.verify(Depth::Data, &Unmonitored).unwrap().unrestorable;
    repository.forget(&Vec::from_iter(lost.into_keys()), &Unmonitored).unwrap();
    repository.prune(0, &Unmonitored).unwrap();
    let report = repository.verify(Depth::Data, &Unmonitored).unwrap();
    assert!(report.is_healthy(), "{report:?}");
    world.workspace.restic.run(&["check", "--read-data"]);
    let disk = world.state().volumes["vm"].clone();
    world.workspace.restic.restore(backup.id, &[], &disk);
}
