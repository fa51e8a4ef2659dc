//! Changes three trees at random, of which two get snapshots. A model of the replicas stands in for the content of files.

use super::{as_leader, attr, change, create, mkdir, rename, snapshot_root, take, world};
use crate::world::{World, new};
use meta_state::{Command, Kv, ROOT, RestoreRequest, State};
use std::collections::BTreeMap;
use types::rng::Rng;
use types::{InodeId, LeaseEpoch, MdsId, Term};
use wire::file_snapshots::{Change, Query, Reply, SnapshotId};
use wire::names::{Attr, FileKind, MetaError, MetaOp, MetaOutcome, RenameMode, SetAttr, XattrMode};

/// The tables of inodes, entries and extended attributes, of native snapshots and bases, and of directory snapshots.
const TABLES: [u8; 12] = [1, 2, 3, 15, 41, 42, 49, 55, 56, 57, 58, 59];

/// The content of a file is a number. An old content is kept under the id that the overwriting request named.
#[derive(Default)]
struct Replica {
    current: u64,
    old: BTreeMap<u32, u64>,
}

#[derive(PartialEq, Debug)]
struct Entry {
    /// Without the number and the generation.
    attr: Attr,
    /// The first path of the same inode.
    first_link: String,
    xattrs: Vec<(Vec<u8>, MetaOutcome)>,
    inline: Option<MetaOutcome>,
    content: u64,
}

type Tree = BTreeMap<String, Entry>;

struct Model {
    w: World,
    rng: Rng,
    tops: [InodeId; 3],
    replicas: BTreeMap<InodeId, Replica>,
    snapshots: Vec<(SnapshotId, String, Tree)>,
    /// The files that were unlinked while they were open.
    open: Vec<InodeId>,
}

impl Model {
    /// Lists a directory in pages of two entries.
    fn list(&self, ino: InodeId) -> Vec<(String, Attr)> {
        let mut all: Vec<(String, Attr)> = Vec::new();
        loop {
            let after = all.last().map_or(Vec::new(), |(name, _)| name.clone().into_bytes());
            let page = self.w.state.query(&MetaOp::Readdir { ino, after, limit: 2 });
            let Ok(MetaOutcome::Names { entries, end }) = page else { panic!("{page:?}") };
            all.extend(entries.into_iter().map(|entry| (String::from_utf8(entry.name).unwrap(), entry.attr)));
            if end {
                return all;
            }
        }
    }

    /// Returns the path, the parent and the attributes of everything below a directory.
    fn walk(&self, parent: InodeId, path: &str) -> Vec<(String, InodeId, Attr)> {
        let mut all = Vec::new();
        for (name, attr) in self.list(parent) {
            assert_eq!(super::lookup(&self.w, parent, name.as_bytes()).as_ref(), Ok(&attr));
            let (path, ino, is_directory) = (format!("{path}/{name}"), attr.ino, attr.kind == FileKind::Dir);
            all.push((path.clone(), parent, attr));
            if is_directory {
                assert_eq!(super::attr(self.w.state.query(&MetaOp::Parent { ino })).map(|up| up.ino), Ok(parent));
                all.extend(self.walk(ino, &path));
            }
        }
        all
    }

    fn content(&self, ino: InodeId, is_live: bool) -> u64 {
        if is_live {
            return self.replicas.get(&ino).map_or(0, |replica| replica.current);
        }
        let query = Query::Map { snapshot: SnapshotId { ino, id: SnapshotId::CURRENT }, first: 0 };
        let Ok(MetaOutcome::Snapshots(reply)) = self.w.state.query(&MetaOp::Snapshots(Box::new(query))) else {
            panic!()
        };
        let Reply::Map(map) = *reply else { panic!() };
        let SnapshotId { ino, id } = map.base.expect("the file has content").snapshot;
        assert!(self.w.state.inode(ino).is_some(), "the chunks of {ino} have been freed");
        self.replicas
            .get(&ino)
            .map_or(0, |replica| *replica.old.range(id..).next().map_or(&replica.current, |old| old.1))
    }

