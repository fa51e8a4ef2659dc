//! The snapshots of ordinary files and directories, and the clones of files. Those of volumes have further rules, so they are
//! refused here.

use crate::acl::GroupPermissions;
use crate::path;
use crate::target::{Destination, resolve_destination};
use anyhow::{Context, Result};
use csnap_engine::ENGINES;
use session::error::{ErrorKind, OrError};
use session::link::Link;
use session::{bail_as, ensure_as};
use types::InodeId;
use types::retention::Retention;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::snapshots::native;
use volume_admin::volumes;
use wire::directory_snapshots::{DIRECTORY_SNAPSHOTS_LEVEL, is_in_snapshot};
use wire::file_snapshots::{
    Change, GROUP_MAX, KEPT_BY_AGE_MAX, NAME_MAX, NewSnapshot, Query, SnapshotId, is_valid_name,
};
use wire::names::{Attr, FileKind, MetaError, MetaOp, NewInode, SetAttr};
use wire::volume::{DIRECTORY, Marks, SERVICES_DIRECTORY, STORES_DIRECTORY, TARGETS_DIRECTORY};

pub use wire::file_snapshots::Snapshot;

/// Names a snapshot of a file or a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotName<'a> {
    pub path: &'a str,
    pub name: &'a str,
}

impl<'a> SnapshotName<'a> {
    /// Splits `FILE@NAME` at the last `@`, which a path may contain but a name may not.
    pub fn parse(text: &'a str) -> Result<SnapshotName<'a>> {
        let split = text.rsplit_once('@').filter(|(_, name)| is_valid_name(name));
        split.map(|(path, name)| SnapshotName { path, name }).or_error(ErrorKind::InvalidInput, || {
            format!(
                "invalid snapshot `{text}`: expected FILE@NAME or DIR@NAME, with a name of up to {NAME_MAX} letters, digits, `.`, `_` and \
                 `-` that starts with a letter or digit"
            )
        })
    }
}

impl std::fmt::Display for SnapshotName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.path, self.name)
    }
}

#[derive(Clone, Debug)]
pub struct SnapshotInfo {
    pub snapshot: Snapshot,
    /// The bytes in one replica that deleting only this snapshot would free, unless it has clones.
    pub used: u64,
    pub clones: usize,
}

#[derive(Clone, Debug)]
pub struct FileSnapshots {
    /// Oldest first, including deleted ones that clones need.
    pub snapshots: Vec<SnapshotInfo>,
    pub is_clone: bool,
    /// The snapshots of a directory have no `used` and no `clones`.
    pub is_directory: bool,
    /// Each interval in seconds, with what its schedule keeps.
    pub schedules: Vec<(u64, Retention)>,
}

#[derive(Clone, Debug)]
pub struct History {
    /// Of the file or directory.
    pub ino: InodeId,
    /// Oldest first, without deleted ones.
    pub snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug)]
pub struct Cloned {
    pub path: String,
    pub size: u64,
    /// Its base has lost data, or was made from data that has.
    pub is_damaged: bool,
}

pub(crate) fn refuse_reserved(path: &str) -> Result<()> {
    let reserved = [DIRECTORY, STORES_DIRECTORY, SERVICES_DIRECTORY, TARGETS_DIRECTORY].map(str::as_bytes);
    ensure_as!(
        InvalidInput,
        path::components(path)?.first().is_none_or(|top| !reserved.contains(top)),
        "`{path}` belongs to the volumes; use `pstorage volume snapshot` and `pstorage volume clone`"
    );
    Ok(())
}

fn ordinary_file(link: &mut Link, path: &str) -> Result<Attr> {
    let attr = subject(link, path)?;
    ensure_as!(InvalidInput, attr.kind == FileKind::File, "`{path}` is not a regular file");
    Ok(attr)
}

/// Returns the file or directory whose snapshots a command is about.
pub(crate) fn subject(link: &mut Link, path: &str) -> Result<Attr> {
    refuse_reserved(path)?;
    let found = path::find(link, path)?;
    let (attr, _) = found.or_error(ErrorKind::NotFound, || format!("`{path}`: no such file or directory"))?;
    ensure_as!(
        InvalidInput,
        !is_in_snapshot(attr.ino),
        "`{path}` is part of a snapshot; copy it with `pstorage fs cp -a`, or name a whole snapshot as DIR@NAME"
    );
    if attr.kind == FileKind::Dir {
        // A leader of an earlier release refuses the query, and so does one below the feature level.
        let is_known = link.meta(MetaOp::Snapshots(Box::new(Query::Retention { ino: attr.ino })))?;
        ensure_as!(
            Unsupported,
            !matches!(is_known, Err(MetaError::IsDir | MetaError::LevelTooLow)),
            "snapshots of directories need feature level {DIRECTORY_SNAPSHOTS_LEVEL}; upgrade all servers and run `pstorage \
             upgrade finalize`"
        );
        return Ok(attr);
    }
    ensure_as!(
        InvalidInput,
        attr.kind == FileKind::File,
        "`{path}` is not a regular file or a directory; only those have snapshots"
    );
    let attr = GroupPermissions::fetch(link, [&attr])?.restrict(attr);
    ensure_as!(
        InvalidInput,
        volumes::marks(link, attr.ino)? == Marks::default(),
        "`{path}` is a volume that has a csnap store or is incomplete; use the `pstorage volume` commands"
    );
    Ok(attr)
}

