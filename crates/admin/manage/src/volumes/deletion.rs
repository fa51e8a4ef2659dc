//! Deletes volumes. While the setting `volume.keep_deleted` is on, they can be restored until they are purged.

use super::{Identity, Usage, VolumeFile, Volumes};
use crate::{ErrorKind, Result};
use csnap_engine::ENGINES;
use iscsi_cluster::store::refuse_if_lun;
use session::ensure_as;
use session::leader::Leader;
use session::link::Link;
use std::time::Duration;
use types::InodeId;
use volume_admin::budget;
use volume_admin::snapshots::history::History;
use volume_admin::snapshots::{self, delete_history, delete_volume, native};
use volume_admin::volumes::inventory::Inventory;
use volume_admin::volumes::{self, deleted, serial_number};
use wire::space::{ServerSpace, ServerState};
use wire::volume::deleted::shortage;

pub use wire::volume::deleted::DeletedSummary;

#[derive(Clone, Copy, Debug, Default)]
pub struct DeleteOptions {
    /// Also deletes the snapshots, unless one is open, is a LUN or has csnap clones. Native clones keep their content.
    pub with_snapshots: bool,
    /// Frees the space at once, so that the volume cannot be restored.
    pub purge: bool,
    /// Fails instead of deleting anything for good.
    pub require_kept: bool,
    /// Fails unless the volume has this inode number, because another one may have got its name.
    pub id: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Deleted {
    pub volume: VolumeFile,
    /// For how long it can be restored, unless the cluster needs its space. `None` if it is gone for good.
    pub kept_for: Option<Duration>,
}

/// What a deletion would do now.
#[derive(Clone, Copy, Debug)]
pub struct DeletionPlan {
    pub id: InodeId,
    pub size: u64,
    /// Those that [`DeleteOptions::with_snapshots`] would delete.
    pub snapshots: usize,
    /// The UUID of the newest of them that a user has taken, as opposed to a schedule, a backup or a mirror.
    pub newest_manual_snapshot: Option<u128>,
    pub irrecoverable: Irrecoverable,
    /// A chunk server is so full that the cluster purges the deleted volumes that use it at once.
    pub is_space_short: bool,
}

/// What [`Volumes::undelete`] could not bring back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Irrecoverable {
    Nothing,
    Snapshots,
    Everything,
}

/// A deleted volume that can still be restored.
#[derive(Clone, Debug)]
pub struct DeletedVolume {
    pub name: String,
    pub summary: DeletedSummary,
    pub usage: Usage,
}

/// The result of [`Volumes::purge`]. It omits the volumes that were no longer kept.
#[derive(Debug, Default)]
#[must_use]
pub struct Purged {
    pub volumes: Vec<DeletedSummary>,
    /// Each error names its volume.
    pub failures: Vec<crate::Error>,
}

/// The deleted volumes that had a name, or only the one of them that has an id. The id is the inode number.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    pub name: &'a str,
    pub id: Option<u64>,
}

/// Returns false if this host's key may not see the space.
fn is_space_short(link: &Link) -> bool {
    let is_short = |server: &ServerSpace| {
        server.state == ServerState::Available
            && server.allocated.is_some()
            && shortage(server.capacity, server.free(), server.free_for_background()) > 0
    };
    budget::report(link).is_some_and(|report| report.servers.iter().any(is_short))
}

