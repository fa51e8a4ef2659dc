//! Backups of directories, from and to trees in memory.

use crate::fixture::*;
use crate::restic::Restic;
use backup_repository::*;
use backup_target::Directory;
use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};

#[derive(Clone, Default)]
struct Inode {
    entry: Entry,
    data: Vec<u8>,
    is_unreadable: bool,
    children: BTreeMap<Vec<u8>, Handle>,
}

/// A handle is a position in the list, which starts with the top directory.
pub struct Tree(Mutex<Vec<Inode>>);

const TOP: Handle = Handle(0);

impl Tree {
    fn new() -> Tree {
        let entry = Entry { kind: EntryKind::Directory, mode: 0o755, ..Entry::default() };
        Tree(Mutex::new(vec![Inode { entry, ..Inode::default() }]))
    }

    fn with<T>(&self, handle: Handle, work: impl FnOnce(&mut Inode) -> T) -> T {
        work(&mut self.0.lock().unwrap()[handle.0 as usize])
    }

    fn add(&self, parent: Handle, name: &[u8], kind: EntryKind, data: Vec<u8>) -> Handle {
        let mut all = self.0.lock().unwrap();
        let (inode, size, links) = (all.len() as u64, data.len() as u64, u64::from(kind != EntryKind::Directory));
        let entry = Entry { kind, mode: 0o750, inode, size, links, mtime: inode as i64, ..Entry::default() };
        all.push(Inode { entry, data, ..Inode::default() });
        assert_eq!(all[parent.0 as usize].children.insert(name.into(), Handle(inode)), None);
        Handle(inode)
    }

    /// Returns its files too. Some have holes or a second link.
    pub fn random(seed: u64, count: usize) -> (Tree, Vec<Handle>) {
        let (tree, mut random) = (Tree::new(), fastrand::Rng::with_seed(seed));
        let (mut directories, mut files) = (vec![TOP], Vec::new());
        for n in 0..count {
            let (parent, name) = (directories[random.usize(..directories.len())], format!("{n}\"\n").into_bytes());
            let name = [&name[..], &[random.u8(0x80..)]].concat();
            match random.u8(..10) {
                0..3 => directories.push(tree.add(parent, &name, EntryKind::Directory, Vec::new())),
                3 if !files.is_empty() => {
                    let file = files[random.usize(..files.len())];
                    tree.with(file, |inode| inode.entry.links += 1);
                    tree.link(&[(parent, &name, file)]).unwrap();
                }
                _ => {
                    let mut data = vec![0; random.choice([0, 1, 100, BLOB, 3 * BLOB + 1]).unwrap()];
                    data.chunks_mut(BLOB).for_each(|slot| {
                        if random.bool() {
                            random.fill(slot)
                        }
                    });
                    files.push(tree.add(parent, &name, EntryKind::File, data));
                }
            }
        }
        (tree, files)
    }

    /// Returns each path with its attributes, its content, and the first path of the same inode.
    fn flatten(&self) -> BTreeMap<Vec<u8>, (Entry, Vec<u8>, Vec<u8>)> {
        let (mut all, mut first, mut pending) = (BTreeMap::new(), BTreeMap::new(), vec![(Vec::new(), TOP)]);
        while let Some((path, handle)) = pending.pop() {
            let Inode { entry, data, children, .. } = self.with(handle, |inode| inode.clone());
            pending.extend(children.into_iter().map(|(name, child)| ([&path[..], b"/", &name].concat(), child)));
            let first = first.entry(handle.0).or_insert(path.clone()).clone();
            all.insert(path, (Entry { name: Vec::new(), ..entry }, data, first));
        }
        all
    }

    pub fn try_back_up(
        &self,
        repository: &Repository,
        parent: Option<Id>,
        monitor: &dyn Monitor,
    ) -> Result<BackupReport> {
        let path = ["srv", "a,b"].map(|name| Entry { name: name.into(), ..self.with(TOP, |top| top.entry.clone()) });
        let directories = &[SourceDirectory { handle: TOP, path: path.into(), inode: 7, parent }];
        let time = jiff::Timestamp::from_second(1_700_000_000).unwrap();
        let request = DirectoryRequest { source: self, directories, tags: &[], time, expected_bytes: 0 };
        repository.back_up_directories(&request, monitor)
    }

