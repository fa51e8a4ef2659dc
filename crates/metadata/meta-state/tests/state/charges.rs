//! Tests what quotas charge beyond the sizes of live files. The world checks after each command that reopening gives the same use.

use crate::file_snapshots::{file, new as new_snapshot};
use crate::world::{World, new, unlink};
use meta_state::{BaseChange, Command, Outcome, ROOT};
use types::InodeId;
use wire::details::{AclKind, Usage};
use wire::file_snapshots::{Change, SnapshotId};
use wire::holders::HOLDERS_LEVEL;
use wire::names::MetaError::QuotaExceeded;
use wire::names::{FileKind, MetaOp, NewInode, RenameMode, SetAttr, XattrMode};
use wire::owner_quotas::{OwnerKind, Subject};
use wire::settings::QUOTA_METADATA;

const KIB: usize = 1024;

fn make(w: &mut World, parent: InodeId, name: &str, kind: FileKind) -> InodeId {
    let new = NewInode { uid: 7, ..new() };
    let made = w.op(MetaOp::MakeNode { parent, name: name.into(), new, umask: 0, kind, rdev: 0 });
    made.unwrap().inodes().next().unwrap().ino
}

fn xattr(ino: InodeId, name: &str, length: usize) -> MetaOp {
    MetaOp::Setxattr { ino, name: name.into(), value: vec![1; length], mode: XattrMode::Either }
}

fn count_metadata(w: &mut World) {
    w.apply(Command::SetSetting { key: QUOTA_METADATA.name.into(), value: "1".into() });
}

/// Returns a directory that allows `limit` in total or for each user, with a file in it.
fn limited(is_per_user: bool, limit: Usage) -> (World, InodeId, InodeId) {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: HOLDERS_LEVEL });
    let ino = make(&mut w, ROOT, "top", FileKind::Dir);
    let (bytes, files) = (Some(limit.bytes), Some(limit.files));
    let op = match is_per_user {
        true => MetaOp::SetOwnerQuota { ino, subject: Subject::Default(OwnerKind::User), bytes, files },
        false => MetaOp::SetQuota { ino, bytes, files },
    };
    w.op(op).unwrap();
    let file = make(&mut w, ino, "file", FileKind::File);
    (w, ino, file)
}

fn used(w: &World, ino: InodeId) -> Usage {
    let of_user = w.state.quotas_of_owners(ino).map(|[(_, quotas), _]| quotas);
    of_user.unwrap_or_else(|| w.state.quotas(ino))[0].used
}

#[test]
fn large_metadata_counts_towards_both_limits_once_the_setting_is_on() {
    let limits = [Usage { bytes: 10 << 10, files: 0 }, Usage { bytes: 0, files: 11 }];
    for (is_per_user, limit) in [false, true].into_iter().flat_map(|own| limits.map(|limit| (own, limit))) {
        let (mut w, top, file) = limited(is_per_user, limit);
        w.op(xattr(file, "user.a", 20 * KIB)).unwrap();
        assert_eq!(used(&w, file), Usage { bytes: 0, files: 1 });
        count_metadata(&mut w);
        assert_eq!(used(&w, file), Usage { bytes: 20 << 10, files: 21 });
        assert_eq!(w.op(xattr(file, "user.b", KIB)), Err(QuotaExceeded));
        w.op(xattr(file, "trusted.pstorage.record", 20 * KIB)).unwrap();
        w.op(xattr(file, "user.a", 15 * KIB)).expect("an exceeded quota allows less");
        w.op(xattr(file, "user.a", 10 * KIB)).unwrap();
        assert_eq!(used(&w, file), Usage { bytes: 10 << 10, files: 11 });

        let link = |n: usize| MetaOp::Link { ino: file, parent: top, name: format!("link{n}").into() };
        (1..8).for_each(|n| _ = w.op(link(n)).unwrap());
        assert_eq!(w.op(link(8)), Err(QuotaExceeded));
        let new = NewInode { uid: 7, ..new() };
        let symlink = MetaOp::Symlink { parent: top, name: "symlink".into(), new, target: vec![b'a'; 2 * KIB] };
        assert_eq!(w.op(symlink.clone()), Err(QuotaExceeded));

        w.op(MetaOp::Removexattr { ino: file, name: "user.a".into() }).unwrap();
        w.op(link(8)).unwrap();
        w.op(symlink).unwrap();
        assert_eq!(used(&w, file), Usage { bytes: 2 << 10, files: 4 });
    }
}

