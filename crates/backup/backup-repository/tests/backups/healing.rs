//! Once damage is known, new backups avoid it and repair older ones, and pruning removes it.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Fault;
use crate::restic::Restic;
use crate::scheduler::{Process, Scheduler};
use backup_repository::*;
use backup_target::{Directory, Target};
use std::collections::BTreeMap;
use std::sync::Arc;

type Objects = BTreeMap<String, Vec<u8>>;

/// Each pack and index file in turn with a changed byte, truncated, and missing.
fn damaged_variants(intact: &Objects) -> Vec<Objects> {
    let mut variants = Vec::new();
    for (name, data) in intact.iter().filter(|(name, _)| name.starts_with("data/") || name.starts_with("index/")) {
        let mut changed = data.clone();
        changed[20] ^= 1;
        for variant in [Some(changed), Some(data[..data.len() / 3].into()), None] {
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(variant.map(|data| (name.clone(), data)));
            variants.push(objects);
        }
    }
    variants
}

/// Changes a byte in the blob of the first slot, and returns the name of its pack.
fn damage_first_slot(f: &Fixture, backup: Id) -> String {
    let reader = f.repository.open_image(backup, "vm", &Unmonitored).unwrap();
    reader.read_at(0, &mut [0]).unwrap();
    let pack = f.server.state().last_request.take().unwrap().key;
    f.server.state().objects.get_mut(&pack).unwrap()[20] ^= 1;
    pack
}

#[test]
fn every_kind_of_backup_repairs_what_a_verification_or_restore_has_found() {
    let (f, mut disk) = (Fixture::new(), Disk::new(8 * BLOB));
    disk.write(0..6 * BLOB, 1);
    let mut changed = disk.clone();
    changed.write(7 * BLOB..8 * BLOB, 2);
    let first = back_up(&f.repository, &disk, None);
    let intact = f.server.state().objects.clone();
    for damaged in damaged_variants(&intact) {
        for (source, parent, is_verified) in [
            (&disk, Some(first), true),
            (&changed, Some(first), true),
            (&disk, None, true),
            (&disk, Some(first), false),
        ] {
            f.server.state().objects = intact.clone();
            let other_host = f.open(f.server.target()).unwrap();
            restore(&other_host, first, &disk).unwrap();
            f.server.state().objects = damaged.clone();
            f.server.inject(|request| {
                assert!(request.method != "DELETE" || request.key.starts_with("locks/"));
                None
            });
            if is_verified {
                assert!(f.repository.verify(Depth::Data, &Unmonitored).unwrap().is_damage_recorded);
            } else if restore(&f.open(f.server.target()).unwrap(), first, &disk).is_ok() {
                continue;
            }
            let second = back_up(&other_host, source, parent);
            restore(&f.repository, second, source).unwrap();

            f.server.inject(|_| None);
            // Only a backup of the same content also replaces the old trees.
            if source.data == disk.data {
                restore(&f.repository, first, &disk).unwrap();
            } else {
                f.repository.forget(&[first], &Unmonitored).unwrap();
            }
            f.repository.prune(10, &Unmonitored).unwrap();
            assert!(f.locks().is_empty());
            assert_healthy(&f.repository);
        }
    }
}

#[test]
fn repairing_reads_only_the_damaged_pack_again_and_happens_once() {
    let (f, disk) = (Fixture::new(), Disk::random(12 * BLOB, 1));
    let target = f.server.target();
    let repository = f.open(target.clone()).unwrap();
    let first = back_up(&repository, &disk, None);
    damage_first_slot(&f, first);
    f.repository.verify(Depth::Data, &Unmonitored).unwrap();
    let repair = try_back_up(&repository, &disk, Some(first), &Unmonitored).unwrap();
    assert_eq!(repair.bytes_read, 4 * BLOB as u64);

    // A shallow verification must not discard what a deep one has found.
    assert!(!f.repository.verify(Depth::Structure, &Unmonitored).unwrap().is_healthy());
    let mut parent = back_up(&repository, &disk, Some(repair.backup.id));
    for _ in 0..3 {
        assert!(f.repository.verify(Depth::Data, &Unmonitored).unwrap().unrestorable.is_empty());
        let before = target.request_counts().total();
        repository.list(&Unmonitored).unwrap();
        let next = back_up(&repository, &disk, Some(parent));
        repository.forget(&[std::mem::replace(&mut parent, next)], &Unmonitored).unwrap();
        assert_eq!(target.request_counts().total() - before, 9);
    }
}

