//! Locks exclude, are refreshed, and expire.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Fault;
use crate::scheduler::Interrupted;
use backup_repository::*;
use backup_target::{Directory, Target};
use std::io::{BufRead, BufReader};
use std::ops::ControlFlow;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

fn during(phase: Phase, action: impl Fn() + Sync) -> impl Monitor {
    move |progress: Progress| {
        if progress.phase == phase {
            action();
        }
        ControlFlow::Continue(())
    }
}

#[test]
fn a_long_backup_keeps_its_lock() {
    let f = Fixture::new();
    let monitor = during(Phase::BackUp, || {
        f.clock.advance_minutes(2);
        assert!(matches!(f.repository.prune(0, &Unmonitored), Err(Error::Locked { is_exclusive: false, .. })));
    });
    try_back_up(&f.repository, &Disk::random(24 * BLOB, 1), None, &monitor).unwrap();
    assert!(f.names("locks/").is_empty());
}

#[test]
fn a_stalled_backup_publishes_nothing() {
    let f = Fixture::new();
    let monitor = during(Phase::BackUp, || {
        f.clock.advance_minutes(31);
        f.repository.prune(0, &Unmonitored).unwrap();
    });
    assert!(matches!(try_back_up(&f.repository, &Disk::random(BLOB, 1), None, &monitor), Err(Error::LockLost)));
    assert!(f.names("snapshots/").is_empty() && f.names("index/").is_empty());
}

#[test]
fn a_stalled_prune_deletes_nothing() {
    let (f, disk) = (Fixture::new(), Disk::random(BLOB, 1));
    f.repository.forget(&[back_up(&f.repository, &disk, None)], &Unmonitored).unwrap();
    let monitor = during(Phase::Repack, || {
        let refused = try_back_up(&f.repository, &disk, None, &Unmonitored);
        assert!(matches!(refused, Err(Error::Locked { is_exclusive: true, .. })));
        f.clock.advance_minutes(31);
        back_up(&f.repository, &disk, None);
    });
    assert!(matches!(f.repository.prune(0, &monitor), Err(Error::LockLost)));
    assert_healthy(&f.repository);
}

#[test]
fn a_removed_lock_is_not_refreshed() {
    let f = Fixture::new();
    let monitor = during(Phase::BackUp, || {
        f.server.state().objects.retain(|name, _| !name.starts_with("locks/"));
        f.clock.advance_minutes(3);
    });
    assert!(matches!(try_back_up(&f.repository, &Disk::random(BLOB, 1), None, &monitor), Err(Error::LockLost)));
}

#[test]
fn a_late_snapshot_is_withdrawn() {
    let f = Fixture::new();
    let clock = f.clock.clone();
    f.server.inject(move |request| {
        clock.advance_minutes(if request.key.starts_with("snapshots/") { 31 } else { 0 });
        None
    });
    assert!(matches!(try_back_up(&f.repository, &Disk::new(1), None, &Unmonitored), Err(Error::LockLost)));
    assert!(f.names("snapshots/").is_empty());
}

#[test]
fn a_snapshot_that_may_still_arrive_blocks_pruning_until_its_lock_expires() {
    let f = Fixture::new();
    f.server.inject(|request| request.key.starts_with("snapshots/").then_some(Fault::Reject(504, "")));
    try_back_up(&f.repository, &Disk::new(1), None, &Unmonitored).unwrap_err();
    f.clock.advance_minutes(29);
    assert!(matches!(f.repository.prune(0, &Unmonitored), Err(Error::Locked { .. })));
    f.clock.advance_minutes(2);
    f.repository.prune(0, &Unmonitored).unwrap();
    assert!(f.names("locks/").is_empty() && f.names("data/").is_empty());
}

/// Releases an open image when the operation starts to wait for it.
struct Releasing {
    reader: Mutex<Option<ImageReader>>,
    holders: Mutex<Vec<String>>,
}

impl Monitor for Releasing {
    fn report(&self, progress: Progress) -> ControlFlow<()> {
        if progress.phase == Phase::WaitForLock {
            self.reader.lock().unwrap().take();
        }
        ControlFlow::Continue(())
    }