#[test]
fn an_inherited_access_control_list_counts_before_the_file_is_created() {
    for is_per_user in [false, true] {
        let (mut w, top, _) = limited(is_per_user, Usage { bytes: 0, files: 6 });
        count_metadata(&mut w);
        let entry = |tag: u16, id: u32| [&tag.to_le_bytes()[..], &6_u16.to_le_bytes(), &id.to_le_bytes()].concat();
        let users = (0..400).map(|id| entry(2, id));
        let entries = [entry(1, u32::MAX)].into_iter().chain(users).chain([4, 16, 32].map(|tag| entry(tag, u32::MAX)));
        let value = 2_u32.to_le_bytes().into_iter().chain(entries.flatten()).collect();
        let name = AclKind::Default.xattr().into();
        w.op(MetaOp::Setxattr { ino: top, name, value, mode: XattrMode::Either }).unwrap();
        let file = make(&mut w, top, "fits", FileKind::File);
        assert_eq!(used(&w, file).files, 5);
        let new = NewInode { uid: 7, ..new() };
        let another =
            MetaOp::MakeNode { parent: top, name: "over".into(), new, umask: 0, kind: FileKind::File, rdev: 0 };
        assert_eq!(w.op(another), Err(QuotaExceeded));
    }
}

#[test]
fn large_metadata_cannot_be_moved_or_given_into_a_full_quota() {
    for is_per_user in [false, true] {
        let (mut w, top, file) = limited(is_per_user, Usage { bytes: 10 << 10, files: 0 });
        count_metadata(&mut w);
        let outside = make(&mut w, ROOT, "outside", FileKind::Dir);
        let heavy = make(&mut w, outside, "heavy", FileKind::File);
        w.op(xattr(heavy, "user.a", 20 * KIB)).unwrap();
        for (parent, name) in [(ROOT, "outside"), (outside, "heavy")] {
            let (name, to_name, mode) = (name.into(), "moved".into(), RenameMode::Replace);
            assert_eq!(
                w.op(MetaOp::Rename { parent, name, to_parent: top, to_name, mode, keep: false }),
                Err(QuotaExceeded)
            );
        }
        if is_per_user {
            let chown = |uid| MetaOp::Setattr { ino: file, set: SetAttr { uid: Some(uid), ..SetAttr::default() } };
            w.op(chown(0)).unwrap();
            w.op(xattr(file, "user.a", 20 * KIB)).unwrap();
            assert_eq!(w.op(chown(7)), Err(QuotaExceeded));
        }
    }
}

#[test]
fn a_file_that_only_clones_keep_counts_nowhere_from_the_level_on() {
    for level in [HOLDERS_LEVEL - 1, HOLDERS_LEVEL] {
        let mut w = World::new();
        w.apply(Command::FeatureLevel { level });
        w.op(MetaOp::SetQuota { ino: ROOT, bytes: None, files: Some(100) }).unwrap();
        let (gold, clone) = (file(&mut w, "gold"), file(&mut w, "clone"));
        w.op(MetaOp::ChangeSnapshots(Box::new(Change::Take(vec![new_snapshot(gold, "s")])))).unwrap();
        let base = SnapshotId { ino: gold, id: w.state.snapshots_of(gold).next_back().unwrap().id };
        w.op(MetaOp::ChangeSnapshots(Box::new(Change::SetBase { ino: clone, base }))).unwrap();
        w.op(unlink("gold")).unwrap();
        if level < HOLDERS_LEVEL {
            let uncharge = Command::ChangeBase { change: BaseChange::Uncharge { ino: gold }, time: 5 };
            assert_ne!(w.apply(uncharge.clone()), Outcome::Done);
            assert_eq!(used(&w, clone).files, 2);
            w.apply(Command::FeatureLevel { level: HOLDERS_LEVEL });
            assert!(w.state.must_be_uncharged(gold));
            assert_eq!(w.apply(uncharge), Outcome::Done);
        }
        assert!(w.state.is_retained(gold) && !w.state.must_be_uncharged(gold));
        assert_eq!(used(&w, clone), Usage { bytes: w.state.inode(clone).unwrap().attr.size, files: 1 });
        w.op(unlink("clone")).unwrap();
        assert_eq!((w.state.inode(gold), used(&w, ROOT)), (None, Usage::default()));
    }
}