impl Volumes<'_> {
    /// Fails with [`ErrorKind::InUse`] if the volume is attached, is a LUN or has snapshots other than those of its backups
    /// and its mirror.
    pub fn delete(&self, name: &str) -> Result<VolumeFile> {
        Ok(self.delete_with(name, DeleteOptions::default())?.volume)
    }

    /// See [`DeleteOptions::with_snapshots`].
    pub fn delete_with_snapshots(&self, name: &str) -> Result<VolumeFile> {
        Ok(self.delete_with(name, DeleteOptions { with_snapshots: true, ..DeleteOptions::default() })?.volume)
    }

    /// Like [`Self::delete`], and tells whether the volume can be restored.
    pub fn delete_with(&self, name: &str, options: DeleteOptions) -> Result<Deleted> {
        self.0.with_link(|link| {
            let volume = self.get_for_change(link, name)?;
            Identity { volume: options.id.map(InodeId), snapshot: None }.check_volume(&volume)?;
            check_unused(link, name)?;
            let with_snapshots =
                options.with_snapshots || volumes::backups::has_only_internal_snapshots(link, volume.ino)?;
            let period = if options.purge { None } else { deleted::period(link)? };
            let accept_loss = |why: String| {
                ensure_as!(
                    InUse,
                    !options.require_kept,
                    "{why}; nothing was deleted. To delete it for good, choose `purge`"
                );
                self.0.observer().warn(&why);
                Ok(())
            };
            if period.is_none() && options.require_kept {
                accept_loss(format!("volume `{name}` would not be kept; see the setting `volume.keep_deleted`"))?;
            }
            // A scoped key may not list the mirrors.
            let effect = mirror_service::effect_of_deletion(link, &volume).unwrap_or_default();
            let is_kept = period.is_some() && keep(link, &volume, with_snapshots, &accept_loss)?;
            match with_snapshots {
                _ if is_kept => {}
                true => delete_volume(ENGINES, link, &volume, &check_unused)?,
                false => volumes::delete(ENGINES, link, &volume)?,
            }
            effect.inspect(|effect| self.0.observer().warn(effect));
            Ok(Deleted { volume, kept_for: period.filter(|_| is_kept) })
        })
    }

    /// It changes nothing, and does not check whether the volume is in use.
    pub fn plan_deletion(&self, name: &str, options: DeleteOptions) -> Result<DeletionPlan> {
        self.0.with_link(|link| {
            let (id, size) = volumes::peek(link, name)?.ok_or_else(|| volumes::not_found(name))?;
            let marks = volumes::marks(link, id)?;
            let mut all = Vec::new();
            if options.with_snapshots {
                let file = volumes::get(link, name)?;
                all = History::of(ENGINES, link, &file)?.snapshots;
            }
            let snapshots = all.len();
            all.retain(|snapshot| snapshot.schedule.is_none() && !wire::volume::is_internal_snapshot(&snapshot.name));
            let newest_manual_snapshot = all.last().map(|snapshot| snapshot.uuid);
            let irrecoverable = if options.purge || marks.clone.is_some() || deleted::period(link)?.is_none() {
                Irrecoverable::Everything
            } else if marks.origin.is_some() && snapshots > 0 {
                Irrecoverable::Snapshots
            } else {
                Irrecoverable::Nothing
            };
            let is_space_short = irrecoverable != Irrecoverable::Everything && is_space_short(link);
            Ok(DeletionPlan { id, size, snapshots, newest_manual_snapshot, irrecoverable, is_space_short })
        })
    }

    /// Returns how long a volume that is deleted now can be restored.
    pub fn keep_deleted(&self) -> Result<Option<Duration>> {
        self.0.with_link(deleted::period)
    }

    /// Lists the deleted volumes that can still be restored and whose names are selected, oldest first.
    pub fn deleted(&self, is_selected: impl Fn(&str) -> bool) -> Result<Vec<DeletedVolume>> {
        let (mut inventory, mut all) = (Inventory::open(&self.0.at)?, Vec::new());
        for summary in inventory.deleted_volumes()? {
            let name = String::from_utf8_lossy(&summary.name.volume).into_owned();
            if is_selected(&name) {
                let usage = inventory.file_usage(summary.ino, summary.size, summary.layout)?;
                all.push(DeletedVolume { name, summary, usage });
            }
        }
        Ok(all)
    }

    /// Returns the deleted volumes of a selection, oldest first. Fails with [`ErrorKind::NotFound`] if there is none.
    pub fn find_deleted(&self, Selection { name, id }: Selection) -> Result<Vec<DeletedSummary>> {
        let mut all = self.all_deleted()?;
        all.retain(|volume| volume.name.volume == name.as_bytes() && id.is_none_or(|id| volume.ino == InodeId(id)));
        let with_id = id.map(|id| format!(" with id {id}")).unwrap_or_default();
        ensure_as!(
            NotFound,
            !all.is_empty(),
            "no deleted volume `{name}`{with_id} is kept; `pstorage volume deleted` lists those that are, and `pstorage \
             event list` shows those that were purged"
        );
        Ok(all)
    }

    /// Like [`Self::deleted`], for all of them and without their space.
    pub fn all_deleted(&self) -> Result<Vec<DeletedSummary>> {
        Ok(Leader::open(&self.0.at)?.deleted_volumes()?)
    }

    /// Restores the most recently deleted volume of a selection, with its snapshots, schedules and settings. Returns it as it
    /// was listed. Fails with [`ErrorKind::Exists`] if the name is taken.
    pub fn undelete(&self, selection: Selection, new_name: Option<&str>) -> Result<DeletedSummary> {
        let mut all = self.find_deleted(selection)?;
        let newest = all.pop().expect("a selection has at least one volume");
        let new_name = new_name.unwrap_or(selection.name);
        self.0.with_link(|link| {
            deleted::restore(link, &newest.name, new_name)?;
            if let Err(e) = serial_number::make_unique(link, new_name, self.0.observer()) {
                self.0.observer().warn(&format!("the volume may have the serial number of a restored one: {e:#}"));
            }
            match mirror_service::release_if_orphaned(link, new_name) {
                Ok(false) => {}
                Ok(true) => self.0.observer().warn(&format!("volume `{new_name}` no longer belongs to a mirror")),
                Err(e) => self
                    .0
                    .observer()
                    .warn(&format!("the volume may still have the snapshot of a removed mirror: {e:#}")),
            }
            Ok(())
        })?;
        if !all.is_empty() {
            let name = selection.name;
            self.0
                .observer()
                .note(&format!("older volumes named `{name}` stay deleted; see `pstorage volume deleted`"));
        }
        Ok(newest)
    }

    /// Removes deleted volumes and their snapshots for good. A volume that fails does not stop the others.
    pub fn purge(&self, volumes: Vec<DeletedSummary>) -> Result<Purged> {
        self.0.with_link(|link| {
            let mut purged = Purged::default();
            for volume in volumes {
                match deleted::purge(link, &volume.name) {
                    Ok(was_kept) => purged.volumes.extend(was_kept.then_some(volume)),
                    Err(e) => {
                        let (name, id) = (String::from_utf8_lossy(&volume.name.volume), volume.ino.0);
                        purged.failures.push(e.context(format!("cannot purge volume `{name}` with id {id}")).into());
                    }
                }
            }
            Ok(purged)
        })
    }
}

