//! Tests of what feature level 5 adds: access control lists, whiteouts, flags, quotas, and the allocation of files.

use crate::world::{World, new};
use meta_state::{Command, Outcome, ROOT, Refused};
use types::rng::Rng;
use types::{InodeId, LeaseEpoch};
use wire::details::{AclKind, DETAILS_LEVEL, InodeFlags, Usage};
use wire::names::MetaError::{CrossQuota, Invalid, NoAttr, NotPermitted, QuotaExceeded};
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr, SetTime};

fn world() -> World {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: DETAILS_LEVEL });
    w
}
fn make(w: &mut World, parent: InodeId, name: &str, kind: FileKind) -> Result<InodeId, MetaError> {
    let op = MetaOp::MakeNode {
        parent,
        name: name.into(),
        new: NewInode { mode: 0o777, ..new() },
        umask: 0o77,
        kind,
        rdev: 0,
    };
    w.op(op).map(|outcome| outcome.inodes().next().unwrap().ino)
}
fn attr(w: &World, ino: InodeId) -> Attr {
    w.state.inode(ino).unwrap().attr
}
fn resize(ino: InodeId, size: u64) -> MetaOp {
    MetaOp::Truncate { ino, size, epoch: LeaseEpoch::NONE, end: 0, zeroed: false }
}
fn rename(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> MetaOp {
    MetaOp::Rename { parent: from.0, name: from.1.into(), to_parent: to.0, to_name: to.1.into(), mode, keep: false }
}
fn link(ino: InodeId, parent: InodeId, name: &str) -> MetaOp {
    MetaOp::Link { ino, parent, name: name.into() }
}
fn unlink(parent: InodeId, name: &str) -> MetaOp {
    MetaOp::Unlink { parent, name: name.into(), keep: false }
}
/// Encodes (tag, permissions) pairs.
fn acl(entries: &[(u8, u8)]) -> Vec<u8> {
    [2, 0, 0, 0].into_iter().chain(entries.iter().flat_map(|(tag, bits)| [*tag, 0, *bits, 0, 7, 0, 0, 0])).collect()
}
fn set_acl(ino: InodeId, kind: AclKind, value: Vec<u8>) -> MetaOp {
    MetaOp::SetAcl { ino, kind, value, clear_set_gid: false }
}
fn access_acl(w: &World, ino: InodeId) -> Result<MetaOutcome, MetaError> {
    w.state.query(&MetaOp::Getxattr { ino, name: AclKind::Access.xattr().into() })
}

#[test]
fn new_operations_are_refused_below_the_level() {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: DETAILS_LEVEL - 1 });
    let command = w.command(MetaOp::SetQuota { ino: ROOT, bytes: Some(1), files: None });
    assert_eq!(w.apply(command), Outcome::Refused(Refused::Level(DETAILS_LEVEL)));
}

#[test]
fn an_acl_follows_the_mode_and_a_default_acl_replaces_the_umask() {
    let mut w = world();
    let extended = |owner, mask, other| acl(&[(1, owner), (2, 7), (4, 1), (0x10, mask), (0x20, other)]);
    let dir = make(&mut w, ROOT, "d", FileKind::Dir).unwrap();
    assert_eq!(attr(&w, dir).mode, 0o700);
    w.op(set_acl(dir, AclKind::Default, extended(7, 6, 4))).unwrap();
    let sub = make(&mut w, dir, "sub", FileKind::Dir).unwrap();
    let file = make(&mut w, sub, "f", FileKind::File).unwrap();
    assert_eq!((attr(&w, dir).mode, attr(&w, sub).mode, attr(&w, file).mode), (0o700, 0o764, 0o764));
    w.op(MetaOp::Setattr { ino: file, set: SetAttr { mode: Some(0o2640), ..SetAttr::default() } }).unwrap();
    assert_eq!(access_acl(&w, file), Ok(MetaOutcome::Body(extended(6, 4, 0))));
    w.op(set_acl(file, AclKind::Access, acl(&[(1, 4), (4, 5), (0x20, 1)]))).unwrap();
    assert_eq!((attr(&w, file).mode, access_acl(&w, file)), (0o2451, Err(NoAttr)));
    for bad in [
        vec![2],
        acl(&[]),
        acl(&[(1, 7), (2, 7), (4, 7), (0x20, 7)]),
        acl(&[(4, 7), (1, 7), (0x20, 7)]),
        extended(8, 0, 0),
    ] {
        assert_eq!(w.op(set_acl(file, AclKind::Access, bad)), Err(Invalid));
    }
}