    fn waiting_for(&self, conflict: &Error) {
        self.holders.lock().unwrap().push(conflict.to_string());
    }
}

#[test]
fn waiting_ends_by_timeout_cancellation_or_release() {
    let mut f = Fixture::new();
    let reader = f.repository.open_image(back_up(&f.repository, &Disk::new(1), None), "vm", &Unmonitored).unwrap();
    f.options.lock_wait = Duration::from_millis(300);
    let target = f.server.target();
    assert!(matches!(f.open(target.clone()).unwrap().prune(0, &Unmonitored), Err(Error::Locked { .. })));
    // Opening, one attempt with a read of the other lock, and at most one poll.
    assert!(target.request_counts().total() <= 3 + 4 + 1);

    f.options.lock_wait = Duration::MAX;
    let patient = f.open(target).unwrap();
    let cancel = |_| {
        assert_eq!(f.names("locks/").len(), 1, "a waiting process must hold no lock");
        ControlFlow::Break(())
    };
    assert!(matches!(patient.prune(0, &cancel), Err(Error::Cancelled)));

    let monitor = Releasing { reader: Mutex::new(Some(reader)), holders: Mutex::default() };
    patient.prune(0, &monitor).unwrap();
    let [holder] = &monitor.holders.into_inner().unwrap()[..] else { panic!("expected one holder") };
    assert!(holder.contains(&format!("process {} on test-host", std::process::id())), "{holder}");
}

/// Returns a backup that shares packs with a forgotten one, and the disks of both.
fn prepare_repacking(f: &Fixture) -> (Id, Disk, Disk) {
    let old = Disk::random(12 * BLOB, 1);
    let mut new = old.clone();
    new.write(2 * BLOB..9 * BLOB, 2);
    let [forgotten, kept] = [&old, &new].map(|disk| back_up(&f.repository, disk, None));
    f.repository.forget(&[forgotten], &Unmonitored).unwrap();
    (kept, new, old)
}

/// The prune stalls just before one request, and its own clock does not show the delay. The backup needs the blobs that the
/// prune wants to delete.
#[test]
fn breaking_the_lock_of_a_live_prune_is_safe_at_every_request() {
    let f = Arc::new(Fixture::new());
    let (kept, new, old) = prepare_repacking(&f);
    let start = f.server.state().objects.clone();
    for requests in 3.. {
        f.server.state().objects = start.clone();
        let (other, disk) = (f.clone(), old.clone());
        let target = Interrupted::new(f.server.target(), requests, move || {
            other.skew_server(4 * requests);
            back_up(&other.open(other.server.target()).unwrap(), &disk, Some(kept));
        });
        let result = f.open(target.clone()).unwrap().prune(0, &Unmonitored);
        assert!(matches!(result, Ok(_) | Err(Error::LockLost | Error::Locked { .. })), "{result:?}");
        assert_healthy(&f.repository);
        f.repository.unlock(true).unwrap();
        f.repository.prune(0, &Unmonitored).unwrap();
        assert_eq!(f.names("index/").len(), 1);
        for backup in f.repository.list(&Unmonitored).unwrap().backups {
            restore(&f.repository, backup.id, if backup.id == kept { &new } else { &old }).unwrap();
        }
        if !target.has_happened() {
            break;
        }
    }
}

#[test]
fn a_prune_that_has_lost_its_lock_does_not_take_another_prune_for_damage() {
    let f = Fixture::new();
    prepare_repacking(&f);
    let once = std::sync::Once::new();
    let monitor = during(Phase::Repack, || {
        once.call_once(|| _ = f.repository.unlock(true).and_then(|_| f.repository.prune(0, &Unmonitored)).unwrap());
    });
    assert!(matches!(f.repository.prune(0, &monitor), Err(Error::LockLost)));
    assert!(f.locks().is_empty());
}

#[test]
fn a_prune_keeps_its_lease_by_refreshing_it() {
    let f = Fixture::new();
    let (_, disk, _) = prepare_repacking(&f);
    let monitor = during(Phase::Delete, || {
        f.clock.advance_minutes(1);
        assert!(matches!(try_back_up(&f.repository, &disk, None, &Unmonitored), Err(Error::Locked { .. })));
    });
    f.repository.prune(0, &monitor).unwrap();
    assert!(f.names("locks/").is_empty());
}

