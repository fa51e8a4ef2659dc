//! Visits the files and directories of a tree in batches. Commands use [`crate::holders`], which also finds the data without a name.

use anyhow::Result;
use session::link::Link;
use std::ops::ControlFlow;
use transfer::path::DirReader;
use types::{InodeId, Layout};
use wire::holders::DataHolder;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp};

const BATCH: usize = wire::stripes::FILES_MAX;

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub ino: InodeId,
    pub kind: FileKind,
    pub size: u64,
    pub has_other_names: bool,
    /// For messages.
    pub path: String,
    /// The holder and the layout of a file that was not found through an entry. Queries for its attributes may fail.
    pub unlisted: Option<(DataHolder, Layout)>,
}

impl Entry {
    pub fn new(attr: &Attr, path: String) -> Entry {
        let has_other_names = attr.kind == FileKind::File && attr.nlink > 1;
        Entry { ino: attr.ino, kind: attr.kind, size: attr.size, has_other_names, path, unlisted: None }
    }
}

pub(crate) fn inodes(entries: &[Entry]) -> Vec<InodeId> {
    entries.iter().map(|entry| entry.ino).collect()
}

/// Visits `root` and the files and directories below it, until `visit` breaks. A directory is read only after its visit.
pub(crate) fn walk(
    link: &mut Link,
    root: Entry,
    mut visit: impl FnMut(&mut Link, &[Entry]) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let (mut batch, mut directories) = (vec![root], Vec::new());
    let mut reading: Option<(DirReader, Entry)> = None;
    loop {
        let has_more = reading.is_some() || !directories.is_empty();
        if batch.len() >= BATCH || !has_more {
            if batch.is_empty() || visit(link, &batch)?.is_break() {
                return Ok(());
            }
            directories.extend(batch.drain(..).filter(|entry| entry.kind == FileKind::Dir));
        } else if let Some((pages, Entry { ino, path, .. })) = &mut reading {
            let Some(entries) = next_page(link, pages, *ino)? else {
                reading = None;
                continue;
            };
            for entry in entries.iter().filter(|entry| matches!(entry.attr.kind, FileKind::File | FileKind::Dir)) {
                let path = format!("{}/{}", path.trim_end_matches('/'), String::from_utf8_lossy(&entry.name));
                batch.push(Entry::new(&entry.attr, path));
            }
        } else {
            reading = directories.pop().map(|directory| (DirReader::of(directory.ino), directory));
        }
    }
}

/// A directory that has been deleted in the meantime has no further entries.
fn next_page(link: &mut Link, pages: &mut DirReader, ino: InodeId) -> Result<Option<Vec<DirEntry>>> {
    match pages.next(link) {
        Err(_) if link.meta(MetaOp::Getattr { ino })? == Err(MetaError::NotFound) => Ok(None),
        result => result,
    }
}
