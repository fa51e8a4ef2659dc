//! Tests the snapshots of directories. Each must go on showing what the ordinary queries showed when it was taken.

mod marking;
mod model;

use crate::world::{World, new};
use meta_state::{Command, ROOT, State};
use types::InodeId;
use wire::directory_snapshots::{DIRECTORY_SNAPSHOTS_LEVEL, SNAPSHOTS_NAME};
use wire::file_snapshots::{Change, Changed, Refusal, SnapshotId};
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, RenameMode, SetAttr, XattrMode};

fn world() -> World {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level: DIRECTORY_SNAPSHOTS_LEVEL });
    w
}

fn attr(outcome: Result<MetaOutcome, MetaError>) -> Result<Attr, MetaError> {
    outcome.map(|outcome| if let MetaOutcome::Attr { attr, .. } = outcome { attr } else { panic!("{outcome:?}") })
}

fn mkdir(w: &mut World, parent: InodeId, name: &str) -> InodeId {
    attr(w.op(MetaOp::Mkdir { parent, name: name.into(), new: new() })).unwrap().ino
}

fn create(parent: InodeId, name: &str) -> MetaOp {
    MetaOp::Create { parent, name: name.into(), new: new(), body: None, layout: None, exclusive: true }
}

fn rename(parent: InodeId, name: &str, to_parent: InodeId, to_name: &str, mode: RenameMode) -> MetaOp {
    MetaOp::Rename { parent, name: name.into(), to_parent, to_name: to_name.into(), mode, keep: false }
}

fn lookup(w: &World, parent: InodeId, name: &[u8]) -> Result<Attr, MetaError> {
    attr(w.state.query(&MetaOp::Lookup { parent, name: name.into() }))
}

fn snapshot_root(w: &World, directory: InodeId, name: &str) -> Result<InodeId, MetaError> {
    lookup(w, lookup(w, directory, SNAPSHOTS_NAME)?.ino, name.as_bytes()).map(|attr| attr.ino)
}

fn change(w: &mut World, change: Change) -> Result<Changed, Refusal> {
    match w.op(MetaOp::ChangeSnapshots(Box::new(change))) {
        Ok(MetaOutcome::SnapshotsChanged(result)) => *result,
        other => panic!("{other:?}"),
    }
}

fn as_leader(w: &mut World, change: Change) {
    w.apply(Command::ChangeSnapshots { change, time: 1 });
}

fn take(w: &mut World, ino: InodeId, name: &str) -> Result<SnapshotId, Refusal> {
    as_leader(w, Change::Mark { ino, steps: u32::MAX });
    let taken = change(w, Change::Take(vec![crate::file_snapshots::new(ino, name)]))?.taken;
    Ok(SnapshotId { ino, id: taken[0].id })
}

/// Returns the directory too.
pub fn snapshot_with_deleted_file() -> (World, InodeId) {
    let mut w = world();
    let top = mkdir(&mut w, ROOT, "top");
    let ino = attr(w.op(create(top, "f"))).unwrap().ino;
    w.op(MetaOp::Setattr { ino, set: SetAttr { size: Some(5000), ..SetAttr::default() } }).unwrap();
    w.op(MetaOp::Setxattr { ino, name: "user.a".into(), value: "b".into(), mode: XattrMode::Either }).unwrap();
    take(&mut w, top, "one").unwrap();
    w.op(rename(top, "f", top, "g", RenameMode::Replace)).unwrap();
    w.op(create(top, "h")).unwrap();
    w.op(rename(top, "h", top, "g", RenameMode::Replace)).unwrap();
    (w, top)
}

/// Returns the size of that file.
pub fn size_in_snapshot(state: &State, top: InodeId) -> Result<u64, MetaError> {
    let step = |parent: InodeId, name: &[u8]| attr(state.query(&MetaOp::Lookup { parent, name: name.into() }));
    Ok(step(step(step(top, SNAPSHOTS_NAME)?.ino, b"one")?.ino, b"f")?.size)
}

