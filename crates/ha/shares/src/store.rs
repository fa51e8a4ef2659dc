//! Keeps each share's definition in an extended attribute of its directory in [`SHARES_DIRECTORY`].

use crate::Share;
use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::{bail_as, ensure_as, error_as};
use transfer::path;
use types::InodeId;
use volume_admin::volumes::{self, CHANGE_LOCK, CHANGE_TIMEOUT};
use wire::file_shares::{SHARE_XATTR, SHARES_DIRECTORY, SHARES_MAX};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, XATTR_VALUE_MAX, XattrMode};

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    share: Share,
}

pub fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "there is no share `{name}`; `pstorage share list` shows the existing ones")
}

/// Returns the share's own directory, which may lack a definition after an interrupted command.
pub fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    let Some(parent) = volumes::directory(link, SHARES_DIRECTORY)? else { return Ok(None) };
    match link.meta(MetaOp::Lookup { parent, name: name.into() })? {
        Err(MetaError::NotFound | MetaError::BadName) => Ok(None),
        found => Ok(Some(path::attr(found?)?.0.ino)),
    }
}

pub fn read_operation(ino: InodeId) -> MetaOp {
    MetaOp::Getxattr { ino, name: SHARE_XATTR.into() }
}

/// Decodes the result of [`read_operation`].
pub fn decode(name: &str, result: Result<MetaOutcome, MetaError>) -> Result<Option<Share>> {
    let json = match result {
        Ok(MetaOutcome::Body(json)) => json,
        Err(MetaError::NotFound | MetaError::NoAttr) => return Ok(None),
        Err(e) => return Err(e.into()),
        Ok(_) => bail!("unexpected reply from the cluster: expected an extended attribute"),
    };
    // The parser's message could quote a secret.
    let record = serde_json::from_slice(&json).ok().filter(|record: &Record| record.version == VERSION);
    let share = record.map(|record| record.share).filter(|share| share.name == name && share.check().is_ok());
    let remedy = "use the release that wrote it, or remove the share";
    share
        .map(Some)
        .ok_or_else(|| anyhow!("the definition of share `{name}` is damaged or has a newer format; {remedy}"))
}

pub fn get(link: &mut Link, name: &str) -> Result<(InodeId, Share)> {
    let ino = find(link, name)?.ok_or_else(|| not_found(name))?;
    Ok((ino, decode(name, link.meta(read_operation(ino))?)?.ok_or_else(|| not_found(name))?))
}

/// Returns all shares. One that cannot be read is reported and skipped.
pub fn all(link: &mut Link) -> Result<Vec<Share>> {
    let Some(directory) = volumes::directory(link, SHARES_DIRECTORY)? else { return Ok(Vec::new()) };
    let mut all = Vec::new();
    for entry in path::list(link, directory)? {
        match decode(&String::from_utf8_lossy(&entry.name), link.meta(read_operation(entry.attr.ino))?) {
            Ok(share) => all.extend(share),
            Err(e) => tracing::warn!("{e}"),
        }
    }
    Ok(all)
}

/// Keeps other commands from changing any share until this session ends.
pub fn lock(link: &mut Link) -> Result<()> {
    let directory = volumes::create_directory(link, SHARES_DIRECTORY)?;
    if let Err(holders) = volumes::lock(link, directory, CHANGE_LOCK, CHANGE_TIMEOUT)? {
        bail_as!(Busy, "the shares are being changed by {}; try again later", holders.join(", "));
    }
    Ok(())
}

pub fn write(link: &mut Link, ino: InodeId, share: &Share) -> Result<()> {
    share.check()?;
    let value = serde_json::to_vec(&Record { version: VERSION, share: share.clone() })?;
    let fits = value.len() <= XATTR_VALUE_MAX;
    ensure_as!(NoSpace, fits, "the share would have too many users or networks; remove some, or add another share");
    let written = link.meta(MetaOp::Setxattr { ino, name: SHARE_XATTR.into(), value, mode: XattrMode::Either })?;
    written.map(drop).with_context(|| format!("cannot store share `{}`", share.name))
}

pub fn create(link: &mut Link, share: &Share) -> Result<()> {
    let (parent, name) = (volumes::create_directory(link, SHARES_DIRECTORY)?, &share.name);
    if let Some(ino) = find(link, name)? {
        let exists = link.meta(read_operation(ino))?.is_ok();
        ensure_as!(Exists, !exists, "share `{name}` exists; remove it, or choose another name with --name");
        delete(link, name)?;
    }
    let has_space = path::list(link, parent)?.len() < SHARES_MAX;
    ensure_as!(NoSpace, has_space, "the cluster has {SHARES_MAX} shares, which is the limit; remove one");
    let new = NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
    let (directory, _) = path::attr(link.meta(MetaOp::Mkdir { parent, name: name.clone().into(), new })??)?;
    write(link, directory.ino, share)
}

/// Deletes the definition, and the records that the server has kept beside it.
pub fn delete(link: &mut Link, name: &str) -> Result<()> {
    let Some(ino) = find(link, name)? else { return Ok(()) };
    let mut directories = vec![(volumes::create_directory(link, SHARES_DIRECTORY)?, Vec::from(name), ino)];
    let mut next = 0;
    while let Some(&(_, _, parent)) = directories.get(next) {
        for entry in path::list(link, parent)? {
            match entry.attr.kind {
                FileKind::Dir => directories.push((parent, entry.name, entry.attr.ino)),
                _ => path::unlink(link, parent, entry.name)?,
            }
        }
        next += 1;
    }
    for (parent, name, _) in directories.into_iter().rev() {
        link.meta(MetaOp::Rmdir { parent, name })??;
    }
    Ok(())
}
