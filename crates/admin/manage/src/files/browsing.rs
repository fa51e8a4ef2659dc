//! Finds, lists and creates the users' directories by their paths.
//!
//! The hidden directories below the root hold the volumes and the cluster's records, so they are neither listed nor accepted.

use super::{Attributes, Files, QuotaReport};
use crate::{ErrorKind, Result};
use session::ensure_as;
use session::error::OrError;
use session::link::Link;
use transfer::path::{self, DirReader};
use types::InodeId;
use wire::directory_snapshots::is_in_snapshot;
use wire::names::{FileKind, MetaOp, NewInode};

/// The most entries that one listing reads, so that a directory with millions of files cannot hold up its caller.
const SCANNED_MAX: usize = 32_768;

#[derive(Clone, Debug)]
pub struct ChildDirectory {
    pub name: Vec<u8>,
    /// `None` if the leader's release has no quotas.
    pub quota: Option<QuotaReport>,
}

#[derive(Clone, Debug, Default)]
pub struct ChildDirectories {
    /// Sorted by name. There may be none although the listing continues.
    pub directories: Vec<ChildDirectory>,
    /// The name after which the listing continues.
    pub next: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    pub uid: u32,
    pub gid: u32,
    /// The permission bits.
    pub mode: u16,
}

impl Files<'_> {
    /// Fails unless the path is that of a user's directory, or of the root.
    pub fn find_directory(&self, path: &str) -> Result<InodeId> {
        self.with_link(|link| find(link, path))
    }

    /// Like [`Self::attributes`], with the checks of [`Self::find_directory`].
    pub fn directory(&self, path: &str) -> Result<Attributes> {
        self.with_link(|link| {
            let ino = find(link, path)?;
            Attributes::fetch(link, ino)
        })
    }

    /// Returns up to `limit` directories in `path` whose names follow `after`.
    pub fn child_directories(&self, path: &str, after: &[u8], limit: usize) -> Result<ChildDirectories> {
        self.with_link(|link| {
            let is_root = path::components(path)?.is_empty();
            let mut reader = DirReader::starting_after(find(link, path)?, after);
            let mut directories = Vec::new();
            let mut last = after.to_vec();
            let mut scanned = 0;
            while let Some(entries) = reader.next(link)? {
                for entry in entries {
                    let is_listed = entry.attr.kind == FileKind::Dir && !(is_root && is_hidden(&entry.name));
                    if scanned == SCANNED_MAX || is_listed && directories.len() == limit {
                        return Ok(ChildDirectories { directories, next: Some(last) });
                    }
                    if is_listed {
                        directories.extend(describe(link, &entry.name, entry.attr.ino)?);
                    }
                    last = entry.name;
                    scanned += 1;
                }
            }
            Ok(ChildDirectories { directories, next: None })
        })
    }

    /// The parent must exist. As on a mount, it passes on its default ACL, and its group if it is set-group-ID.
    pub fn create_directory(&self, path: &str, Ownership { uid, gid, mode }: Ownership) -> Result<Attributes> {
        self.with_link(|link| {
            ensure_as!(Exists, !components(path)?.is_empty(), "the root directory exists already");
            let (parent, name) = path::parent(link, path)?;
            let new = NewInode { mode, uid, gid, mtime: None, exact: false };
            let create = MetaOp::MakeNode { parent, name: name.into(), new, umask: 0, kind: FileKind::Dir, rdev: 0 };
            let created = link
                .meta(create)?
                .map_err(|e| ErrorKind::from(&e).error(format!("cannot create directory `{path}`: {e}")))?;
            Attributes::fetch(link, path::attr(created)?.0.ino)
        })
    }
}

/// Returns a path without repeated or trailing slashes, and without `.`.
pub fn normalize_path(path: &str) -> Result<String> {
    let names = Vec::from_iter(path::components(path)?.into_iter().map(String::from_utf8_lossy));
    Ok(format!("/{}", names.join("/")))
}

fn is_hidden(name: &[u8]) -> bool {
    name.starts_with(b".")
}

fn components(path: &str) -> anyhow::Result<Vec<&[u8]>> {
    let names = path::components(path)?;
    ensure_as!(
        InvalidInput,
        !names.first().is_some_and(|name| is_hidden(name)),
        "`{path}` is reserved: the hidden directories of the root hold the volumes and the cluster's own records"
    );
    Ok(names)
}

fn find(link: &mut Link, path: &str) -> anyhow::Result<InodeId> {
    components(path)?;
    let missing = || format!("directory `{path}` does not exist");
    let (attr, _) = path::find(link, path)?.or_error(ErrorKind::NotFound, missing)?;
    ensure_as!(InvalidInput, attr.kind == FileKind::Dir, "`{path}` is not a directory");
    ensure_as!(InvalidInput, !is_in_snapshot(attr.ino), "`{path}` is part of a snapshot; read it on a mount");
    Ok(attr.ino)
}

/// Returns `None` if the directory has been removed since it was listed.
fn describe(link: &mut Link, name: &[u8], ino: InodeId) -> anyhow::Result<Option<ChildDirectory>> {
    match QuotaReport::fetch(link, ino) {
        Err(e) if ErrorKind::of(&e) == ErrorKind::NotFound => Ok(None),
        quota => Ok(Some(ChildDirectory { name: name.into(), quota: quota? })),
    }
}