#[test]
fn a_lost_prune_blocks_backups_for_its_lease_and_pruning_for_the_full_period() {
    let f = Fixture::new();
    let (id, disk, _) = prepare_repacking(&f);
    f.server.inject(|request| (request.method == "DELETE").then_some(Fault::Reject(403, "AccessDenied")));
    f.repository.prune(0, &Unmonitored).unwrap_err();
    f.server.inject(|_| None);
    restore(&f.repository, id, &disk).unwrap();
    f.clock.advance_minutes(2);
    assert!(matches!(try_back_up(&f.repository, &disk, None, &Unmonitored), Err(Error::Locked { .. })));
    f.clock.advance_minutes(2);
    back_up(&f.repository, &disk, None);
    f.clock.advance_minutes(25);
    assert!(matches!(f.repository.prune(0, &Unmonitored), Err(Error::Locked { is_exclusive: false, .. })));
    f.clock.advance_minutes(2);
    f.repository.prune(0, &Unmonitored).unwrap();
}

#[test]
fn a_prune_that_was_killed_on_this_machine_does_not_delay_backups() {
    const CHILD: &str = "PSTORAGE_TEST_PRUNE_DIRECTORY";
    let options = quick_options();
    if let Some(dir) = std::env::var_os(CHILD) {
        let hang = during(Phase::ScanSnapshots, || {
            println!("\nlocked");
            _ = std::io::stdin().read_line(&mut String::new());
        });
        Repository::open(Arc::new(Directory::new(dir)), &password(), options).unwrap().prune(0, &hang).unwrap();
        return;
    }
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::new(1));
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), options).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--nocapture", "a_prune_that_was_killed_on_this_machine"]).env(CHILD, dir.path());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert!(BufReader::new(child.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap() == "locked"));
    // The lease never ends, because the target dates the lock in the future.
    let lock = std::fs::read_dir(dir.path().join("locks")).unwrap().next().unwrap().unwrap().path();
    std::fs::File::open(lock).unwrap().set_modified(SystemTime::now() + Duration::from_secs(86_400)).unwrap();
    assert!(matches!(try_back_up(&repository, &disk, None, &Unmonitored), Err(Error::Locked { .. })));
    assert_eq!(repository.unlock(false).unwrap().kept.len(), 1);
    child.kill().unwrap();
    child.wait().unwrap();

    back_up(&repository, &disk, None);
    assert!(matches!(repository.prune(0, &Unmonitored), Err(Error::Locked { .. })));
    let [removed] = &repository.unlock(false).unwrap().removed[..] else { panic!("expected one lock") };
    assert!(removed.has_ended && removed.pid == i64::from(child.id()));
    repository.prune(0, &Unmonitored).unwrap();
}

#[test]
fn a_lock_is_deleted_when_its_unmounted_directory_returns() {
    let dir = tempfile::tempdir().unwrap();
    let (root, away) = (dir.path().join("nas"), dir.path().join("away"));
    std::fs::create_dir(&root).unwrap();
    let repository = Repository::init(Arc::new(Directory::new(&root)), &password(), quick_options()).unwrap();
    let once = std::sync::Once::new();
    let unmount = during(Phase::BackUp, || {
        once.call_once(|| std::fs::rename(&root, &away).and_then(|()| std::fs::create_dir(&root)).unwrap())
    });
    try_back_up(&repository, &Disk::random(BLOB, 1), None, &unmount).unwrap_err();
    assert_eq!(std::fs::read_dir(away.join("locks")).unwrap().count(), 1);
    std::fs::remove_dir_all(&root).and_then(|()| std::fs::rename(&away, &root)).unwrap();
    let patient = Options { lock_wait: Duration::from_secs(300), ..quick_options() };
    Repository::open(Arc::new(Directory::new(&root)), &password(), patient).unwrap().prune(0, &Unmonitored).unwrap();
}

