//! Tests the lifecycle of files and requests: orphans, lease revocation, appends, retries and abandoned requests.

use crate::recorder::{Harness, file, removed};
use client::{ClientAnswer, ClientError, ClientOp, Event, FileView};
use fuse::Errno;
use fuse::notify::Notice;
use fuse::request::{Op, Write};
use mount::{After, Settings, Shell};
use std::time::Duration;
use types::{InodeId, LeaseEpoch, Nanos};
use wire::LeaseKind;
use wire::names::{Attr, FileKind, MetaError, MetaOp, SetAttr};

fn bench() -> Harness {
    Harness::new(Settings::default())
}
fn unlinked(ino: u64) -> Attr {
    Attr { nlink: 0, ..file(ino) }
}
fn notice(offset: i64, len: i64) -> Notice {
    Notice::InvalInode { node: 9, offset, len }
}
fn look_up(b: &mut Harness, ino: u64) {
    let u = b.request(1, Op::Lookup { name: b"n" });
    b.complete_with_attr(file(ino));
    assert!(b.reply(u).is_ok());
}
fn write(offset: u64, flags: u32, kill: bool) -> Op<'static> {
    let w = Write { fh: 0, offset, size: 3, flags, lock_owner: None, from_cache: false, kill_suidgid: kill };
    Op::Write(w, &[])
}

#[test]
fn a_file_unlinked_while_open_is_released_once_at_its_last_close() {
    let mut b = bench();
    look_up(&mut b, 9);
    b.open(9);
    b.open(9);
    let u = b.request(1, Op::Unlink { name: b"n" });
    assert!(matches!(b.meta(), MetaOp::Unlink { keep: true, .. }), "an open file must be retained as an orphan");
    b.complete(removed(unlinked(9)));
    assert_eq!(b.reply(u), Ok(vec![]));
    b.release(9);
    assert_eq!(b.forgets(), 0, "one handle is still open");
    b.release(9);
    assert_eq!(b.forgets(), 1);
    b.settle();
    b.advance(100);
    assert!(
        b.record.submitted.is_empty(),
        "the file must be neither closed nor released again: {:?}",
        b.record.submitted
    );
}

#[test]
fn a_file_that_is_not_open_costs_one_operation() {
    let mut b = bench();
    look_up(&mut b, 9);
    b.request(1, Op::Unlink { name: b"n" });
    assert!(matches!(b.meta(), MetaOp::Unlink { keep: false, .. }));
    b.complete(removed(unlinked(9)));
    assert_eq!(b.forgets(), 0, "the metadata cluster retains no orphan for this session");
}

#[test]
fn unlinking_an_uncached_name_retains_and_then_releases_the_orphan() {
    let mut b = bench();
    b.request(1, Op::Unlink { name: b"n" });
    assert!(matches!(b.meta(), MetaOp::Unlink { keep: true, .. }));
    b.complete(removed(unlinked(9)));
    assert_eq!(b.forgets(), 1);
}

#[test]
fn a_file_unlinked_by_another_host_is_released_at_its_last_close() {
    let mut b = bench();
    b.open(9);
    let event = Event::Nameless { ino: InodeId(9) };
    b.fs.event(b.now, event, &mut b.record);
    assert_eq!(b.forgets(), 0);
    b.release(9);
    assert_eq!(b.forgets(), 1);
    b.settle();
    b.fs.event(b.now, Event::Nameless { ino: InodeId(8) }, &mut b.record);
    assert_eq!(b.forgets(), 1, "never opened");
    b.settle();
    // The orphan is retained while a pending request may still open it.
    b.request(7, Op::Open { flags: 2, kill_suidgid: false });
    b.fs.event(b.now, Event::Nameless { ino: InodeId(7) }, &mut b.record);
    assert_eq!(b.forgets(), 0);
}

