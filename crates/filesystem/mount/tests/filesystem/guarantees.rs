//! Orders of events that a real kernel produces only by chance: lost writes, signals, races and blocked notifications.

use crate::recorder::{Harness, file};
use client::{ClientAnswer, ClientError, ClientOp, Event};
use fuse::Errno;
use fuse::notify::Notice;
use fuse::request::{Lock, LockKind, Op, SetAttr, Write};
use mount::Settings;
use std::time::Duration;
use types::{InodeId, Nanos};
use wire::locks::LockResult;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome};

const FILE: InodeId = InodeId(9);

fn bench() -> Harness {
    Harness::new(Settings::default())
}
fn error(e: Errno) -> Result<Vec<u8>, i32> {
    Err(e.raw_os_error())
}
fn write(flags: u32) -> Op<'static> {
    Op::Write(Write { fh: 1, offset: 0, size: 3, flags, lock_owner: None, from_cache: false, kill_suidgid: true }, &[])
}
/// Sends a request whose operation succeeds.
fn call(b: &mut Harness, op: Op<'_>) -> Result<Vec<u8>, i32> {
    let unique = b.request(FILE.0, op);
    b.settle();
    b.reply(unique)
}

#[test]
fn a_loss_that_sync_or_a_child_sees_first_still_reaches_the_writer() {
    let mut b = bench();
    b.open(9);
    b.open(9);
    let sync = b.request(1, Op::SyncFs);
    b.complete(Ok(ClientAnswer::Synced(vec![(FILE, ClientError::SessionLost)])));
    assert_eq!(b.reply(sync), error(Errno::IO));
    for lock_owner in [7, 8] {
        assert_eq!(call(&mut b, Op::Flush { fh: 1, lock_owner }), error(Errno::IO));
    }
    for fh in [1, 2] {
        assert_eq!(call(&mut b, Op::FSync { fh, datasync: false }), error(Errno::IO));
        assert_eq!(call(&mut b, Op::FSync { fh, datasync: false }), Ok(vec![]), "once per handle");
    }
    b.open(9);
    assert_eq!(call(&mut b, Op::Flush { fh: 3, lock_owner: 7 }), Ok(vec![]), "opened after the loss");
}

#[test]
fn a_loss_outlives_the_interrupted_fsync_that_found_it() {
    let mut b = bench();
    b.open(9);
    let unique = b.request(9, Op::FSync { fh: 1, datasync: false });
    b.request(0, Op::Interrupt { unique });
    b.advance(6);
    assert_eq!(b.reply(unique), error(Errno::INTR));
    b.fail(MetaError::NoSpace);
    assert_eq!(call(&mut b, Op::FSync { fh: 1, datasync: false }), error(Errno::NOSPC));
}

#[test]
fn fallocate_cannot_shorten_a_file_that_another_host_has_extended() {
    let mut b = bench();
    b.open(9);
    let unique = b.request(9, Op::FAllocate { fh: 1, offset: 4, len: 5, mode: 0 });
    b.complete_with_attr(file(9));
    b.complete(Ok(ClientAnswer::Meta(MetaOutcome::Statfs { total: 100, free: 100, files: 1 })));
    assert!(matches!(b.op(), ClientOp::Zero { offset: 9, length: 0, keep_size: false, .. }), "{:?}", b.op());
    b.done();
    assert_eq!(b.reply(unique), Ok(vec![]));
}

