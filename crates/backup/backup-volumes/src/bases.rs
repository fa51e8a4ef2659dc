//! Takes and deletes the snapshots from which backups are read.
//!
//! Each snapshot stays as the base of the volume's next backup to that repository. Nothing else is recorded in the cluster: a
//! backup names the UUID of its snapshot, so after any surprise the two simply do not match, and the whole volume is read.

use crate::catalog::short_id;
use crate::claims::{Claims, GivesWay};
use crate::source::version;
use crate::targets::Target;
use anyhow::Result;
use backup_repository::{Backup, Id};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::error::ErrorKind;
use session::leader::Leader;
use session::link::{Link, with_link};
use session::observer::Observer;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::InodeId;
use types::snapshots::Snapshot;
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::history::History;
use volume_admin::snapshots::mirrored;
use volume_admin::snapshots::names::BACKUP_PREFIX;
use volume_admin::volumes::{self, VolumeFile, backups};
use volume_admin::{Engines, snapshots};
use volume_stack::Volume;

pub(crate) const CLAIM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts the names of the snapshots for a repository.
pub(crate) fn prefix_of(repository: Id) -> String {
    format!("{BACKUP_PREFIX}{}.", short_id(repository))
}

pub(crate) fn new_name(repository: Id) -> Result<String> {
    Ok(format!("{}{:08x}", prefix_of(repository), host::random::nonzero_u64()? as u32))
}

/// See [`backups::claim`].
pub(crate) fn claim_number(Id(id): Id) -> u32 {
    u32::from_be_bytes([id[0], id[1], id[2], id[3]])
}

/// Deletes the snapshots for a repository that is no longer used, because no later backup would. A failure causes a warning.
pub(crate) fn delete_all(at: &ClusterSpec, repository: Id, observer: &dyn Observer) {
    let delete = |link: &mut Link| {
        for volume in volumes::all_volumes(&mut Leader::of(link)?)? {
            if let Err(e) = backups::delete_bases_with_prefix(link, volume.ino, &prefix_of(repository)) {
                observer.warn(&format!("volume `{}`: {e:#}", String::from_utf8_lossy(&volume.name)));
            }
        }
        Ok(())
    };
    if let Err(e) = with_link(at, delete) {
        observer.warn(&format!("the volumes keep their snapshots named {}*: {e:#}", prefix_of(repository)));
    }
}

/// The recovery points that a backup reads instead of new snapshots, by volume. The mirror deletes none while it is open.
pub(crate) type Points = BTreeMap<String, (Snapshot, Volume)>;

/// The snapshots of one backup.
pub(crate) struct Bases<'a> {
    engines: Engines,
    at: &'a ClusterSpec,
    target: &'a Target,
    names: &'a [&'a str],
    /// Starts the names of the snapshots for this repository.
    prefix: String,
    /// The name of the new snapshots.
    pub name: String,
    observer: &'a dyn Observer,
}

