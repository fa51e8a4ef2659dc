//! Stock restic and this crate work on the same repositories.

mod matrix;
mod program;
mod scripts;

pub use program::{PASSWORD, Restic};

use crate::disk::Disk;
use crate::fixture::*;
use backup_repository::*;
use backup_target::Directory;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[test]
fn restic_checks_restores_and_prunes_our_repository() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let mut disk = Disk::new(5 * MIB + MIB / 2);
    disk.write(0..2 * MIB + 100, 1);
    let (empty, zeros) = (Disk::new(0), Disk::new(MIB));
    let images =
        [("vm", &disk), ("a/\"ü\"", &empty), ("Z", &zeros)].map(|(name, source)| Image { name, source, settings: b"" });
    let request = BackupRequest { images: &images, ..BackupRequest::default() };
    let first = repository.back_up(&request, &Unmonitored).unwrap().backup.id;
    disk.fill(5..5000, 7);
    let second = back_up(&repository, &disk, Some(first));
    restic.run(&["check", "--read-data", "--check-unused"]);
    restic.restore(second, &["--verify"], &disk);

    let prune = ["forget", &first.to_string(), "--prune", "--max-unused", "0"];
    let reader = repository.open_image(first, "Z", &Unmonitored).unwrap();
    compare(&reader, &zeros).unwrap();
    let refusal = restic.try_run(&prune);
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("test-host"));
    drop(reader);
    restic.run(&prune);
    restore(&repository, second, &disk).unwrap();
    assert_healthy(&repository);

    // Tagging rewrites the snapshot, which must remain usable as a parent.
    restic.run(&["tag", "--add", "kept"]);
    let [tagged] = &repository.list(&Unmonitored).unwrap().backups[..] else { panic!("expected one backup") };
    disk.fill(MIB..MIB + 5, 7);
    assert_eq!(try_back_up(&repository, &disk, Some(tagged.id), &Unmonitored).unwrap().bytes_read, MIB as u64);

    // Pruning must keep what restic's own snapshots need.
    restic.run(&["backup", concat!(env!("CARGO_MANIFEST_DIR"), "/src")]);
    repository.forget(&[tagged.id], &Unmonitored).unwrap();
    assert!(repository.prune(0, &Unmonitored).unwrap().packs_deleted > 0);
    assert_eq!(repository.list(&Unmonitored).unwrap().backups.len(), 1);
    restic.run(&["check", "--read-data", "--check-unused"]);
}

#[test]
fn we_back_up_into_a_repository_that_restic_created() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    restic.run(&["init", "--repository-version", "2"]);
    let repository = Repository::open(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let disk = Disk::random(5000, 1);
    back_up(&repository, &disk, None);
    assert!(restic.run(&["dump", "latest", "/vm/disk.img"]) == disk.data);
}

#[test]
fn a_plain_unlock_of_restic_leaves_our_lock_and_our_process_alone() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap().trim().into();
    let options = Options { hostname, ..quick_options() };
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), options).unwrap();
    let _reader = repository.open_image(back_up(&repository, &Disk::new(1), None), "vm", &Unmonitored).unwrap();
    // If restic took the lock for one of its host, its SIGHUP would end this test.
    restic.run(&["unlock"]);
    assert_eq!(repository.unlock(false).unwrap().kept.len(), 1);
}

#[test]
fn only_unlocking_removes_an_old_lock_of_restic() {
    let dir = tempfile::tempdir().unwrap();
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let mut backup =
        restic.command(&["backup", "--stdin"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let lock = loop {
        assert_eq!(backup.try_wait().unwrap(), None);
        match repository.unlock(false).unwrap().kept.pop() {
            Some(lock) => break dir.path().join(format!("locks/{}", lock.id)),
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    };
    std::fs::File::open(lock).unwrap().set_modified(SystemTime::now() - Duration::from_secs(86_400)).unwrap();
    let refusal = repository.prune(0, &Unmonitored).unwrap_err();
    assert!(matches!(refusal, Error::Locked { expires: None, .. }), "{refusal}");
    back_up(&repository, &Disk::new(1), None);
    backup.kill().unwrap();
    backup.wait().unwrap();
    assert_eq!(repository.unlock(false).unwrap().removed.len(), 1);
    repository.prune(0, &Unmonitored).unwrap();
}