pub(crate) fn existing(link: &mut Link, ino: InodeId, name: SnapshotName) -> Result<Snapshot> {
    native::find(link, ino, name.name)?.or_error(ErrorKind::NotFound, || {
        format!("snapshot `{name}` does not exist; `pstorage fs snapshots` shows the existing ones")
    })
}

/// Like [`existing`], but also fails if the snapshot does not have the UUID `expected`.
pub(crate) fn unchanged(link: &mut Link, ino: InodeId, name: SnapshotName, expected: Option<u128>) -> Result<Snapshot> {
    let snapshot = existing(link, ino, name)?;
    ensure_as!(
        NotFound,
        expected.is_none_or(|uuid| uuid == snapshot.uuid),
        "`{name}` is now another snapshot than the one that was chosen, so nothing was changed"
    );
    Ok(snapshot)
}

pub fn get(link: &mut Link, name: SnapshotName) -> Result<Snapshot> {
    let ino = subject(link, name.path)?.ino;
    existing(link, ino, name)
}

pub fn history(link: &mut Link, path: &str) -> Result<History> {
    let ino = subject(link, path)?.ino;
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
    let snapshots = all.filter(|snapshot| !snapshot.is_deleted && !snapshot.is_for_directory()).collect();
    Ok(History { ino, snapshots })
}

fn new_snapshot(ino: InodeId, name: &str) -> Result<NewSnapshot> {
    Ok(NewSnapshot { ino, name: name.into(), uuid: host::random::nonzero_u128()?, created: None, schedule: None })
}

/// Takes snapshots of different files, or of different directories, at one instant, also while they are being written.
pub fn take(link: &mut Link, names: &[SnapshotName]) -> Result<Vec<Snapshot>> {
    ensure_as!(InvalidInput, (1..=GROUP_MAX).contains(&names.len()), "specify between 1 and {GROUP_MAX} files");
    let mut all: Vec<NewSnapshot> = Vec::new();
    for name in names {
        let ino = subject(link, name.path)?.ino;
        ensure_as!(InvalidInput, all.iter().all(|new| new.ino != ino), "the file `{}` is named twice", name.path);
        let is_new = native::find(link, ino, name.name)?.is_none();
        ensure_as!(Exists, is_new, "snapshot `{name}` already exists; choose another name, or delete it first");
        all.push(new_snapshot(ino, name.name)?);
    }
    Ok(native::change(link, Change::Take(all)).context("cannot take the snapshot")?.taken)
}

pub fn list(link: &mut Link, path: &str) -> Result<FileSnapshots> {
    let Attr { ino, kind, .. } = subject(link, path)?;
    let (listing, is_directory) = (native::list(link, ino)?, kind == FileKind::Dir);
    let (usage, clones) = match is_directory {
        true => (vec![Default::default(); listing.snapshots.len()], Vec::new()),
        false => (native::usage(link, ino, &listing)?, native::clones(link, ino)?),
    };
    let by_age = native::retention(link, ino)?;
    let schedules = listing.settings.schedules.iter().map(|schedule| {
        (schedule.interval, by_age.get(&schedule.interval).copied().unwrap_or(Retention::newest(schedule.keep)))
    });
    let schedules = schedules.collect();
    // Those without a name belong to the snapshots of the file's directory.
    let own = listing.snapshots.into_iter().zip(usage).filter(|(listed, _)| !listed.snapshot.name.is_empty());
    let snapshots = own.map(|(listed, usage)| SnapshotInfo {
        clones: clones.iter().filter(|(id, _)| *id == listed.snapshot.id).count(),
        used: usage.exclusive,
        snapshot: listed.snapshot,
    });
    Ok(FileSnapshots { snapshots: snapshots.collect(), is_clone: listing.base.is_some(), is_directory, schedules })
}

/// Its clones keep their content, and its space returns after the last of them. `expected` is the UUID that it must have.
pub fn delete(link: &mut Link, name: SnapshotName, expected: Option<u128>) -> Result<Snapshot> {
    let ino = subject(link, name.path)?.ino;
    let snapshot = unchanged(link, ino, name, expected)?;
    let deleted = native::change(link, Change::Delete(SnapshotId { ino, id: snapshot.id }));
    deleted.map(|_| snapshot).with_context(|| format!("cannot delete snapshot `{name}`"))
}

/// Sets the schedule with this interval in seconds, or without `keep` ends it.
pub fn set_schedule(link: &mut Link, path: &str, interval: u64, keep: Option<Retention>) -> Result<()> {
    let ino = subject(link, path)?.ino;
    ensure_as!(
        InvalidInput,
        keep.is_none_or(|keep| keep.kept_max() <= KEPT_BY_AGE_MAX),
        "a schedule keeps at most {KEPT_BY_AGE_MAX} snapshots, so the counts of its policy must not add up to more"
    );
    let change = match keep.filter(|keep| keep.as_count().is_none()) {
        Some(retention) => Change::SetScheduleByAge { ino, interval, retention },
        None => Change::SetSchedule { ino, interval, keep: keep.and_then(|keep| keep.as_count()) },
    };
    native::change(link, change).map(drop).with_context(|| format!("cannot change the schedule of `{path}`"))
}