#[test]
fn a_whiteout_takes_the_old_name() {
    let mut w = world();
    let (file, _) = (w.file("a", None), w.file("b", None));
    let whiteout = |replace| rename((ROOT, "a"), (ROOT, "b"), RenameMode::Whiteout { replace, uid: 5, gid: 6 });
    assert_eq!(w.op(whiteout(false)), Err(MetaError::Exists));
    w.op(whiteout(true)).unwrap();
    let find = |name: &str| {
        w.state.query(&MetaOp::Lookup { parent: ROOT, name: name.into() }).unwrap().inodes().next().cloned().unwrap()
    };
    let left = find("a");
    assert_eq!((left.kind, left.rdev, left.mode, left.uid, find("b").ino), (FileKind::CharDev, 0, 0, 5, file));
}

#[test]
fn flags_protect_inodes_and_their_names() {
    let mut w = world();
    let dir = make(&mut w, ROOT, "d", FileKind::Dir).unwrap();
    let file = make(&mut w, dir, "f", FileKind::File).unwrap();
    w.file("other", None);
    let set = |w: &mut World, ino, immutable, append_only| {
        w.op(MetaOp::SetFlags { ino, flags: InodeFlags { immutable, append_only } }).unwrap();
    };
    let removals = [
        unlink(dir, "f"),
        rename((dir, "f"), (ROOT, "g"), RenameMode::Replace),
        rename((ROOT, "other"), (dir, "f"), RenameMode::Replace),
        rename((ROOT, "other"), (dir, "f"), RenameMode::Exchange),
    ];
    let chmod = MetaOp::Setattr { ino: file, set: SetAttr { mode: Some(0), ..SetAttr::default() } };
    for immutable in [true, false] {
        set(&mut w, file, immutable, !immutable);
        for op in removals.iter().chain(&[chmod.clone(), resize(file, 1), link(file, ROOT, "l")]) {
            assert_eq!(w.op(op.clone()), Err(NotPermitted), "{op:?}");
        }
        set(&mut w, file, false, false);
        set(&mut w, dir, immutable, !immutable);
        removals.iter().for_each(|op| assert_eq!(w.op(op.clone()), Err(NotPermitted), "{op:?}"));
        assert_eq!(make(&mut w, dir, "new", FileKind::Fifo).err(), immutable.then_some(NotPermitted));
        set(&mut w, dir, false, false);
    }
    w.op(unlink(dir, "f")).unwrap();
}

#[test]
fn quotas_cover_creation_growth_moves_and_links() {
    let mut w = world();
    let top = make(&mut w, ROOT, "top", FileKind::Dir).unwrap();
    let sub = make(&mut w, top, "sub", FileKind::Dir).unwrap();
    let file = make(&mut w, sub, "f", FileKind::File).unwrap();
    w.op(MetaOp::SetQuota { ino: top, bytes: Some(100), files: Some(4) }).unwrap();
    assert_eq!(w.op(resize(file, 101)), Err(QuotaExceeded));
    w.op(resize(file, 60)).unwrap();
    let tree = make(&mut w, ROOT, "tree", FileKind::Dir).unwrap();
    let inner = make(&mut w, tree, "f", FileKind::File).unwrap();
    w.op(resize(inner, 41)).unwrap();
    let move_in = rename((ROOT, "tree"), (sub, "tree"), RenameMode::Replace);
    assert_eq!(w.op(move_in.clone()), Err(QuotaExceeded));
    assert_eq!(w.op(link(inner, top, "l")), Err(CrossQuota));
    w.op(resize(inner, 40)).unwrap();
    w.op(move_in).unwrap();
    assert_eq!(make(&mut w, tree, "more", FileKind::File), Err(QuotaExceeded));
    w.op(rename((sub, "tree"), (top, "tree"), RenameMode::Replace)).unwrap();

    // The newest link goes, and its directory too.
    w.op(link(inner, sub, "l")).unwrap();
    for op in [unlink(sub, "l"), unlink(sub, "f"), MetaOp::Rmdir { parent: top, name: "sub".into() }] {
        w.op(op).unwrap();
    }
    assert_eq!(w.state.quotas(inner)[0].used, Usage { bytes: 40, files: 2 });
    let rows = w.state.counts().rows;
    w.op(unlink(tree, "f")).unwrap();
    assert_eq!(w.state.quotas(top)[0].used, Usage { bytes: 0, files: 1 });
    assert_eq!(rows + 1 - w.state.counts().rows, 3, "one reply is added; the entry, inode and removed directory go");
}