#[test]
fn pages_cached_after_a_revocation_are_dropped_with_the_next_lease() {
    let mut b = bench();
    b.open(9);
    let (ino, epoch) = (InodeId(9), LeaseEpoch(5));
    let is = |o: &ClientOp| matches!(o, ClientOp::Cached { ino: i } if *i == ino);
    let cached = |b: &Harness| b.record.submitted.iter().filter(|a| is(&a.1)).count();
    let read = || Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None });
    let data = || Ok(ClientAnswer::Data(vec![1; 4096].into()));
    b.settle();
    b.request(9, read());
    b.complete(data());
    assert_eq!(cached(&b), 0, "the client was already notified at open");
    b.fs.event(b.now, Event::Revoke { ino, epoch }, &mut b.record);
    let after = After::Revoked(ino, epoch);
    let dropped = [(notice(0, 4096), After::Nothing), (notice(-1, 0), after)];
    assert_eq!(std::mem::take(&mut b.record.notices), dropped);
    b.request(9, read());
    b.complete(data());
    assert_eq!(cached(&b), 1, "pages are cached again");
    b.settle();
    b.fs.on_notified(b.now, after, &mut b.record);
    assert_eq!(
        std::mem::take(&mut b.record.notices),
        dropped,
        "the new pages are also dropped before the lease is returned"
    );
    assert!(b.record.submitted.is_empty());
    b.fs.on_notified(b.now, after, &mut b.record);
    assert!(matches!(b.op(), ClientOp::Revoked { ino: i, epoch: e } if (i, e) == (ino, epoch)));
    b.settle();
    b.request(9, write(0, 0, false));
    assert_eq!(cached(&b), 1, "a write also caches pages");
    b.settle();
    b.fs.event(b.now, Event::Lost { ino }, &mut b.record);
    b.request(9, write(0, fuse::flags::file::DIRECT, false));
    assert_eq!(cached(&b), 0, "a direct write caches no pages");
}

#[test]
fn a_file_removed_by_another_host_is_looked_up_again() {
    let mut b = bench();
    let stale = Err(Errno::STALE.raw_os_error());
    let cut = 0o1002;
    let mode = Op::SetAttr(fuse::request::SetAttr { mode: Some(0o600), ..fuse::request::SetAttr::default() });
    let ops = [
        Op::Open { flags: 2, kill_suidgid: false },
        Op::Open { flags: cut, kill_suidgid: false },
        Op::GetAttr { fh: None },
        mode,
    ];
    for op in ops {
        let u = b.request(9, op);
        b.fail(MetaError::NotFound);
        assert_eq!(b.reply(u), stale, "ESTALE makes the kernel repeat the lookup");
    }
    let u = b.request(1, Op::Lookup { name: b"n" });
    b.fail(MetaError::NotFound);
    assert_eq!(b.reply(u), Err(Errno::NOENT.raw_os_error()), "the repeated lookup finds nothing");
}

#[test]
fn a_linked_tmpfile_survives_its_close() {
    let mut b = bench();
    let u = b.request(1, Op::TmpFile { flags: 2, mode: 0o600, umask: 0 });
    b.complete_with_attr(unlinked(9));
    assert!(b.reply(u).is_ok());
    b.settle();
    let u = b.request(1, Op::Link { node: 9, name: b"x" });
    b.fail(MetaError::Exists);
    assert_eq!(b.reply(u), Err(Errno::EXIST.raw_os_error()));
    let u = b.request(1, Op::Link { node: 9, name: b"y" });
    b.complete_with_attr(file(9));
    assert!(b.reply(u).is_ok());
    b.release(9);
    assert_eq!(b.forgets(), 0);

    // An unlinked temporary file is released at close, even after a failed link.
    let u = b.request(1, Op::TmpFile { flags: 2, mode: 0o600, umask: 0 });
    b.complete_with_attr(unlinked(10));
    assert!(b.reply(u).is_ok());
    b.settle();
    b.request(1, Op::Link { node: 10, name: b"x" });
    b.fail(MetaError::Exists);
    b.release(10);
    assert_eq!(b.forgets(), 1);
}