    fn tree(&self, top: InodeId, is_live: bool) -> Tree {
        let query = |op| self.w.state.query(&op);
        let (mut first_links, own) = (BTreeMap::new(), attr(query(MetaOp::Getattr { ino: top })).unwrap());
        let entry = |(path, _, attr): (String, InodeId, Attr)| {
            let (ino, inline) = (attr.ino, query(MetaOp::ReadBody { ino: attr.ino }).ok());
            let Ok(MetaOutcome::List(names)) = query(MetaOp::Listxattr { ino }) else { panic!() };
            let value = |name: Vec<u8>| (name.clone(), query(MetaOp::Getxattr { ino, name }).unwrap());
            let is_stored = attr.kind == FileKind::File && attr.size > 0 && inline.is_none();
            let entry = Entry {
                attr: Attr { ino: InodeId::NONE, generation: 0, ..attr },
                first_link: first_links.entry(ino).or_insert(path.clone()).clone(),
                xattrs: names.into_iter().map(value).collect(),
                inline,
                content: if is_stored { self.content(ino, is_live) } else { 0 },
            };
            (path, entry)
        };
        [(String::new(), top, own)].into_iter().chain(self.walk(top, "")).map(entry).collect()
    }

    fn check(&self) {
        for (snapshot, name, expected) in &self.snapshots {
            let tree = self.tree(snapshot_root(&self.w, snapshot.ino, name).unwrap(), false);
            assert_eq!(Vec::from_iter(tree.keys()), Vec::from_iter(expected.keys()), "snapshot {name}");
            tree.iter().for_each(|(path, entry)| assert_eq!(*entry, expected[path], "{name}{path}"));
        }
    }

    /// Does what the leader does before it grants a write lease, and then what a replica does.
    fn write(&mut self, ino: InodeId) {
        if !self.w.state.unpreserved_ids(ino).is_empty() {
            as_leader(&mut self.w, Change::Preserve { ino });
        }
        let (newest, replica) =
            (self.w.state.file_snapshots().terms(ino).newest, self.replicas.entry(ino).or_default());
        if newest > 0 && replica.old.range(newest..).next().is_none() {
            replica.old.insert(newest, replica.current);
        }
        replica.current = self.rng.next();
    }

    fn trim(&mut self, ino: InodeId) {
        let round = self.w.state.file_snapshots().get(ino).unwrap().trim_round;
        if let Some(replica) = self.replicas.get_mut(&ino) {
            let needed =
                self.w.state.readable_snapshot_ids(ino).into_iter().filter_map(|id| replica.old.range(id..).next());
            replica.old = needed.map(|(id, content)| (*id, *content)).collect();
        }
        as_leader(&mut self.w, Change::FinishTrim { ino, round });
    }

    /// Takes one step of the leader's background work. Returns whether some remains.
    fn work(&mut self) -> bool {
        let trimming = Vec::from_iter(self.w.state.file_snapshots().trimming_after(InodeId::NONE));
        let unmarked = self.w.state.needless_marks().next();
        match unmarked {
            Some(ino) if self.rng.one_in(2) => {
                let steps = 1 + self.rng.below(3) as u32;
                as_leader(&mut self.w, Change::Unmark { ino, steps });
            }
            _ if !trimming.is_empty() && self.rng.one_in(2) => {
                let ino = *self.rng.pick(&trimming);
                self.trim(ino);
            }
            _ => _ = self.w.apply(Command::Reap { steps: 1 + self.rng.below(12) as u32 }),
        }
        let state = &self.w.state;
        state.file_snapshots().trimming_after(InodeId::NONE).chain(state.needless_marks()).next().is_some()
            || state.is_reap_due()
    }

