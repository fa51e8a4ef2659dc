//! Lists the volumes repeatedly, with all that the leader alone knows of them. It needs no session and no chunk server, so it
//! is quick for thousands of volumes.

use super::{CloneBase, Load, Status, Statuses, Usage, VolumeSummary, Volumes};
use crate::backups::{Health, Schedule, ScheduleListing};
use crate::{Cluster, Result, mirrors};
use anyhow::Context;
use csnap_engine::ENGINES;
use csnap_engine::registry::Report;
use session::cluster::ClusterSpec;
use session::monitor::{Connection, Monitor};
use session::quorum::NoQuorum;
use std::collections::BTreeMap;
use types::InodeId;
use volume_admin::volumes::inventory::Inventory;
use wire::volume::status::{Part, VolumeStatus};

const LEADER_CHANGED: &str = "the metadata leader has changed; try again";

/// A leader of release 0.3 reports only the summary.
#[derive(Clone, Debug)]
pub struct ListedVolume {
    pub name: String,
    pub summary: VolumeSummary,
    pub status: Status,
    /// Its own chunks. `None` if the leader does not report them.
    pub chunks: Option<u32>,
    /// Those that backups and mirrors keep for themselves do not count.
    pub snapshots: u64,
    /// The files that a clone reads from, nearest first.
    pub bases: Vec<InodeId>,
    /// [`CloneBase::Unknown`] for a csnap clone. [`Measurer::base`] asks its store.
    pub clone_of: Option<CloneBase>,
    /// In seconds since 1970.
    pub last_backup: Option<u64>,
    pub is_backup_overdue: bool,
    pub mirror: Option<String>,
}

/// Keeps a connection to the leader. Its calls fail within seconds if there is no leader.
pub struct Watcher {
    at: ClusterSpec,
    monitor: Option<Monitor>,
}

/// Finds out what a [`ListedVolume`] lacks, one volume at a time. It does not return to a chunk server that has failed.
pub struct Measurer<'a> {
    cluster: &'a Cluster,
    inventory: Inventory,
}

impl<'a> Volumes<'a> {
    /// It connects when it is first used, and needs a key that may monitor the cluster.
    pub fn watcher(&self) -> Watcher {
        Watcher { at: self.0.at.clone(), monitor: None }
    }

    pub fn measurer(&self) -> Result<Measurer<'a>> {
        Ok(Measurer { cluster: self.0, inventory: Inventory::open(&self.0.at)? })
    }
}

impl Measurer<'_> {
    pub fn usage(&mut self, volume: &ListedVolume) -> Result<Usage> {
        Ok(self.inventory.usage(&volume.summary)?)
    }

    pub fn base(&self, volume: &ListedVolume) -> Result<Option<CloneBase>> {
        self.cluster
            .with_link(|link| ENGINES.base(link, volume.summary.ino)?.map_or(Ok(None), |base| base.describe(link)))
    }
}

impl Watcher {
    /// Sorted by name.
    pub fn list(&mut self) -> Result<Vec<ListedVolume>> {
        self.call(list)
    }

    /// Returns the busy volumes, and with `None` those whose load is unknown. The result is `None` if the leader's release does
    /// not report loads. Volumes that are not open cost nothing.
    pub fn loads(&mut self) -> Result<Option<Vec<(InodeId, Option<Load>)>>> {
        let loads = self.call(|leader| leader.serves_volume_status().then(|| leader.volume_loads()).transpose())?;
        Ok(loads.map(|all| all.into_iter().map(|(ino, load)| (ino, load.map(Load::from))).collect()))
    }

    fn call<T>(&mut self, ask: impl Fn(&mut Connection) -> anyhow::Result<T>) -> Result<T> {
        let monitor = self.monitor.take().map_or_else(|| Monitor::open_even_if_down(&self.at), Ok)?;
        let monitor = self.monitor.insert(monitor);
        if let Some(Ok(reply)) = monitor.leader().map(&ask) {
            return Ok(reply);
        }
        monitor.forget_leader();
        let snapshot = monitor.poll()?;
        let result = match monitor.leader() {
            Some(leader) => ask(leader),
            None => Err(NoQuorum::from_snapshot(self.at.name()?, &snapshot).into()),
        };
        Ok(result.inspect_err(|_| monitor.forget_leader())?)
    }
}

