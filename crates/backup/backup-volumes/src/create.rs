//! Backs up volumes from snapshots that are taken at one instant.

use crate::bases::{Bases, Points};
use crate::catalog::{
    CLUSTER_ID_TAG, CLUSTER_TAG, SCHEDULE_TAG, damage_tag, identity_tag, recovery_tag, short_id, volume_tag,
};
use crate::claims::{Claims, GivesWay, Yielding};
use crate::directories::{self, omissions::Skipped};
use crate::error::{classify, to_io};
use crate::settings::VolumeSettings;
use crate::source::{Difference, SnapshotSource, version};
use crate::targets::Target;
use anyhow::{Context, Result, bail, ensure};
use backup_repository::{Backup, BackupReport, BackupRequest, Image};
use jiff::Timestamp;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::{Link, with_link};
use session::observer::Observer;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use types::snapshots::Snapshot;
use types::{ClusterId, Layout};
use volume_admin::snapshots::damage;
use volume_admin::snapshots::history::History;
use volume_admin::volumes::replacement;
use volume_admin::{Engines, volumes};
use wire::file_snapshots::GROUP_MAX;
use wire::volume::VolumeEvent;
use wire::volume::backups::BackupEvent;

/// A schedule waits so long for one read, and then goes on to its other volumes.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Far more than comparing the largest volume takes, unless one of its chunks is unavailable.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub struct Created {
    pub backup: Backup,
    pub bytes_read: u64,
    pub bytes_uploaded: u64,
    /// Since the target was opened.
    pub requests: u64,
    pub skipped: Skipped,
}

impl Created {
    pub(crate) fn new(BackupReport { backup, bytes_read, bytes_uploaded }: BackupReport, target: &Target) -> Created {
        Created { backup, bytes_read, bytes_uploaded, requests: target.requests(), skipped: Skipped::default() }
    }

    /// Fails if files were skipped. The backup exists nevertheless.
    pub fn check_complete(&self) -> Result<()> {
        let Some((path, cause)) = self.skipped.first.first() else { return Ok(()) };
        let others = match self.skipped.count {
            1 => String::new(),
            count => format!(" and {} more", count - 1),
        };
        bail!(
            "backup {} is incomplete, because it lacks `{path}` ({cause}){others}; repair or remove such files, or leave them \
             out with --exclude",
            short_id(self.backup.id)
        )
    }
}

/// A cluster whose volumes can be backed up.
#[derive(Clone)]
pub struct VolumeSource {
    pub engines: Engines,
    pub at: ClusterSpec,
    /// Returns [`VolumeSettings::attributes`].
    pub attributes: fn(&Layout) -> Vec<String>,
}

/// What has asked for a backup.
pub enum Origin<'a> {
    Command,
    /// The backup gives way to a command that deletes, renames or overwrites one of its volumes. It then fails as cancelled.
    Schedule {
        name: &'a str,
        /// The target's backups, which the schedule has listed already.
        earlier: &'a [Backup],
        /// A time of the metadata leader, and when it was read.
        clock: (Timestamp, Instant),
    },
}

impl Origin<'_> {
    pub(crate) fn now(&self) -> Timestamp {
        match self {
            Origin::Command => Timestamp::now(),
            Origin::Schedule { clock: (time, read_at), .. } => time.saturating_add(read_at.elapsed()).unwrap_or(*time),
        }
    }

    pub(crate) fn tags(&self, at: &ClusterSpec, cluster: ClusterId) -> Result<Vec<String>> {
        let mut tags = vec![format!("{CLUSTER_TAG}{}", at.name()?), format!("{CLUSTER_ID_TAG}{:032x}", cluster.0)];
        if let Origin::Schedule { name, .. } = self {
            tags.push(format!("{SCHEDULE_TAG}{name}"));
        }
        Ok(tags)
    }
}