#[test]
fn nothing_crosses_the_boundary_and_snapshots_do_not_nest() {
    let mut w = world();
    let outer = mkdir(&mut w, ROOT, "outer");
    let top = mkdir(&mut w, outer, "top");
    let inner = mkdir(&mut w, top, "inner");
    let (inside, outside) = (attr(w.op(create(inner, "f"))).unwrap().ino, w.file("g", None));
    take(&mut w, top, "one").unwrap();
    for op in [
        rename(inner, "f", ROOT, "f", RenameMode::Replace),
        rename(ROOT, "g", top, "g", RenameMode::Replace),
        rename(ROOT, "g", inner, "f", RenameMode::Exchange),
        MetaOp::Link { ino: inside, parent: outer, name: "f".into() },
        MetaOp::Link { ino: outside, parent: inner, name: "g".into() },
    ] {
        assert_eq!(w.op(op.clone()), Err(MetaError::CrossSnapshot), "{op:?}");
    }
    for ino in [outer, inner] {
        assert!(matches!(take(&mut w, ino, "two"), Err(Refusal::Nested(_))));
    }
    assert_eq!(take(&mut w, ROOT, "two"), Err(Refusal::Reserved));
    w.op(rename(outer, "top", ROOT, "moved", RenameMode::Replace)).unwrap();
    assert!(snapshot_root(&w, top, "one").is_ok());
}

#[test]
fn a_snapshot_is_read_only_and_keeps_its_directory() {
    let mut w = world();
    let top = mkdir(&mut w, ROOT, "top");
    w.op(create(top, ".snapshots")).unwrap();
    assert_eq!(take(&mut w, top, "one"), Err(Refusal::NameInUse));
    w.op(rename(top, ".snapshots", top, "f", RenameMode::Replace)).unwrap();
    take(&mut w, top, "one").unwrap();
    let root = snapshot_root(&w, top, "one").unwrap();
    let ino = lookup(&w, root, b"f").unwrap().ino;
    for op in [
        create(root, "g"),
        MetaOp::Setattr { ino, set: SetAttr { mode: Some(0), ..SetAttr::default() } },
        MetaOp::Link { ino, parent: top, name: "g".into() },
        rename(top, "f", top, ".snapshots", RenameMode::Replace),
    ] {
        assert_eq!(w.op(op.clone()), Err(MetaError::ReadOnly), "{op:?}");
    }
    assert_eq!(w.op(create(top, ".snapshots")), Err(MetaError::Exists));
    w.op(MetaOp::Unlink { parent: top, name: "f".into(), keep: false }).unwrap();
    assert_eq!(w.op(MetaOp::Rmdir { parent: ROOT, name: "top".into() }), Err(MetaError::NotEmpty));
}

#[test]
fn an_entry_named_snapshots_stays_usable_during_a_backup() {
    let (mut w, backup) = (world(), "pstorage-backup.00000000.00000000");
    let top = mkdir(&mut w, ROOT, "top");
    let own = attr(w.op(create(top, ".snapshots"))).unwrap().ino;
    take(&mut w, top, backup).unwrap();
    assert_eq!(take(&mut w, top, "one"), Err(Refusal::NameInUse));
    assert_eq!(lookup(&w, top, SNAPSHOTS_NAME).unwrap().ino, own);
    w.op(MetaOp::Unlink { parent: top, name: SNAPSHOTS_NAME.into(), keep: false }).unwrap();
    assert!(lookup(&w, snapshot_root(&w, top, backup).unwrap(), SNAPSHOTS_NAME).is_ok());
}