    fn back_up(&self, repository: &Repository, parent: Option<Id>) -> BackupReport {
        self.try_back_up(repository, parent, &Unmonitored).unwrap()
    }

    /// Panics if the restore succeeds with another result than this tree.
    pub fn restore(&self, repository: &Repository, backup: Id) -> Result<Restored> {
        let (copy, reader) = (Tree::new(), repository.open_path(backup, "/srv/a,b", &Unmonitored)?);
        let restored = reader.restore_into(&copy, TOP, &Unmonitored)?;
        assert!(copy.flatten() == self.flatten(), "the restored tree differs");
        Ok(restored)
    }

    fn assert_in(&self, repository: &Repository, backup: &Backup) {
        let Restored { size, files, .. } = self.restore(repository, backup.id).unwrap();
        assert_eq!(
            backup.directories,
            [DirectorySummary { path: "/srv/a,b".into(), size, files, inode: 7, damaged: 0 }]
        );
    }
}

impl TreeSource for Tree {
    fn list(&self, directory: Handle) -> io::Result<Vec<(Handle, Entry)>> {
        let children = self.with(directory, |inode| inode.children.clone()).into_iter().rev();
        Ok(children.map(|(name, child)| (child, Entry { name, ..self.with(child, |own| own.entry.clone()) })).collect())
    }

    fn allocated(&self, file: Handle, _: u64, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        for (offset, block) in (0..).step_by(BLOB).zip(self.with(file, |inode| inode.data.clone()).chunks(BLOB)) {
            if *block != [0; BLOB][..block.len()] {
                visit(offset..offset + block.len() as u64);
            }
        }
        Ok(())
    }

    fn read(&self, file: Handle, range: Range<u64>) -> PendingRead<'_> {
        let read = move |inode: &mut Inode| inode.data.get(range.start as usize..range.end as usize).map(Vec::from);
        if self.with(file, |inode| inode.is_unreadable) && range.start == 0 {
            return Box::new(|| Err(io::ErrorKind::InvalidData.into()));
        }
        Box::new(move || self.with(file, read).ok_or(io::Error::other("lost")))
    }

    fn is_excluded(&self, directory: &str, name: &[u8]) -> bool {
        (directory, name) == ("/srv/a,b", b"excluded")
    }

    fn close(&self, _: Handle) {}

    fn are_damaged(&self, files: &[(Handle, u64)]) -> io::Result<Vec<bool>> {
        Ok(files.iter().map(|(file, _)| self.with(*file, |inode| inode.entry.is_damaged)).collect())
    }
}

impl TreeSink for Tree {
    fn create(&self, new: &[(Handle, &Entry)]) -> io::Result<Vec<Handle>> {
        Ok(new.iter().map(|(parent, new)| self.add(*parent, &new.name, new.kind, vec![0; new.size as usize])).collect())
    }

    fn link(&self, links: &[(Handle, &[u8], Handle)]) -> io::Result<()> {
        links
            .iter()
            .for_each(|&(parent, name, file)| _ = self.with(parent, |own| own.children.insert(name.into(), file)));
        Ok(())
    }

    fn write_at(&self, file: Handle, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with(file, |inode| inode.data[offset as usize..][..data.len()].copy_from_slice(data));
        Ok(())
    }

    fn finish(&self, complete: &[(Handle, &Entry)]) -> io::Result<()> {
        complete.iter().for_each(|(handle, entry)| self.with(*handle, |inode| inode.entry = (*entry).clone()));
        Ok(())
    }
}

fn change(tree: &Tree, file: Handle) -> u64 {
    tree.with(file, |Inode { entry, data, .. }| {
        (*data, entry.size, entry.ctime) = (format!("new {}", file.0).repeat(9)[..40].into(), 40, entry.ctime + 1);
        entry.links * 40
    })
}

