//! Backs up volumes from snapshots that are taken at one instant.
//!
//! Each snapshot stays as the base of the volume's next backup to that repository. Nothing else is recorded in the cluster: a
//! backup names the UUID of its snapshot, so after any surprise the two simply do not match, and the whole volume is read.

use crate::catalog::{CLUSTER_ID_TAG, CLUSTER_TAG, short_id, volume_tag};
use crate::error::{classify, to_io};
use crate::progress::Observed;
use crate::settings::VolumeSettings;
use crate::source::{Difference, SnapshotSource, version};
use crate::targets::Target;
use anyhow::{Context, Result, ensure};
use backup_repository::{Backup, BackupReport, BackupRequest, Image};
use jiff::Timestamp;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::{Link, with_link};
use session::observer::Observer;
use std::collections::BTreeSet;
use types::snapshots::Snapshot;
use types::{ClusterId, Layout};
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::history::History;
use volume_admin::snapshots::names::BACKUP_PREFIX;
use volume_admin::snapshots::{self, damage};
use volume_admin::{Engines, volumes};

#[derive(Clone, Debug)]
pub struct Created {
    pub backup: Backup,
    pub bytes_read: u64,
    pub bytes_uploaded: u64,
    /// Since the target was opened.
    pub requests: u64,
}

/// `attributes` returns [`VolumeSettings::attributes`].
pub fn create(
    engines: Engines,
    at: &ClusterSpec,
    target: &Target,
    names: &[&str],
    attributes: fn(&Layout) -> Vec<String>,
    observer: &dyn Observer,
) -> Result<Created> {
    ensure_as!(
        InvalidInput,
        BTreeSet::from_iter(names).len() == names.len(),
        "a volume is named twice; name each once"
    );
    let earlier = target.list()?;
    let prefix = format!("{BACKUP_PREFIX}{}.", short_id(target.repository.id()));
    let snapshot = format!("{prefix}{:08x}", host::random::nonzero_u64()? as u32);
    let job = Job { engines, at, target, names, prefix, snapshot, attributes, observer };
    with_link(at, |link| job.take_snapshots(link))?;
    let result = observer.enable_cancellation().and_then(|()| job.upload(&earlier));
    for name in names {
        if let Err(e) = with_link(at, |link| job.delete_unneeded_snapshots(link, name, result.is_ok())) {
            observer.warn(&format!("volume `{name}` keeps an unneeded snapshot until its next backup: {e:#}"));
        }
    }
    let BackupReport { backup, bytes_read, bytes_uploaded } =
        result.with_context(|| format!("cannot back up to target `{}`", target.name))?;
    Ok(Created { backup, bytes_read, bytes_uploaded, requests: target.objects.request_counts().total() })
}

struct Job<'a> {
    engines: Engines,
    at: &'a ClusterSpec,
    target: &'a Target,
    names: &'a [&'a str],
    /// Starts the names of the snapshots for this repository.
    prefix: String,
    /// The name of the new snapshots.
    snapshot: String,
    attributes: fn(&Layout) -> Vec<String>,
    observer: &'a dyn Observer,
}

/// One volume of a backup.
struct Member {
    history: History,
    snapshot: Snapshot,
    /// The encoded [`VolumeSettings`].
    settings: Vec<u8>,
    /// The snapshot with which it has been compared.
    base: Option<Snapshot>,
}

impl Member {
    /// Returns the snapshot that an earlier backup was made from, if that is still there and intact.
    fn base_in(&self, cluster: ClusterId, backup: &Backup) -> Option<&Snapshot> {
        let image = backup.image(&self.history.file.name)?;
        let base = self.history.snapshots.iter().find(|old| version(cluster, old) == image.version)?;
        (base.id < self.snapshot.id && base.size <= self.snapshot.size && !self.history.is_damaged(base))
            .then_some(base)
    }
}

