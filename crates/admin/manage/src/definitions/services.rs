//! Restores backup schedules, iSCSI targets, shares and HA resources, all of them stopped.

use super::{Kind, Restorer, State};
use crate::Result;
use anyhow::{Context, anyhow};
use backup_schedule::Definition;
use backup_scheduler::store as schedules;
use ha_control::edits;
use ha_control::store::{Store, parse};
use ha_policy::model::Configuration;
use iscsi::config::Target;
use iscsi_cluster::store as targets;
use session::ensure_as;
use session::leader::Leader;
use session::link::Link;
use session::records::{Record, find};
use shares::store::ShareRecord;
use volume_admin::volumes;
use wire::file_shares::{SHARE_XATTR, SHARES_DIRECTORY};
use wire::volume::backups::{SCHEDULE_XATTR, SCHEDULES_DIRECTORY};
use wire::volume::{TARGET_XATTR, TARGETS_DIRECTORY, VolumeSummary};

/// A parser's message could quote a secret.
const UNREADABLE: &str = "it is damaged, or needs a newer release of pstorage";

impl Restorer<'_> {
    pub(super) fn restore_backup_schedules(&mut self) -> Result<()> {
        let known = self.cluster.backups().targets().list()?;
        for (name, stored) in self.saved.records(SCHEDULES_DIRECTORY, SCHEDULE_XATTR) {
            let result = self.cluster.with_link(|link| {
                self.unless_present(find(link, SCHEDULES_DIRECTORY, &name)?.is_some(), || {
                    let saved: Definition = serde_json::from_slice(&stored).ok().context(UNREADABLE)?;
                    let target = &saved.target;
                    let has_target = known.iter().any(|own| own.is_shared && own.name == *target);
                    ensure_as!(NotFound, has_target, "it needs the target `{target}`; add that under this name");
                    create_schedule(link, &name, saved)
                })
            });
            self.record(Kind::BackupSchedule, &name, result);
        }
        Ok(())
    }

    pub(super) fn restore_targets(&mut self) {
        for (name, stored) in self.saved.records(TARGETS_DIRECTORY, TARGET_XATTR) {
            let result = self.cluster.with_link(|link| {
                self.unless_present(find(link, TARGETS_DIRECTORY, &name)?.is_some(), || {
                    self.create_target(link, serde_json::from_slice(&stored).ok().context(UNREADABLE)?)
                })
            });
            self.record(Kind::IscsiTarget, &name, result);
        }
    }

    fn create_target(&self, link: &mut Link, mut target: Target) -> anyhow::Result<()> {
        let (name, observer) = (target.name().to_owned(), self.cluster.observer());
        target.ports_mut().stop();
        for lun in target.luns().to_vec() {
            let (number, volume) = (lun.number, &lun.volume);
            if volume::split_name(volume).is_some() {
                observer.warn(&format!(
                    "iSCSI target `{name}` lacks LUN {number}, because no backup has the snapshot `{volume}`"
                ));
                target.remove_lun(number.into())?;
                continue;
            }
            let exists = volumes::peek(link, volume)?.is_some();
            ensure_as!(NotFound, exists, "its LUN {number} needs the volume `{volume}`; restore or create that");
            // The lock keeps the volume from being deleted or renamed before the target refers to it.
            volumes::get_for_change(link, volume)?;
            targets::refuse_if_lun(link, volume, "use")?;
        }
        let nodes = Leader::of(link)?.overview()?.nodes;
        for port in target.ports().managed().filter(|port| nodes.iter().all(|node| node.name != port.node)) {
            observer.warn(&format!(
                "iSCSI target `{name}` has portals on node `{}`, which this cluster lacks; replace them with `pstorage iscsi \
                 portal-delete` and `portal-add`",
                port.node
            ));
        }
        targets::create(link, &target)
    }

    /// A share runs only as its HA group, which is restored stopped.
    pub(super) fn restore_shares(&mut self) {
        for (name, stored) in self.saved.records(SHARES_DIRECTORY, SHARE_XATTR) {
            let result = self.cluster.with_link(|link| {
                self.unless_present(ShareRecord::get(link, &name)?.is_some(), || {
                    let share = ShareRecord::decode(&name, &stored)?.share;
                    crate::shares::check_directory(link, &share.path)?;
                    shares::store::lock(link)?;
                    shares::store::create(link, &share)
                })
            });
            self.record(Kind::Share, &name, result);
        }
    }

    pub(super) fn restore_ha(&mut self) {
        match self.add_ha_resources() {
            Ok(all) => all.into_iter().for_each(|(id, state)| self.record(Kind::HaResource, &id, Ok(state))),
            Err(e) => self.record(Kind::HaResource, "*", Err(e.into())),
        }
    }

    fn add_ha_resources(&self) -> anyhow::Result<Vec<(String, State)>> {
        let xml = self.saved.ha_configuration();
        if xml.is_empty() {
            return Ok(Vec::new());
        }
        let saved = parse(&xml, &[]).map_err(|cause| anyhow!("the saved configuration cannot be read: {cause}"))?;
        let mut store = Store::open(&self.cluster.at)?;
        let missing = edits::missing_resources(&store.view.configuration, &saved);
        let added = self.unless_present(missing.is_empty(), || {
            let present = volumes::all_volumes(&mut Leader::open(&self.cluster.at)?)?;
            let left_out = store.edit("resources were restored from a backup", |draft| {
                edits::add_stopped(draft, &saved).map(|()| edits::missing_parts(&draft.configuration, &saved))
            })?;
            if !left_out.is_empty() {
                self.cluster.observer().warn(&format!(
                    "these parts of the HA configuration are not restored, because they concern a resource that exists or a node that \
                     does not: {}; add them with `pstorage ha export` and `ha import`",
                    left_out.join(", ")
                ));
            }
            self.warn_of_missing_volumes(&saved, &missing, &present);
            Ok(())
        })?;
        let state_of = |id: &str| if missing.iter().any(|own| own == id) { added.clone() } else { State::Exists };
        Ok(saved.resources.iter().map(|resource| (resource.id().into(), state_of(resource.id()))).collect())
    }

    /// Such a resource is restored all the same, because a later restore could not add its constraints.
    fn warn_of_missing_volumes(&self, saved: &Configuration, restored: &[String], present: &[VolumeSummary]) {
        let exists = |name: &&str| present.iter().any(|volume| volume.name == name.as_bytes());
        for resource in saved.resources.iter().filter(|resource| restored.iter().any(|id| id == resource.id())) {
            let id = resource.id();
            for volume in resource.primitives().iter().flat_map(edits::volumes_of).filter(|name| !exists(name)) {
                self.cluster.observer().warn(&format!(
                    "HA resource `{id}` needs the volume `{volume}`, which this cluster lacks; restore or create that \
                     before you start the resource"
                ));
            }
        }
    }
}

fn create_schedule(link: &mut Link, name: &str, saved: Definition) -> anyhow::Result<()> {
    if saved.minimum_age > 0 || saved.read_back > 0 {
        volumes::require_level(link, backup_schedule::READ_BACK_LEVEL.max(backup_schedule::MINIMUM_AGE_LEVEL), "it")?;
    }
    let create = |listing: &schedules::Listing| {
        ensure_as!(Exists, listing.find(name).is_none(), "it has just been added");
        let now = listing.now;
        Ok(Definition {
            is_paused: true,
            since: now,
            requested: now,
            repository_since: now,
            verify_requested: 0,
            ..saved
        })
    };
    schedules::update(link, name, create).map(drop)
}
