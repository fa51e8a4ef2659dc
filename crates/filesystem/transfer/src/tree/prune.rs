//! Removes from the target every entry that is not what the snapshot has under its name.

use super::{BATCH, TreeSummary, child, list, outcome, submit};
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

pub(super) fn run(
    link: &mut Link,
    source: InodeId,
    target: InodeId,
    summary: &mut TreeSummary,
    observer: &dyn Observer,
) -> Result<()> {
    let all = find_outdated(link, source, target, observer)?;
    for Outdated { shown, entries, .. } in &all {
        if let Some(Endangered { path, .. }) = endangered::by_remove_in(link, shown, entries)?.first() {
            bail_as!(InUse, "`{}` has snapshots of its own, which would be lost; delete them first", path.display());
        }
    }
    for Outdated { parent, shown, entries } in &all {
        observer.check_cancelled()?;
        summary.removed += entries.len() as u64;
        remove(link, *parent, shown, entries)?;
    }
    Ok(())
}

/// Some entries of one directory.
struct Outdated {
    parent: InodeId,
    shown: String,
    entries: Vec<DirEntry>,
}

fn find_outdated(link: &mut Link, source: InodeId, target: InodeId, observer: &dyn Observer) -> Result<Vec<Outdated>> {
    let (mut all, mut directories) = (Vec::new(), vec![(source, target, ".".to_owned())]);
    while let Some((source, target, shown)) = directories.pop() {
        let live = list(link, target, &shown)?;
        let wanted = if live.is_empty() { Vec::new() } else { list(link, source, &shown)? };
        for batch in live.chunks(BATCH) {
            observer.check_cancelled()?;
            let (mut outdated, mut checks) = (Vec::new(), Vec::new());
            for entry in batch {
                match wanted.binary_search_by(|other| other.name.cmp(&entry.name)).map(|at| &wanted[at].attr) {
                    Ok(then) if then.kind == FileKind::Dir && entry.attr.kind == FileKind::Dir => {
                        directories.push((then.ino, entry.attr.ino, child(&shown, &entry.name)));
                    }
                    // A write changes no time if the file's is ahead of the writer's clock. It does leave a snapshot.
                    Ok(then) if looks_unchanged(then, entry) && then.kind == FileKind::File && then.size > 0 => {
                        let query = MetaOp::Snapshots(Box::new(Query::List { ino: entry.attr.ino }));
                        checks.push((submit(link, query), then.generation, entry));
                    }
                    Ok(then) if looks_unchanged(then, entry) => {}
                    _ => outdated.push(entry),
                }
            }
            for (ticket, id, entry) in checks {
                let has_none_since = |reply: &Reply| matches!(reply, Reply::List(all) if all.snapshots.iter().all(|own| own.snapshot.id < id));
                let is_unwritten =
                    matches!(outcome(link, ticket), Ok(MetaOutcome::Snapshots(reply)) if has_none_since(&reply));
                outdated.extend((!is_unwritten).then_some(entry));
            }
            let entries = Vec::from_iter(outdated.into_iter().cloned());
            all.extend((!entries.is_empty()).then(|| Outdated { parent: target, shown: shown.clone(), entries }));
        }
    }
    Ok(all)
}

fn remove(link: &mut Link, parent: InodeId, shown: &str, entries: &[DirEntry]) -> Result<()> {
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