#[test]
fn the_next_operation_of_a_host_deletes_the_lock_that_an_outage_has_left() {
    let (mut f, cache) = (Fixture::new(), tempfile::tempdir().unwrap());
    let backup = back_up(&f.repository, &Disk::new(1), None);
    f.options.cache_dir = Some(cache.path().into());
    let reader = f.open(f.server.target()).unwrap().open_image(backup, "vm", &Unmonitored).unwrap();
    f.server.inject(|request| request.key.starts_with("locks/").then_some(Fault::Reject(403, "")));
    drop(reader);
    f.server.inject(|_| None);
    assert!(matches!(f.repository.prune(0, &Unmonitored), Err(Error::Locked { .. })), "it has no cache");
    f.open(f.server.target()).unwrap().prune(0, &Unmonitored).unwrap();
    assert!(f.names("locks/").is_empty());
}

#[test]
fn a_damaged_lock_expires() {
    let (f, disk) = (Fixture::new(), Disk::new(1));
    f.server.state().objects.insert(format!("locks/{}", Id::of(b"lock")), b"torn".into());
    let error = try_back_up(&f.repository, &disk, None, &Unmonitored).unwrap_err();
    assert!(error.to_string().contains("damaged lock file"), "{error}");
    f.clock.advance_minutes(11);
    back_up(&f.repository, &disk, None);
    f.clock.advance_minutes(20);
    f.repository.prune(0, &Unmonitored).unwrap();
    assert!(f.names("locks/").is_empty());
}

#[test]
fn unlocking_spares_live_locks_unless_asked() {
    let f = Fixture::new();
    let id = back_up(&f.repository, &Disk::new(1), None);
    let _old = f.repository.open_image(id, "vm", &Unmonitored).unwrap();
    f.clock.advance_minutes(31);
    let _new = f.repository.open_image(id, "vm", &Unmonitored).unwrap();
    f.server.state().objects.insert(format!("locks/{}", Id::of(b"lock")), b"torn".into());
    let counts = |all| f.repository.unlock(all).map(|report| (report.removed.len(), report.kept.len())).unwrap();
    assert_eq!([false, true, true].map(counts), [(1, 2), (2, 0), (0, 0)]);
}

#[test]
fn reading_survives_a_prune_at_every_request() {
    let f = Fixture::new();
    let (id, disk, _) = prepare_repacking(&f);
    let start = f.server.state().objects.clone();
    for is_restore in [true, false] {
        for requests in 3.. {
            f.server.state().objects = start.clone();
            let other = f.open(f.server.target()).unwrap();
            let target = Interrupted::new(f.server.target(), requests, move || {
                // This stands for a prune that started before the reader.
                other.unlock(true).unwrap();
                assert!(other.prune(0, &Unmonitored).unwrap().packs_repacked > 0);
            });
            let reader = f.open(target.clone()).unwrap().open_image(id, "vm", &Unmonitored).unwrap();
            if is_restore {
                compare(&reader, &disk).unwrap();
            } else {
                let mut data = vec![0; disk.data.len()];
                reader.read_at(0, &mut data).unwrap();
                assert!(data == disk.data);
            }
            if !target.has_happened() {
                break;
            }
        }
    }
}

#[test]
fn every_operation_survives_a_forgotten_backup_at_every_request() {
    let f = Fixture::new();
    let (id, disk, _) = prepare_repacking(&f);
    let start = f.server.state().objects.clone();
    let operations: [&dyn Fn(&Repository); 4] = [
        &|repository| assert!(repository.list(&Unmonitored).unwrap().damaged.is_empty()),
        &assert_healthy,
        &|repository| _ = repository.prune(0, &Unmonitored).unwrap(),
        &|repository| _ = back_up(repository, &disk, Some(id)),
    ];
    for operation in operations {
        for requests in 3.. {
            f.server.state().objects = start.clone();
            let other = f.open(f.server.target()).unwrap();
            let target = Interrupted::new(f.server.target(), requests, move || {
                other.forget(&[id], &Unmonitored).unwrap();
                assert!(matches!(other.prune(0, &Unmonitored), Ok(_) | Err(Error::Locked { .. })));
            });
            operation(&f.open(target.clone()).unwrap());
            assert_healthy(&f.repository);
            if !target.has_happened() {
                break;
            }
        }
    }
}

