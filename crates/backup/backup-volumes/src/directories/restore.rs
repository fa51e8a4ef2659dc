//! Restores a directory of a backup, or anything below one.
//!
//! The restore works in a staging directory next to its destination, and ends with a rename. That directory's name depends only on
//! the destination, so the next attempt finds what an interrupted one has left. It continues there if it restores the same entry of the same
//! backup, and otherwise empties the directory.

use super::paths::{self, attr_of};
use super::remote::Remote;
use super::sink::ClusterSink;
use crate::catalog::{EXCLUSIONS_TAG, is_incomplete, short_id};
use crate::error::classify;
use crate::progress::Observed;
use crate::recovery::{Patience, RestoreOptions, classify_restore, is_worth_resuming};
use crate::targets::Target;
use anyhow::{Context, Result, bail};
use backup_repository::{Backup, EntryKind, Handle, Id, PathReader, Restored};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::files::{self, ROOT, new_inode};
use session::link::Link;
use session::observer::{Observer, Unattended};
use std::sync::Arc;
use std::time::Duration;
use types::InodeId;
use volume_admin::budget::guard::{Accuracy, NewData, Work};
use volume_admin::budget::reserve::{AtReserve, Reserve};
use volume_admin::volumes::{self, CHANGE_LOCK, RELEASE_TIMEOUT};
use wire::names::{MetaError, MetaOp, MetaOutcome, RenameMode};
use wire::volume::VolumeEvent;
use wire::volume::backups::BackupEvent;

const STAGING_PREFIX: &str = ".pstorage-restore-";
/// Marks a staging directory, and identifies what it holds a part of. Only root can set it through a mount.
const STAGING_XATTR: &str = wire::attributes::RESTORE.name;
const CLEANUP_PATIENCE: Duration = Duration::from_secs(30);

/// A directory or another entry of a backup. While it is open, the target cannot be pruned.
pub struct PathBackup {
    pub backup: Backup,
    pub path: String,
    reader: PathReader,
    target: String,
    objects: Arc<dyn backup_target::Target>,
    rate: Option<u64>,
    options: RestoreOptions,
}

impl PathBackup {
    pub fn is_directory(&self) -> bool {
        self.reader.entry().kind == EntryKind::Directory
    }
}

impl Target {
    /// Opens a path in the backup whose id starts with `id`, or else in the newest backup of a directory that leads to it.
    pub fn open_path(&self, path: &str, id: Option<&str>) -> Result<PathBackup> {
        let path = paths::normalize(path)?;
        self.open_path_in(self.select(&path, id)?, path)
    }

    /// Like [`Self::open_path`], for a backup that is already chosen. The path must be normalized.
    pub fn open_path_in(&self, backup: Backup, path: String) -> Result<PathBackup> {
        let observer = &*self.observer;
        // A signal must not leave the lock behind.
        observer.enable_cancellation()?;
        let reader = self.repository.open_path(backup.id, &path, &self.monitor(observer)).map_err(classify);
        let mut reader = reader.with_context(|| format!("cannot restore from backup {}", short_id(backup.id)))?;
        reader.set_on_damage(self.restore_options.on_damage);
        let lacks_files = backup.directory(&path).is_some_and(|directory| is_incomplete(&backup, &directory.path));
        if lacks_files && reader.entry().kind == EntryKind::Directory {
            observer.warn(&format!(
                "backup {} is incomplete, so files may be missing; `pstorage backup list {path}` shows which backups are complete",
                short_id(backup.id)
            ));
        }
        if backup.tags.iter().any(|tag| tag == EXCLUSIONS_TAG) && reader.entry().kind == EntryKind::Directory {
            observer
                .note(&format!("backup {} was made with --exclude, and lacks what that matched", short_id(backup.id)));
        }
        let has_damage = backup.directory(&path).filter(|directory| directory.damaged > 0);
        if let Some(directory) =
            has_damage.filter(|_| reader.entry().is_damaged || reader.entry().kind == EntryKind::Directory)
        {
            observer.warn(&format!(
                "files in `{}` had lost data before backup {}, and are restored with the mark that `pstorage metadata report` \
                 lists; `pstorage backup list {path}` shows which backups are intact",
                directory.path,
                short_id(backup.id)
            ));
        }
        Ok(PathBackup {
            backup,
            path,
            reader,
            target: self.name.clone(),
            objects: self.objects.clone(),
            rate: self.rate,
            options: self.restore_options,
        })
    }
}

/// The names of a restore in its parent directory.
#[derive(Clone)]
struct Destination {
    path: String,
    parent: InodeId,
    name: String,
    staging_name: String,
}

