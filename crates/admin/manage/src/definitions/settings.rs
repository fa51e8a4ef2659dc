//! Restores the quotas, schedules, snapshot limits and Kubernetes claims of the volumes and directories that exist again.

use super::{Kind, Restorer, State};
use crate::Result;
use crate::volumes::{Claim, claims};
use session::files::ROOT;
use session::link::Link;
use std::collections::BTreeMap;
use types::InodeId;
use types::retention::Retention;
use volume_admin::snapshots::interval::interval_text;
use volume_admin::snapshots::native;
use volume_admin::volumes;
use wire::attributes::CLAIM;
use wire::details::Usage;
use wire::file_snapshots::{self, Change, FullPolicy};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::{self, OwnerKind, Subject};
use wire::volume::DIRECTORY;
use wire::volume::backups::VOLUME_SCHEDULE_XATTR;

enum Setting {
    Quota(Usage),
    OwnerQuota(Subject, Usage),
    SnapshotSchedule(u64, Retention),
    SnapshotLimit(Option<u64>, FullPolicy),
    BackupSchedule(String),
    Claim(Box<Claim>),
    UnreadableClaim(serde_json::Error),
}

/// Answers a query in the saved metadata, or in the cluster.
type Query<'a> = &'a mut dyn FnMut(MetaOp) -> anyhow::Result<std::result::Result<MetaOutcome, MetaError>>;

impl Setting {
    /// A file has at most one setting with each title.
    fn title(&self) -> String {
        match self {
            Setting::Quota(_) => "quota".into(),
            Setting::OwnerQuota(subject, _) => format!("quota of {subject}"),
            Setting::SnapshotSchedule(interval, _) => format!("snapshots every {}", interval_text(*interval)),
            Setting::SnapshotLimit(..) => "snapshot limit".into(),
            Setting::BackupSchedule(_) => "backup schedule".into(),
            Setting::Claim(_) | Setting::UnreadableClaim(_) => "Kubernetes claim".into(),
        }
    }

    fn apply(&self, link: &mut Link, ino: InodeId) -> anyhow::Result<()> {
        match *self {
            Setting::Quota(Usage { bytes, files }) => {
                link.meta(MetaOp::SetQuota { ino, bytes: Some(bytes), files: Some(files) })??;
            }
            Setting::OwnerQuota(subject, Usage { bytes, files }) => {
                link.meta(MetaOp::SetOwnerQuota { ino, subject, bytes: Some(bytes), files: Some(files) })??;
            }
            Setting::SnapshotSchedule(interval, retention) => {
                let by_count = |keep| Change::SetSchedule { ino, interval, keep: Some(keep) };
                native::change(
                    link,
                    retention.as_count().map_or(Change::SetScheduleByAge { ino, interval, retention }, by_count),
                )?;
            }
            Setting::SnapshotLimit(limit, policy) => {
                native::change(link, Change::Configure { ino, size_limit: Some(limit), when_full: Some(policy) })?;
            }
            Setting::BackupSchedule(ref name) => volumes::backups::set_schedule(link, ino, Some(name))?,
            Setting::Claim(ref claim) => claims::write(link, ino, claim)?,
            Setting::UnreadableClaim(ref error) => {
                anyhow::bail!(
                    "the saved record is unreadable ({error}); create the claim and its PersistentVolume by hand"
                )
            }
        }
        Ok(())
    }
}

/// Returns the settings of a volume or a directory by their titles.
fn settings_of(query: Query, ino: InodeId, kind: FileKind) -> anyhow::Result<BTreeMap<String, Setting>> {
    let mut all = snapshot_settings(query, ino)?;
    if kind == FileKind::Dir {
        all.extend(quotas(query, ino)?);
    } else if let Ok(MetaOutcome::Body(name)) = query(MetaOp::Getxattr { ino, name: VOLUME_SCHEDULE_XATTR.into() })? {
        all.push(Setting::BackupSchedule(String::from_utf8_lossy(&name).into()));
    }
    if let Ok(MetaOutcome::Body(record)) = query(MetaOp::Getxattr { ino, name: CLAIM.name.into() })? {
        all.push(serde_json::from_slice(&record).map_or_else(Setting::UnreadableClaim, Setting::Claim));
    }
    Ok(all.into_iter().map(|setting| (setting.title(), setting)).collect())
}

/// Returns the titles of the settings of a directory in the cluster, or none if there is no directory.
pub(crate) fn settings_of_directory(link: &mut Link, path: &str) -> anyhow::Result<Vec<String>> {
    let attr = transfer::path::attributes(link, path)?;
    if attr.kind != FileKind::Dir {
        return Ok(Vec::new());
    }
    Ok(settings_of(&mut |op| link.meta(op), attr.ino, FileKind::Dir)?.into_keys().collect())
}

