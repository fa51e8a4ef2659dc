//! Tests how a directory finds the files that it shares with others, and how it forgets them.

use super::{as_leader, attr, change, create, lookup, mkdir, rename, snapshot_root, take, world};
use crate::world::World;
use meta_state::{ROOT, State};
use types::InodeId;
use wire::file_snapshots::{Change, Refusal};
use wire::names::{MetaError, MetaOp, RenameMode, SetAttr};

const FILES: usize = 20;
/// A file with two links takes two steps.
const STEPS: u32 = 10;

/// Returns two directories, and the files that they share.
fn shared_files() -> (World, [InodeId; 2], Vec<InodeId>) {
    let mut w = world();
    let [top, other] = ["top", "other"].map(|name| mkdir(&mut w, ROOT, name));
    let files = Vec::from_iter((0..FILES).map(|n| {
        let ino = attr(w.op(create(top, &n.to_string()))).unwrap().ino;
        w.op(MetaOp::Link { ino, parent: other, name: n.to_string().into() }).unwrap();
        ino
    }));
    (w, [top, other], files)
}

fn members(w: &World, top: InodeId, files: &[InodeId]) -> usize {
    files.iter().filter(|ino| w.state.marked_directories_of(**ino).contains(&top)).count()
}

fn is_snapshot_refused(w: &mut World, top: InodeId) -> bool {
    matches!(change(w, Change::Take(vec![crate::file_snapshots::new(top, "early")])), Err(Refusal::Busy(_)))
}

#[test]
fn each_command_examines_only_some_links_and_the_boundary_holds_meanwhile() {
    let (mut w, [top, other], files) = shared_files();
    for found in [5, 10, 15] {
        as_leader(&mut w, Change::Mark { ino: top, steps: STEPS });
        assert_eq!(members(&w, top, &files), found);
        assert!(is_snapshot_refused(&mut w, top));
        assert_eq!(w.op(rename(top, "0", other, "moved", RenameMode::Replace)), Err(MetaError::CrossSnapshot));
        w.state = State::load(&w.state.snapshot()).unwrap();
    }
    as_leader(&mut w, Change::Mark { ino: top, steps: STEPS });
    assert!(w.state.is_fully_marked(top));
    assert_eq!(members(&w, top, &files), FILES);
}

#[test]
fn a_mark_is_removed_in_steps() {
    let (mut w, [top, _], files) = shared_files();
    let rows = w.state.counts().rows;
    as_leader(&mut w, Change::Mark { ino: top, steps: u32::MAX });
    for left in [12, 4, 0] {
        assert!(w.state.is_marked(top));
        as_leader(&mut w, Change::Unmark { ino: top, steps: 8 });
        assert_eq!(members(&w, top, &files), left);
    }
    assert!(!w.state.is_marked(top));
    assert_eq!(w.state.counts().rows, rows);
}

#[test]
fn a_snapshot_after_a_partial_removal_of_the_mark_has_all_shared_files() {
    let (mut w, [top, _], files) = shared_files();
    as_leader(&mut w, Change::Mark { ino: top, steps: u32::MAX });
    as_leader(&mut w, Change::Unmark { ino: top, steps: 8 });
    assert!(is_snapshot_refused(&mut w, top));
    take(&mut w, top, "one").unwrap();
    assert_eq!(members(&w, top, &files), FILES);
}

#[test]
fn a_file_that_returns_to_a_tree_that_it_once_shared_stays_in_the_snapshots_of_its_own() {
    let (mut w, [top, other], files) = shared_files();
    let ino = files[0];
    take(&mut w, other, "one").unwrap();
    w.op(MetaOp::Unlink { parent: other, name: "0".into(), keep: false }).unwrap();
    // This makes `top` the parent, so the file has nothing outside it when it is marked.
    w.op(rename(top, "0", top, "f", RenameMode::Replace)).unwrap();
    take(&mut w, top, "one").unwrap();
    w.op(MetaOp::Link { ino, parent: other, name: "back".into() }).unwrap();
    assert_eq!(members(&w, top, &[ino]), 1);
    take(&mut w, top, "two").unwrap();
    w.op(MetaOp::Setattr { ino, set: SetAttr { uid: Some(7), ..SetAttr::default() } }).unwrap();
    assert_eq!(lookup(&w, snapshot_root(&w, top, "two").unwrap(), b"f").unwrap().uid, 0);
}

#[test]
fn the_format_of_an_unfinished_mark_is_stable() {
    let (mut w, [top, _], _) = shared_files();
    as_leader(&mut w, Change::Mark { ino: top, steps: STEPS });
    assert!(!crate::golden::load_golden("snapshot-unfinished-mark.bin", &w).is_fully_marked(top));
}
