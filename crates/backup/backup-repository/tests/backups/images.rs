//! Backing up, reading and restoring, and what each of them costs.

use crate::disk::Disk;
use crate::fixture::*;
use backup_repository::*;
use backup_target::Target;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;

#[test]
fn several_images_keep_their_names_and_settings() {
    let f = Fixture::new();
    let disks = [Disk::random(9 * BLOB + 5, 1), Disk::new(0), Disk::new(BLOB + 1)];
    let names = ["pool/b, \"ü\"", "empty", "a%20"];
    let mut images = [0, 1, 2].map(|i| Image { name: names[i], source: &disks[i], settings: names[i].as_bytes() });
    let mut parent = None;
    let mut check = |images: &[Image]| {
        f.clock.advance_minutes(1);
        let request = BackupRequest { images, parent, tags: &["hourly"], time: None, before_commit: None };
        let report = f.repository.back_up(&request, &Unmonitored).unwrap();
        let mut listed = f.repository.list(&Unmonitored).unwrap().backups.pop().unwrap();
        assert!(listed.stored.take().is_some());
        assert_eq!(listed, report.backup);
        assert_eq!(report.backup.tags, ["hourly"]);
        for (image, disk) in images.iter().zip(&disks) {
            assert_eq!(report.backup.image(image.name).unwrap().version, disk.version());
            let reader = f.repository.open_image(report.backup.id, image.name, &Unmonitored).unwrap();
            assert_eq!(reader.settings(), image.settings);
            compare(&reader, disk).unwrap();
        }
        parent = Some(report.backup.id);
        report
    };
    check(&images);
    images[0].settings = b"\xff\0";
    assert_eq!(check(&images).bytes_read, 0);
    images[0].name = "renamed";
    assert!(check(&images).bytes_uploaded < BLOB as u64);
    let fewer = check(&images[..1]).backup.id;
    assert!(matches!(f.repository.open_image(fewer, "empty", &Unmonitored), Err(Error::NoSuchImage(_))));
    assert_healthy(&f.repository);
}

#[test]
fn an_incremental_backup_reads_only_changed_blobs_and_deletes_only_locks() {
    let f = Fixture::new();
    f.server.inject(|request| {
        assert!(request.method != "DELETE" || request.key.starts_with("locks/"));
        assert!(request.method != "PUT" || request.headers.contains_key("if-none-match"));
        None
    });
    let mut disk = Disk::new(100 * BLOB);
    disk.write(0..30 * BLOB, 1);
    let full = try_back_up(&f.repository, &disk, None, &Unmonitored).unwrap();
    assert_eq!(full.bytes_read, 30 * BLOB as u64);
    disk.write(BLOB - 1..BLOB + 1, 2);
    disk.fill(5 * BLOB..9 * BLOB, 0);
    let next = try_back_up(&f.repository, &disk, Some(full.backup.id), &Unmonitored).unwrap();
    assert_eq!(next.bytes_read, 2 * BLOB as u64);

    let target = f.server.target();
    let unchanged = back_up(&f.open(target.clone()).unwrap(), &disk, Some(next.backup.id));
    assert_eq!(target.request_counts().total(), 10);
    restore(&f.repository, unchanged, &disk).unwrap();
}

#[test]
fn resizes_rollbacks_and_unusable_parents_give_correct_backups() {
    let mut f = Fixture::new();
    let original = Disk::random(6 * BLOB + 7, 1);
    let mut disk = original.clone();
    let mut id = back_up(&f.repository, &disk, None);
    for size in [6 * BLOB + 9, 9 * BLOB, 3 * BLOB + 1, 3 * BLOB, 3 * BLOB + 1] {
        disk.resize(size);
        id = back_up(&f.repository, &disk, Some(id));
        restore(&f.repository, id, &disk).unwrap();
    }
    id = back_up(&f.repository, &original, Some(id));
    restore(&f.repository, id, &original).unwrap();

    // The first repository still has the pruned blobs in its index.
    f.options.blob_size *= 2;
    let other = f.open(f.server.target()).unwrap();
    let all = Vec::from_iter(other.list(&Unmonitored).unwrap().backups.iter().map(|backup| backup.id));
    other.forget(&all, &Unmonitored).unwrap();
    other.prune(0, &Unmonitored).unwrap();
    assert!(f.names("data/").is_empty() && f.names("index/").is_empty());
    for repository in [&f.repository, &other] {
        id = back_up(repository, &original, Some(id));
        restore(&other, id, &original).unwrap();
    }
}