#[test]
fn a_burst_of_closed_orphans_waits_for_the_leader() {
    let mut b = bench();
    let files = 100..1100;
    for ino in files.clone() {
        b.request(1, Op::TmpFile { flags: 2, mode: 0o600, umask: 0 });
        b.complete_with_attr(unlinked(ino));
        b.settle();
    }
    let release = |ino| b.request(ino, Op::Release { fh: 0, flags: 0, flush: false, flock_owner: None });
    let releases = Vec::from_iter(files.map(release));
    let answered = releases.iter().filter(|unique| b.replied(**unique)).count();
    assert!((1..=256).contains(&answered), "{answered} releases were answered at once");
    assert_eq!(b.forgets(), releases.len());
    b.settle();
    assert!(releases.iter().all(|unique| b.replied(*unique)));
}

#[test]
fn an_interrupted_request_fails_after_a_delay_and_opens_nothing() {
    let mut b = bench();
    let u = b.request(1, Op::TmpFile { flags: 2, mode: 0o600, umask: 0 });
    let i = b.request(0, Op::Interrupt { unique: u });
    assert!(!b.replied(u) && !b.replied(i));
    b.advance(4);
    assert!(!b.replied(u));
    b.advance(2);
    assert_eq!(b.reply(u), Err(Errno::INTR.raw_os_error()));
    b.complete_with_attr(unlinked(9));
    assert_eq!((b.fs.open_files(), b.forgets()), (0, 1), "the file was created but is not open");
    let late = b.request(0, Op::Interrupt { unique: u });
    assert_eq!(b.reply(late), Err(Errno::AGAIN.raw_os_error()));
}

#[test]
fn a_soft_mount_times_out_and_returns_the_lease_later() {
    let mut b = Harness::new(Settings { soft: Some(Nanos::from_secs(10)), ..Settings::default() });
    let u = b.request(9, Op::Open { flags: 0, kill_suidgid: false });
    assert_eq!(b.fs.deadline(), b.now + Nanos::from_secs(10));
    b.advance(10);
    assert_eq!(b.reply(u), Err(Errno::IO.raw_os_error()));
    b.complete_with_attr(file(9));
    assert_eq!(b.fs.open_files(), 0);
    b.advance(31);
    assert!(matches!(b.op(), ClientOp::Close { ino: InodeId(9) }), "the late lease is returned");
}

#[test]
fn a_closed_file_keeps_its_lease_longer_if_much_of_it_was_read() {
    for (size, seconds) in [(4096, 30), (1 << 20, 600)] {
        let mut b = bench();
        b.open(9);
        b.request(9, Op::Read(fuse::request::Read { fh: 0, offset: 0, size, flags: 0, lock_owner: None }));
        b.complete(Ok(ClientAnswer::Data(vec![1; size as usize].into())));
        b.release(9);
        let is_returned = |b: &Harness| b.record.submitted.iter().any(|(_, op)| matches!(op, ClientOp::Close { .. }));
        b.advance(seconds - 1);
        assert!(!is_returned(&b));
        b.advance(1);
        assert!(is_returned(&b));
    }
}

#[test]
fn only_idempotent_operations_are_retried() {
    let mut b = bench();
    b.open(9);
    let read = Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None });
    let u = b.request(9, read);
    for _ in 0..3 {
        b.complete(Err(ClientError::SessionLost));
        assert!(!b.replied(u), "the read is retried");
    }
    b.complete(Ok(ClientAnswer::Data(vec![1; 4096].into())));
    assert_eq!(b.reply(u), Ok(vec![1; 4096]));
    b.settle();
    let u = b.request(9, write(0, 0, false));
    b.complete(Err(ClientError::LeaseLost));
    assert_eq!(b.reply(u), Err(Errno::IO.raw_os_error()), "other clients may have read and overwritten the data since");
    let u = b.request(1, Op::MkDir { name: b"d", mode: 0o755, umask: 0 });
    b.complete(Err(ClientError::SessionLost));
    assert_eq!(b.reply(u), Err(Errno::IO.raw_os_error()), "the directory may already have been created");
    assert!(b.record.submitted.is_empty());
}