#[test]
fn a_backup_that_finds_a_damaged_tree_replaces_it() {
    let (f, mut disk) = (Fixture::new(), Disk::random(4 * BLOB, 1));
    let first = back_up(&f.repository, &disk, None);
    let intact = f.server.state().objects.clone();
    // This changes no data, so the new backup has the same trees.
    let original = disk.clone();
    disk.write(0..4 * BLOB, 1);
    for name in
        intact.iter().filter(|(name, data)| name.starts_with("data/") && data.len() < BLOB).map(|(name, _)| name)
    {
        f.server.state().objects = intact.clone();
        f.server.state().objects.remove(name);
        back_up(&f.repository, &disk, Some(first));
        assert_eq!(f.names("locks/damage-").len(), 1);
        restore(&f.repository, first, &original).unwrap();
    }
}

#[test]
fn a_blocked_prune_names_the_backups_to_delete() {
    let (f, old) = (Fixture::new(), Disk::random(8 * BLOB, 1));
    let mut new = old.clone();
    new.write(0..BLOB, 2);
    let mut lost = [(); 2].map(|()| back_up(&f.repository, &old, None));
    let kept = back_up(&f.repository, &new, None);
    lost.sort();
    let pack = damage_first_slot(&f, lost[0]);
    f.repository.verify(Depth::Data, &Unmonitored).unwrap();

    let error = f.repository.prune(50, &Unmonitored).unwrap_err();
    assert!(matches!(&error, Error::PruneBlocked { backups, .. } if *backups == lost), "{error}");
    let text = error.to_string();
    assert!(text.contains(&pack) && text.contains(&format!("backup delete {:.8} {:.8}`", lost[0], lost[1])), "{text}");
    f.repository.forget(&lost, &Unmonitored).unwrap();

    // Without repacking, the pack and its record stay.
    f.repository.prune(100, &Unmonitored).unwrap();
    assert_eq!((f.names(&pack).len(), f.locks().len()), (1, 1));
    f.repository.prune(50, &Unmonitored).unwrap();
    assert_eq!((f.names(&pack).len(), f.locks().len()), (0, 0));
    restore(&f.repository, kept, &new).unwrap();
    assert_healthy(&f.repository);
}

#[test]
fn damage_that_pruning_finds_is_repaired_by_the_next_backup() {
    let (f, mut disk) = (Fixture::new(), Disk::random(4 * BLOB, 1));
    let first = back_up(&f.repository, &disk, None);
    disk.write(BLOB..4 * BLOB, 2);
    let second = back_up(&f.repository, &disk, Some(first));
    f.repository.forget(&[first], &Unmonitored).unwrap();
    damage_first_slot(&f, second);
    assert!(f.repository.prune(0, &Unmonitored).unwrap_err().to_string().contains("verify --read-data"));
    back_up(&f.repository, &disk, Some(second));
    f.repository.prune(0, &Unmonitored).unwrap();
    assert_healthy(&f.repository);
}

#[test]
fn damage_stays_known_if_a_process_is_killed_at_any_request() {
    let (f, disk) = (Fixture::new(), Disk::random(6 * BLOB, 1));
    let first = back_up(&f.repository, &disk, None);
    damage_first_slot(&f, first);
    restore(&f.repository, first, &disk).unwrap_err();
    let start = f.server.state().objects.clone();
    for requests in 3.. {
        f.server.state().objects = start.clone();
        let process = Process::start(Scheduler::new(1, fastrand::Rng::with_seed(0)), 0, f.server.target(), requests);
        let repository = f.open(process.clone()).unwrap();
        _ = try_back_up(&repository, &disk, Some(first), &Unmonitored);
        _ = repository.verify(Depth::Structure, &Unmonitored);
        _ = repository.prune(10, &Unmonitored);
        f.clock.advance_minutes(31);
        back_up(&f.repository, &disk, Some(first));
        f.repository.prune(10, &Unmonitored).unwrap();
        assert_healthy(&f.repository);
        if !process.is_killed() {
            break;
        }
    }
}