/// The names are those of volumes, or else all paths of directories.
pub fn create(source: &VolumeSource, target: &Target, names: &[&str], origin: &Origin) -> Result<Created> {
    let (at, observer) = (&source.at, &*target.observer);
    if names.iter().any(|name| directories::paths::is_path(name)) {
        return directories::create::create(at, target, names, origin);
    }
    check_names(names)?;
    let (mut earlier, is_scheduled) = match origin {
        Origin::Command => (Cow::Owned(target.list()?), false),
        Origin::Schedule { earlier, .. } => (Cow::Borrowed(*earlier), true),
    };
    let bases = Bases::new(source.engines, at, target, names, observer)?;
    let gives_way = GivesWay::choose(origin, observer, || with_link(at, |link| endangers_writes(link, names)))?;
    let (claims, points) = bases.take(&mut earlier, gives_way)?;
    let taken = origin.now();
    let result = observer.enable_cancellation().and_then(|()| {
        let observer = &Yielding { observer, should_stop: &|| claims.should_stop() };
        Job { source, target, names, snapshot: &bases.name, points: &points, origin, claims: &claims, observer }
            .upload(&earlier)
    });
    let result = result.map_err(|error| claims.reason_to_stop().unwrap_or(error));
    if result.is_ok() {
        record_success(at, names, taken);
    }
    // A command that waits for the claims has the change lock, which deleting the snapshots needs.
    drop(points);
    drop(claims);
    bases.delete_unneeded(result.is_ok());
    let created = Created::new(result.with_context(|| format!("cannot back up to target `{}`", target.name))?, target);
    if !is_scheduled {
        report(at, names, |volume| BackupEvent::Created {
            volume,
            target: target.name.clone(),
            backup: short_id(created.backup.id),
        });
    }
    Ok(created)
}

fn endangers_writes(link: &mut Link, names: &[&str]) -> Result<bool> {
    let inodes = names.iter().map(|name| volumes::inode_of(link, name)).collect::<Result<Vec<_>>>()?;
    volumes::backups::endangers_writes(link, &inodes)
}

fn check_names(names: &[&str]) -> Result<()> {
    ensure_as!(
        InvalidInput,
        BTreeSet::from_iter(names).len() == names.len(),
        "a volume is named twice; name each once"
    );
    ensure_as!(
        InvalidInput,
        (1..=GROUP_MAX).contains(&names.len()),
        "one backup can have 1 to {GROUP_MAX} volumes; divide them among several commands or schedules"
    );
    Ok(())
}

/// The backup exists, so a failure is ignored. The volumes then show the time of an earlier backup.
fn record_success(at: &ClusterSpec, names: &[&str], time: Timestamp) {
    _ = with_link(at, |link| {
        for name in names {
            if let Some((ino, _)) = volumes::peek(link, name)? {
                volumes::backups::record_success(link, ino, time.as_second())?;
            }
        }
        Ok(())
    });
}

/// The work is done, so a failure is ignored.
pub(crate) fn report(at: &ClusterSpec, volumes: &[&str], event: impl Fn(String) -> BackupEvent) {
    _ = with_link(at, |link| {
        volumes.iter().for_each(|volume| link.report(VolumeEvent::Backup(event(volume.to_string()))));
        Ok(())
    });
}

struct Job<'a> {
    source: &'a VolumeSource,
    target: &'a Target,
    names: &'a [&'a str],
    /// The name of the new snapshots.
    snapshot: &'a str,
    points: &'a Points,
    origin: &'a Origin<'a>,
    claims: &'a Claims,
    observer: &'a dyn Observer,
}

/// One volume of a backup.
struct Member {
    history: History,
    snapshot: Snapshot,
    /// The encoded [`VolumeSettings`].
    settings: Vec<u8>,
    identity: [u8; 16],
    /// See [`volumes::backups::last_recovery`].
    recovery: Option<u64>,
    /// The snapshot with which it has been compared.
    base: Option<Snapshot>,
}