#[test]
fn released_and_refused_locks_are_not_lost_with_the_session() {
    use fuse::request::{Lock, LockKind};
    use wire::{locks::LockResult, names::MetaOutcome};
    let mut b = bench();
    let lock = Lock { fh: 0, owner: 7, start: 0, end: 9, kind: LockKind::Write, pid: 1, flock: false };
    b.open(9);
    for (kind, outcome) in [
        (LockKind::Write, MetaOutcome::Lock(LockResult::Held)),
        (LockKind::Unlock, MetaOutcome::Done),
        (LockKind::Write, MetaOutcome::Lock(LockResult::Circle)),
    ] {
        b.request(9, Op::SetLk { lock: Lock { kind, ..lock }, wait: false });
        b.complete(Ok(ClientAnswer::Meta(outcome)));
    }
    b.fs.event(b.now, Event::SessionLost, &mut b.record);
    let u = b.request(9, Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None }));
    b.complete(Ok(ClientAnswer::Data(vec![1; 4096].into())));
    assert_eq!(b.reply(u), Ok(vec![1; 4096]));
}

#[test]
fn io_on_a_file_with_lost_locks_fails_until_it_is_closed() {
    use fuse::request::{Lock, LockKind};
    let mut b = bench();
    let lock = Lock { fh: 0, owner: 7, start: 0, end: 9, kind: LockKind::Write, pid: 1, flock: false };
    b.open(9);
    b.request(9, Op::SetLk { lock, wait: false });
    b.complete(Ok(ClientAnswer::Meta(wire::names::MetaOutcome::Lock(wire::locks::LockResult::Held))));
    b.fs.event(b.now, Event::SessionLost, &mut b.record);
    let cut = || Op::SetAttr(fuse::request::SetAttr { size: Some(0), ..Default::default() });
    let read = Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None });
    for op in [read, write(0, 0, false), cut(), Op::FAllocate { fh: 0, offset: 0, len: 4096, mode: 0 }] {
        let u = b.request(9, op);
        assert_eq!(b.reply(u), Err(Errno::IO.raw_os_error()));
    }
    b.request(10, cut());
    assert!(matches!(b.op(), ClientOp::Truncate { .. }), "other files are unaffected");
}

#[test]
fn an_append_gets_its_offset_when_it_runs() {
    let mut b = bench();
    b.open(9);
    b.request(9, write(10, 0o2000, false));
    assert!(matches!(b.op(), ClientOp::Append { .. }), "another host may have extended the file");
    b.complete(Ok(ClientAnswer::Placed(10)));
    assert!(b.record.notices.is_empty());
    let u = b.request(9, write(13, 0o2000, false));
    b.complete(Ok(ClientAnswer::Placed(20)));
    assert!(
        b.record.notices.is_empty(),
        "a partially written page is unpopulated, and the next append may have it locked"
    );
    assert!(b.reply(u).is_ok());
    b.request(9, Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None }));
    b.complete(Ok(ClientAnswer::Data(vec![1; 23].into())));
    let u = b.request(9, write(23, 0o2000, false));
    b.complete(Ok(ClientAnswer::Placed(30)));
    assert_eq!(b.record.notices.len(), 1, "the kernel cached the data at the wrong offset");
    assert!(b.reply(u).is_ok());
    let view = FileView { size: 23, mtime: 0, kind: LeaseKind::Write, epoch: LeaseEpoch(1), dirty: false };
    b.record.views.insert(InodeId(9), view);
    b.request(9, write(23, 0o2000, false));
    let may_move = "another host may take the lease and extend the file before the append runs";
    assert!(matches!(b.op(), ClientOp::Append { .. }), "{may_move}");
}

