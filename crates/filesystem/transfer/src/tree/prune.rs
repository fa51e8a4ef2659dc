//! Finds and removes the entries of the target that are not what the snapshot has under their names.

use super::{BATCH, child, find, list, outcome, submit};
use crate::endangered::{self, Endangered};
use crate::entries::remove_contents;
use anyhow::{Context, Result};
use session::bail_as;
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use wire::directory_snapshots::stable_number;
use wire::file_snapshots::{Query, Reply};
use wire::names::{Attr, DirEntry, FileKind, MetaOp, MetaOutcome};

/// Whether a live entry is the inode that the snapshot has, and its attributes show no change.
fn looks_unchanged(then: &Attr, now: &DirEntry) -> bool {
    let number = |attr: &Attr| InodeId(stable_number(attr.ino));
    now.certain
        && Attr { ino: number(then), generation: 0, ..then.clone() }
            == Attr { ino: number(&now.attr), ..now.attr.clone() }
}

/// What happens to an entry that differs from the snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// The snapshot's file can take its name in one step.
    Replaced,
    /// Either it or the snapshot's entry is a directory, so it must be removed first.
    InTheWay,
    /// The snapshot lacks the name.
    Surplus,
}

/// How a directory differs from its counterpart in the snapshot. Subdirectories that both have are listed separately.
pub(super) struct Difference {
    pub parent: InodeId,
    pub shown: String,
    /// In the order of their names.
    pub outdated: Vec<(DirEntry, Fate)>,
    /// The entries of the snapshot that have to be created.
    pub wanted: Vec<DirEntry>,
}

/// Changes nothing. Fails if a file's own snapshots would be lost.
pub(super) fn compare(
    link: &mut Link,
    source: InodeId,
    target: InodeId,
    observer: &dyn Observer,
) -> Result<Vec<Difference>> {
    let (mut all, mut directories) = (Vec::new(), vec![(source, target, ".".to_owned())]);
    while let Some((source, parent, shown)) = directories.pop() {
        let (live, then) = (list(link, parent, &shown)?, list(link, source, &shown)?);
        let mut outdated = Vec::new();
        for batch in live.chunks(BATCH) {
            observer.check_cancelled()?;
            let mut checks = Vec::new();
            for entry in batch {
                let is_directory = entry.attr.kind == FileKind::Dir;
                let fate = match find(&then, &entry.name).map(|then| &then.attr) {
                    // What an earlier attempt has left would take the room of this one.
                    None if entry.name.starts_with(crate::partial_upload::PREFIX) => Fate::InTheWay,
                    None => Fate::Surplus,
                    Some(then) if is_directory != (then.kind == FileKind::Dir) => Fate::InTheWay,
                    Some(then) if is_directory => {
                        directories.push((then.ino, entry.attr.ino, child(&shown, &entry.name)));
                        continue;
                    }
                    Some(then) if !looks_unchanged(then, entry) => Fate::Replaced,
                    // A write changes no time if the file's is ahead of the writer's clock. It does leave a snapshot.
                    Some(then) if then.kind == FileKind::File && then.size > 0 => {
                        let query = MetaOp::Snapshots(Box::new(Query::List { ino: entry.attr.ino }));
                        checks.push((submit(link, query), then.generation, entry));
                        continue;
                    }
                    Some(_) => continue,
                };
                outdated.push((entry.clone(), fate));
            }
            for (ticket, id, entry) in checks {
                let has_none_since = |reply: &Reply| matches!(reply, Reply::List(all) if all.snapshots.iter().all(|own| own.snapshot.id < id));
                let is_unwritten =
                    matches!(outcome(link, ticket), Ok(MetaOutcome::Snapshots(reply)) if has_none_since(&reply));
                outdated.extend((!is_unwritten).then(|| (entry.clone(), Fate::Replaced)));
            }
        }
        outdated.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let entries = Vec::from_iter(outdated.iter().map(|(entry, _)| entry.clone()));
        if let Some(Endangered { path, .. }) = endangered::by_remove_in(link, &shown, &entries)?.first() {
            bail_as!(InUse, "`{}` has snapshots of its own, which would be lost; delete them first", path.display());
        }
        let is_wanted = |entry: &DirEntry| find(&live, &entry.name).is_none() || find(&entries, &entry.name).is_some();
        let wanted = Vec::from_iter(then.into_iter().filter(is_wanted));
        if !outdated.is_empty() || !wanted.is_empty() {
            all.push(Difference { parent, shown, outdated, wanted });
        }
    }
    Ok(all)
}

/// Removes the outdated entries whose fate `is_due` selects.
pub(super) fn remove(
    link: &mut Link,
    differences: &[Difference],
    observer: &dyn Observer,
    is_due: impl Fn(Fate) -> bool,
) -> Result<()> {
    for Difference { parent, shown, outdated, .. } in differences {
        let due = Vec::from_iter(outdated.iter().filter(|(_, fate)| is_due(*fate)).map(|(entry, _)| entry.clone()));
        for batch in due.chunks(BATCH) {
            observer.check_cancelled()?;
            remove_entries(link, *parent, shown, batch)?;
        }
    }
    Ok(())
}

fn remove_entries(link: &mut Link, parent: InodeId, shown: &str, entries: &[DirEntry]) -> Result<()> {
    let failure = |entry: &DirEntry| format!("cannot remove `{}`", child(shown, &entry.name));
    for directory in entries.iter().filter(|entry| entry.attr.kind == FileKind::Dir) {
        remove_contents(link, directory.attr.clone()).with_context(|| failure(directory))?;
    }
    let tickets = Vec::from_iter(entries.iter().map(|DirEntry { name, attr, .. }| match attr.kind {
        FileKind::Dir => submit(link, MetaOp::Rmdir { parent, name: name.clone() }),
        _ => submit(link, MetaOp::Unlink { parent, name: name.clone(), keep: false }),
    }));
    entries
        .iter()
        .zip(tickets)
        .try_for_each(|(entry, ticket)| outcome(link, ticket).map(drop).with_context(|| failure(entry)))
}
