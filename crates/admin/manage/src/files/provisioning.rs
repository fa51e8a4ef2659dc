//! Snapshots and copies of the [directories](super::directories) that a program hands out. Every call can be repeated after a crash.

use super::directories::find;
use super::{Files, QuotaReport, Snapshot, SnapshotName};
use crate::Result;
use crate::backups::{PathBackup, ScheduleName, schedules};
use crate::volumes::provisioning::set_label;
use session::error::{ErrorKind, OrError};
use session::link::Link;
use session::{ensure_as, files};
use transfer::path;
use types::InodeId;
use volume_admin::snapshots::names;
use volume_admin::snapshots::native::{self, operations};
use volume_admin::volumes::{self, CHANGE_LOCK, LABEL_XATTR, RELEASE_TIMEOUT};
use wire::file_snapshots::{Change, Refusal};
use wire::names::{FileKind, MetaOp, RenameMode};

/// In all of these, `parent` is the name of a directory below the root.
impl Files<'_> {
    /// Returns the snapshots of a directory, oldest first and without those of backups. One that does not exist has none.
    pub fn subdirectory_snapshots(&self, parent: &str, name: &str) -> Result<Vec<Snapshot>> {
        self.0.with_link(|link| find(link, parent, name)?.map_or(Ok(Vec::new()), |ino| snapshots(link, ino)))
    }

    /// Like [`Self::subdirectory_snapshots`], for each of [`Self::subdirectories`].
    pub fn snapshots_of_subdirectories(&self, parent: &str, prefix: &str) -> Result<Vec<(String, Vec<Snapshot>)>> {
        self.0.with_link(|link| {
            let Some(parent) = volumes::directory(link, parent)? else { return Ok(Vec::new()) };
            let entries = path::list_with_prefix(link, parent, prefix.as_bytes())?;
            let directories = entries.into_iter().filter(|entry| entry.attr.kind == FileKind::Dir);
            directories
                .map(|entry| Ok((String::from_utf8_lossy(&entry.name).into(), snapshots(link, entry.attr.ino)?)))
                .collect()
        })
    }

    /// Takes a snapshot of each directory at one instant.
    pub fn snapshot_subdirectories(&self, parent: &str, names: &[&str], snapshot: &str) -> Result<()> {
        self.0.with_link(|link| {
            let new = names.iter().map(|name| operations::new_snapshot(get(link, parent, name)?, snapshot));
            let take = Change::Take(new.collect::<anyhow::Result<_>>()?);
            operations::change_patiently(link, &take)?.map(drop).map_err(|refusal| match refusal {
                // The parent has a snapshot for as long as its backup runs.
                Refusal::Nested(_) => ErrorKind::Busy.error(refusal.to_string()),
                _ => native::error_of(refusal),
            })
        })
    }

    pub fn delete_subdirectory_snapshot(&self, parent: &str, name: &str, snapshot: &str) -> Result<()> {
        self.0.with_link(|link| {
            let ino = get(link, parent, name)?;
            let missing = || format!("snapshot `/{parent}/{name}@{snapshot}` does not exist");
            let found = native::find(link, ino, snapshot)?.or_error(ErrorKind::NotFound, missing)?;
            operations::delete(link, ino, &operations::describe(found))
        })
    }

    /// Returns the text from [`Self::label_subdirectory`], or an empty one.
    pub fn subdirectory_label(&self, parent: &str, name: &str) -> Result<String> {
        self.0.with_link(|link| {
            let label = find(link, parent, name)?.map_or(Ok(None), |ino| files::xattr(link, ino, LABEL_XATTR))?;
            Ok(String::from_utf8_lossy(&label.unwrap_or_default()).into())
        })
    }

    /// Stores a text that pstorage does not interpret.
    pub fn label_subdirectory(&self, parent: &str, name: &str, label: &str) -> Result<()> {
        self.0.with_link(|link| get(link, parent, name).and_then(|ino| set_label(link, ino, label)))
    }

    /// Makes a directory name a backup schedule, or none. Schedules look for such directories only in `/kubernetes`.
    pub fn schedule_subdirectory(&self, parent: &str, name: &str, schedule: Option<ScheduleName>) -> Result<()> {
        self.0.with_link(|link| get(link, parent, name).and_then(|ino| schedules::assign(link, ino, schedule)))
    }

    pub fn rename_subdirectory(&self, parent: &str, name: &str, new_name: &str) -> Result<()> {
        self.0.with_link(|link| {
            let parent = volumes::create_directory(link, parent)?;
            let (name, to_name, mode) = (name.into(), new_name.into(), RenameMode::NoReplace);
            Ok(link.meta(MetaOp::Rename { parent, name, to_parent: parent, to_name, mode, keep: false })?.map(drop)?)
        })
    }

    /// Removes the content and the backup schedule of a directory, if it exists. Its snapshots stay.
    pub fn empty_subdirectory(&self, parent: &str, name: &str) -> Result<()> {
        self.0.with_link(|link| {
            let Some(ino) = find(link, parent, name)? else { return Ok(()) };
            schedules::assign(link, ino, None)?;
            let attr = path::attributes(link, &format!("/{parent}/{name}"))?;
            transfer::remove_contents(link, attr)
        })
    }

    /// Makes a directory equal to a snapshot of `origin`, and then sets its quota. One that has a quota is complete, and stays as
    /// it is.
    pub fn clone_subdirectory(
        &self,
        parent: &str,
        (origin, snapshot): (&str, &str),
        name: &str,
        quota: u64,
    ) -> Result<()> {
        self.0.with_link(|link| {
            let Some(target) = lock_unfinished(link, parent, name)? else { return Ok(()) };
            let (ino, path) = (get(link, parent, origin)?, &format!("/{parent}/{origin}"));
            let source = transfer::directory_snapshots::root_of(link, ino, SnapshotName { path, name: snapshot })?;
            transfer::tree::clone(link, source.ino, target, self.0.observer())?;
            set_quota(link, target, quota)
        })
    }

    /// Like [`Self::clone_subdirectory`], from a backup.
    pub fn restore_subdirectory(&self, parent: &str, backup: &PathBackup, name: &str, quota: u64) -> Result<()> {
        let (path, parent, name) = (format!("/{parent}/{name}"), parent.to_owned(), name.to_owned());
        let open = move |link: &mut Link| lock_unfinished(link, &parent, &name);
        let commit = move |link: &mut Link, ino| set_quota(link, ino, quota);
        Ok(backup.restore_into(&self.0.at, &path, open, commit, self.0.observer())?)
    }
}