    fn pick_place(&mut self, top: InodeId) -> (InodeId, String) {
        let below = self.walk(top, "").into_iter().filter(|(.., attr)| attr.kind == FileKind::Dir);
        let directories = Vec::from_iter(below.map(|(.., attr)| attr.ino).chain([top]));
        (*self.rng.pick(&directories), self.rng.pick(&["a", "a1", "ab", "b", "c"]).to_string())
    }

    fn change_tree(&mut self) {
        let top = *self.rng.pick(&self.tops);
        let other = if self.rng.one_in(3) { *self.rng.pick(&self.tops) } else { top };
        let ((to_parent, to_name), all) = (self.pick_place(other), self.walk(top, ""));
        let body = self.rng.next().to_le_bytes().to_vec();
        let Some((path, parent, attr)) = all.get(self.rng.index(all.len() + 1)).cloned() else {
            return drop(self.w.op(create(to_parent, &to_name)));
        };
        let (name, keep) = (path.rsplit('/').next().unwrap(), self.rng.one_in(4));
        let is_orphan = !self.open.is_empty() && self.rng.one_in(6);
        let ino = if is_orphan { *self.rng.pick(&self.open) } else { attr.ino };
        let is_stored =
            self.w.state.query(&MetaOp::ReadBody { ino }).is_err() && (is_orphan || attr.kind == FileKind::File);
        let (xattr, size) = (format!("user.{to_name}").into_bytes(), self.rng.below(3) * 5000);
        let op = match self.rng.below(18) {
            0 | 1 => create(to_parent, &to_name),
            2 => MetaOp::Create {
                parent: to_parent,
                name: to_name.into(),
                new: new(),
                body: Some(body),
                layout: None,
                exclusive: true,
            },
            3 => MetaOp::Mkdir { parent: to_parent, name: to_name.into(), new: new() },
            4 => MetaOp::Symlink { parent: to_parent, name: to_name.into(), new: new(), target: b"x".to_vec() },
            5 | 6 => MetaOp::Link { ino, parent: to_parent, name: to_name.into() },
            7 | 8 if attr.kind == FileKind::Dir => MetaOp::Rmdir { parent, name: name.into() },
            7 | 8 => MetaOp::Unlink { parent, name: name.into(), keep },
            9 | 10 => {
                let mode = *self.rng.pick(&[RenameMode::Replace, RenameMode::Exchange]);
                rename(parent, name, to_parent, &to_name, mode)
            }
            11 => MetaOp::Setxattr { ino, name: xattr, value: body, mode: XattrMode::Either },
            12 => MetaOp::Removexattr { ino, name: xattr },
            13..=15 if is_stored => {
                self.write(ino);
                let size = self.w.state.inode(ino).unwrap().attr.size + 5000;
                MetaOp::Setattr { ino, set: SetAttr { size: keep.then_some(size), ..SetAttr::default() } }
            }
            16 if is_stored => {
                self.write(ino);
                MetaOp::Truncate { ino, size, epoch: LeaseEpoch(1), end: 1 << 20, zeroed: true }
            }
            13 | 14 => MetaOp::SetBody { ino, body, mtime: None, epoch: LeaseEpoch(1) },
            15 => MetaOp::Unbody { ino, epoch: LeaseEpoch(1) },
            _ if is_orphan => {
                self.open.retain(|open| *open != ino);
                MetaOp::Forget { ino }
            }
            _ => MetaOp::Setattr { ino, set: SetAttr { uid: Some(self.rng.below(9) as u32), ..SetAttr::default() } },
        };
        let is_kept = matches!(op, MetaOp::Unlink { keep: true, .. });
        if let (Ok(MetaOutcome::Removed { gone: Some(gone) }), true) = (self.w.op(op), is_kept) {
            self.open.push(gone.ino);
        }
        self.open.retain(|ino| self.w.state.inode(*ino).is_some_and(|inode| inode.attr.nlink == 0));
    }

    /// Examines one file at a time, while the trees change.
    fn mark_in_steps(&mut self, ino: InodeId) {
        while !self.w.state.is_fully_marked(ino) {
            as_leader(&mut self.w, Change::Mark { ino, steps: 1 });
            (0..self.rng.below(4)).for_each(|_| self.change_tree());
        }
    }

