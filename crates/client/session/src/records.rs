//! Empty files in a reserved directory, whose extended attributes hold JSON.

use crate::files;
use crate::link::Link;
use anyhow::{Result, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::InodeId;
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, XattrMode};

pub fn list(link: &mut Link, directory: &str) -> Result<Vec<(String, Attr)>> {
    let (mut all, mut after) = (Vec::new(), Vec::new());
    let Some(ino) = files::directory(link, directory)? else { return Ok(all) };
    loop {
        let MetaOutcome::Names { entries, end } = link.meta(MetaOp::Readdir { ino, after, limit: 1024 })?? else {
            bail!("unexpected reply from the cluster: expected a listing");
        };
        after = entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
        all.extend(entries.into_iter().filter_map(|entry| Some((String::from_utf8(entry.name).ok()?, entry.attr))));
        if end {
            return Ok(all);
        }
    }
}

pub fn find(link: &mut Link, directory: &str, name: &str) -> Result<Option<InodeId>> {
    let Some(parent) = files::directory(link, directory)? else { return Ok(None) };
    Ok(files::lookup(link, parent, name)?.map(|(_, file)| file.ino))
}

pub fn create(link: &mut Link, directory: &str, name: &str) -> Result<InodeId> {
    let parent = files::create_directory(link, directory)?;
    let ino = files::create_unnamed(link, parent, name)?.ino;
    link.meta(MetaOp::Link { ino, parent, name: name.into() })??;
    Ok(ino)
}

/// Sets an extended attribute of a file. A new file gets its name only once it has the attribute.
pub fn put(link: &mut Link, directory: &str, name: &str, attribute: &str, value: Vec<u8>) -> Result<()> {
    if let Some(ino) = find(link, directory, name)? {
        return files::set_xattr(link, ino, attribute, Some(value));
    }
    put_new(link, directory, name, attribute, value)
}

/// Like [`put`], but fails if the file exists.
pub fn put_new(link: &mut Link, directory: &str, name: &str, attribute: &str, value: Vec<u8>) -> Result<()> {
    let parent = files::create_directory(link, directory)?;
    let ino = files::create_unnamed(link, parent, name)?.ino;
    files::set_xattr(link, ino, attribute, Some(value))?;
    link.meta(MetaOp::Link { ino, parent, name: name.into() })?.map_err(files::creation_error)?;
    Ok(())
}

pub fn delete(link: &mut Link, directory: &str, name: &str) -> Result<()> {
    let Some(parent) = files::directory(link, directory)? else { return Ok(()) };
    match link.meta(MetaOp::Unlink { parent, name: name.into(), keep: false })? {
        Ok(_) | Err(MetaError::NotFound) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Returns `None` if the attribute or its file is missing, or if a newer release has written it.
pub fn read<T: DeserializeOwned>(link: &mut Link, ino: InodeId, attribute: &str) -> Result<Option<T>> {
    match link.meta(MetaOp::Getxattr { ino, name: attribute.into() })? {
        Ok(MetaOutcome::Body(json)) => Ok(serde_json::from_slice(&json).ok()),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NotFound | MetaError::NoAttr) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

pub fn write(
    link: &mut Link,
    ino: InodeId,
    attribute: &str,
    value: &impl Serialize,
    mode: XattrMode,
) -> Result<Result<(), MetaError>> {
    let value = serde_json::to_vec(value)?;
    Ok(link.meta(MetaOp::Setxattr { ino, name: attribute.into(), value, mode })?.map(drop))
}