/// Declares a damaged file's current content intact. Returns false if it was not damaged.
pub fn clear_damage(link: &mut Link, path: &str) -> Result<bool> {
    let is_volume = path::components(path)?.first() == Some(&DIRECTORY.as_bytes());
    ensure_as!(InvalidInput, !is_volume, "`{path}` belongs to the volumes; use `pstorage volume clear-damage`");
    let ino = ordinary_file(link, path)?.ino;
    let cleared =
        DamageState::of(ENGINES, link, ino)?.clear(link, ino, &[], "replace it with a copy from `pstorage fs cp`");
    cleared.with_context(|| format!("cannot clear the damage of `{path}`"))
}

/// Splits `FILE[@NAME]` into a path and a snapshot's name, by what exists.
pub fn resolve_source<'a>(link: &mut Link, source: &'a str) -> Result<(&'a str, Option<&'a str>)> {
    let Ok(split) = SnapshotName::parse(source) else { return Ok((source, None)) };
    if path::find(link, source)?.is_none() {
        return Ok((split.path, Some(split.name)));
    }
    if let Some((other, _)) =
        path::find(link, split.path)?.filter(|(other, _)| matches!(other.kind, FileKind::File | FileKind::Dir))
        && native::find(link, other.ino, split.name).is_ok_and(|found| found.is_some())
    {
        bail_as!(
            InvalidInput,
            "`{source}` is both a file and a snapshot of `{}`; add `--current` for the file, or name the snapshot with \
             `--snapshot`",
            split.path
        );
    }
    Ok((source, None))
}

/// Creates a file with the mode and owner of `path`, and with the content of its `snapshot` or else its current content. If
/// `target` is a directory, the clone is placed inside it.
pub fn clone(link: &mut Link, path: &str, snapshot: Option<&str>, target: &str) -> Result<Cloned> {
    let attr = ordinary_file(link, path)?;
    let to = resolve_destination(link, target, path::components(path)?.pop().unwrap_or_default(), false, false)?;
    refuse_reserved(&to.display_path)?;
    if to.old.is_some() {
        return Err(exists(&to));
    }
    if let Some(name) = snapshot {
        let base = existing(link, attr.ino, SnapshotName { path, name })?;
        return create_clone(link, &attr, &base, to);
    }
    let new = new_snapshot(attr.ino, &format!("clone-{:016x}", host::random::nonzero_u64()?))?;
    let mut changed =
        native::change(link, Change::Take(vec![new])).with_context(|| format!("cannot clone `{path}`"))?;
    let base = changed.taken.pop().context("unexpected reply from the cluster: expected a snapshot")?;
    let cloned = create_clone(link, &attr, &base, to);
    // It is refused only if the snapshot or its file has gone already.
    let deleted = native::try_change(link, Change::Delete(SnapshotId { ino: attr.ino, id: base.id }));
    let cloned = cloned?;
    deleted.map(|_| cloned).with_context(|| format!("failed to delete the temporary snapshot `{path}@{}`", base.name))
}

fn exists(to: &Destination) -> anyhow::Error {
    ErrorKind::Exists.error(format!("`{}` already exists; choose another name, or remove it first", to.display_path))
}

/// The clone gets its name last, so a failure leaves no file.
fn create_clone(link: &mut Link, source: &Attr, base: &Snapshot, to: Destination) -> Result<Cloned> {
    let failure = |e: MetaError| match e {
        MetaError::Exists => exists(&to),
        e => ErrorKind::from(&e).error(format!("cannot create `{}`: {e}", to.display_path)),
    };
    let new = NewInode { mode: source.mode, uid: source.uid, gid: source.gid, mtime: None, exact: true };
    let created = link.meta(MetaOp::Tmpfile { parent: to.parent, new, layout: None })?.map_err(failure)?;
    link.depend_on_session();
    let ino = path::attr(created)?.0.ino;
    link.meta(MetaOp::Setattr { ino, set: SetAttr { size: Some(base.size), ..SetAttr::default() } })?
        .map_err(failure)?;
    native::change(link, Change::SetBase { ino, base: SnapshotId { ino: source.ino, id: base.id } })
        .with_context(|| format!("cannot create `{}`", to.display_path))?;
    native::create_first_replicas(link, ino);
    link.meta(MetaOp::Link { ino, parent: to.parent, name: to.name.clone() })?.map_err(failure)?;
    Ok(Cloned { path: to.display_path, size: base.size, is_damaged: base.is_damaged })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_follows_the_last_at_sign() {
        assert_eq!(SnapshotName::parse("/a@b/c@d@e.1").unwrap(), SnapshotName { path: "/a@b/c@d", name: "e.1" });
        for text in ["/a", "/a@", "/a@b/c", "/a@-b"] {
            assert!(SnapshotName::parse(text).is_err(), "{text}");
        }
    }
}