#[test]
fn an_append_is_not_split_and_becomes_visible_after_the_last_page_is_dropped() {
    let mut b = bench();
    b.open(9);
    let view = FileView { size: 23, mtime: 0, kind: LeaseKind::Write, epoch: LeaseEpoch(1), dirty: false };
    b.record.views.insert(InodeId(9), view);
    let number = |body: &[u8], at: usize| u64::from_le_bytes(body[at..at + 8].try_into().expect("eight bytes"));
    let u = b.request(9, Op::Open { flags: 0o2001, kill_suidgid: false });
    let opened = b.reply(u).expect("the lease is held");
    assert_ne!(
        number(&opened, 8) as u32 & fuse::flags::open::DIRECT_IO,
        0,
        "the page cache would split the append at page boundaries"
    );
    let append = |b: &mut Harness, at: u64, flags: u32| {
        let Op::Write(w, data) = write(at, 0o2000 | flags, false) else { panic!("expected a write") };
        let u = b.request(9, Op::Write(fuse::request::Write { fh: number(&opened, 0), ..w }, data));
        if matches!(b.op(), ClientOp::Meta { op: MetaOp::Getxattr { .. }, .. }) {
            b.fail(MetaError::NoAttr);
        }
        b.record.views.insert(InodeId(9), FileView { size: at + u64::from(w.size), ..view });
        b.complete(Ok(ClientAnswer::Placed(at)));
        u
    };
    let size = |b: &mut Harness| {
        let u = b.request(9, Op::GetAttr { fh: None });
        b.complete_with_attr(file(9));
        number(&b.reply(u).expect("attributes"), 24)
    };
    let read = |b: &mut Harness, end: u64| {
        b.request(9, Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None }));
        b.complete(Ok(ClientAnswer::Data(vec![1; end as usize].into())));
    };
    let page_goes_first = |b: &mut Harness, u: u64, end: u64| {
        assert!(!b.replied(u) && size(b) == end, "a reader would find zeros in its page");
        let (_, after) = b.record.notices.pop().expect("the page is dropped");
        b.fs.on_notified(b.now, after, &mut b.record);
        assert!(size(b) > end);
    };

    read(&mut b, 23);
    let u = append(&mut b, 23, 0);
    page_goes_first(&mut b, u, 23);
    assert!(b.reply(u).is_ok());

    let end = size(&mut b);
    let u = append(&mut b, end, 0);
    assert!(b.reply(u).is_ok() && b.record.notices.is_empty(), "no page has been read since");

    // O_DSYNC: the bytes are in the file, though the call fails.
    let end = size(&mut b);
    read(&mut b, end);
    let u = append(&mut b, end, 0o10000);
    assert!(matches!(b.op(), ClientOp::Flush { .. }));
    b.fail(MetaError::NoSpace);
    page_goes_first(&mut b, u, end);
    assert_eq!(b.reply(u), Err(Errno::NOSPC.raw_os_error()));
}

#[test]
fn privileges_are_gone_before_the_write_is_done() {
    let mut b = bench();
    b.open(9);
    let u = b.request(9, Op::SetAttr(fuse::request::SetAttr { mode: Some(0o4755), ..Default::default() }));
    b.complete_with_attr(Attr { mode: 0o4755, ..file(9) });
    assert!(b.reply(u).is_ok());
    let u = b.request(9, write(0, 0, true));
    b.complete_with_attr(Attr { mode: 0o4755, ..file(9) });
    assert!(matches!(b.meta(), MetaOp::Setattr { set: SetAttr { clear_privileges: true, .. }, .. }));
    b.complete_with_attr(file(9));
    assert!(!b.replied(u) && matches!(b.op(), ClientOp::Write { .. }));
    b.done();
    b.request(9, write(3, 0, true));
    assert!(matches!(b.op(), ClientOp::Write { .. }), "the file is known to have no privileges");
    b.done();
    // The kernel does not report the caller's privileges with fallocate.
    let fallocate = Op::FAllocate { fh: 0, offset: 0, len: 9, mode: 3 };
    b.request(9, Op::SetAttr(fuse::request::SetAttr { mode: Some(0o4755), ..Default::default() }));
    b.complete_with_attr(Attr { mode: 0o4755, ..file(9) });
    b.request_as(5, 9, fallocate, &[]);
    b.complete_with_attr(Attr { mode: 0o4755, ..file(9) });
    assert!(matches!(b.meta(), MetaOp::Setattr { .. }));
}