impl<'a> Bases<'a> {
    pub fn new(
        engines: Engines,
        at: &'a ClusterSpec,
        target: &'a Target,
        names: &'a [&'a str],
        observer: &'a dyn Observer,
    ) -> Result<Bases<'a>> {
        let prefix = prefix_of(target.repository.id());
        let name = new_name(target.repository.id())?;
        Ok(Bases { engines, at, target, names, prefix, name, observer })
    }

    fn repository(&self) -> u32 {
        claim_number(self.target.repository.id())
    }

    /// Waits for other backups of the volumes to this repository, and takes the snapshots. `earlier` is brought up to date if it
    /// lacks the backup of a snapshot.
    pub fn take(&self, earlier: &mut Cow<[Backup]>, gives_way: GivesWay) -> Result<(Claims, Points)> {
        let mut has_waited = false;
        loop {
            if let Some(taken) = with_link(self.at, |link| self.try_take(link, earlier, gives_way))? {
                return Ok(taken);
            } else if !std::mem::replace(&mut has_waited, true) {
                self.observer.status(&format!("Waiting for another backup of `{}` to end.", self.names.join("`, `")));
            }
            self.observer.check_cancelled()?;
            std::thread::sleep(CLAIM_RETRY_DELAY);
        }
    }

    fn try_take(
        &self,
        link: &mut Link,
        earlier: &mut Cow<[Backup]>,
        gives_way: GivesWay,
    ) -> Result<Option<(Claims, Points)>> {
        let mut files = Vec::new();
        // All commands lock volumes in the order of their names.
        for name in BTreeSet::from_iter(self.names) {
            let file = volumes::get_for_change(link, name)?;
            ensure_as!(
                Unsupported,
                Engine::of(link, file.ino)? != Some(Engine::Csnap),
                "backups need native snapshots, but volume `{name}` uses csnap; run `pstorage volume convert {name}` first"
            );
            files.push(file);
        }
        let inodes = files.iter().map(|file| file.ino).collect();
        let Some(claims) = Claims::take(self.at, inodes, self.repository(), gives_way)? else { return Ok(None) };
        files.iter().try_for_each(|file| self.delete_leftovers(link, file, earlier))?;
        let mut points = Points::new();
        for (file, point) in mirrored::points_to_read(self.engines, link, &files)? {
            let reader = History::of(self.engines, link, &file)?.open(self.at, &point)?;
            points.insert(file.name, (point, reader));
        }
        let others = self.names.iter().filter(|name| !points.contains_key(**name));
        let wanted = Vec::from_iter(others.map(|name| format!("{name}@{}", self.name)));
        if !wanted.is_empty() {
            let wanted = Vec::from_iter(wanted.iter().map(String::as_str));
            snapshots::take(self.engines, link, &wanted, Some(Engine::Native))?;
        }
        Ok(Some((claims, points)))
    }

    /// Deletes the snapshots of backups that were killed, so that a series of crashes cannot pile them up.
    fn delete_leftovers(&self, link: &mut Link, file: &VolumeFile, earlier: &mut Cow<[Backup]>) -> Result<()> {
        let (mut own, cluster) = (self.own_snapshots(link, file)?, link.cluster);
        let is_backed_up = |snapshot: &Snapshot, all: &[Backup]| {
            let version = version(cluster, snapshot);
            all.iter().flat_map(|backup| &backup.images).any(|image| image.version == version)
        };
        if own.last().is_some_and(|newest| !is_backed_up(newest, earlier)) {
            *earlier = self.target.list()?.into();
        }
        own.iter().rposition(|snapshot| is_backed_up(snapshot, earlier)).map(|base| own.remove(base));
        // The session of the killed backup may still have its snapshot open. The next attempt then deletes it.
        _ = self.delete(link, file, &own);
        Ok(())
    }

    /// Deletes the older snapshots for this repository, or after a failure the new one.
    pub fn delete_unneeded(&self, has_succeeded: bool) {
        for name in self.names {
            match with_link(self.at, |link| self.delete_unneeded_of(link, name, has_succeeded)) {
                Err(e) if ErrorKind::of(&e) != ErrorKind::NotFound => self
                    .observer
                    .warn(&format!("volume `{name}` keeps an unneeded snapshot until its next backup: {e:#}")),
                _ => {}
            }
        }
    }

    fn delete_unneeded_of(&self, link: &mut Link, name: &str, has_succeeded: bool) -> Result<()> {
        let file = volumes::get_for_change(link, name)?;
        let mut all = self.own_snapshots(link, &file)?;
        let Some(own) = all.iter().find(|snapshot| snapshot.name == self.name).map(|own| own.id) else { return Ok(()) };
        all.retain(|other| if has_succeeded { other.id < own } else { other.id == own });
        // A backup that has started meanwhile has done this already.
        if self.can_claim(link, file.ino)? { self.delete(link, &file, &all) } else { Ok(()) }
    }

    fn can_claim(&self, link: &mut Link, ino: InodeId) -> Result<bool> {
        backups::claim(link, ino, self.repository(), Duration::from_millis(500))
    }

    /// Oldest first.
    fn own_snapshots(&self, link: &mut Link, file: &VolumeFile) -> Result<Vec<Snapshot>> {
        let mut all = History::of(self.engines, link, file)?.snapshots;
        all.retain(|snapshot| snapshot.name.starts_with(&self.prefix));
        Ok(all)
    }

    fn delete(&self, link: &mut Link, file: &VolumeFile, all: &[Snapshot]) -> Result<()> {
        let delete = |old: &Snapshot| snapshots::delete(self.engines, link, &format!("{}@{}", file.name, old.name));
        // One that is open must not keep the others.
        Vec::from_iter(all.iter().map(delete)).into_iter().try_for_each(|result| result.map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use volume_admin::snapshots::names;

    /// Otherwise these snapshots would prevent commands as the user's do, or another repository's backups would delete them.
    #[test]
    fn a_snapshot_is_recognised_as_the_base_for_one_repository() {
        let name = new_name(Id([0xab; 32])).unwrap();
        names::check_name(&name).unwrap();
        assert!(names::is_backup_base(&name), "{name}");
        assert!(name.starts_with(&prefix_of(Id([0xab; 32]))), "{name}");
        assert!(!name.starts_with(&prefix_of(Id([0xac; 32]))), "{name}");
    }
}
