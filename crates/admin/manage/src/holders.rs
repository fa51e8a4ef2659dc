//! The one traversal of what a path needs in order to be read. Every command that changes, checks or converts stored data uses it.
//! See `docs/internals/protocols/holders.md`.

use crate::files::tree::{self, Entry};
use crate::layout::Change;
use crate::retained;
use anyhow::Result;
use csnap_engine::registry;
use csnap_store::StoreId;
use session::leader::Leader;
use session::link::Link;
use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use types::InodeId;
use volume::ROOT;
use wire::bases::BaseSummary;
use wire::holders::{DataHolder, UnlistedFile};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::stripes::FILES_MAX;
use wire::volume::{DIRECTORY, MARKS_XATTR, Marks, STORES_DIRECTORY};

/// Visits in batches `root`, the entries below it, and then the files that belong to it without an entry there: deleted files
/// that are open or in a snapshot, and the csnap stores of volumes.
pub(crate) fn walk_own(
    link: &mut Link,
    root: Entry,
    mut visit: impl FnMut(&mut Link, &[Entry]) -> Result<ControlFlow<()>>,
) -> Result<ControlFlow<()>> {
    let (top, is_directory) = (root.ino, root.kind == FileKind::Dir);
    // A scoped key can reach neither the stores nor deleted files.
    let is_scoped = session::keys::is_scoped(link.at.name()?);
    let needs_stores = !is_scoped
        && (!is_directory || lookup_in_root(link, DIRECTORY)? == Some(top))
        && lookup_in_root(link, STORES_DIRECTORY)?.is_some();
    let mut flow = Continue(());
    tree::walk(link, root, |link, entries| {
        flow = visit(link, entries)?;
        if needs_stores && flow.is_continue() {
            let stores = stores_of(link, entries)?;
            flow = visit_in_batches(link, &stores, &mut visit)?;
        }
        Ok(flow)
    })?;
    let mut leader = Leader::of(link)?;
    let mut position = (is_directory && !is_scoped).then_some(InodeId::NONE);
    while let Some(after) = position.filter(|_| flow.is_continue()) {
        let (files, next) = leader.unlisted_files(top, after)?;
        flow = visit_in_batches(link, &Vec::from_iter(files.into_iter().map(unlisted_entry)), &mut visit)?;
        position = next;
    }
    Ok(flow)
}

/// Like [`walk_own`], but ends with the deleted files from which the visited ones read as clones.
pub(crate) fn walk(
    link: &mut Link,
    root: Entry,
    mut visit: impl FnMut(&mut Link, &[Entry]) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let entry = |base: &BaseSummary| Entry {
        ino: base.ino,
        kind: FileKind::File,
        size: base.size,
        has_other_names: false,
        path: retained::label(base),
        unlisted: Some((DataHolder::CloneBase, base.layout)),
    };
    let all = retained::list(link)?;
    let bases = find_bases(link, root, all, &mut visit)?;
    visit_in_batches(link, &Vec::from_iter(bases.iter().map(entry)), &mut visit).map(drop)
}

/// Visits as [`walk_own`] does. Returns those of `bases` from which the visited files read and which were not visited
/// themselves, unless `visit` breaks.
pub(crate) fn find_bases(
    link: &mut Link,
    root: Entry,
    mut bases: Vec<BaseSummary>,
    mut visit: impl FnMut(&mut Link, &[Entry]) -> Result<ControlFlow<()>>,
) -> Result<Vec<BaseSummary>> {
    let clones = bases.iter().flat_map(|base| &base.clones).map(|(ino, _)| *ino);
    let mut unseen = BTreeSet::from_iter(clones.chain(bases.iter().map(|base| base.ino)));
    let flow = walk_own(link, root, |link, entries| {
        entries.iter().for_each(|entry| _ = unseen.remove(&entry.ino));
        visit(link, entries)
    })?;
    let is_needed = |base: &BaseSummary| base.clones.iter().any(|(ino, _)| !unseen.contains(ino));
    bases.retain(|base| flow.is_continue() && unseen.contains(&base.ino) && is_needed(base));
    Ok(bases)
}

/// Returns the part of a change of the storage attributes that applies to an entry of [`walk`].
pub(crate) fn change_for(entry: &Entry, change: Change) -> Change {
    // Existing files keep their chunk size.
    let whole = Change { chunk_log2: change.chunk_log2.filter(|_| entry.kind == FileKind::Dir), ..change };
    let Some((holder, _)) = entry.unlisted else { return whole };
    match holder {
        DataHolder::Volume
        | DataHolder::File
        | DataHolder::DeletedVolume
        | DataHolder::OpenDeletedFile
        | DataHolder::DirectorySnapshot => whole,
        // Its journal has a durability of its own, and is rewritten all the time.
        DataHolder::CsnapStore => Change { durability: None, encoding: None, encode_after: None, ..whole },
        // These share the chunks of their file.
        DataHolder::Snapshot | DataHolder::BackupSnapshot | DataHolder::MirrorSnapshot => Change::default(),
        DataHolder::Removal => Change::default(),
        // Of this, it takes only what all its clones agree on. See `retained::follow_clones`.
        DataHolder::CloneBase => whole,
    }
}

fn visit_in_batches(
    link: &mut Link,
    entries: &[Entry],
    visit: &mut impl FnMut(&mut Link, &[Entry]) -> Result<ControlFlow<()>>,
) -> Result<ControlFlow<()>> {
    for batch in entries.chunks(FILES_MAX) {
        if visit(link, batch)?.is_break() {
            return Ok(Break(()));
        }
    }
    Ok(Continue(()))
}

fn unlisted_entry(UnlistedFile { ino, holder, size, layout }: UnlistedFile) -> Entry {
    let has_other_names = holder == DataHolder::File;
    let path = format!("inode {ino} ({})", if has_other_names { "linked elsewhere" } else { "deleted" });
    Entry { ino, kind: FileKind::File, size, has_other_names, path, unlisted: Some((holder, layout)) }
}

fn lookup_in_root(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    match link.meta(MetaOp::Lookup { parent: ROOT, name: name.into() })? {
        Ok(MetaOutcome::Attr { attr, .. }) => Ok(Some(attr.ino)),
        Ok(_) | Err(MetaError::NotFound) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

/// Returns the csnap store that has the snapshots of a volume.
pub(crate) fn store_of(link: &mut Link, volume: InodeId) -> Result<Option<InodeId>> {
    let marks = match link.meta(MetaOp::Getxattr { ino: volume, name: MARKS_XATTR.into() })? {
        Ok(MetaOutcome::Body(value)) => Marks::decode(&value),
        Ok(_) | Err(MetaError::NoAttr | MetaError::NotFound) => return Ok(None),
        Err(e) => return Err(e.into()),
    };
    marks.origin.map(|store| registry::store_inode(link, StoreId(store))).transpose()
}

fn stores_of(link: &mut Link, entries: &[Entry]) -> Result<Vec<Entry>> {
    let mut stores = Vec::new();
    for volume in entries.iter().filter(|entry| entry.kind == FileKind::File) {
        if let Some(ino) = store_of(link, volume.ino)?
            && let Ok(MetaOutcome::Attr { attr, layout, .. }) = link.meta(MetaOp::Getattr { ino })?
        {
            let path = format!("the snapshot store of {}", volume.path);
            stores.push(Entry { unlisted: Some((DataHolder::CsnapStore, layout)), ..Entry::new(&attr, path) });
        }
    }
    Ok(stores)
}
