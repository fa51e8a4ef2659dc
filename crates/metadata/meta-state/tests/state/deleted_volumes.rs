//! Tests the purge of deleted volumes, and their exemption from quotas.

use crate::file_snapshots::file;
use crate::world::{World, new};
use meta_state::{Command, Outcome, PurgeReason, ROOT, RestoreRequest};
use types::{InodeId, MdsId, Term};
use wire::names::{MetaError, MetaOp, MetaOutcome, RenameMode};
use wire::volume::deleted::{DELETED_DIRECTORY, DeletedName, UNDELETE_LEVEL};

fn name() -> DeletedName {
    DeletedName { time: 7, volume: "vm".into() }
}

fn rename(parent: InodeId, name: Vec<u8>, to_parent: InodeId, to_name: Vec<u8>) -> MetaOp {
    MetaOp::Rename { parent, name, to_parent, to_name, mode: RenameMode::NoReplace, keep: false }
}

/// Returns the directory of the deleted volumes, and the file in it.
fn with_deleted_volume(level: u16) -> (World, InodeId, InodeId) {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level });
    let made = w.op(MetaOp::Mkdir { parent: ROOT, name: DELETED_DIRECTORY.into(), new: new() });
    let (Ok(MetaOutcome::Attr { attr, .. }), ino) = (made, file(&mut w, "vm")) else { panic!() };
    w.apply(Command::AllocChunks { ino, chunks: vec![(0, w.cs[..3].to_vec())] });
    w.op(rename(ROOT, "vm".into(), attr.ino, name().encode())).unwrap();
    (w, attr.ino, ino)
}

fn purge() -> Command {
    Command::PurgeVolume { name: name(), reason: PurgeReason::LowSpace, time: 5 }
}

#[test]
fn a_purge_frees_the_volume_unless_it_was_restored_first() {
    let (mut w, directory, ino) = with_deleted_volume(UNDELETE_LEVEL);
    w.op(rename(directory, name().encode(), ROOT, "vm".into())).unwrap();
    assert!(matches!(w.apply(purge()), Outcome::Refused(_)) && !w.state.is_deleted_volume(ino));
    assert_eq!(w.state.counts().chunks, 1);

    w.op(rename(ROOT, "vm".into(), directory, name().encode())).unwrap();
    assert!(w.state.is_deleted_volume(ino));
    assert_eq!(w.apply(purge()), Outcome::Ended { gone: vec![ino] });
    assert!(w.state.inode(ino).is_none() && w.state.counts().chunks == 0);
    assert!(matches!(w.apply(purge()), Outcome::Refused(_)));
}

#[test]
fn a_deleted_volume_counts_for_no_quota_from_its_feature_level_on() {
    let (mut w, directory, ino) = with_deleted_volume(UNDELETE_LEVEL - 1);
    let size = w.state.inode(ino).unwrap().attr.size;
    w.op(MetaOp::SetQuota { ino: ROOT, bytes: Some(size), files: None }).unwrap();
    let used = |w: &World| w.state.quotas(ROOT)[0].used;
    assert_eq!((used(&w).bytes, used(&w).files), (size, 2));
    assert!(matches!(w.apply(purge()), Outcome::Refused(_)));

    w.apply(Command::FeatureLevel { level: UNDELETE_LEVEL });
    assert_eq!(used(&w), Default::default());
    file(&mut w, "successor");
    assert_eq!(w.op(rename(directory, name().encode(), ROOT, "vm".into())), Err(MetaError::QuotaExceeded));
}

#[test]
fn a_restore_knows_its_time() {
    let (mut w, ..) = with_deleted_volume(UNDELETE_LEVEL);
    let time = 1_800_000_000_000_000_000;
    w.state.begin_restore(&RestoreRequest { mds: MdsId(9), addr: "a:1", term: Term(1), time });
    assert_eq!(w.state.restore().unwrap().time(), time);
}

#[test]
fn the_format_is_stable() {
    assert_eq!(purge().encode(), [1, 42, 14, 2, b'v', b'm', 1, 10]);
}