#[test]
fn the_cache_makes_requests_independent_of_the_number_of_backups() {
    let (mut f, dir) = (Fixture::new(), tempfile::tempdir().unwrap());
    f.options.cache_dir = Some(dir.path().into());
    let (mut disk, mut parent) = (Disk::new(BLOB), None);
    let mut run = |f: &Fixture, seed| {
        let target = f.server.target();
        let repository = f.open(target.clone()).unwrap();
        assert_eq!(repository.list(&Unmonitored).unwrap().backups.len() as u64, seed);
        disk.write(0..BLOB, seed);
        parent = Some(back_up(&repository, &disk, parent));
        target.request_counts().total()
    };
    assert_eq!(Vec::from_iter((0..6).map(|seed| run(&f, seed)))[1..], [23; 5]);

    let copies = dir.path().join(f.repository.id().to_string()).join("snapshots");
    copies.read_dir().unwrap().for_each(|entry| std::fs::write(entry.unwrap().path(), "torn").unwrap());
    f.options.max_cache_bytes = 2 * 4096;
    run(&f, 6);
    assert_eq!(copies.read_dir().unwrap().count(), 2);
}

#[test]
fn random_reads_fetch_each_blob_once() {
    let f = Fixture::new();
    let mut disk = Disk::random(10 * BLOB + 3, 1);
    disk.fill(BLOB..4 * BLOB, 0);
    let (id, target) = (back_up(&f.repository, &disk, None), f.server.target());
    let reader = f.open(target.clone()).unwrap().open_image(id, "vm", &Unmonitored).unwrap();
    assert_eq!(Vec::from_iter(reader.data_ranges(1..u64::MAX)), [1..4096, 16384..disk.size()]);
    let before = target.request_counts().total();
    for offset in (0..=disk.data.len()).rev().step_by(777) {
        let mut buffer = vec![9; (disk.data.len() - offset).min(9000)];
        reader.read_at(offset as u64, &mut buffer).unwrap();
        assert!(disk.data[offset..].starts_with(&buffer));
    }
    assert_eq!(target.request_counts().total() - before, 8);
    for offset in [disk.size(), u64::MAX] {
        assert!(matches!(reader.read_at(offset, &mut [0]), Err(Error::InvalidArgument(_))));
    }
}