impl Job<'_> {
    fn take_snapshots(&self, link: &mut Link) -> Result<()> {
        for name in self.names {
            let ino = volumes::inode_of(link, name)?;
            ensure_as!(
                Unsupported,
                Engine::of(link, ino)? != Some(Engine::Csnap),
                "backups need native snapshots, but volume `{name}` uses csnap; run `pstorage volume convert {name}` first"
            );
        }
        let wanted = Vec::from_iter(self.names.iter().map(|name| format!("{name}@{}", self.snapshot)));
        snapshots::take(self.engines, link, &Vec::from_iter(wanted.iter().map(String::as_str)), Some(Engine::Native))
            .map(drop)
    }

    fn history(&self, link: &mut Link, name: &str) -> Result<History> {
        volumes::get(link, name).and_then(|file| History::of(self.engines, link, &file))
    }

    fn describe(&self, link: &mut Link, name: &str) -> Result<Member> {
        let history = self.history(link, name)?;
        let (file, snapshot) = (&history.file, history.get(&self.snapshot)?);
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
            attributes: (self.attributes)(&file.layout),
            access: volumes::attachment::query(link, file.ino)?.attachment.mode.name().into(),
            iops: limits.iops.map(u64::from),
            bandwidth: limits.bandwidth.map(u64::from),
            encryption: key.map(|header| header.to_string()),
            is_damaged: history.is_damaged(&snapshot),
        };
        Ok(Member { history, snapshot, settings: serde_json::to_vec(&settings)?, base: None })
    }

    /// Returns `None` if the whole volume has to be read.
    fn compare(&self, cluster: ClusterId, member: &mut Member, parent: &Backup) -> Option<Difference> {
        let base = member.base_in(cluster, parent)?.clone();
        let changes = with_link(self.at, |link| member.history.changes(link, (&base, Some(&member.snapshot)), 0));
        let name = &member.history.file.name;
        let explain =
            |e: &anyhow::Error| format!("all of volume `{name}` is read, because its changes are unknown: {e:#}");
        let changes = changes.inspect_err(|e| self.observer.note(&explain(e))).ok()?;
        let added = Some(base.size..member.snapshot.size).filter(|added| !added.is_empty());
        let ranges = changes.into_iter().map(|changed| changed.bytes).chain(added).collect();
        Some(Difference { since: version(cluster, member.base.insert(base)), ranges })
    }

    fn upload(&self, earlier: &[Backup]) -> Result<BackupReport> {
        let time = Some(Timestamp::now());
        let (cluster, mut members) = with_link(self.at, |link| {
            Ok((link.cluster, self.names.iter().map(|name| self.describe(link, name)).collect::<Result<Vec<_>>>()?))
        })?;
        // Of equally useful backups, this is the newest.
        let bases = |backup: &&Backup| members.iter().filter_map(|member| member.base_in(cluster, backup)).count();
        let parent = earlier.iter().max_by_key(bases).filter(|backup| bases(backup) > 0);
        let open = |member: &mut Member| {
            Ok(SnapshotSource {
                content: member.history.open(self.at, &member.snapshot)?,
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
        let mut tags = vec![format!("{CLUSTER_TAG}{}", self.at.name()?), format!("{CLUSTER_ID_TAG}{:032x}", cluster.0)];
        let files = members.iter().map(|member| &member.history.file);
        tags.extend(files.map(|file| format!("{}{}", volume_tag(&file.name), file.ino.0)));
        let check = || {
            with_link(self.at, |link| members.iter().try_for_each(|member| self.check_intact(link, member)))
                .map_err(to_io)
        };
        let (tags, parent) = (&Vec::from_iter(tags.iter().map(String::as_str)), parent.map(|parent| parent.id));
        let request = BackupRequest { images: &images, parent, tags, time, before_commit: Some(&check) };
        self.target.repository.back_up(&request, &Observed(self.observer)).map_err(classify)
    }

    /// A chunk whose loss is accepted during the backup reads as zeros, and its record of changes is gone too.
    fn check_intact(&self, link: &mut Link, member: &Member) -> Result<()> {
        let (file, latest) = (&member.history.file, History::of(self.engines, link, &member.history.file)?);
        let is_same = |snapshot| latest.is_damaged(snapshot) == member.history.is_damaged(snapshot);
        ensure!(
            member.base.iter().chain([&member.snapshot]).all(is_same),
            "volume `{}` has lost data in the meantime; see `pstorage status`, and back it up again",
            file.name
        );
        Ok(())
    }

    /// Deletes the older snapshots for this repository, or after a failure the new one. A newer one belongs to another command.
    fn delete_unneeded_snapshots(&self, link: &mut Link, name: &str, has_succeeded: bool) -> Result<()> {
        let history = self.history(link, name)?;
        let Ok(own) = history.get(&self.snapshot) else { return Ok(()) };
        let is_unneeded = |other: &&Snapshot| {
            if has_succeeded { other.id < own.id && other.name.starts_with(&self.prefix) } else { other.id == own.id }
        };
        let delete =
            |unneeded: &Snapshot| snapshots::delete(self.engines, link, &format!("{name}@{}", unneeded.name)).map(drop);
        // One that is open must not keep the others.
        Vec::from_iter(history.snapshots.iter().filter(is_unneeded).map(delete)).into_iter().collect()
    }
}