#[test]
fn later_backups_read_only_changed_files_and_survive_pruning() {
    let f = Fixture::new();
    let options = Options { threads: 4, pack_size: MIB, ..f.options.clone() };
    let repository = Repository::open(f.server.target(), &password(), options).unwrap();
    let (tree, files) = Tree::random(1, 2500);
    let first = tree.back_up(&repository, None).backup;
    tree.assert_in(&repository, &first);
    let second = tree.back_up(&repository, Some(first.id));
    assert_eq!((second.bytes_read, second.bytes_uploaded), (0, 0));

    let changed: u64 = files.iter().step_by(7).map(|file| change(&tree, *file)).sum();
    let third = tree.back_up(&repository, Some(second.backup.id));
    assert_eq!(third.bytes_read, changed);
    repository.forget(&[first.id, second.backup.id], &Unmonitored).unwrap();
    assert!(repository.prune(0, &Unmonitored).unwrap().packs_repacked > 0);
    assert_healthy(&repository);
    tree.assert_in(&repository, &third.backup);
    let mut listed = repository.list(&Unmonitored).unwrap().backups;
    assert!(listed[0].stored.take().is_some());
    assert_eq!(listed, [third.backup]);
}

#[test]
fn a_file_with_links_counts_once_and_stays_apart_from_another_with_its_number() {
    let (f, tree) = (Fixture::new(), Tree::new());
    let below = tree.add(TOP, b"below", EntryKind::Directory, Vec::new());
    for name in *b"ab" {
        let file = tree.add(TOP, &[name], EntryKind::File, vec![name; 100]);
        tree.with(file, |inode| (inode.entry.inode, inode.entry.links) = (77, 3));
        tree.link(&[(TOP, &[name, b'2'][..], file), (below, &[name][..], file)]).unwrap();
    }
    let backup = tree.back_up(&f.repository, None).backup;
    assert_eq!((backup.directories[0].size, backup.directories[0].files), (200, 7));
    tree.assert_in(&f.repository, &backup);
}

#[test]
fn a_backup_replaces_lost_data_and_trees() {
    let (f, (tree, _)) = (Fixture::new(), Tree::random(2, 150));
    let first = tree.back_up(&f.repository, None).backup;
    let mut parent = first.id;
    for start in 0..2 {
        for pack in f.names("data/").into_iter().skip(start).step_by(2) {
            f.server.state().objects.remove(&pack);
        }
        assert!(!f.repository.verify(Depth::Structure, &Unmonitored).unwrap().is_healthy());
        parent = tree.back_up(&f.repository, Some(parent)).backup.id;
        tree.assert_in(&f.repository, &first);
        f.repository.prune(0, &Unmonitored).unwrap();
        assert_healthy(&f.repository);
    }
}

#[test]
fn a_failing_source_or_a_cancellation_leaves_no_backup() {
    let (f, (tree, _)) = (Fixture::new(), Tree::random(3, 400));
    let cancel = |progress: Progress| match progress.phase == Phase::ReadFiles && progress.done > 50_000 {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    };
    assert!(matches!(tree.try_back_up(&f.repository, None, &cancel), Err(Error::Cancelled)));
    tree.with(tree.add(TOP, b"bad", EntryKind::File, vec![1]), |inode| inode.data.clear());
    let error = tree.try_back_up(&f.repository, None, &Unmonitored).unwrap_err();
    assert_eq!(error.to_string(), "cannot back up `/srv/a,b/bad`: lost");
    assert!(f.names("snapshots/").is_empty() && f.names("locks/").is_empty());
}