/// The file's replicas refuse to serve the ids of those snapshots.
#[test]
fn a_file_does_not_reuse_the_ids_of_its_directorys_deleted_snapshots() {
    let mut w = world();
    let top = mkdir(&mut w, ROOT, "top");
    let ino = attr(w.op(create(top, "f"))).unwrap().ino;
    let deleted = take(&mut w, top, "one").unwrap();
    change(&mut w, Change::Delete(deleted)).unwrap();
    let round = w.state.file_snapshots().get(top).unwrap().trim_round;
    as_leader(&mut w, Change::FinishTrim { ino: top, round });
    w.apply(Command::Reap { steps: 100 });
    as_leader(&mut w, Change::Unmark { ino: top, steps: 1 });
    assert!(!w.state.is_marked(top));
    change(&mut w, Change::SetSchedule { ino, interval: 60, keep: Some(2) }).unwrap();
    let own = change(&mut w, Change::Take(vec![crate::file_snapshots::new(ino, "own")])).unwrap();
    assert!(own.taken[0].id > deleted.id);
}

#[test]
fn temporary_files_cost_a_snapshot_nothing() {
    let mut w = world();
    let top = mkdir(&mut w, ROOT, "top");
    take(&mut w, top, "one").unwrap();
    let mut rows_after = |names: std::ops::Range<u32>| {
        for name in names.map(|n| n.to_string()) {
            w.op(create(top, &name)).unwrap();
            w.op(MetaOp::Unlink { parent: top, name: name.into(), keep: false }).unwrap();
        }
        w.state.counts().rows
    };
    assert_eq!(rows_after(0..100), rows_after(100..200));
}

#[test]
fn a_listing_passes_over_later_entries_in_steps() {
    let mut w = world();
    let top = mkdir(&mut w, ROOT, "top");
    ["a", "z"].into_iter().for_each(|name| _ = w.op(create(top, name)).unwrap());
    take(&mut w, top, "one").unwrap();
    // `World::op` would check the whole state each time.
    for n in 0..20_000 {
        let command = w.command(create(top, &format!("m{n}")));
        w.index += 1;
        w.state.apply(w.index, &command);
    }
    take(&mut w, top, "two").unwrap();
    let list = |name| {
        let (ino, mut names, mut steps) = (snapshot_root(&w, top, name).unwrap(), Vec::new(), 0);
        loop {
            let mut op = MetaOp::Readdir { ino, after: names.last().cloned().unwrap_or_default(), limit: 1024 };
            while let Some(advanced) = w.state.advance_listing(&op) {
                (op, steps) = (advanced, steps + 1);
            }
            let Ok(MetaOutcome::Names { entries, end }) = w.state.query(&op) else { panic!("{op:?}") };
            assert!(end || !entries.is_empty());
            names.extend(entries.into_iter().map(|entry| entry.name));
            if end {
                return (names, steps);
            }
        }
    };
    assert_eq!(list("one"), (vec![b"a".to_vec(), b"z".to_vec()], 2));
    let (names, steps) = list("two");
    assert_eq!((names.len(), steps), (20_002, 0));
}

#[test]
fn a_small_tree_among_many_links_keeps_the_files_that_it_shares() {
    for has_removed_link in [false, true] {
        let mut w = world();
        let [top, left, right] = ["top", "left", "right"].map(|name| mkdir(&mut w, ROOT, name));
        let mut linked = |name: &str, first, parent| {
            let ino = attr(w.op(create(first, name))).unwrap().ino;
            w.op(MetaOp::Link { ino, parent, name: name.into() }).unwrap();
            ino
        };
        let unrelated = Vec::from_iter((0..50).map(|n| linked(&n.to_string(), left, right)));
        let [leaving, entering, third] =
            [("a", top, left), ("b", left, top), ("c", left, top)].map(|(name, from, to)| linked(name, from, to));
        if has_removed_link {
            w.op(MetaOp::Unlink { parent: top, name: "c".into(), keep: false }).unwrap();
        }
        take(&mut w, top, "one").unwrap();
        // This makes a directory outside the tree the parent of each file.
        for name in ["a", "b", "c"] {
            w.op(rename(left, name, right, name, RenameMode::Replace)).unwrap();
        }
        for ino in [leaving, entering, third] {
            assert_eq!(w.state.marked_directories_of(ino), [top]);
        }
        assert!(unrelated.into_iter().all(|ino| w.state.marked_directories_of(ino).is_empty()));
    }
}