#[test]
fn a_name_created_concurrently_is_opened_and_truncated_or_looked_up_again() {
    let mut b = bench();
    let create = Op::Create { name: b"n", flags: 0o1102, mode: 0o644, umask: 0 };
    let u = b.request(1, create);
    b.fail(MetaError::Exists);
    assert!(matches!(b.meta(), MetaOp::Lookup { .. }));
    b.complete_with_attr(Attr { size: 5, ..file(9) });
    assert!(matches!(b.op(), ClientOp::Truncate { size: 0, .. }));
    b.complete_with_attr(file(9));
    assert!(b.reply(u).is_ok());
    b.settle();
    let u = b.request(1, create);
    b.fail(MetaError::Exists);
    b.complete_with_attr(Attr { kind: FileKind::Symlink, ..file(10) });
    assert_eq!(b.reply(u), Err(Errno::STALE.raw_os_error()), "the kernel looks the name up again");
    let u = b.request(1, Op::Create { name: b"n", flags: 0o1302, mode: 0o644, umask: 0 });
    b.fail(MetaError::Exists);
    assert_eq!(b.reply(u), Err(Errno::EXIST.raw_os_error()));
}

#[test]
fn a_mounted_subdirectory_is_node_1_and_its_own_parent() {
    let mut b = Harness::new(Settings { subdirectory: Some(InodeId(9)), ..Settings::default() });
    let directory = |ino| wire::names::Attr { kind: wire::names::FileKind::Dir, ..file(ino) };
    let u = b.request(1, Op::Lookup { name: b".." });
    assert_eq!(b.meta(), MetaOp::Getattr { ino: InodeId(9) });
    b.complete_with_attr(directory(9));
    assert_eq!(b.reply(u).expect("the lookup succeeds")[..8], 1u64.to_ne_bytes());
    let u = b.request(12, Op::Lookup { name: b".." });
    assert_eq!(b.meta(), MetaOp::Parent { ino: InodeId(12) });
    b.complete_with_attr(directory(1));
    assert_eq!(b.reply(u), Err(Errno::NOENT.raw_os_error()), "the cluster's root is outside the mount");
}

#[test]
fn pages_are_dropped_before_a_lease_is_returned() {
    let mut b = bench();
    b.open(9);
    let epoch = LeaseEpoch(4);
    b.fs.event(b.now, Event::Revoke { ino: InodeId(9), epoch }, &mut b.record);
    let after = After::Revoked(InodeId(9), epoch);
    assert_eq!(b.record.notices, [(notice(-1, 0), after)], "no page can be populated");
    assert!(b.record.submitted.is_empty());
    b.fs.on_notified(b.now, after, &mut b.record);
    assert!(matches!(b.op(), ClientOp::Revoked { ino: InodeId(9), .. }));
    assert!(b.record.view(InodeId(9)).is_none());
}