#[test]
fn a_listed_snapshot_that_cannot_be_read_does_not_count_as_forgotten() {
    let f = Fixture::new();
    back_up(&f.repository, &Disk::random(BLOB, 1), None);
    let before = f.names("data/");
    f.server.inject(|request| request.key.starts_with("snapshots/").then_some(Fault::Reject(404, "NoSuchKey")));
    assert!(f.repository.prune(0, &Unmonitored).unwrap_err().is_damage());
    assert_eq!(f.names("data/"), before);
}

#[test]
fn locks_expire_by_the_clock_of_the_target() {
    let (f, other) = (Fixture::new(), Fixture::new());
    let id = back_up(&f.repository, &Disk::new(1), None);
    let wrong = other.open(f.server.target()).unwrap();
    for minutes in [600, -1200] {
        other.clock.advance_minutes(minutes);
        for (holder, pruner) in [(&f.repository, &wrong), (&wrong, &f.repository)] {
            f.skew_server(0);
            let _reader = holder.open_image(id, "vm", &Unmonitored).unwrap();
            assert!(matches!(pruner.prune(0, &Unmonitored), Err(Error::Locked { .. })));
            assert!(pruner.unlock(false).unwrap().removed.is_empty());
            f.skew_server(31);
            pruner.prune(0, &Unmonitored).unwrap();
        }
    }
}

#[test]
fn a_killed_restore_on_this_machine_does_not_delay_pruning() {
    const CHILD: &str = "PSTORAGE_TEST_RESTORE_DIRECTORY";
    if let Some(dir) = std::env::var_os(CHILD) {
        let repository = Repository::open(Arc::new(Directory::new(dir)), &password(), quick_options()).unwrap();
        let _reader = repository.open_image(back_up(&repository, &Disk::new(1), None), "vm", &Unmonitored).unwrap();
        std::process::exit(0);
    }
    let dir = tempfile::tempdir().unwrap();
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    assert!(command.arg("a_killed_restore_on_this_machine").env(CHILD, dir.path()).output().unwrap().status.success());
    assert_eq!(std::fs::read_dir(dir.path().join("locks")).unwrap().count(), 1);
    repository.prune(0, &Unmonitored).unwrap();
}

/// The backup's clock shows no delay. Its parent is forgotten, so the prune takes the old packs as well as the new ones.
#[test]
fn a_backup_whose_lock_is_removed_at_any_request_fails_or_is_complete() {
    let (f, old) = (Fixture::new(), Disk::random(5 * BLOB, 1));
    let mut new = old.clone();
    new.write(0..BLOB, 2);
    let parent = back_up(&f.repository, &old, None);
    let start = f.server.state().objects.clone();
    for (disk, may_delete) in [(&old, true), (&new, true), (&old, false), (&new, false)] {
        for requests in 3.. {
            f.server.state().objects = start.clone();
            let (other, is_pruning) = (f.open(f.server.target()).unwrap(), Arc::new(AtomicBool::new(false)));
            let has_rights = is_pruning.clone();
            f.server.inject(move |request| {
                let is_protected = request.method == "DELETE" && !request.key.starts_with("locks/");
                (is_protected && !may_delete && !has_rights.load(SeqCst)).then_some(Fault::Reject(403, "AccessDenied"))
            });
            let target = Interrupted::new(f.server.target(), requests, move || {
                is_pruning.store(true, SeqCst);
                other.unlock(true).unwrap();
                other.forget(&[parent], &Unmonitored).unwrap();
                other.prune(0, &Unmonitored).unwrap();
                is_pruning.store(false, SeqCst);
            });
            match try_back_up(&f.open(target.clone()).unwrap(), disk, Some(parent), &Unmonitored) {
                Ok(report) => restore(&f.repository, report.backup.id, disk).unwrap(),
                Err(error) => assert!(matches!(error, Error::LockLost), "{error}"),
            }
            if may_delete {
                assert_healthy(&f.repository);
            }
            let newest = f.repository.list(&Unmonitored).unwrap().backups.pop().map(|backup| backup.id);
            restore(&f.repository, back_up(&f.repository, disk, newest), disk).unwrap();
            if !target.has_happened() {
                break;
            }
        }
    }
}