#[test]
fn no_change_is_interrupted() {
    let lock = |kind| Lock { fh: 1, owner: 7, start: 0, end: 9, kind, pid: 1, flock: false };
    let changes = [
        write(0),
        Op::Flush { fh: 1, lock_owner: 7 },
        Op::MkDir { name: b"n", mode: 0, umask: 0 },
        Op::Create { name: b"n", flags: 1, mode: 0, umask: 0 },
        Op::Open { flags: 1 | fuse::flags::file::TRUNC, kill_suidgid: false },
        Op::Unlink { name: b"n" },
        Op::RmDir { name: b"n" },
        Op::Link { node: 8, name: b"n" },
        Op::Rename { name: b"n", new_parent: 1, new_name: b"m", flags: 0 },
        Op::SetAttr(SetAttr { mode: Some(0), ..SetAttr::default() }),
        Op::SetXattr { name: b"user.a", value: b"", flags: 0, kill_sgid: false },
        Op::FAllocate { fh: 1, offset: 0, len: 9, mode: 0 },
        Op::SetLk { lock: lock(LockKind::Write), wait: false },
        Op::SetLk { lock: lock(LockKind::Unlock), wait: true },
    ];
    for op in changes {
        let mut b = bench();
        b.open(9);
        let unique = b.request(9, op);
        b.request(0, Op::Interrupt { unique });
        b.advance(60);
        assert!(!b.replied(unique), "{op:?}");
    }
}

#[test]
fn a_lock_granted_after_another_thread_closed_the_file_ends_at_the_next_close() {
    let mut b = bench();
    b.open(9);
    let lock = Lock { fh: 1, owner: 7, start: 0, end: 9, kind: LockKind::Write, pid: 1, flock: false };
    b.request(9, Op::SetLk { lock, wait: true });
    let waiting = b.record.submitted.remove(0);
    assert_eq!(call(&mut b, Op::Flush { fh: 1, lock_owner: 7 }), Ok(vec![]));
    b.record.submitted.push(waiting);
    b.complete(Ok(ClientAnswer::Meta(MetaOutcome::Lock(LockResult::Held))));
    b.request(9, Op::Flush { fh: 1, lock_owner: 7 });
    assert!(matches!(b.op(), ClientOp::Lock(_)));
}

#[test]
fn the_lock_of_a_closed_file_is_no_conflict_while_its_release_is_pending() {
    let answer = |result| Ok(ClientAnswer::Meta(MetaOutcome::Lock(result)));
    let lock = |fh, owner| Lock { fh, owner, start: 0, end: 9, kind: LockKind::Write, pid: 1, flock: false };
    let busy = |session| {
        let owner = wire::locks::LockOwner { session: types::SessionId(session), key: 7 };
        answer(LockResult::Busy(wire::locks::Lock {
            owner,
            kind: wire::locks::LockKind::Write,
            start: 0,
            end: 10,
            pid: 1,
        }))
    };
    for op in [Op::GetLk(lock(2, 8)), Op::SetLk { lock: lock(2, 8), wait: false }] {
        let mut b = bench();
        b.open(9);
        b.open(9);
        b.request(9, Op::SetLk { lock: lock(1, 7), wait: false });
        b.complete(answer(LockResult::Held));
        b.request(9, Op::Release { fh: 1, flags: 0, flush: false, flock_owner: None });
        let release = b.record.submitted.remove(0);
        let unique = b.request(9, op);
        b.complete(busy(3));
        assert!(!b.replied(unique) && matches!(b.op(), ClientOp::Lock(_)), "{op:?} is repeated");
        b.complete(busy(4));
        assert!(b.replied(unique), "another host's lock is a conflict");
        b.record.submitted.push(release);
        b.done();
        let unique = b.request(9, op);
        b.complete(busy(3));
        assert!(b.replied(unique), "the kernel has reused the owner's id");
    }
}

#[test]
fn the_loser_of_a_create_race_neither_opens_nor_truncates_without_a_permission_check() {
    let create = Op::Create { name: b"n", flags: 2 | fuse::flags::file::TRUNC, mode: 0o644, umask: 0 };
    for (uid, mode) in [(0, 0o600), (0, 0o666), (1000, 0o400), (1000, 0o4700)] {
        let mut b = bench();
        let unique = b.request_as(1000, 1, create, &[]);
        b.fail(MetaError::Exists);
        b.complete_with_attr(Attr { uid, mode, size: 5, ..file(9) });
        assert_eq!((b.reply(unique), b.record.submitted.len()), (error(Errno::STALE), 0), "{uid} {mode:o}");
    }
    let mut b = bench();
    b.request(1, create);
    b.fail(MetaError::Exists);
    b.fail(MetaError::NotFound);
    assert!(matches!(b.meta(), MetaOp::Mknod { .. }), "the winner has removed its file again");
}