fn get(link: &mut Link, parent: &str, name: &str) -> anyhow::Result<InodeId> {
    find(link, parent, name)?.or_error(ErrorKind::NotFound, || format!("directory `/{parent}/{name}` does not exist"))
}

fn snapshots(link: &mut Link, ino: InodeId) -> anyhow::Result<Vec<Snapshot>> {
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
    Ok(all.filter(|snapshot| !snapshot.is_deleted && !names::is_internal(&snapshot.name)).collect())
}

/// Returns `None` if the directory is complete. The lock keeps a second program from overwriting it after its users have started.
fn lock_unfinished(link: &mut Link, parent: &str, name: &str) -> anyhow::Result<Option<InodeId>> {
    let ino = get(link, parent, name)?;
    let locked = volumes::lock(link, ino, CHANGE_LOCK, RELEASE_TIMEOUT)?;
    ensure_as!(Busy, locked.is_ok(), "another process is filling directory `/{parent}/{name}`");
    Ok(QuotaReport::fetch(link, ino)?.is_none_or(|report| report.limit.bytes == 0).then_some(ino))
}

fn set_quota(link: &mut Link, ino: InodeId, bytes: u64) -> anyhow::Result<()> {
    Ok(link.meta(MetaOp::SetQuota { ino, bytes: Some(bytes), files: None })?.map(drop)?)
}