fn snapshot_settings(query: Query, ino: InodeId) -> anyhow::Result<Vec<Setting>> {
    let mut ask = |question| match query(MetaOp::Snapshots(Box::new(question)))? {
        Ok(MetaOutcome::Snapshots(reply)) => anyhow::Ok(Some(*reply)),
        _ => Ok(None),
    };
    let Some(file_snapshots::Reply::List(listing)) = ask(file_snapshots::Query::List { ino })? else {
        return Ok(Vec::new());
    };
    let by_age = match ask(file_snapshots::Query::Retention { ino })? {
        Some(file_snapshots::Reply::Retention(all)) => BTreeMap::from_iter(all),
        _ => BTreeMap::new(),
    };
    let file_snapshots::Settings { schedules, size_limit, when_full } = listing.settings;
    let mut all = Vec::from_iter(schedules.iter().map(|schedule| {
        let retention = by_age.get(&schedule.interval).copied().unwrap_or(Retention::newest(schedule.keep));
        Setting::SnapshotSchedule(schedule.interval, retention)
    }));
    if size_limit.is_some() || when_full != FullPolicy::default() {
        all.push(Setting::SnapshotLimit(size_limit, when_full));
    }
    Ok(all)
}

fn quotas(query: Query, ino: InodeId) -> anyhow::Result<Vec<Setting>> {
    let mut limits = Vec::new();
    let mut after = None;
    while let Ok(MetaOutcome::OwnerQuotas(reply)) =
        query(MetaOp::OwnerQuotas { ino, query: owner_quotas::Query::List { after } })?
        && let owner_quotas::Reply::Page(Some(page)) = *reply
    {
        limits.extend([OwnerKind::User, OwnerKind::Group].map(Subject::Default).into_iter().zip(page.defaults));
        limits.extend(page.owners.iter().map(|own| (Subject::Owner(own.owner), own.own_limit)));
        after = page.owners.last().map(|own| own.owner);
        if page.is_last || after.is_none() {
            break;
        }
    }
    limits.retain(|(_, limit)| *limit != Usage::default());
    let mut all = Vec::from_iter(limits.into_iter().map(|(subject, limit)| Setting::OwnerQuota(subject, limit)));
    if let Ok(MetaOutcome::Space(space)) = query(MetaOp::Space { ino })? {
        let own = space.quotas.iter().find(|quota| quota.directory == ino && quota.limit != Usage::default());
        all.extend(own.map(|quota| Setting::Quota(quota.limit)));
    }
    Ok(all)
}

/// Returns the file that has this path in the cluster now.
fn find(link: &mut Link, path: &[Vec<u8>], kind: FileKind) -> anyhow::Result<Option<InodeId>> {
    if kind != FileKind::Dir {
        let name = String::from_utf8_lossy(&path[0]);
        return volumes::peek(link, &name)?
            .map(|_| volumes::get_for_change(link, &name).map(|file| file.ino))
            .transpose();
    }
    let mut parent = ROOT;
    for name in path {
        match link.meta(MetaOp::Lookup { parent, name: name.clone() })? {
            Ok(MetaOutcome::Attr { attr, .. }) if attr.kind == kind => parent = attr.ino,
            Ok(_) | Err(MetaError::NotFound) => return Ok(None),
            Err(e) => return Err(e.into()),
        }
    }
    Ok(Some(parent))
}

impl Restorer<'_> {
    pub(super) fn restore_settings(&mut self) -> Result<()> {
        for (name, ino) in self.saved.files_in(DIRECTORY) {
            self.restore_settings_of(&name, &[name.clone().into()], ino, FileKind::File)?;
        }
        let mut pending = vec![(Vec::<Vec<u8>>::new(), ROOT)];
        while let Some((path, ino)) = pending.pop() {
            let name = format!("/{}", String::from_utf8_lossy(&path.join(&b'/')));
            self.restore_settings_of(&name, &path, ino, FileKind::Dir)?;
            for entry in self.saved.entries(ino).into_iter().filter(|entry| entry.attr.kind == FileKind::Dir) {
                pending.push(([&path[..], &[entry.name]].concat(), entry.attr.ino));
            }
        }
        Ok(())
    }

    fn restore_settings_of(&mut self, name: &str, path: &[Vec<u8>], old: InodeId, kind: FileKind) -> Result<()> {
        let saved = settings_of(&mut |op| Ok(self.saved.query(&op)), old, kind)?;
        if saved.is_empty() {
            return Ok(());
        }
        self.cluster.observer().check_cancelled()?;
        let result = self.cluster.with_link(|link| {
            let Some(ino) = find(link, path, kind)? else {
                // A dry run comes before the data is restored.
                let state = if self.is_dry_run { State::Planned } else { State::Skipped };
                return Ok(Vec::from_iter(saved.keys().map(|title| (title, Ok(state.clone())))));
            };
            let present = settings_of(&mut |op| link.meta(op), ino, kind)?;
            let restore = |(title, setting): (_, &Setting)| {
                (title, self.unless_present(present.contains_key(title), || setting.apply(link, ino)))
            };
            Ok(saved.iter().map(restore).collect())
        });
        match result {
            Ok(all) => {
                for (title, result) in all {
                    self.record(Kind::Setting, &format!("{name}: {title}"), result.map_err(Into::into));
                }
            }
            Err(e) => self.record(Kind::Setting, name, Err(e)),
        }
        Ok(())
    }
}
