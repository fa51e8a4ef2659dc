//! Finds the snapshots that an operation would delete, because it replaces or removes their file.
//!
//! The arguments are those of the operation. An error means that the operation would most likely fail too.

use crate::path::{self, DirReader};
use crate::put::{self, PutOptions};
use crate::target::{resolve_destination, resolve_source};
use anyhow::Result;
use client::{ClientAnswer, ClientOp};
use session::link::Link;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use types::InodeId;
use wire::LeaseKind;
use wire::file_snapshots::{Listed, Query, Reply};
use wire::names::{Attr, DirEntry, FileKind, MetaOp, MetaOutcome};

const QUERIES_IN_FLIGHT: usize = 256;

/// A file that would be deleted with its snapshots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endangered {
    pub path: PathBuf,
    pub snapshots: usize,
}

/// A file or directory below the target, with its path from there.
struct Entry {
    relative: PathBuf,
    attr: Attr,
}

impl Entry {
    fn below(directory: &Path, entry: &DirEntry) -> Entry {
        Entry { relative: directory.join(OsStr::from_bytes(&entry.name)), attr: entry.attr.clone() }
    }
}

/// For [`crate::put()`].
pub fn by_put(link: &mut Link, source: &Path, target: &str, how: &PutOptions) -> Result<Vec<Endangered>> {
    let target = put::resolve_target(link, source, target, how)?;
    let Some((top, _)) = path::find(link, &target)? else { return Ok(Vec::new()) };
    search(link, &target, top, |_, entry| {
        let local = below(source, &entry.relative).symlink_metadata();
        Ok(local.is_ok_and(|local| {
            let is_skipped = how.resume && local.is_file() && put::is_same_version(&entry.attr, &local);
            local.is_dir() == (entry.attr.kind == FileKind::Dir) && !is_skipped
        }))
    })
}

/// For [`crate::copy()`], and for [`crate::rename()`], which replaces no directory with content.
pub fn by_copy_or_move(
    link: &mut Link,
    sources: &[String],
    target: &str,
    is_exact: bool,
    is_recursive: bool,
) -> Result<Vec<Endangered>> {
    let mut all = Vec::new();
    for source in sources {
        let from = resolve_source(link, source)?;
        let to = resolve_destination(link, target, &from.name, is_exact, sources.len() > 1)?;
        let is_replaceable = |old: &Attr| old.ino != from.attr.ino && (is_recursive || old.kind != FileKind::Dir);
        let Some(top) = to.old.filter(is_replaceable) else { continue };
        all.extend(search(link, &to.display_path, top, |link, entry| {
            let counterpart = find_below(link, &from.attr, &entry.relative)?;
            Ok(counterpart.is_some_and(|new| (new.kind == FileKind::Dir) == (entry.attr.kind == FileKind::Dir)))
        })?);
    }
    Ok(all)
}

/// For [`crate::remove`].
pub fn by_remove(link: &mut Link, paths: &[String], is_recursive: bool) -> Result<Vec<Endangered>> {
    let mut all = Vec::new();
    for target in paths {
        // The removal stops at the first path that it cannot remove.
        let Some((top, _)) = path::find(link, target)? else { break };
        all.extend(search(link, target, top, |_, entry| Ok(is_recursive || entry.attr.kind != FileKind::Dir))?);
    }
    Ok(all)
}

/// For the removal of some entries of a directory, with everything below them.
pub(crate) fn by_remove_in(link: &mut Link, directory: &str, entries: &[DirEntry]) -> Result<Vec<Endangered>> {
    search_from(link, directory, entries.iter().map(|entry| Entry::below(Path::new(""), entry)).collect(), |_, _| {
        Ok(true)
    })
}

/// Unlike [`Path::join`], this appends no slash for an empty path.
fn below(top: &Path, relative: &Path) -> PathBuf {
    top.components().chain(relative.components()).collect()
}

fn find_below(link: &mut Link, top: &Attr, relative: &Path) -> Result<Option<Attr>> {
    let mut found = top.clone();
    for name in relative {
        match link.meta(MetaOp::Lookup { parent: found.ino, name: name.as_bytes().into() })? {
            Ok(MetaOutcome::Attr { attr, .. }) => found = attr,
            _ => return Ok(None),
        }
    }
    Ok(Some(found))
}

/// Walks the tree `top`. `is_affected` says whether the operation enters a directory, or takes a file's name.
fn search(
    link: &mut Link,
    target: &str,
    top: Attr,
    is_affected: impl FnMut(&mut Link, &Entry) -> Result<bool>,
) -> Result<Vec<Endangered>> {
    search_from(link, target, vec![Entry { relative: PathBuf::new(), attr: top }], is_affected)
}

fn search_from(
    link: &mut Link,
    target: &str,
    mut page: Vec<Entry>,
    mut is_affected: impl FnMut(&mut Link, &Entry) -> Result<bool>,
) -> Result<Vec<Endangered>> {
    let (mut found, mut lost_links) = (Vec::new(), BTreeMap::<InodeId, u64>::new());
    let mut directories = Vec::new();
    loop {
        for (entry, snapshots) in page.iter().zip(count_snapshots(link, &page)?) {
            let is_directory = entry.attr.kind == FileKind::Dir;
            if !(is_directory || snapshots > 0) || !is_affected(link, entry)? {
                continue;
            } else if is_directory {
                directories.push((entry.relative.clone(), DirReader::of(entry.attr.ino)));
                continue;
            }
            // A file keeps its snapshots until it loses its last link.
            let lost = lost_links.entry(entry.attr.ino).or_default();
            *lost += 1;
            if *lost == u64::from(entry.attr.nlink) {
                found.push(Endangered { path: below(target.as_ref(), &entry.relative), snapshots });
            }
        }
        let Some((directory, reader)) = directories.last_mut() else { return Ok(found) };
        page.clear();
        match reader.next(link)? {
            Some(entries) => page.extend(entries.iter().map(|entry| Entry::below(directory, entry))),
            None => drop(directories.pop()),
        }
    }
}

/// Returns the number of snapshots of each entry. It is 0 if the leader is too old to have any.
fn count_snapshots(link: &mut Link, entries: &[Entry]) -> Result<Vec<usize>> {
    let mut counts = Vec::new();
    for batch in entries.chunks(QUERIES_IN_FLIGHT) {
        let mut ask = |ino| {
            link.submit(ClientOp::Meta { op: MetaOp::Snapshots(Box::new(Query::List { ino })), want: LeaseKind::None })
        };
        let tickets = Vec::from_iter(batch.iter().map(|e| (e.attr.kind == FileKind::File).then(|| ask(e.attr.ino))));
        for ticket in tickets {
            let mut count = 0;
            if let Some(Ok(ClientAnswer::Meta(MetaOutcome::Snapshots(reply)))) =
                ticket.map(|t| link.wait(t)).transpose()?
                && let Reply::List(listing) = *reply
            {
                count = listing
                    .snapshots
                    .iter()
                    .filter(|Listed { snapshot, .. }| !snapshot.is_deleted && !snapshot.is_for_directory())
                    .count();
            }
            counts.push(count);
        }
    }
    Ok(counts)
}