#[test]
fn temporary_files_and_whiteouts_enter_a_quota_unless_it_is_exceeded() {
    let mut w = world();
    let upper = make(&mut w, ROOT, "upper", FileKind::Dir).unwrap();
    w.op(MetaOp::SetQuota { ino: upper, bytes: Some(100), files: None }).unwrap();
    let temporary = w.op(MetaOp::MakeTmpfile { parent: ROOT, new: new(), umask: 0 }).unwrap();
    let temporary = temporary.inodes().next().unwrap().ino;
    w.op(resize(temporary, 101)).unwrap();
    assert_eq!(w.op(link(temporary, upper, "copy")), Err(QuotaExceeded));
    w.op(resize(temporary, 100)).unwrap();
    w.op(link(temporary, upper, "copy")).unwrap();
    let whiteout = make(&mut w, ROOT, "shared", FileKind::CharDev).unwrap();
    w.op(link(whiteout, ROOT, "next")).unwrap();
    w.op(rename((ROOT, "next"), (upper, "hidden"), RenameMode::Replace)).unwrap();
    assert_eq!(w.state.quotas(upper)[0].used, Usage { bytes: 100, files: 2 });

    w.op(MetaOp::SetQuota { ino: upper, bytes: Some(99), files: None }).unwrap();
    w.file("unreported", None);
    assert_eq!(w.op(rename((ROOT, "unreported"), (upper, "f"), RenameMode::Replace)), Err(QuotaExceeded));
}

/// The world compares the usage with a recount after every command.
#[test]
fn the_root_counts_every_inode_after_random_changes() {
    let (mut w, mut rng, mut inodes) = (world(), Rng::new(5), vec![ROOT]);
    for _ in 0..1500 {
        inodes.retain(|ino| w.state.inode(*ino).is_some());
        let [a, b] = [(); 2].map(|()| (*rng.pick(&inodes), *rng.pick(&["x", "y"])));
        let op = match rng.below(9) {
            kind @ 0..3 => {
                inodes.extend(make(&mut w, a.0, a.1, if kind == 0 { FileKind::File } else { FileKind::Dir }));
                continue;
            }
            3 => link(a.0, b.0, b.1),
            4 => MetaOp::Unlink { parent: a.0, name: a.1.into(), keep: rng.one_in(4) },
            5 => MetaOp::Rmdir { parent: a.0, name: a.1.into() },
            6 => resize(a.0, rng.below(1000)),
            _ => rename(a, b, *rng.pick(&[RenameMode::Replace, RenameMode::Exchange])),
        };
        let _ = w.op(op);
        let counts = w.state.counts();
        assert_eq!(w.state.usage(&attr(&w, ROOT)), Usage { bytes: counts.bytes, files: counts.inodes - 1 });
    }
}

#[test]
fn allocation_counts_the_chunks_that_exist() {
    let mut w = world();
    let file = w.file("f", None);
    let allocate = |w: &mut World, index| {
        w.apply(Command::AllocChunks { ino: file, chunks: vec![(index, w.cs[..3].to_vec())] });
        w.state.details(&attr(w, file)).allocated
    };
    assert_eq!(allocate(&mut w, 2), Some(1 << 20), "the size has yet to be reported");
    w.op(resize(file, 3 << 20)).unwrap();
    assert_eq!((allocate(&mut w, 0), allocate(&mut w, 1)), (Some(2 << 20), None));
    w.op(resize(file, 1 << 20)).unwrap();
    w.op(resize(file, 1 << 30)).unwrap();
    assert_eq!(w.state.details(&attr(&w, file)).allocated, Some(1 << 20));
}

#[test]
fn storing_inline_data_keeps_the_ctime_of_the_write() {
    let mut w = world();
    let ino = w.file("f", None);
    let written = attr(&w, ino).ctime + 1;
    w.op(MetaOp::SetBody { ino, body: vec![1], mtime: Some(written), epoch: LeaseEpoch::NONE }).unwrap();
    assert_eq!((attr(&w, ino).mtime, attr(&w, ino).ctime), (written, written));

    let future = written + 1000;
    w.op(MetaOp::Setattr { ino, set: SetAttr { mtime: Some(SetTime::At(future)), ..SetAttr::default() } }).unwrap();
    let before = attr(&w, ino).ctime;
    w.op(MetaOp::SetBody { ino, body: vec![2], mtime: Some(future), epoch: LeaseEpoch::NONE }).unwrap();
    assert!(attr(&w, ino).ctime > before);
}
