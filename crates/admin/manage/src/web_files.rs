//! The empty files among the hosts' records whose extended attributes hold the dashboard's records.

use anyhow::{Context, Result};
use session::link::Link;
use types::InodeId;
use volume_admin::volumes;
use wire::names::{MetaError, MetaOp};
use wire::volume::HOSTS_DIRECTORY;

pub(crate) fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    let Some(parent) = volumes::directory(link, HOSTS_DIRECTORY)? else { return Ok(None) };
    Ok(volumes::lookup(link, parent, name)?.map(|(_, file)| file.ino))
}

/// Returns the existing file if another host has just created it.
pub(crate) fn create(link: &mut Link, name: &str) -> Result<InodeId> {
    let parent = volumes::create_directory(link, HOSTS_DIRECTORY)?;
    let ino = volumes::create_unnamed(link, parent, name)?.ino;
    match link.meta(MetaOp::Link { ino, parent, name: name.into() })? {
        Ok(_) => Ok(ino),
        Err(MetaError::Exists) => find(link, name)?.with_context(|| format!("/{HOSTS_DIRECTORY}/{name} was removed")),
        Err(e) => Err(e.into()),
    }
}
