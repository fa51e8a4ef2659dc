//! Keeps each share's definition in an extended attribute of its directory in [`SHARES_DIRECTORY`].

use crate::{SETTINGS_LEVEL, Share};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::locks::{self, CHANGE_TIMEOUT};
use session::observer::{Observer, Unattended};
use session::records::{Envelope, Record, require_level};
use session::unserved_shares::{self, UnservedShare};
use session::{ensure_as, error_as, files};
use transfer::path;
use types::InodeId;
use wire::attributes::{self, Attribute};
use wire::file_shares::{SHARES_DIRECTORY, SHARES_MAX};
use wire::names::{FileKind, MetaOp};

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
pub struct ShareRecord {
    version: u32,
    pub share: Share,
}

/// The record is on the share's own directory, which may lack it after an interrupted command.
impl Record for ShareRecord {
    type Value = ShareRecord;
    const DIRECTORY: &str = SHARES_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::SHARE;
    const ENVELOPE: Envelope = Envelope::Inside(VERSION);
    const LIMIT: usize = SHARES_MAX;

    fn title(name: &str) -> String {
        format!("the definition of share `{name}`")
    }

    fn decode(name: &str, stored: &[u8]) -> Result<ShareRecord> {
        let is_valid = |record: &ShareRecord| record.share.name == name && record.share.check().is_ok();
        let remedy = "use the release that wrote it, or remove the share";
        let unreadable = || format!("{} is damaged or has a newer format; {remedy}", Self::title(name));
        Self::ENVELOPE.decode(stored).filter(is_valid).with_context(unreadable)
    }

    fn too_large() -> anyhow::Error {
        error_as!(
            NoSpace,
            "the share would have too many users, networks or options; remove some, or add another share"
        )
    }
}

pub fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "there is no share `{name}`; `pstorage share list` shows the existing ones")
}

pub fn get(link: &mut Link, name: &str) -> Result<(InodeId, Share)> {
    let ino = ShareRecord::find(link, name)?.ok_or_else(|| not_found(name))?;
    let record = ShareRecord::read(link, name, ino)?.ok_or_else(|| not_found(name))?;
    Ok((ino, record.share))
}

/// Like [`get`], but for an attached share it returns the share whose server that uses.
pub fn get_server(link: &mut Link, name: &str) -> Result<(InodeId, Share)> {
    match server_of_attached(link, name)? {
        Some(server) => get(link, &server),
        None => get(link, name),
    }
}

/// Returns the name of the share to whose server `name` is attached.
pub fn server_of_attached(link: &mut Link, name: &str) -> Result<Option<String>> {
    let has_it = |share: &Share| share.smb().is_some_and(|smb| smb.attached.contains_key(name));
    Ok(readable(link)?.into_iter().find(has_it).map(|share| share.name))
}

/// Like [`all`], but its warnings only go to the log.
pub fn readable(link: &mut Link) -> Result<Vec<Share>> {
    all(link, &Unattended)
}

/// Returns the shares that can be read, and warns of the others.
pub fn all(link: &mut Link, observer: &dyn Observer) -> Result<Vec<Share>> {
    Ok(ShareRecord::list(link)?.warn(observer).into_iter().map(|entry| entry.value.share).collect())
}

/// Returns the shares that a server has last reported to have no directory.
pub(crate) fn unserved(link: &mut Link, server: &str) -> Result<Vec<UnservedShare>> {
    Ok(unserved_shares::list(link)?.into_iter().filter(|unserved| unserved.server == server).collect())
}

/// Keeps other commands from changing any share until this session ends.
pub fn lock(link: &mut Link) -> Result<()> {
    let directory = files::create_directory(link, SHARES_DIRECTORY)?;
    locks::lock_for_change(link, directory, "the list of shares", CHANGE_TIMEOUT)
}

pub fn write(link: &mut Link, ino: InodeId, share: &Share) -> Result<()> {
    share.check()?;
    check_level(link, share)?;
    let record = ShareRecord { version: VERSION, share: share.clone() };
    ShareRecord::write(link, ino, &record).with_context(|| format!("cannot store share `{}`", share.name))
}

fn check_level(link: &mut Link, share: &Share) -> Result<()> {
    if !share.has_later_settings() {
        return Ok(());
    }
    require_level(link, SETTINGS_LEVEL, "a share with options, the profile `desktop` or another share's server")
}

/// Fails if a share has the name, whether or not it has a server of its own.
pub fn check_unused(link: &mut Link, name: &str) -> Result<()> {
    let has_record = match ShareRecord::find(link, name)? {
        Some(ino) => link.meta(ShareRecord::read_operation(ino))?.is_ok(),
        None => false,
    };
    let exists = has_record || server_of_attached(link, name)?.is_some();
    ensure_as!(Exists, !exists, "share `{name}` exists; remove it, or choose another name with --name");
    Ok(())
}

pub fn create(link: &mut Link, share: &Share) -> Result<()> {
    check_level(link, share)?;
    share.paths().try_for_each(|(name, _)| check_unused(link, name))?;
    let (parent, name) = (files::create_directory(link, SHARES_DIRECTORY)?, &share.name);
    // An interrupted command may have left the directory.
    delete(link, name)?;
    let has_space = !ShareRecord::is_full(link)?;
    ensure_as!(NoSpace, has_space, "the cluster has {SHARES_MAX} shares, which is the limit; remove one");
    let new = files::new_inode(0o700);
    let (directory, _) = path::attr(link.meta(MetaOp::Mkdir { parent, name: name.clone().into(), new })??)?;
    write(link, directory.ino, share)
}

/// Deletes the definition, and the records that the server has kept beside it.
pub fn delete(link: &mut Link, name: &str) -> Result<()> {
    let Some(ino) = ShareRecord::find(link, name)? else { return Ok(()) };
    let top = files::create_directory(link, SHARES_DIRECTORY)?;
    for unserved in unserved(link, name)? {
        path::unlink(link, top, unserved.file_name().into())?;
    }
    let mut directories = vec![(top, Vec::from(name), ino)];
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"version":1,"share":{"name":"nfs","path":"/nfs","address":"192.0.2.50:2049","id":7,"networks":["192.0.2.0/24"],"server":{"nfs":{"read_only_networks":["::/0"],"root_squash":true,"insecure_ports":false,"lease_seconds":10}}}}"#;
        session::records::assert_stored_form::<ShareRecord>("/.shares/nfs", "system.pstorage.share", json);
        assert!(ShareRecord::decode("other", json.as_bytes()).is_err());
    }
}