#[test]
fn the_packs_of_a_damaged_index_file_outlive_it() {
    let (f, disk) = (Fixture::new(), Disk::random(2 * BLOB, 1));
    let id = back_up(&f.repository, &disk, None);
    let intact = f.server.state().objects.clone();
    for requests in 3.. {
        // This host keeps an intact copy of the index file in memory.
        f.server.state().objects = intact.clone();
        restore(&f.repository, id, &disk).unwrap();
        f.repository.forget(&[id], &Unmonitored).unwrap();
        let file = f.names("index/").remove(0);
        f.server.state().objects.get_mut(&file).unwrap()[20] ^= 1;

        let process = Process::start(Scheduler::new(1, fastrand::Rng::with_seed(0)), 0, f.server.target(), requests);
        _ = f.open(process.clone()).unwrap().prune(10, &Unmonitored);
        f.clock.advance_minutes(31);
        restore(&f.repository, back_up(&f.repository, &disk, None), &disk).unwrap();
        if !process.is_killed() {
            assert_healthy(&f.repository);
            break;
        }
    }
}

#[test]
fn verification_reports_an_unwritten_record_and_replaces_a_damaged_or_outdated_one() {
    let (f, disk) = (Fixture::new(), Disk::random(BLOB, 1));
    let id = back_up(&f.repository, &disk, None);
    let pack = damage_first_slot(&f, id);
    let is_recorded = || f.repository.verify(Depth::Data, &Unmonitored).unwrap().is_damage_recorded;
    f.server.inject(|request| (request.method == "PUT").then_some(Fault::Reject(403, "AccessDenied")));
    assert!(!is_recorded());
    f.server.inject(|_| None);
    assert!(is_recorded());

    let record = f.locks().remove(0);
    f.server.state().objects.get_mut(&record).unwrap()[20] ^= 1;
    assert!(is_recorded());
    assert_eq!(f.repository.unlock(true).unwrap().removed.len(), 0);
    assert!(matches!(&f.locks()[..], [new] if *new != record));
    f.server.state().objects.get_mut(&pack).unwrap()[20] ^= 1;
    assert!(f.repository.verify(Depth::Structure, &Unmonitored).unwrap().is_healthy());
    assert!(f.locks().is_empty());
}

#[test]
fn restic_accepts_a_repaired_repository() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let target = Arc::new(Directory::new(dir.path()));
    check_with_restic(&Repository::init(target.clone(), &password(), quick_options()).unwrap(), &*target, &restic);
}

pub fn check_with_restic(repository: &Repository, target: &dyn Target, restic: &Restic) {
    let (before, disk) = (target.list("data").unwrap(), Disk::random(2 * MIB, 99));
    let first = back_up(repository, &disk, None);
    let pack = target.list("data").unwrap().into_iter().find(|pack| pack.size > MIB as u64 && !before.contains(pack));
    target.delete(&pack.unwrap().name).unwrap();
    assert!(repository.verify(Depth::Structure, &Unmonitored).unwrap().unrestorable.contains_key(&first));
    back_up(repository, &disk, Some(first));

    // restic must not take the record for a lock.
    restic.run(&["unlock", "--remove-all"]);
    restic.run(&["tag", "--add", "seen", "--tag", "absent"]);
    let is_record = |object: &backup_target::Object| !object.name.starts_with("locks/read-");
    assert_eq!(target.list("locks").unwrap().into_iter().filter(is_record).count(), 1);
    repository.prune(10, &Unmonitored).unwrap();
    restic.run(&["check", "--read-data"]);
    restic.restore(first, &[], &disk);
}