fn cancel_halfway(progress: Progress) -> ControlFlow<()> {
    if progress.done > progress.total / 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

#[test]
fn a_restored_file_is_sparse_and_appears_only_when_complete() {
    let (mut f, dir) = (Fixture::new(), tempfile::tempdir().unwrap());
    f.options.threads = 4;
    let repository = f.open(f.server.target()).unwrap();
    let mut disk = Disk::new(8 * MIB);
    disk.write(MIB + 1..MIB + 60 * BLOB, 1);
    let reader = repository.open_image(back_up(&repository, &disk, None), "vm", &Unmonitored).unwrap();
    let path = dir.path().join("image");
    assert!(matches!(reader.restore_to_file(&path, &cancel_halfway), Err(Error::Cancelled)));
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    reader.restore_to_file(&path, &Unmonitored).unwrap();
    assert!(path.metadata().unwrap().blocks() * 512 < disk.size() / 2);
    assert!(std::fs::read(&path).unwrap() == disk.data);
    assert!(matches!(reader.restore_to_file(&path, &Unmonitored), Err(Error::Sink(_))));
}

#[test]
fn a_resumed_restore_downloads_only_what_differs_from_any_earlier_attempt() {
    let (f, dir) = (Fixture::new(), tempfile::tempdir().unwrap());
    let (path, mut disk) = (dir.path().join("image"), Disk::random(100 * BLOB + 5, 1));
    let open = |disk: &Disk| f.repository.open_image(back_up(&f.repository, disk, None), "vm", &Unmonitored).unwrap();
    let partial = PartialFile::open(&path, disk.size()).unwrap();
    assert!(open(&disk).restore_with(&partial, None, OnDamage::Fail, &cancel_halfway).is_err());
    assert!(PartialFile::open(&path, disk.size()).is_err(), "two restores share a file");
    drop(partial);

    for slot in (0..100).step_by(10) {
        disk.fill(slot * BLOB..(slot + 1) * BLOB, 0);
        disk.write((slot + 1) * BLOB..(slot + 1) * BLOB + 9, 2);
    }
    let downloaded = std::sync::atomic::AtomicU64::new(0);
    let monitor = |progress: Progress| {
        if progress.phase == Phase::Restore {
            downloaded.store(progress.total, std::sync::atomic::Ordering::SeqCst);
        }
        ControlFlow::Continue(())
    };
    let partial = PartialFile::open(&path, disk.size()).unwrap();
    assert_eq!(open(&disk).restore_with(&partial, Some(&partial), OnDamage::Fail, &monitor).unwrap(), []);
    partial.publish().unwrap();
    assert!(std::fs::read(&path).unwrap() == disk.data && dir.path().read_dir().unwrap().count() == 1);
    assert!(downloaded.into_inner() <= 60 * BLOB as u64);
}

#[test]
fn a_restore_can_continue_past_damage_and_reports_exactly_the_lost_ranges() {
    let (f, dir) = (Fixture::new(), tempfile::tempdir().unwrap());
    let (path, mut disk) = (dir.path().join("image"), Disk::random(40 * BLOB, 1));
    let reader = f.repository.open_image(back_up(&f.repository, &disk, None), "vm", &Unmonitored).unwrap();
    let full = f.server.state().objects.iter().max_by_key(|(_, data)| data.len()).map(|(name, _)| name.clone());
    f.server.state().objects.get_mut(&full.unwrap()).unwrap()[BLOB + BLOB / 2] ^= 1;
    let partial = PartialFile::open(&path, disk.size()).unwrap();
    let lost = reader.restore_with(&partial, None, OnDamage::Continue, &Unmonitored).unwrap();
    partial.publish().unwrap();
    assert!(lost.len() == 1 && lost[0].end - lost[0].start == BLOB as u64, "{lost:?}");
    disk.fill(lost[0].start as usize..lost[0].end as usize, 0);
    assert!(std::fs::read(&path).unwrap() == disk.data);
}

#[test]
fn the_uploads_of_a_cancelled_backup_are_reused() {
    let (f, disk) = (Fixture::new(), Disk::random(40 * BLOB, 1));
    assert!(matches!(try_back_up(&f.repository, &disk, None, &cancel_halfway), Err(Error::Cancelled)));
    assert!(f.names("snapshots/").is_empty() && f.names("locks/").is_empty());
    let report = try_back_up(&f.repository, &disk, None, &Unmonitored).unwrap();
    assert!(report.bytes_uploaded < 23 * BLOB as u64);
    restore(&f.repository, report.backup.id, &disk).unwrap();
}

#[test]
fn pruning_repacks_only_above_the_threshold() {
    let (f, mut disk) = (Fixture::new(), Disk::random(8 * BLOB, 1));
    let first = back_up(&f.repository, &disk, None);
    disk.write(3 * BLOB..7 * BLOB, 2);
    let second = back_up(&f.repository, &disk, Some(first));
    f.repository.forget(&[first], &Unmonitored).unwrap();
    let reports = [100, 50, 0, 0].map(|percent| f.repository.prune(percent, &Unmonitored).unwrap());
    assert_eq!(reports.map(|report| report.packs_repacked), [0, 1, 1, 0]);
    assert_eq!(reports[3], PruneReport::default());
    assert_eq!(f.names("index/").len(), 1);
    restore(&f.repository, second, &disk).unwrap();
}

#[test]
fn a_scheduled_backup_of_an_unchanged_image_needs_nine_requests() {
    let (f, disk) = (Fixture::new(), Disk::random(4 * BLOB, 1));
    let target = f.server.target();
    let repository = f.open(target.clone()).unwrap();
    let first = back_up(&repository, &disk, None);
    f.clock.advance_minutes(60);
    back_up(&repository, &disk, Some(first));
    for _ in 0..4 {
        f.clock.advance_minutes(60);
        repository.release_memory();
        let before = target.request_counts().total();
        let backups = repository.list(&Unmonitored).unwrap().backups;
        back_up(&repository, &disk, Some(backups[1].id));
        repository.forget(&[backups[0].id], &Unmonitored).unwrap();
        assert_eq!(target.request_counts().total() - before, 9);
    }
}

#[test]
fn releasing_memory_drops_the_index() {
    let (f, disk) = (Fixture::new(), Disk::random(BLOB, 1));
    let (id, target) = (back_up(&f.repository, &disk, None), f.server.target());
    let repository = f.open(target.clone()).unwrap();
    let count_reads = || {
        let before = target.request_counts().reads;
        restore(&repository, id, &disk).unwrap();
        target.request_counts().reads - before
    };
    let cold = count_reads();
    assert_eq!(count_reads(), cold - 1);
    repository.release_memory();
    assert_eq!(count_reads(), cold);
}

#[test]
fn a_killed_backup_loses_only_its_latest_packs() {
    // A fast backup is limited by the number of packs, and a slow one by time.
    for (packs, minutes_per_pack, max_lost_packs) in [(140, 0, 13), (20, 1, 5)] {
        let (f, disk) = (Fixture::new(), Disk::random(packs * 4 * BLOB, 1));
        let (clock, mut packs_left) = (f.clock.clone(), packs);
        f.server.inject(move |request| {
            if request.key.starts_with("data/") {
                clock.advance_minutes(minutes_per_pack);
                packs_left -= 1;
            }
            (packs_left == 0).then_some(crate::mock::Fault::Reject(403, "AccessDenied"))
        });
        try_back_up(&f.repository, &disk, None, &Unmonitored).unwrap_err();
        f.server.inject(|_| None);
        let before = f.names("data/").len();
        restore(&f.repository, back_up(&f.repository, &disk, None), &disk).unwrap();
        // The description and the trees need a pack each.
        assert!(f.names("data/").len() - before <= max_lost_packs + 2);
    }
}