#[test]
fn privileges_that_another_host_adds_to_an_open_file_are_removed() {
    let mut b = bench();
    b.open(9);
    b.fs.event(b.now, Event::Forget { number: 1, inos: vec![FILE] }, &mut b.record);
    b.request(9, write(0));
    b.complete(Ok(ClientAnswer::Meta(MetaOutcome::Body(vec![1]))));
    assert!(matches!(b.meta(), MetaOp::Removexattr { .. }));
    b.done();
    b.complete_with_attr(Attr { mode: 0o4755, ..file(9) });
    assert!(matches!(b.meta(), MetaOp::Setattr { set, .. } if set.clear_privileges));
}

#[test]
fn a_kernel_that_reports_no_privileges_still_gets_them_removed() {
    let truncation = Op::Open { flags: 1 | fuse::flags::file::TRUNC, kill_suidgid: false };
    let direct =
        Write { fh: 1, offset: 0, size: 3, flags: 0, lock_owner: None, from_cache: false, kill_suidgid: false };
    for op in [truncation, Op::Write(direct, &[])] {
        for is_old in [true, false] {
            let mut b = bench();
            b.record.old_kernel = is_old;
            b.request_as(1000, 9, op, &[]);
            b.record.submitted.retain(|(_, op)| !matches!(op, ClientOp::Cached { .. }));
            if is_old {
                assert!(matches!(b.meta(), MetaOp::Getattr { .. }));
                b.complete_with_attr(Attr { mode: 0o4777, ..file(9) });
                assert!(matches!(b.meta(), MetaOp::Setattr { set, .. } if set.clear_privileges));
                b.complete_with_attr(file(9));
            }
            assert!(matches!(b.op(), ClientOp::Truncate { .. } | ClientOp::Write { .. }), "{op:?}");
        }
    }
}

#[test]
fn a_renamed_entry_is_expired_and_a_blocked_expiry_is_waited_for_only_until_it_times_out() {
    let mut b = bench();
    b.record.attr_ttl = Duration::from_secs(1);
    b.request(1, Op::Lookup { name: b"n" });
    b.complete_with_attr(file(9));
    b.request(1, Op::Rename { name: b"n", new_parent: 2, new_name: b"m", flags: 0 });
    b.record.submitted.retain(|(_, op)| matches!(op, ClientOp::Meta { op: MetaOp::Rename { .. }, .. }));
    b.complete(Ok(ClientAnswer::Meta(MetaOutcome::Removed { gone: None })));
    b.now = b.now + Nanos::from_millis(100);
    b.fs.event(b.now, Event::Forget { number: 5, inos: vec![FILE] }, &mut b.record);
    let [(_, attributes), (entry, _)] = &b.record.notices.clone()[..] else { panic!("{:?}", b.record.notices) };
    assert_eq!(*entry, Notice::InvalEntry { parent: 2, name: "m".into(), expire: true });
    b.fs.on_notified(b.now, *attributes, &mut b.record);
    b.advance(1);
    assert!(b.record.submitted.is_empty());
    b.advance(1);
    assert!(matches!(b.op(), ClientOp::Forgotten { number: 5 }));
}

#[test]
fn a_kernel_that_cannot_expire_entries_caches_attributes_only() {
    let mut b = bench();
    (b.record.attr_ttl, b.record.old_kernel) = (Duration::from_secs(1), true);
    let unique = b.request(1, Op::Lookup { name: b"n" });
    b.complete_with_attr(file(9));
    let entry = b.reply(unique).unwrap();
    let seconds = |at: usize| u64::from_ne_bytes(entry[at..at + 8].try_into().unwrap());
    assert_eq!((seconds(16), seconds(24)), (0, 1));
}
