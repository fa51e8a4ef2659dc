//! Keeps the file of a volume that is being restored, so that the next attempt can continue with it.
//!
//! The file waits in a directory among the volumes. It thus counts towards their quota, while no release lists or opens it as a
//! volume. A restore holds the change lock of that directory.

use crate::bases::CLAIM_RETRY_DELAY;
use anyhow::Result;
use backup_repository::Id;
use session::cluster::ClusterSpec;
use session::error::ErrorKind;
use session::files::{self, creation_error, new_inode};
use session::link::{Link, with_link};
use session::observer::Observer;
use session::{bail_as, ensure_as};
use types::InodeId;
use volume_admin::volumes::{self, CHANGE_LOCK, RELEASE_TIMEOUT, VolumeFile, attachment};
use wire::names::{MetaError, MetaOp, MetaOutcome, RenameMode, SetAttr};
use wire::volume::backups::unfinished_restore_name;
use wire::volume::{DIRECTORY, VolumeEvent};

const FILE_NAME: &str = "data";
/// On the directory. It has the [`fingerprint`] that the file had before its first write.
const FINGERPRINT_XATTR: &str = wire::attributes::RESTORE.name;

/// The directory of a restore, which this session has locked.
pub(crate) struct Unfinished {
    parent: InodeId,
    ino: InodeId,
    name: String,
}

/// Hashes all settings of a new volume.
fn fingerprint(link: &mut Link, &VolumeFile { ino, size, .. }: &VolumeFile) -> Result<Vec<u8>> {
    let layout = volumes::by_inode(link, ino)?.layout;
    let mode = attachment::query(link, ino)?.attachment.mode;
    let mut names = match link.meta(MetaOp::Listxattr { ino })?? {
        MetaOutcome::List(names) => names,
        other => anyhow::bail!("unexpected reply from the cluster: {other:?}"),
    };
    // The opener names this session.
    names.retain(|name| name != wire::volume::OPENER_XATTR.as_bytes());
    names.sort();
    let mut xattrs = Vec::new();
    for name in names {
        xattrs.push((files::xattr(link, ino, &String::from_utf8_lossy(&name))?, name));
    }
    Ok(Id::of(&serde_json::to_vec(&(size, layout, mode.name(), xattrs))?).to_string().into())
}

/// Once an encrypted file has a name, the leader lets only the holder of a lock write it.
fn lock_file(link: &mut Link, ino: InodeId) -> Result<()> {
    let is_locked = volumes::lock(link, ino, CHANGE_LOCK, RELEASE_TIMEOUT)?.is_ok();
    ensure_as!(Busy, is_locked, "another command uses the file of the interrupted restore; try again in a minute");
    Ok(())
}

impl Unfinished {
    /// Returns `None` if the directory does not exist, or another restore has it.
    fn try_lock(link: &mut Link, volume: &str) -> Result<Option<Unfinished>> {
        let (parent, name) = (files::create_directory(link, DIRECTORY)?, unfinished_restore_name(volume));
        let find = |link: &mut Link| anyhow::Ok(files::lookup(link, parent, &name)?.map(|(_, found)| found.ino));
        let Some(ino) = find(link)? else { return Ok(None) };
        let is_locked = match volumes::lock(link, ino, CHANGE_LOCK, RELEASE_TIMEOUT) {
            Err(error) if ErrorKind::of(&error) == ErrorKind::NotFound => false,
            result => result?.is_ok(),
        };
        // The previous holder removes the directory when it ends.
        Ok((is_locked && find(link)? == Some(ino)).then_some(Unfinished { parent, ino, name }))
    }

    /// Creates the directory unless it exists, and waits for another restore that has it. Returns `None` for a scoped key, which
    /// may create only volumes.
    pub fn lock(link: &mut Link, volume: &str, observer: &dyn Observer) -> Result<Option<Unfinished>> {
        volume::check_name(volume)?;
        let mut has_waited = false;
        loop {
            let (parent, name) = (files::create_directory(link, DIRECTORY)?, unfinished_restore_name(volume).into());
            match link.meta(MetaOp::Mkdir { parent, name, new: new_inode(0o700) })? {
                Ok(_) | Err(MetaError::Exists) => {}
                Err(error) if ErrorKind::from(&error) == ErrorKind::PermissionDenied => return Ok(None),
                Err(error) => return Err(creation_error(error)),
            }
            if let Some(locked) = Unfinished::try_lock(link, volume)? {
                return Ok(Some(locked));
            } else if !std::mem::replace(&mut has_waited, true) {
                observer.status(&format!("Waiting for another restore of volume `{volume}` to end."));
            }
            observer.check_cancelled()?;
            link.sleep(CLAIM_RETRY_DELAY)?;
        }
    }

