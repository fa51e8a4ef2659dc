//! Creates a backup of directories, in the same order as one of images.

use super::scan::{self, Base, Scanned};
use super::summary::{DirectorySummary, INCOMPLETE_TAG, contains, incomplete_tag};
use crate::format::node::{Node, encode_tree};
use crate::format::pack::BlobKind;
use crate::format::snapshot::Snapshot;
use crate::images::backup::check_labels;
use crate::integrity::seal;
use crate::options::require;
use crate::parallel::Shared;
use crate::storage::blobs::Blobs;
use crate::storage::damage::Records;
use crate::storage::index::RetainedIndex;
use crate::storage::lock::{Lock, Mode};
use crate::storage::packer::Packer;
use crate::storage::store::Store;
use crate::{Backup, BackupReport, Entry, EntryKind, Error, Handle, Id, Monitor, Result, TreeSource};
use jiff::Timestamp;
use std::sync::Arc;

const MAX_PATH_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub struct SourceDirectory {
    pub handle: Handle,
    /// The directories that lead from the root to this one, which is the last. Their names must be UTF-8.
    pub path: Vec<Entry>,
    /// See [`DirectorySummary::inode`].
    pub inode: u64,
    /// The backup that supplies the content of unchanged files. It must come from the same file system, and is ignored if it no
    /// longer exists.
    pub parent: Option<Id>,
}

impl SourceDirectory {
    pub(super) fn path(&self) -> String {
        self.path.iter().map(|entry| format!("/{}", String::from_utf8_lossy(&entry.name))).collect()
    }
}

#[derive(Clone, Copy)]
pub struct DirectoryRequest<'a> {
    pub source: &'a dyn TreeSource,
    pub directories: &'a [SourceDirectory],
    pub tags: &'a [&'a str],
    /// No later than the instant that the source represents.
    pub time: Timestamp,
    /// The approximate size of all files, for the progress.
    pub expected_bytes: u64,
}

pub fn run(
    store: &Arc<Store>,
    index: &RetainedIndex,
    request: &DirectoryRequest,
    monitor: &dyn Monitor,
) -> Result<BackupReport> {
    check(request)?;
    let lock = Lock::acquire(store, Mode::Shared, monitor)?;
    let base = |directory: &SourceDirectory| match directory.parent.map(|id| store.load_backup(id)) {
        None | Some(Err(Error::NoSuchBackup(_) | Error::Damaged { .. })) => Ok(None),
        // restic drops the marks of damaged files.
        Some(Ok(Backup { is_rewritten: true, .. })) => Ok(None),
        Some(parent) => parent.map(|parent| Some(Base { root: parent.tree, time: parent.time })),
    };
    let bases = request.directories.iter().map(base).collect::<Result<Vec<_>>>()?;
    let (index, records) = (&*index.refresh(store, monitor)?, Records::load(store, &lock.damage_records)?);
    let blobs = Blobs { store, index, damaged_packs: &Shared::default() };
    let packer = Packer::new(store, &lock, index, &records.damage);
    let (scanned, bytes_read) = scan::run(blobs, &packer, request, &bases, monitor).inspect_err(|error| {
        if matches!(error, Error::Cancelled | Error::File { .. }) {
            // This only spares the next attempt some uploads, so the original error matters more.
            _ = packer.flush_index();
        }
    })?;
    let all = || request.directories.iter().zip(&scanned);
    let tree = save_ancestors(&packer, all().map(|(directory, found)| (&directory.path[..], found.tree)).collect())?;
    records.add(store, &blobs.damage([]))?;
    let bytes_uploaded = packer.finish()?;
    lock.confirm()?;

    let summaries = all().map(|(directory, &Scanned { size, files, damaged, .. })| {
        DirectorySummary { path: directory.path(), size, files, inode: directory.inode, damaged }.to_tag()
    });
    let incomplete =
        all().filter(|(_, found)| found.skipped > 0).map(|(directory, _)| incomplete_tag(&directory.path()));
    let incomplete = incomplete.chain(scanned.iter().any(|found| found.skipped > 0).then(|| INCOMPLETE_TAG.into()));
    let snapshot = Snapshot {
        parent: request.directories[0].parent.filter(|_| bases[0].is_some()),
        avoided: records.ids,
        paths: request.directories.iter().map(SourceDirectory::path).collect(),
        hostname: store.options.hostname.clone(),
        tags: request.tags.iter().map(|tag| tag.to_string()).chain(summaries).chain(incomplete).collect(),
        ..Snapshot::new(request.time, tree)
    };
    let backup = seal::commit(store, &lock, snapshot)?;
    Ok(BackupReport { backup, bytes_read, bytes_uploaded })
}

/// Returns the tree in which each of these trees has its path.
fn save_ancestors(packer: &Packer, mut trees: Vec<(&[Entry], Id)>) -> Result<Id> {
    if let [([], tree)] = trees[..] {
        return Ok(tree);
    }
    trees.sort_by_key(|(path, _)| &path[0].name);
    let mut nodes = Vec::new();
    for group in trees.chunk_by(|(a, _), (b, _)| a[0].name == b[0].name) {
        let subtree = save_ancestors(packer, group.iter().map(|(path, tree)| (&path[1..], *tree)).collect())?;
        nodes.push(Node { subtree: Some(subtree), ..group[0].0[0].clone().into() });
    }
    packer.add(BlobKind::Tree, &encode_tree(nodes))
}

fn check(request: &DirectoryRequest) -> Result<()> {
    require((1..=256).contains(&request.directories.len()), "a backup must have from 1 to 256 directories")?;
    let is_valid = |entry: &Entry| {
        entry.kind == EntryKind::Directory
            && str::from_utf8(&entry.name).is_ok_and(|name| !matches!(name, "" | "." | "..") && !name.contains('/'))
    };
    let paths = Vec::from_iter(request.directories.iter().map(SourceDirectory::path));
    for (directory, path) in request.directories.iter().zip(&paths) {
        require(
            (1..=MAX_PATH_BYTES).contains(&path.len()) && directory.path.iter().all(is_valid),
            "the path of a directory must be UTF-8, and have at most 1024 bytes",
        )?;
        require(
            paths.iter().filter(|other| contains(other, path)).count() == 1,
            "the directories of a backup must not contain each other",
        )?;
    }
    check_labels(request.tags, Some(request.time))
}