fn list(leader: &mut Connection) -> anyhow::Result<Vec<ListedVolume>> {
    let volumes = if leader.serves_volumes() { leader.volumes()? } else { Vec::new() };
    let statuses = Statuses::read(leader, &volumes)?;
    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    let mut names = BTreeMap::from_iter(volumes.iter().map(|volume| (volume.ino, (text(&volume.name), false))));
    if statuses.volumes.values().any(|volume| volume.bases.first().is_some_and(|base| !names.contains_key(base))) {
        let deleted = leader.deleted_volumes()?.context(LEADER_CHANGED)?;
        names.extend(deleted.iter().map(|volume| (volume.ino, (text(&volume.name.volume), true))));
    }
    let ScheduleListing { now, schedules: mut overdue, .. } =
        ScheduleListing::decode(&leader.backup_schedules()?.context(LEADER_CHANGED)?);
    overdue.retain(|schedule| matches!(schedule.health(now), Health::Overdue(_)));
    let mirrors = mirrors::Listing::decode(&leader.mirrors(&[])?.context(LEADER_CHANGED)?).mirrors;
    let mirrors = BTreeMap::from_iter(mirrors.iter().flat_map(|mirrors::Status { name, mirror, .. }| {
        mirror.all_members().map(move |member| (mirror.name_of(member).to_owned(), name))
    }));
    let describe = |summary: VolumeSummary| {
        let (name, own) = (text(&summary.name), statuses.volumes.get(&summary.ino));
        ListedVolume {
            status: statuses.of(&summary),
            chunks: own.map(|own| own.chunks),
            snapshots: own.map_or(0, |own| count_snapshots(own, &statuses)),
            bases: own.map(|own| own.bases.clone()).unwrap_or_default(),
            clone_of: own.and_then(|own| base_of(own, &names)),
            last_backup: own.and_then(|own| own.last_backup),
            is_backup_overdue: own
                .is_some_and(|own| overdue.iter().any(|schedule| has_missed(schedule, &name, own, now))),
            mirror: mirrors.get(&name).map(|mirror| mirror.to_string()),
            name,
            summary,
        }
    };
    Ok(volumes.into_iter().map(describe).collect())
}

fn count_snapshots(volume: &VolumeStatus, all: &Statuses) -> u64 {
    let store = volume.stores.iter().find(|(_, part)| *part == Part::Store).and_then(|(id, _)| all.stores.get(id));
    store.map_or(volume.snapshots.into(), |store| Report::of(store).snapshots)
}

/// `names` has the name of each volume, and whether it is deleted.
fn base_of(clone: &VolumeStatus, names: &BTreeMap<InodeId, (String, bool)>) -> Option<CloneBase> {
    let ino = clone.bases.first()?;
    let Some(snapshot) = &clone.base_snapshot else { return Some(CloneBase::Unknown) };
    let (volume, is_deleted) = match (names.get(ino), &snapshot.former_file) {
        (Some(known), _) => known.clone(),
        (None, Some(name)) => (String::from_utf8_lossy(name).into(), true),
        (None, None) => (format!("inode {ino}"), false),
    };
    Some(CloneBase::Snapshot {
        name: format!("{volume}@{}", snapshot.name),
        is_deleted: is_deleted || snapshot.is_deleted,
    })
}

/// A schedule is overdue as soon as one of its volumes fails, although the others may have recent backups.
fn has_missed(overdue: &Schedule, name: &str, volume: &VolumeStatus, now: u64) -> bool {
    let is_selected = overdue.definition.selects(name) || volume.backup_schedule.as_ref() == Some(&overdue.name);
    is_selected && volume.last_backup.is_none_or(|time| now.saturating_sub(time) / 2 >= overdue.definition.interval)
}
