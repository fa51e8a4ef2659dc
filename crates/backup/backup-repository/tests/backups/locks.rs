//! Locks exclude, are refreshed, and expire.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Fault;
use backup_repository::*;
use std::ops::ControlFlow;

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