fn check_unused(link: &mut Link, name: &str) -> anyhow::Result<()> {
    refuse_if_lun(link, name, "delete")
}

/// Deletes a volume so that it can be restored. Returns false if it can only be deleted for good.
fn keep(
    link: &mut Link,
    file: &VolumeFile,
    with_snapshots: bool,
    accept_loss: &dyn Fn(String) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let (name, marks) = (&file.name, volumes::marks(link, file.ino)?);
    // A csnap store finds its origin and its clones among the volumes.
    if marks.clone.is_some() {
        accept_loss(format!("volume `{name}` is a csnap clone, so it cannot be undeleted"))?;
        return Ok(false);
    } else if !with_snapshots {
        snapshots::check_no_snapshots(ENGINES, link, file, "delete")?;
    } else if marks.origin.is_some() {
        accept_loss(format!("volume `{name}` uses csnap, so its snapshots cannot be undeleted"))?;
        delete_history(ENGINES, link, file, &check_unused)?;
    } else {
        let snapshots = native::list(link, file.ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
        snapshots
            .filter(|old| !old.is_deleted)
            .try_for_each(|old| check_unused(link, &format!("{name}@{}", old.name)))?;
    }
    volumes::lock_detached(link, file, "delete")?;
    ENGINES.stores.remove_empty_store(link, file)?;
    match deleted::keep(link, file) {
        // Deleting must work when a quota or the memory for metadata is used up.
        Err(e) if ErrorKind::of(&e) == ErrorKind::NoSpace => {
            accept_loss(format!("volume `{name}` cannot be kept, so it cannot be undeleted: {e:#}"))?;
            Ok(false)
        }
        result => result.map(|()| true),
    }
}