impl Destination {
    fn find(link: &mut Link, path: String) -> Result<Destination> {
        ensure_as!(
            InvalidInput,
            !path.starts_with("/."),
            "cannot restore to `{path}`: the cluster keeps its own records in names that start with `/.`; choose another path with --as"
        );
        let (above, name) = path.rsplit_once('/').expect("the path is normalised");
        let parent = paths::resolve(link, above)?.last().map_or(ROOT, |(_, attr)| attr.ino);
        let staging_name = format!("{STAGING_PREFIX}{:.16}", Id::of(name.as_bytes()));
        let destination = Destination { parent, name: name.into(), staging_name, path };
        destination.check_free(paths::lookup(link, parent, destination.name.as_bytes())?.is_none())?;
        Ok(destination)
    }

    fn check_free(&self, is_free: bool) -> Result<()> {
        let path = &self.path;
        ensure_as!(Exists, is_free, "`{path}` already exists; restore to another path with --as, or rename it first");
        Ok(())
    }

    /// Creates the staging directory unless it exists, and locks it until the session ends.
    fn lock_staging(&self, link: &mut Link) -> Result<InodeId> {
        let (parent, name, path) = (self.parent, self.staging_name.as_bytes(), &self.path);
        let attr = match link.meta(MetaOp::Mkdir { parent, name: name.into(), new: new_inode(0o700) })? {
            Err(MetaError::Exists) => attr_of(link.meta(MetaOp::Lookup { parent, name: name.into() })??)?,
            result => attr_of(result?)?,
        };
        // The parent's owner can give this name to a directory of their own, or to one that only root may empty.
        let listing = link.meta(MetaOp::Readdir { ino: attr.ino, after: Vec::new(), limit: 1 })?;
        let is_empty = matches!(listing, Ok(MetaOutcome::Names { entries, .. }) if entries.is_empty());
        let is_staging = is_empty || files::xattr(link, attr.ino, STAGING_XATTR)?.is_some();
        ensure_as!(
            Exists,
            is_staging && attr.uid == 0 && attr.mode & 0o077 == 0,
            "`{}` next to `{path}` does not belong to a restore; remove it",
            self.staging_name
        );
        let locked = volumes::lock(link, attr.ino, CHANGE_LOCK, RELEASE_TIMEOUT)?;
        ensure_as!(
            Busy,
            locked.is_ok(),
            "another restore to `{path}` is running; if it was killed, try again in a minute"
        );
        if files::xattr(link, attr.ino, STAGING_XATTR)?.is_none() {
            files::set_xattr(link, attr.ino, STAGING_XATTR, Some(Vec::new()))?;
        }
        Ok(attr.ino)
    }

    fn publish(&self, link: &mut Link, staging: InodeId) -> Result<()> {
        let (name, to_parent) = (self.name.as_bytes(), self.parent);
        let (name, to_name, mode) = (name.into(), name.into(), RenameMode::NoReplace);
        let renamed = link.meta(MetaOp::Rename { parent: staging, name, to_parent, to_name, mode, keep: false })?;
        self.check_free(renamed != Err(MetaError::Exists))?;
        Ok(renamed.map(drop)?)
    }

    fn removal(&self) -> MetaOp {
        MetaOp::Rmdir { parent: self.parent, name: self.staging_name.clone().into() }
    }

    /// It has a session of its own, because that of the restore may have been cancelled or lost.
    fn discard(&self, at: &ClusterSpec) -> Result<()> {
        let (remote, own) = (Remote::open(at, &Unattended, Some(CLEANUP_PATIENCE))?, self.clone());
        clear_staging(&remote, remote.call(move |link| own.lock_staging(link))?, Vec::new())?;
        remote.meta(self.removal()).map(drop)
    }
}

/// Empties a staging directory, and then records what it will hold. No restore continues in one that is partly emptied.
fn clear_staging(remote: &Remote, staging: InodeId, content: Vec<u8>) -> Result<()> {
    let mark = |value| remote.call(move |link| files::set_xattr(link, staging, STAGING_XATTR, Some(value)));
    mark(Vec::new())?;
    ClusterSink::new(remote).clear(staging)?;
    mark(content)
}