impl Member {
    /// Returns the snapshot that an earlier backup was made from, if that is still there and intact.
    fn base_in(&self, cluster: ClusterId, backup: &Backup) -> Option<&Snapshot> {
        let image = backup.image(&self.history.file.name)?;
        let base = find_base(cluster, &self.history.snapshots, &image.version, &self.snapshot)?;
        (!self.history.is_damaged(base)).then_some(base)
    }
}

/// Returns the snapshot with this version, if the changes since then lead to `new`.
fn find_base<'a>(cluster: ClusterId, all: &'a [Snapshot], wanted: &str, new: &Snapshot) -> Option<&'a Snapshot> {
    let base = all.iter().find(|old| version(cluster, old) == wanted)?;
    (base.id < new.id && base.size <= new.size).then_some(base)
}

impl Job<'_> {
    fn history(&self, link: &mut Link, name: &str) -> Result<History> {
        volumes::get(link, name).and_then(|file| History::of(self.source.engines, link, &file))
    }

    fn describe(&self, link: &mut Link, name: &str) -> Result<Member> {
        let history = self.history(link, name)?;
        let snapshot = self.points.get(name).map_or(self.snapshot, |(point, _)| &point.name);
        let (file, snapshot) = (&history.file, history.get(snapshot)?);
        let (limits, key) = (volumes::limits(link, file)?, volumes::encryption::header(link, file.ino)?);
        if let Some(header) = &key {
            self.observer.note(&format!(
                "volume `{name}` is encrypted, so restoring it also needs encryption key `{}`; keep a copy of that key",
                header.key
            ));
        }
        if history.is_damaged(&snapshot) {
            self.observer.warn(&format!("{}. Its backup has the same mark", damage::describe(name)));
        }
        let settings = VolumeSettings {
            attributes: (self.source.attributes)(&file.layout),
            access: volumes::attachment::query(link, file.ino)?.attachment.mode.name().into(),
            iops: limits.iops.map(u64::from),
            bandwidth: limits.bandwidth.map(u64::from),
            encryption: key.map(|header| header.to_string()),
            is_damaged: history.is_damaged(&snapshot),
        };
        let identity = replacement::identity(link, file.ino)?;
        let recovery = volumes::backups::last_recovery(link, file.ino)?;
        Ok(Member { history, snapshot, settings: serde_json::to_vec(&settings)?, identity, recovery, base: None })
    }

    /// Returns `None` if the whole volume has to be read.
    fn compare(&self, cluster: ClusterId, member: &mut Member, parent: &Backup) -> Option<Difference> {
        let base = member.base_in(cluster, parent)?.clone();
        let changes = with_link(&self.source.at, |link| {
            link.set_deadline(Some(Instant::now() + COMPARISON_TIMEOUT));
            member.history.changes(link, (&base, Some(&member.snapshot)), 0)
        });
        let name = &member.history.file.name;
        let explain =
            |e: &anyhow::Error| format!("all of volume `{name}` is read, because its changes are unknown: {e:#}");
        let changes = changes.inspect_err(|e| self.observer.note(&explain(e))).ok()?;
        let added = Some(base.size..member.snapshot.size).filter(|added| !added.is_empty());
        let ranges = changes.into_iter().map(|changed| changed.bytes).chain(added).collect();
        Some(Difference { since: version(cluster, member.base.insert(base)), ranges })
    }

    fn upload(&self, earlier: &[Backup]) -> Result<BackupReport> {
        let time = Some(self.origin.now());
        let (cluster, mut members) = with_link(&self.source.at, |link| {
            Ok((link.cluster, self.names.iter().map(|name| self.describe(link, name)).collect::<Result<Vec<_>>>()?))
        })?;
        // Of equally useful backups, this is the newest.
        let bases = |backup: &&Backup| members.iter().filter_map(|member| member.base_in(cluster, backup)).count();
        let parent = earlier.iter().max_by_key(bases).filter(|backup| bases(backup) > 0);
        let open = |member: &mut Member| {
            let content = member.history.open(&self.source.at, &member.snapshot)?;
            self.claims.add_reader(&content);
            Ok(SnapshotSource {
                content,
                patience: matches!(self.origin, Origin::Schedule { .. }).then_some(READ_TIMEOUT),
                size: member.snapshot.size,
                version: version(cluster, &member.snapshot),
                difference: parent.and_then(|parent| self.compare(cluster, member, parent)),
                observer: self.observer,
            })
        };
        let sources = members.iter_mut().map(open).collect::<Result<Vec<_>>>()?;
        let images = members.iter().zip(&sources);
        let images = Vec::from_iter(images.map(|(member, source)| Image {
            name: &member.history.file.name,
            source,
            settings: &member.settings,
        }));
        let mut tags = self.origin.tags(&self.source.at, cluster)?;
        let files = members.iter().map(|member| &member.history.file);
        tags.extend(files.map(|file| format!("{}{}", volume_tag(&file.name), file.ino.0)));
        tags.extend(members.iter().map(|member| {
            format!("{}{:032x}", identity_tag(&member.history.file.name), u128::from_be_bytes(member.identity))
        }));
        tags.extend(members.iter().filter_map(|member| {
            member.recovery.map(|time| format!("{}{time}", recovery_tag(&member.history.file.name)))
        }));
        let damaged = members.iter().filter(|member| member.history.is_damaged(&member.snapshot));
        tags.extend(damaged.map(|member| damage_tag(&member.history.file.name)));
        let check = || {
            with_link(&self.source.at, |link| members.iter().try_for_each(|member| self.check_intact(link, member)))
                .map_err(to_io)
        };
        let (tags, parent) = (&Vec::from_iter(tags.iter().map(String::as_str)), parent.map(|parent| parent.id));
        let request = BackupRequest { images: &images, parent, tags, time, before_commit: Some(&check) };
        let result = self.target.repository.back_up(&request, &self.target.monitor(self.observer));
        result.inspect_err(|_| self.claims.abort_readers()).map_err(classify)
    }

    /// A chunk whose loss is accepted during the backup reads as zeros, and its record of changes is gone too.
    fn check_intact(&self, link: &mut Link, member: &Member) -> Result<()> {
        let (file, latest) = (&member.history.file, History::of(self.source.engines, link, &member.history.file)?);
        let is_same = |snapshot| latest.is_damaged(snapshot) == member.history.is_damaged(snapshot);
        ensure!(
            member.base.iter().chain([&member.snapshot]).all(is_same),
            "volume `{}` has lost data in the meantime; see `pstorage status`, and back it up again",
            file.name
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, snapshot};
    use session::error::ErrorKind;

    #[test]
    fn a_backup_has_1_to_64_different_volumes() {
        let many = Vec::from_iter((0..=GROUP_MAX).map(|n| format!("v{n}")));
        let many = Vec::from_iter(many.iter().map(String::as_str));
        check_names(&many[1..]).unwrap();
        assert_refused(check_names(&many), ErrorKind::InvalidInput, "1 to 64 volumes");
        assert_refused(check_names(&[]), ErrorKind::InvalidInput, "1 to 64 volumes");
        assert_refused(check_names(&["v", "w", "v"]), ErrorKind::InvalidInput, "named twice");
    }

    #[test]
    fn only_changes_are_read_if_the_volume_still_has_the_very_snapshot_of_an_earlier_backup() {
        let cluster = ClusterId(1);
        let all = [snapshot(1, 4), snapshot(2, 8), snapshot(3, 9), snapshot(4, 8), snapshot(5, 8)];
        let base = |version: String| find_base(cluster, &all, &version, &all[3]).map(|base| base.id);
        assert_eq!(all.each_ref().map(|old| base(version(cluster, old))), [Some(1), Some(2), None, None, None]);
        assert_eq!(base(version(ClusterId(2), &all[0])), None);
        // After a restore of the metadata, another snapshot can have the same id and name.
        assert_eq!(base(version(cluster, &Snapshot { uuid: 7, ..all[0].clone() })), None);
    }
}