/// An unpopulated page stays locked while a partial write to it waits, possibly for the very lease that is being
/// revoked. Returning a lease must never wait for that page lock.
#[test]
fn a_page_that_a_waiting_write_may_have_locked_is_left_alone() {
    let mut b = bench();
    b.open(9);
    let epoch = LeaseEpoch(4);
    let read = Op::Read(fuse::request::Read { fh: 0, offset: 8192, size: 4096, flags: 0, lock_owner: None });
    b.settle();
    b.request(9, read);
    b.complete(Ok(ClientAnswer::Data(vec![1; 4096].into())));
    // This read stays pending and also holds its page locks.
    b.request(9, Op::Read(fuse::request::Read { fh: 0, offset: 65536, size: 4096, flags: 0, lock_owner: None }));
    b.request(9, write(100, 0, false));
    b.request(9, write(8200, 0, false));
    b.fs.event(b.now, Event::Revoke { ino: InodeId(9), epoch }, &mut b.record);
    let after = After::Revoked(InodeId(9), epoch);
    assert_eq!(b.record.notices, [(notice(8192, 4096), After::Nothing), (notice(-1, 0), after)]);
}

#[test]
fn out_of_contact_the_kernel_gets_no_data_and_drops_its_pages() {
    let mut b = bench();
    b.open(9);
    b.settle();
    let read = Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None });
    let first = b.request(9, read);
    b.complete(Ok(ClientAnswer::Data(vec![1; 4096].into())));
    assert_eq!(b.reply(first), Ok(vec![1; 4096]));
    b.settle();
    b.record.unreachable = true;
    b.fs.event(b.now, Event::OutOfContact, &mut b.record);
    assert_eq!(b.record.notices, [(notice(0, 4096), After::Nothing), (notice(-1, 0), After::Nothing)]);
    let read = Op::Read(fuse::request::Read { fh: 0, offset: 0, size: 4096, flags: 0, lock_owner: None });
    let second = b.request(9, read);
    b.record.submitted.retain(|(_, op)| matches!(op, ClientOp::Read { .. }));
    b.complete(Ok(ClientAnswer::Data(vec![2; 4096].into())));
    let third = b.request(9, write(8192, 0, false));
    b.record.submitted.retain(|(_, op)| matches!(op, ClientOp::Write { .. }));
    b.complete(Ok(ClientAnswer::Done));
    b.advance(60);
    assert!(!b.replied(second) && !b.replied(third) && b.record.submitted.is_empty() && b.record.contact_requested);
    b.record.unreachable = false;
    b.advance(0);
    assert!(b.reply(third).is_ok(), "the write succeeded and is not repeated");
    assert!(!b.replied(second), "the read is repeated because another host may have written since");
    b.record.submitted.retain(|(_, op)| matches!(op, ClientOp::Read { .. }));
    b.complete(Ok(ClientAnswer::Data(vec![3; 4096].into())));
    assert_eq!(b.reply(second), Ok(vec![3; 4096]));
}

#[test]
fn attributes_are_invalidated_before_another_host_changes_them() {
    let mut b = bench();
    let ask = |b: &mut Harness| b.request(9, Op::Statx { fh: None, flags: 0, mask: 0xfff });
    b.record.attr_ttl = Duration::from_millis(700);
    ask(&mut b);
    b.complete_with_attr(file(9));
    ask(&mut b);
    assert!(b.record.submitted.is_empty(), "the attributes are cached");
    b.fs.event(b.now, Event::Forget { number: 5, inos: vec![InodeId(9)] }, &mut b.record);
    let attributes = Notice::InvalInode { node: 9, offset: -1, len: 0 };
    let (notice, after) = b.record.notices.remove(0);
    assert_eq!((notice, b.record.notices.len()), (attributes, 0));
    assert!(b.record.submitted.is_empty(), "the kernel has not dropped them yet");
    b.fs.on_notified(b.now, after, &mut b.record);
    assert!(matches!(b.op(), ClientOp::Forgotten { number: 5 }));
    b.done();
    b.record.cache_generation += 1;
    ask(&mut b);
    assert_eq!(b.meta(), MetaOp::Getattr { ino: InodeId(9) }, "the attributes are fetched again");
    b.complete_with_attr(file(9));
    b.record.attr_ttl = Duration::ZERO;
    ask(&mut b);
    assert_eq!(b.record.submitted.len(), 1, "uncacheable attributes are not cached");
}
