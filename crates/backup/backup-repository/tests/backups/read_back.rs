//! Verifications of a share add up to all data, and prove backups readable.

use crate::disk::Disk;
use crate::fixture::*;
use backup_repository::*;
use std::ops::ControlFlow;

fn create(f: &Fixture, disk: &Disk, parent: Option<&Backup>) -> Backup {
    try_back_up(&f.repository, disk, parent.map(|parent| parent.id), &Unmonitored).unwrap().backup
}

fn verify(f: &Fixture, depth: Depth) -> VerifyReport {
    f.clock.advance_minutes(60);
    f.repository.verify(depth, &Unmonitored).unwrap()
}

fn proved(f: &Fixture, backup: &Backup) -> Option<jiff::Timestamp> {
    f.repository.read_log().unwrap().proved(backup)
}

#[test]
fn shares_prove_every_backup_and_then_each_new_one_at_once() {
    let (f, mut disk) = (Fixture::new(), Disk::random(80 * BLOB, 1));
    let first = create(&f, &disk, None);
    verify(&f, Depth::Structure);
    assert!(f.names("locks/").is_empty());
    assert!(verify(&f, Depth::Share(25)).bytes_read < 28 * BLOB as u64);
    let started = (f.options.clock)();
    for _ in 0..2 {
        assert_eq!(proved(&f, &first), None);
        verify(&f, Depth::Share(25));
    }
    verify(&f, Depth::Share(25));
    assert_eq!(proved(&f, &first), Some(started));
    assert_eq!(proved(&f, &create(&f, &disk, Some(&first))), Some(started), "it has the same data");

    disk.write(0..42 * BLOB, 2);
    let second = create(&f, &disk, Some(&first));
    verify(&f, Depth::Structure);
    assert_eq!(proved(&f, &second), None);
    verify(&f, Depth::Share(1));
    assert!(proved(&f, &second).is_some());

    verify(&f, Depth::Data);
    let all_read = (f.options.clock)();
    let all = f.repository.list(&Unmonitored).unwrap().backups.into_iter().map(|backup| backup.id);
    f.repository.forget(&Vec::from_iter(all.filter(|id| *id != second.id)), &Unmonitored).unwrap();
    assert!(f.repository.prune(0, &Unmonitored).unwrap().packs_repacked > 0);
    verify(&f, Depth::Structure);
    assert_eq!((proved(&f, &second), f.names("locks/").len()), (Some(all_read), 1));
}

#[test]
fn shares_find_rot_in_any_pack_and_withdraw_the_proof() {
    let f = Fixture::new();
    let backup = create(&f, &Disk::random(16 * BLOB, 1), None);
    verify(&f, Depth::Data);
    let intact = f.server.state().objects.clone();
    for pack in f.names("data/") {
        f.server.state().objects = intact.clone();
        f.server.state().objects.get_mut(&pack).unwrap()[20] ^= 1;
        assert!((0..4).any(|_| verify(&f, Depth::Share(25)).damaged_objects.contains_key(&pack)));
        assert_eq!(proved(&f, &backup), None);
    }
}

#[test]
fn a_damaged_log_proves_nothing_and_is_replaced() {
    let f = Fixture::new();
    let backup = create(&f, &Disk::random(4 * BLOB, 1), None);
    verify(&f, Depth::Data);
    let log = f.names("locks/").remove(0);
    f.server.state().objects.get_mut(&log).unwrap()[20] ^= 1;
    assert_eq!(proved(&f, &backup), None);
    assert!(verify(&f, Depth::Share(100)).is_healthy());
    assert!(proved(&f, &backup).is_some() && f.names(&log).is_empty());
}

struct Hurried;

impl Monitor for Hurried {
    fn report(&self, _: Progress) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn should_stop_reading(&self) -> bool {
        true
    }
}

#[test]
fn the_packs_that_a_verification_leaves_stay_due() {
    let f = Fixture::new();
    let backup = create(&f, &Disk::random(16 * BLOB, 1), None);
    let left = |percent| f.repository.verify(Depth::Share(percent), &Hurried).unwrap().packs_postponed;
    assert_eq!([100, 0, 0, 0, 0, 0].map(left), [5, 4, 3, 2, 1, 0]);
    assert!(proved(&f, &backup).is_some());
}

#[test]
fn archived_packs_fail_every_verification_but_are_not_replaced() {
    let (f, disk) = (Fixture::new(), Disk::random(4 * BLOB, 1));
    let backup = create(&f, &disk, None);
    for pack in f.names("data/") {
        f.server.state().archived = [pack.clone()].into();
        for depth in [Depth::Structure, Depth::Data] {
            let report = verify(&f, depth);
            assert!(report.has_archived() && report.damaged_objects.contains_key(&pack));
            assert!(report.unrestorable[&backup.id].to_string().contains("archived"));
        }
        assert!(restore(&f.repository, backup.id, &disk).unwrap_err().to_string().contains("archived"));
        assert_eq!(try_back_up(&f.repository, &disk, None, &Unmonitored).unwrap().bytes_uploaded, 0);
    }
    f.server.state().archived.clear();
    assert_healthy(&f.repository);
}
