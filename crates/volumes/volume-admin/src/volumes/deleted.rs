//! Keeps deleted volumes, and restores or purges them. Each step is one rename or unlink, so a crash leaves no part of it.

use crate::volumes::{self, VolumeFile};
use anyhow::Result;
use session::link::Link;
use session::{bail_as, error_as};
use std::time::Duration;
use wire::names::{MetaError, MetaOp, RenameMode};
use wire::settings::KEEP_DELETED;
use wire::volume::deleted::{DELETED_DIRECTORY, DeletedName};
use wire::volume::{DIRECTORY, VolumeEvent};

/// Returns for how long the cluster keeps deleted volumes, if it does.
pub fn period(link: &mut Link) -> Result<Option<Duration>> {
    Ok(Some(Duration::from_secs(link.setting(&KEEP_DELETED)?)).filter(|period| !period.is_zero()))
}

/// Creates the directory of the deleted volumes before it is needed. By then, a quota or the memory for metadata may be used up.
pub(super) fn prepare_directory(link: &mut Link) -> Result<()> {
    if period(link)?.is_some() {
        volumes::create_directory(link, DELETED_DIRECTORY)?;
    }
    Ok(())
}

/// Deletes a volume so that it can be restored. The caller has locked it with [`volumes::lock_detached`], and has made sure that
/// it uses no csnap store.
pub fn keep(link: &mut Link, file: &VolumeFile) -> Result<()> {
    let parent = volumes::create_directory(link, DIRECTORY)?;
    let name = file.name.clone().into_bytes();
    let to_parent = volumes::create_directory(link, DELETED_DIRECTORY)?;
    let mode = RenameMode::NoReplace;
    // The leader adds the time to the new name.
    link.meta(MetaOp::Rename { parent, name: name.clone(), to_parent, to_name: name, mode, keep: false })??;
    link.report(VolumeEvent::Deleted { volume: file.name.clone() });
    Ok(())
}

/// Makes a deleted volume the volume `new_name`.
pub fn restore(link: &mut Link, name: &DeletedName, new_name: &str) -> Result<()> {
    volume::check_name(new_name)?;
    let Some(parent) = volumes::directory(link, DELETED_DIRECTORY)? else { return Err(gone(name)) };
    let to_parent = volumes::create_directory(link, DIRECTORY)?;
    let mode = RenameMode::NoReplace;
    let rename = MetaOp::Rename { parent, name: name.encode(), to_parent, to_name: new_name.into(), mode, keep: false };
    match link.meta(rename)? {
        Ok(_) => Ok(()),
        Err(MetaError::NotFound) => Err(gone(name)),
        // The leader also refuses to put a plain volume in the place of an encrypted one.
        Err(_) if volumes::peek(link, new_name)?.is_some() => bail_as!(
            Exists,
            "volume `{new_name}` already exists; rename it first, or restore the deleted one under another name with `pstorage \
             volume undelete {} --as NEW_NAME`",
            String::from_utf8_lossy(&name.volume)
        ),
        Err(e) => Err(e.into()),
    }
}

/// Removes a deleted volume and its snapshots for good. Returns false if it has been restored or purged in the meantime.
pub fn purge(link: &mut Link, name: &DeletedName) -> Result<bool> {
    let Some(parent) = volumes::directory(link, DELETED_DIRECTORY)? else { return Ok(false) };
    match link.meta(MetaOp::Unlink { parent, name: name.encode(), keep: false })? {
        Ok(_) => Ok(true),
        Err(MetaError::NotFound) => Ok(false),
        Err(e) => Err(e.into()),
    }
}

fn gone(name: &DeletedName) -> anyhow::Error {
    let volume = String::from_utf8_lossy(&name.volume);
    error_as!(NotFound, "the deleted volume `{volume}` has just been restored or purged; see `pstorage event list`")
}
