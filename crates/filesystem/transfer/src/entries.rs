//! Lists, creates and removes directory entries by path.

use crate::path;
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use session::link::Link;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use wire::LeaseKind;
use wire::directory_snapshots::{SnapshotInode, is_in_snapshot};
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, NewInode};

const MAX_QUERIES_IN_FLIGHT: usize = 32;
/// How long [`refresh`] waits for a further reply. The size of a failed writer's file is unknown until its takeover.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the entries of a directory, or the one entry of any other file.
pub fn list(link: &mut Link, at: &str) -> Result<Vec<DirEntry>> {
    let (attr, _) = path::resolve(link, at)?;
    let entries = if attr.kind == FileKind::Dir {
        path::list(link, attr.ino)?
    } else {
        let name = path::components(at)?.last().map(|n| n.to_vec()).unwrap_or_default();
        vec![DirEntry { name, attr, certain: true, bare: false }]
    };
    Ok(entries)
}

/// Updates the sizes and times of the entries that other clients may have written. An entry stays uncertain if that fails.
pub fn refresh(link: &mut Link, entries: &mut [DirEntry]) -> Result<()> {
    let mut due = entries.iter_mut().filter(|entry| !entry.certain);
    let (mut sent, mut last_reply) = (BTreeMap::new(), Instant::now());
    loop {
        for entry in due.by_ref().take(MAX_QUERIES_IN_FLIGHT - sent.len()) {
            let op = MetaOp::Getattr { ino: entry.attr.ino };
            sent.insert(link.submit(ClientOp::Meta { op, want: LeaseKind::None }), entry);
        }
        if sent.is_empty() || last_reply.elapsed() > REFRESH_TIMEOUT {
            return Ok(());
        }
        link.poll(Duration::from_millis(100))?;
        for (ticket, answer) in link.take_completed() {
            let Some(entry) = sent.remove(&ticket) else { continue };
            last_reply = Instant::now();
            match answer {
                Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => (entry.attr, entry.certain) = (attr, true),
                // The file has been removed since it was listed.
                Err(ClientError::Meta(MetaError::NotFound)) => entry.certain = true,
                _ => {}
            }
        }
    }
}

/// Creates a directory with mode 755 that belongs to this user. With `parents`, it also creates missing parents and
/// accepts an existing directory.
pub fn mkdir(link: &mut Link, at: &str, parents: bool) -> Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let new = NewInode { mode: 0o777, uid, gid, mtime: None, exact: false };
    let make = |link: &mut Link, p: &str| -> Result<Option<MetaError>> {
        let (parent, name) = path::parent(link, p)?;
        let (name, new) = (name.to_vec(), new.clone());
        Ok(link.meta(MetaOp::MakeNode { parent, name, new, umask: 0o022, kind: FileKind::Dir, rdev: 0 })?.err())
    };
    if !parents {
        return match make(link, at)? {
            None => Ok(()),
            Some(e) => bail!("failed to create directory `{at}`: {e}"),
        };
    }
    let names = path::components(at)?;
    let mut so_far = String::new();
    for n in names {
        so_far = format!("{so_far}/{}", String::from_utf8_lossy(n));
        match make(link, &so_far)? {
            None => {}
            Some(MetaError::Exists) if path::resolve(link, &so_far)?.0.kind == FileKind::Dir => {}
            Some(e) => bail!("failed to create directory `{so_far}`: {e}"),
        }
    }
    Ok(())
}

/// Removes a file, or with `recursive` a directory and its contents.
pub fn remove(link: &mut Link, p: &str, recursive: bool) -> Result<()> {
    let (attr, _) = path::resolve(link, p)?;
    if attr.kind == FileKind::Dir && !recursive {
        bail!("`{p}` is a directory; use -r");
    }
    let (parent, name) = path::parent(link, p)?;
    let name = name.to_vec();
    if attr.kind == FileKind::Dir {
        refuse_if_snapshotted(link, &attr, p)?;
        remove_contents(link, attr)?;
        link.meta(MetaOp::Rmdir { parent, name })?.with_context(|| format!("failed to remove `{p}`"))?;
    } else {
        link.meta(MetaOp::Unlink { parent, name, keep: false })?.with_context(|| format!("failed to remove `{p}`"))?;
    }
    Ok(())
}
/// A directory that has snapshots cannot be removed, so it is not emptied either.
fn refuse_if_snapshotted(link: &mut Link, directory: &Attr, shown: &str) -> Result<()> {
    if is_in_snapshot(directory.ino) {
        return Ok(());
    }
    let ino = SnapshotInode::Listing { directory: directory.ino, is_by_time: false }.ino();
    let has_snapshots = link.meta(MetaOp::Getattr { ino })?.is_ok_and(|found| found.inodes().any(|attr| attr.size > 0));
    session::ensure_as!(
        InUse,
        !has_snapshots,
        "`{shown}` has snapshots; list them with `pstorage fs snapshots`, and delete them with `pstorage fs snapshot --delete`"
    );
    Ok(())
}
/// Removes everything below a directory, with many requests in flight.
pub fn remove_contents(link: &mut Link, dir: Attr) -> Result<()> {
    let mut order = vec![];
    let mut todo = vec![dir];
    while let Some(d) = todo.pop() {
        for e in path::list(link, d.ino)? {
            if e.attr.kind == FileKind::Dir {
                refuse_if_snapshotted(link, &e.attr, &String::from_utf8_lossy(&e.name))?;
                todo.push(e.attr.clone());
                order.push((d.ino, e.name));
            } else {
                link.submit(ClientOp::Meta {
                    op: MetaOp::Unlink { parent: d.ino, name: e.name, keep: false },
                    want: LeaseKind::None,
                });
                link.drain(256)?;
            }
        }
    }
    link.drain(0)?;
    for (parent, name) in order.into_iter().rev() {
        let show = String::from_utf8_lossy(&name).into_owned();
        link.meta(MetaOp::Rmdir { parent, name })?.with_context(|| format!("failed to remove directory `{show}`"))?;
    }
    Ok(())
}
