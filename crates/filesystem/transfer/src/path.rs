//! Path resolution and directory helpers. Cluster paths are absolute, separated by `/`, and their components are bytes.

use crate::partial_upload::{self, Record};
use anyhow::{Context, Result, bail};
use client::ClientOp;
use session::bail_as;
use session::error::ErrorKind;
use session::link::Link;
use types::InodeId;
pub use volume_admin::entries::{DirReader, attr};
use wire::LeaseKind;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, SetAttr, XattrMode};

const ROOT: InodeId = InodeId(1);

/// Splits a path into its components.
pub fn components(path: &str) -> Result<Vec<&[u8]>> {
    if !path.starts_with('/') {
        bail_as!(InvalidInput, "invalid path `{path}`: paths in the cluster must start with `/`");
    }
    let mut out = vec![];
    for name in path.split('/').filter(|n| !n.is_empty() && *n != ".") {
        if name == ".." {
            bail_as!(InvalidInput, "invalid path `{path}`: `..` is not supported");
        }
        out.push(name.as_bytes());
    }
    Ok(out)
}

/// Returns an entry's up-to-date attributes, querying them if a writer may have changed them.
pub fn current_attr(link: &mut Link, e: &DirEntry) -> Result<Attr> {
    match e.certain {
        true => Ok(e.attr.clone()),
        false => Ok(attr(link.meta(MetaOp::Getattr { ino: e.attr.ino })??)?.0),
    }
}

/// Resolves a path. Returns `None` if its last component does not exist.
pub fn find(link: &mut Link, path: &str) -> Result<Option<(Attr, bool)>> {
    let names = components(path)?;
    let root = link.meta(MetaOp::Getattr { ino: ROOT })?;
    let mut at = attr(root.with_context(|| format!("`{path}`"))?)?;
    for (i, n) in names.iter().enumerate() {
        match link.meta(MetaOp::Lookup { parent: at.0.ino, name: n.to_vec() })? {
            Ok(o) => at = attr(o)?,
            Err(MetaError::NotFound) if i + 1 == names.len() => return Ok(None),
            Err(e) => return Err(ErrorKind::from(&e).error(format!("`{path}`: {e}"))),
        }
    }
    Ok(Some(at))
}
/// Resolves a path that must exist.
pub fn resolve(link: &mut Link, path: &str) -> Result<(Attr, bool)> {
    find(link, path)?.with_context(|| format!("`{path}`: no such file or directory"))
}
/// Returns the attributes of the file at `path`, which must exist.
pub fn attributes(link: &mut Link, path: &str) -> Result<Attr> {
    Ok(resolve(link, path)?.0)
}
/// Returns the parent directory of a path and its last component.
pub fn parent<'a>(link: &mut Link, path: &'a str) -> Result<(InodeId, &'a [u8])> {
    let names = components(path)?;
    let Some((last, above)) = names.split_last() else {
        bail!("`{path}` is the root directory, which cannot be created, moved or removed")
    };
    let mut at = ROOT;
    for n in above {
        let o = link.meta(MetaOp::Lookup { parent: at, name: n.to_vec() })?;
        let (a, _) = attr(o.with_context(|| format!("`{path}`: `{}`", String::from_utf8_lossy(n)))?)?;
        if a.kind != FileKind::Dir {
            bail_as!(InvalidInput, "`{path}`: `{}` is not a directory", String::from_utf8_lossy(n));
        }
        at = a.ino;
    }
    Ok((at, last))
}
/// Returns all entries of a directory.
pub fn list(link: &mut Link, dir: InodeId) -> Result<Vec<DirEntry>> {
    list_with_prefix(link, dir, b"")
}
/// Returns the entries whose names start with `prefix` and are longer than it.
pub fn list_with_prefix(link: &mut Link, dir: InodeId, prefix: &[u8]) -> Result<Vec<DirEntry>> {
    let (mut out, mut pages) = (vec![], DirReader::starting_after(dir, prefix));
    while let Some(entries) = pages.next(link)? {
        let all = out.len() + entries.len();
        out.extend(entries.into_iter().take_while(|e| e.name.starts_with(prefix)));
        if out.len() < all {
            break;
        }
    }
    Ok(out)
}
/// Reads the progress record of an incomplete file. Returns `None` if it has no valid record.
pub(crate) fn read_record(link: &mut Link, ino: InodeId) -> Result<Option<Record>> {
    match link.meta(MetaOp::Getxattr { ino, name: partial_upload::ATTRIBUTE.to_vec() })? {
        Ok(MetaOutcome::Body(b)) => Ok(Record::decode(&b)),
        Ok(other) => bail!("unexpected reply from the cluster: expected an extended attribute, got {other:?}"),
        Err(MetaError::NoAttr | MetaError::NotFound) => Ok(None),
        Err(e) => Err(e.into()),
    }
}
/// Returns the operation that stores a progress record.
pub(crate) fn set_record_op(ino: InodeId, r: &Record) -> MetaOp {
    MetaOp::Setxattr { ino, name: partial_upload::ATTRIBUTE.to_vec(), value: r.encode(), mode: XattrMode::Either }
}
/// Removes the progress record of a complete file, if it has one.
pub(crate) fn remove_record(link: &mut Link, ino: InodeId) -> Result<()> {
    match link.meta(MetaOp::Removexattr { ino, name: partial_upload::ATTRIBUTE.to_vec() })? {
        Ok(_) | Err(MetaError::NoAttr) => Ok(()),
        Err(e) => Err(e.into()),
    }
}
/// Removes a directory entry. It is not an error if the entry is already gone.
pub fn unlink(link: &mut Link, parent: InodeId, name: Vec<u8>) -> Result<()> {
    match link.meta(MetaOp::Unlink { parent, name, keep: false })? {
        Ok(_) | Err(MetaError::NotFound) => Ok(()),
        Err(e) => Err(e.into()),
    }
}
/// Creates the hard link `to` for the file `first`, replacing any existing entry. Both are (directory, name) pairs.
/// Returns false if the link already exists.
pub(crate) fn hard_link(
    link: &mut Link,
    first: (InodeId, Vec<u8>),
    to: (InodeId, Vec<u8>),
    show: &str,
) -> Result<bool> {
    let lookup =
        |link: &mut Link, (parent, name)| anyhow::Ok(attr(link.meta(MetaOp::Lookup { parent, name })??)?.0.ino);
    let ino = lookup(link, first)?;
    let op = MetaOp::Link { ino, parent: to.0, name: to.1.clone() };
    let mut made = link.meta(op.clone())?;
    if made == Err(MetaError::Exists) {
        if lookup(link, to.clone())? == ino {
            return Ok(false);
        }
        unlink(link, to.0, to.1)?;
        made = link.meta(op)?;
    }
    made.with_context(|| format!("failed to create link `{show}`"))?;
    Ok(true)
}
/// Sets attributes on many inodes concurrently. Returns the first error.
pub(crate) fn set_all(link: &mut Link, sets: impl Iterator<Item = Result<(InodeId, SetAttr)>>) -> Result<()> {
    for set in sets {
        let (ino, set) = set?;
        link.submit(ClientOp::Meta { op: MetaOp::Setattr { ino, set }, want: LeaseKind::None });
        link.poll_until(255)?;
    }
    link.poll_until(0)?;
    for (_, a) in link.take_completed() {
        a?;
    }
    Ok(())
}