    fn file(&self, link: &mut Link) -> Result<Option<VolumeFile>> {
        Ok(files::lookup(link, self.ino, FILE_NAME)?.map(|(_, file)| file))
    }

    /// Like [`volumes::prepare`]. Beside an earlier file, the new one gets its size only in [`Self::keep`], because a quota
    /// may not have room for both.
    pub fn prepare(&self, link: &mut Link, volume: &str, size: u64) -> Result<VolumeFile> {
        let initial_size = if self.file(link)?.is_some() { 1 } else { size };
        Ok(VolumeFile { size, ..volumes::prepare(link, volume, initial_size)? })
    }

    /// Returns the file of an earlier attempt, if that had the settings of `new`. Some settings cannot change once there is data.
    pub fn find_earlier(
        &self,
        link: &mut Link,
        new: &VolumeFile,
        observer: &dyn Observer,
    ) -> Result<Option<VolumeFile>> {
        let Some(earlier) = self.file(link)? else { return Ok(None) };
        if files::xattr(link, self.ino, FINGERPRINT_XATTR)? == Some(fingerprint(link, new)?) {
            lock_file(link, earlier.ino)?;
            attachment::allow_maintenance(link, earlier.ino)?;
            return Ok(Some(VolumeFile { name: new.name.clone(), ..earlier }));
        }
        observer.warn(&format!(
            "the interrupted restore of volume `{}` had another size or other settings, so this one starts over",
            new.name
        ));
        observer.confirm("Delete what the interrupted restore has written?")?;
        self.delete_file(link).map(|()| None)
    }

    /// Makes a new file outlive this session.
    pub fn keep(&self, link: &mut Link, file: &VolumeFile) -> Result<()> {
        link.meta(MetaOp::Setattr { ino: file.ino, set: SetAttr { size: Some(file.size), ..SetAttr::default() } })??;
        lock_file(link, file.ino)?;
        let value = fingerprint(link, file)?;
        files::set_xattr(link, self.ino, FINGERPRINT_XATTR, Some(value))?;
        link.meta(MetaOp::Link { ino: file.ino, parent: self.ino, name: FILE_NAME.into() })?.map_err(creation_error)?;
        Ok(())
    }

    /// Makes the file a volume. With a second link instead of a rename, a crash would let the next restore write to that volume.
    pub fn publish(&self, link: &mut Link, file: &VolumeFile) -> Result<()> {
        let rename = MetaOp::Rename {
            parent: self.ino,
            name: FILE_NAME.into(),
            to_parent: self.parent,
            to_name: file.name.clone().into(),
            mode: RenameMode::NoReplace,
            keep: false,
        };
        match link.meta(rename)? {
            Ok(_) => link.report(VolumeEvent::Created { volume: file.name.clone(), size: file.size }),
            Err(MetaError::Exists) => bail_as!(Exists, "volume `{}` has been created in the meantime", file.name),
            Err(error) => return Err(creation_error(error)),
        }
        self.remove_if_empty(link);
        Ok(())
    }

    /// `status` reports a directory that remains, so a failure is ignored.
    pub fn remove_if_empty(&self, link: &mut Link) {
        _ = link.meta(MetaOp::Rmdir { parent: self.parent, name: self.name.clone().into() });
    }

    fn delete_file(&self, link: &mut Link) -> Result<()> {
        match link.meta(MetaOp::Unlink { parent: self.ino, name: FILE_NAME.into(), keep: false })? {
            Ok(_) | Err(MetaError::NotFound) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Deletes what an interrupted restore of a volume has written.
pub fn discard_restore(at: &ClusterSpec, volume: &str) -> Result<()> {
    volume::check_name(volume)?;
    with_link(at, |link| {
        let name = unfinished_restore_name(volume);
        let exists = session::records::find(link, DIRECTORY, &name)?.is_some();
        ensure_as!(NotFound, exists, "there is no interrupted restore of volume `{volume}`");
        let Some(unfinished) = Unfinished::try_lock(link, volume)? else {
            bail_as!(Busy, "a restore of volume `{volume}` is running; if it was killed, try again in a minute");
        };
        unfinished.delete_file(link)?;
        link.meta(MetaOp::Rmdir { parent: unfinished.parent, name: name.into() })??;
        Ok(())
    })
}
