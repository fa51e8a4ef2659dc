//! The LUNs of a target.

use super::Targets;
use crate::Observer;
use crate::volumes::{AccessMode, NewSize, Resized, Settings};
use anyhow::Result;
use csnap_engine::ENGINES;
use iscsi::config::{Lun, Target};
use iscsi_cluster::lockspace;
use iscsi_cluster::store::{self, StoredTarget};
use session::leader::Leader;
use session::link::Link;
use session::{bail_as, ensure_as};
use terminal::units;
use types::Durability;
use volume_admin::volumes;

#[derive(Clone, Debug, Default)]
pub struct NewLun {
    pub number: u32,
    /// A volume or `VOLUME@NAME`. The default is `TARGET-lunNUMBER`.
    pub volume: Option<String>,
    /// Create the volume with this size.
    pub size: Option<u64>,
    pub read_only: bool,
    /// The id that VPD page 83h shows. The default follows from the volume.
    pub t10_dev_id: Option<String>,
    pub durability: Durability,
}

#[derive(Clone, Debug)]
pub enum LunSetting {
    /// Whether all gateways serve the LUN. Otherwise one does, and the others are in standby.
    ClusterMode(bool),
    /// It can change only while cluster mode is off. `None` restores the default.
    T10DevId(Option<String>),
    /// With `Sync`, every write is durable when it completes, and the LUN reports that it has no cache.
    Durability(Durability),
}

#[derive(Clone, Debug)]
pub struct LunIdentity {
    pub cluster_mode: bool,
    /// `None` if the LUN has neither an id of its own nor a volume.
    pub t10_dev_id: Option<String>,
}

impl Targets<'_> {
    /// Returns the name of the LUN's volume.
    pub fn add_lun(&self, target: &str, lun: &NewLun) -> crate::Result<String> {
        let number = lun.number;
        self.update(target, &format!("lun-add -l {number}"), |link, StoredTarget { config: target, .. }| {
            let name = lun.volume.clone().unwrap_or_else(|| format!("{}-lun{number}", target.name()));
            let snapshot = volume::split_name(&name);
            target.add_lun(number, &name, lun.read_only || snapshot.is_some())?;
            target.set_cluster_mode(number, false)?;
            target.set_t10_dev_id(number, lun.t10_dev_id.as_deref())?;
            target.set_cluster_mode(number, true)?;
            target.set_write_through(number, lun.durability == Durability::Sync)?;
            check_id_is_unique(link, target, number)?;
            if let Some(size) = lun.size {
                crate::volumes::create(
                    link,
                    &name,
                    size,
                    &Settings { access: Some(AccessMode::Shared), ..Settings::default() },
                    self.0.observer(),
                )?;
            }
            // The lock keeps the volume from being deleted or renamed before the target refers to it.
            volumes::get_for_change(link, snapshot.map_or(&name, |(volume, _)| volume))?;
            volume_admin::snapshots::devices::get_device(ENGINES, link, &name)?;
            if let Some((other, number)) = store::find_lun(link, &name)? {
                bail_as!(
                    InUse,
                    "volume `{name}` is already LUN {number} of iSCSI target `{other}`; remove it there first"
                );
            }
            super::paths::check_volumes_are_shared(link, target).map(|()| name)
        })
    }

    /// Applies the settings in their order.
    pub fn set_lun(&self, target: &str, number: u32, settings: &[LunSetting]) -> crate::Result<LunIdentity> {
        self.update(target, &format!("lun-set -l {number}"), |link, target| {
            apply(link, &mut target.config, number, settings, self.0.observer())
        })
    }

    /// Removes a LUN with its reservations. Its volume is kept.
    pub fn remove_lun(&self, target: &str, number: u32) -> crate::Result<Lun> {
        self.0.with_link(|link| {
            let command = format!("lun-delete -l {number}");
            let (_, lun) = store::update(link, target, &command, |_, target| Ok(target.config.remove_lun(number)?))?;
            lockspace::wait_until_left(&self.0.at, link, &lun)?;
            lockspace::purge(link, &lun, self.0.observer()).map(|()| lun)
        })
    }

    /// Initiators see the new size after a rescan.
    pub fn grow_lun(&self, target: &str, number: u32, size: NewSize) -> crate::Result<Resized> {
        self.update(target, &format!("lun-grow -l {number}"), |link, target| {
            let file = volumes::get_for_change(link, &target.config.lun(number)?.volume)?;
            let old = units::bytes(file.size);
            ensure_as!(
                InvalidInput,
                size.starting_from(file.size) >= file.size,
                "LUN {number} already has {old}; give a larger size"
            );
            crate::volumes::resize(link, file, size, false, self.0.observer())
        })
    }
}

/// Fails if another LUN in the cluster has the same `t10_dev_id` as this one.
fn check_id_is_unique(link: &mut Link, target: &Target, number: u32) -> Result<()> {
    let (own, stored) = (target.lun(number)?, store::all(link)?);
    let id = lockspace::t10_dev_id(link, own)?;
    let others = stored.iter().map(|other| &other.config).filter(|other| other.name() != target.name());
    for (other, lun) in others.chain([target]).flat_map(|other| other.luns().iter().map(move |lun| (other, lun))) {
        // Default ids differ from each other, and looking them up takes time.
        let may_match = !std::ptr::eq(lun, own) && (own.t10_dev_id.is_some() || lun.t10_dev_id.is_some());
        if may_match && id.is_some() && lockspace::t10_dev_id(link, lun)? == id {
            bail_as!(
                Exists,
                "LUN {} of iSCSI target `{}` has the same t10_dev_id; choose another",
                lun.number,
                other.name()
            );
        }
    }
    Ok(())
}

fn apply(
    link: &mut Link,
    target: &mut Target,
    number: u32,
    settings: &[LunSetting],
    observer: &dyn Observer,
) -> Result<LunIdentity> {
    let before = target.lun(number)?.clone();
    let before_id = lockspace::t10_dev_id(link, &before)?;
    for setting in settings {
        match setting {
            LunSetting::ClusterMode(is_on) => target.set_cluster_mode(number, *is_on)?,
            LunSetting::Durability(mode) => target.set_write_through(number, *mode == Durability::Sync)?,
            LunSetting::T10DevId(id) if id.is_some() && *id == before_id => {}
            LunSetting::T10DevId(id) => target.set_t10_dev_id(number, id.as_deref())?,
        }
    }
    let after = target.lun(number)?;
    if before.write_through && !after.write_through {
        observer.warn("initiators that have seen the LUN without a cache send no flushes; rescan it on each of them");
    }
    if after.t10_dev_id != before.t10_dev_id {
        check_id_is_unique(link, target, number)?;
        if lockspace::has_registrations(&mut Leader::open(&link.at)?, link, &before)? {
            bail_as!(InUse, "LUN {number} has registrations, which a new t10_dev_id would drop; clear them first");
        }
        lockspace::purge(link, &before, observer)?;
    }
    Ok(LunIdentity { cluster_mode: after.cluster_mode, t10_dev_id: lockspace::t10_dev_id(link, after)? })
}