    fn delete_snapshot(&mut self) {
        let (snapshot, name, _) = self.snapshots.remove(self.rng.index(self.snapshots.len()));
        let ino = snapshot_root(&self.w, snapshot.ino, &name).unwrap();
        change(&mut self.w, Change::Delete(snapshot)).unwrap();
        assert_eq!(self.w.state.query(&MetaOp::Getattr { ino }), Err(MetaError::NotFound));
    }

    /// Restores a backup, after which some files were overwritten.
    fn restore(&mut self, step: i64) {
        let backup = self.w.state.snapshot();
        let files = self.walk(ROOT, "").into_iter().filter(|(.., attr)| attr.kind == FileKind::File && attr.size > 100);
        files.step_by(2).for_each(|(.., attr)| self.write(attr.ino));
        self.w.state = State::load(&backup).unwrap();
        self.w.index = self.w.state.position().index;
        let time = (1_800_000_000 + step * 86_400) * 1_000_000_000;
        self.w.state.begin_restore(&RestoreRequest { mds: MdsId(1), addr: "a", term: Term(1), time });
        self.w.session = self.w.open(100 + step as u64);
        self.open.clear();
    }

    fn rows(&self) -> [usize; TABLES.len()] {
        TABLES.map(|table| self.w.state.kv().range(&[table], Some(&[table + 1])).count())
    }
}

fn run(seed: u64) {
    let mut w = world();
    let tops = ["first", "second", "plain"].map(|name| mkdir(&mut w, ROOT, name));
    let (replicas, snapshots, open) = Default::default();
    let mut m = Model { w, rng: Rng::new(seed), tops, replicas, snapshots, open };
    let empty = m.rows();
    for step in 0..400 {
        match m.rng.below(100) {
            // The trees first grow, and get links across their boundaries.
            _ if step < 80 => m.change_tree(),
            0..6 => {
                let (top, name) = (tops[m.rng.index(2)], step.to_string());
                m.mark_in_steps(top);
                let (tree, snapshot) = (m.tree(top, true), take(&mut m.w, top, &name).unwrap());
                m.snapshots.push((snapshot, name, tree));
            }
            6..11 if !m.snapshots.is_empty() => m.delete_snapshot(),
            11 if seed.is_multiple_of(2) => m.restore(step),
            12 => m.w.state = State::load(&m.w.state.snapshot()).unwrap(),
            13..35 => _ = m.work(),
            _ => m.change_tree(),
        }
        m.check();
    }
    for (path, parent, attr) in tops.into_iter().flat_map(|top| m.walk(top, "")).collect::<Vec<_>>().into_iter().rev() {
        let name = path.rsplit('/').next().unwrap().into();
        let is_directory = attr.kind == FileKind::Dir;
        m.w.op(if is_directory {
            MetaOp::Rmdir { parent, name }
        } else {
            MetaOp::Unlink { parent, name, keep: false }
        })
        .unwrap();
    }
    std::mem::take(&mut m.open).into_iter().for_each(|ino| _ = m.w.op(MetaOp::Forget { ino }).unwrap());
    while !m.snapshots.is_empty() {
        m.check();
        m.delete_snapshot();
        while m.work() {}
    }
    while m.work() {}
    for name in ["first", "second"] {
        m.w.op(MetaOp::Rmdir { parent: ROOT, name: name.into() }).unwrap();
        mkdir(&mut m.w, ROOT, name);
    }
    assert_eq!(m.rows(), empty, "the rows of the tables {TABLES:?}");
}

/// `PSTORAGE_SEEDS=FIRST..END` selects other seeds.
#[test]
fn snapshots_never_change_and_return_all_their_memory() {
    for seed in crate::seeds::selected_or(0..30) {
        println!("seed {seed}");
        run(seed);
    }
}