impl PathBackup {
    /// Creates `destination`, which appears only once it is complete.
    pub fn restore(&self, at: &ClusterSpec, destination: &str, observer: &dyn Observer) -> Result<Restored> {
        let (path, remote) = (paths::normalize(destination)?, Remote::open(at, observer, None)?);
        let (destination, staging) = remote.call(move |link| {
            let destination = Destination::find(link, path)?;
            let staging = destination.lock_staging(link);
            Ok((destination.clone(), staging.with_context(|| format!("cannot create `{}`", destination.path))?))
        })?;
        let result = self.fill_and_publish(&remote, &destination, staging, observer);
        drop(remote);
        let Destination { staging_name, path, .. } = &destination;
        if result.as_ref().is_err_and(|error| is_worth_resuming(error, observer)) {
            observer.note(&format!("repeat the restore to continue it, or remove `{staging_name}` next to `{path}`"));
        } else if result.is_err()
            && let Err(error) = destination.discard(at)
        {
            observer.warn(&format!("`{staging_name}` remains until the next restore to `{path}`: {error:#}"));
        }
        result.with_context(|| format!("`{}` was not created", destination.path))
    }

    fn fill_and_publish(
        &self,
        remote: &Remote,
        destination: &Destination,
        staging: InodeId,
        observer: &dyn Observer,
    ) -> Result<Restored> {
        let name = destination.name.as_bytes();
        let content = Id::of(format!("{}{}", self.backup.id, self.path).as_bytes()).to_string().into_bytes();
        if remote.call(move |link| files::xattr(link, staging, STAGING_XATTR))?.as_ref() == Some(&content) {
            observer.status(&format!("Continuing the interrupted restore of `{}`.", destination.path));
        } else {
            clear_staging(remote, staging, content)?;
        }
        let _patience = Patience::new(&self.objects, self.options);
        let sink = self.prepare(remote, staging, &destination.path, observer)?;
        let restored = self.reader.restore(&sink, Handle(staging.0), name, &Observed::new(observer, self.rate));
        let (restored, destination, event) =
            (restored.map_err(classify_restore)?, destination.clone(), self.event(&destination.path));
        remote.call(move |link| {
            destination.publish(link, staging)?;
            link.report(event);
            // The restore is complete, so a failure is ignored.
            _ = link.meta(destination.removal());
            Ok(restored)
        })
    }

    /// Replaces the content and the attributes of the directory `path`, which is not in use yet. `open` returns its inode, or `None`
    /// if there is nothing to do. `commit` runs in the same session once the content is complete.
    pub fn restore_into(
        &self,
        at: &ClusterSpec,
        path: &str,
        open: impl FnOnce(&mut Link) -> Result<Option<InodeId>> + Send + 'static,
        commit: impl FnOnce(&mut Link, InodeId) -> Result<()> + Send + 'static,
        observer: &dyn Observer,
    ) -> Result<()> {
        let remote = Remote::open(at, observer, None)?;
        let Some(ino) = remote.call(open)? else { return Ok(()) };
        let event = self.event(path);
        ClusterSink::new(&remote).clear(ino)?;
        let _patience = Patience::new(&self.objects, self.options);
        let sink = self.prepare(&remote, ino, path, observer)?;
        self.reader.restore_into(&sink, Handle(ino.0), &Observed::new(observer, self.rate)).map_err(classify)?;
        remote.call(move |link| commit(link, ino).map(|()| link.report(event)))
    }

    /// Checks the space for what the directory still lacks.
    fn prepare<'a>(
        &self,
        remote: &'a Remote<'a>,
        directory: InodeId,
        path: &str,
        observer: &'a dyn Observer,
    ) -> Result<ClusterSink<'a>> {
        let total = match self.backup.directory(&self.path).filter(|whole| whole.path == self.path) {
            Some(whole) => whole.size,
            None => self.reader.size(&Observed::new(observer, None)).map_err(classify_restore)?,
        };
        let bytes = match remote.meta(MetaOp::Space { ino: directory }) {
            Ok(MetaOutcome::Space(space)) => total.saturating_sub(space.used.bytes),
            _ => total,
        };
        let MetaOutcome::Attr { layout, .. } = remote.meta(MetaOp::Getattr { ino: directory })? else {
            bail!("unexpected reply from the cluster: expected attributes");
        };
        let action = format!("restoring `{path}`");
        let data = NewData { action, work: Work::Restore, accuracy: Accuracy::UpTo, layout, bytes };
        let at_reserve = AtReserve::of_restore(observer);
        let (need, mut reserve) = remote.call(move |link| Ok((data.need(link), Reserve::new(link, at_reserve))))?;
        // The session's own thread keeps it alive.
        need.map_or(Ok(()), |need| need.confirm(observer))?;
        reserve.expect(layout, bytes);
        Ok(ClusterSink::new(remote).within(reserve, path, observer))
    }

    fn event(&self, path: &str) -> VolumeEvent {
        let (volume, target, backup) = (path.into(), self.target.clone(), short_id(self.backup.id));
        VolumeEvent::Backup(BackupEvent::Restored { volume, target, backup })
    }
}