#[test]
fn files_that_cannot_be_read_or_stored_are_skipped_and_mark_the_backup() {
    let (f, (tree, _)) = (Fixture::new(), Tree::random(5, 100));
    let remove = |name: &[u8]| tree.with(TOP, |top| top.children.remove(name));
    tree.add(TOP, b"excluded", EntryKind::Directory, Vec::new());
    let complete = tree.back_up(&f.repository, None).backup;
    assert_eq!(complete.tags, [""; 0]);
    tree.with(tree.add(TOP, b"bad", EntryKind::File, vec![1; 300 * BLOB]), |inode| inode.is_unreadable = true);
    tree.with(tree.add(TOP, b"huge", EntryKind::File, Vec::new()), |inode| inode.entry.size = 40 << 40);
    let incomplete = tree.back_up(&f.repository, Some(complete.id)).backup;
    assert_eq!(incomplete.tags, [&incomplete_tag("/srv/a,b"), "incomplete"]);
    for name in ["excluded", "bad", "huge"] {
        remove(name.as_bytes());
    }
    tree.assert_in(&f.repository, &complete);
    tree.assert_in(&f.repository, &incomplete);
    assert_healthy(&f.repository);
}

#[test]
fn a_restore_can_continue_past_damage_and_marks_exactly_the_affected_files() {
    for is_index_lost in [false, true] {
        let (f, tree) = (Fixture::new(), Tree::new());
        let content = |seed| crate::disk::Disk::random(3 * BLOB + 9, seed).data;
        tree.add(TOP, b"old", EntryKind::File, content(1));
        let first = tree.back_up(&f.repository, None).backup.id;
        let lost = f.names(if is_index_lost { "index/" } else { "data/" });
        tree.add(TOP, b"new", EntryKind::File, content(2));
        let second = tree.back_up(&f.repository, Some(first)).backup.id;
        f.server.state().objects.retain(|name, _| !lost.contains(name));

        let repository = f.open(f.server.target()).unwrap();
        let mut reader = repository.open_path(second, "/srv/a,b", &Unmonitored).unwrap();
        assert!(reader.restore_into(&Tree::new(), TOP, &Unmonitored).unwrap_err().is_damage());
        reader.set_on_damage(OnDamage::Continue);
        let copy = Tree::new();
        assert_eq!(reader.restore_into(&copy, TOP, &Unmonitored).unwrap().damaged, 1);
        let all = copy.flatten();
        let ((old, zeros, _), (new, data, _)) = (&all[&b"/old"[..]], &all[&b"/new"[..]]);
        assert!(old.is_damaged && *zeros == vec![0; 3 * BLOB + 9]);
        assert!(!new.is_damaged && *data == content(2));
    }
}

#[test]
fn restic_restores_a_directory_and_its_pruning_keeps_ours_intact() {
    let (dir, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let Some(restic) = Restic::for_directory(dir.path()) else { return };
    let repository = Repository::init(Arc::new(Directory::new(dir.path())), &password(), quick_options()).unwrap();
    let (tree, files) = Tree::random(4, 200);
    tree.add(TOP, b"sparse", EntryKind::File, [vec![0; 2 * MIB], vec![1; MIB], vec![0; MIB + 5]].concat());
    let owner = out.path().metadata().unwrap();
    tree.0.lock().unwrap().iter_mut().for_each(|own| (own.entry.uid, own.entry.gid) = (owner.uid(), owner.gid()));
    let first = tree.back_up(&repository, None).backup.id;
    files.iter().step_by(3).for_each(|file| _ = change(&tree, *file));
    let second = tree.back_up(&repository, Some(first)).backup;
    restic.run(&["check", "--read-data", "--check-unused"]);
    restic.run(&["forget", &first.to_string(), "--prune", "--max-unused", "0"]);
    tree.assert_in(&repository, &second);

    restic.run(&["restore", "latest", "--verify", "--target", out.path().to_str().unwrap()]);
    for (path, (entry, data, _)) in tree.flatten() {
        let path = out.path().join(std::ffi::OsStr::from_bytes(&[b"srv/a,b", &path[..]].concat()));
        let found = path.metadata().unwrap();
        assert_eq!((found.mode() & 0o7777, found.mtime_nsec()), (entry.mode.into(), entry.mtime), "{path:?}");
        assert!(found.is_dir() || found.nlink() == entry.links && std::fs::read(&path).unwrap() == data, "{path:?}");
    }
}
