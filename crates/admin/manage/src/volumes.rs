//! Volumes: thin-provisioned, replicated disks.

pub(crate) mod claims;
mod deletion;
mod formatting;
mod freezing;
mod health;
mod load;
mod owners;
mod placement;
pub(crate) mod provisioning;
mod size;
mod status;
mod watcher;

use crate::backups::{ScheduleName, schedules};
use crate::encoding::{Conversion, EncodingReport, Setter};
use crate::files::Location;
use crate::layout::{self, Change};
use crate::{Cluster, ErrorKind, Observer, Result};
use csnap_engine::ENGINES;
use iscsi_cluster::store::refuse_if_lun;
use session::ensure_as;
use session::link::Link;
use std::num::NonZeroU64;
use std::path::Path;
use terminal::units;
use volume_admin::copy::keep_session;
use volume_admin::snapshots;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::volumes::inventory::Inventory;
use volume_admin::volumes::{self, encryption, rewrite};
pub use wire::details::Space;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::volume::VolumeEvent;

pub use claims::Claim;
pub use deletion::{
    DeleteOptions, Deleted, DeletedSummary, DeletedVolume, DeletionPlan, Irrecoverable, Purged, Selection,
};
pub use disk_image::Format;
pub use formatting::Formatting;
pub use freezing::{Freeze, FreezeEnd, FreezeWatcher};
pub use health::Health;
pub use load::{Load, Ranking};
pub use owners::Migration;
pub use placement::{PlacedOn, Placement};
pub(crate) use provisioning::space_of;
pub use provisioning::{Content, NativeSnapshot, TOO_FEW_SERVERS, VolumeState};
pub use size::{NewSize, missing_unit, parse_bandwidth, parse_new_size, parse_size};
pub use status::{Status, Statuses};
pub use types::InodeId;
pub use volume::Limits;
pub use volume_admin::Identity;
pub use volume_admin::copy::{ExportOptions, Exported, ImportOptions, Imported};
pub use volume_admin::recover::RecoverOptions;
pub use volume_admin::snapshots::listing::CloneBase;
pub use volume_admin::volumes::VolumeFile;
pub use volume_admin::volumes::attachment::parse_owner;
pub use volume_admin::volumes::encryption::KeyName;
pub use volume_admin::volumes::inventory::{Locality, Usage};
pub use watcher::{ListedVolume, Measurer, Watcher};
pub use wire::volume::VolumeSummary;
pub use wire::volume::attachment::{AccessMode, Attachment, Owner};

/// With less free space than this, the cluster counts as full for a new volume that is larger.
const LOW_SPACE: u64 = 64 << 20;

/// What is `None` stays as it is. A new volume inherits the layout of `/.volumes`, and has no limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub layout: Change,
    /// It can change only while the volume is not in use. A new volume gets that of the setting `volume.access`.
    pub access: Option<AccessMode>,
    /// The most requests per second through each gateway, or 0 for no limit.
    pub iops: Option<u64>,
    /// The most bytes per second through each gateway, or 0 for no limit.
    pub bandwidth: Option<u64>,
    /// Encrypts new content with a random key, which this key wraps. A clone has the key of its base, which must be encrypted.
    /// Only [`Volumes::rekey`] changes it later.
    pub encryption_key: Option<KeyName>,
    /// A backup schedule that includes the volume whatever its patterns are, or `Some(None)` for no such schedule.
    pub backup_schedule: Option<Option<ScheduleName>>,
}

#[derive(Clone, Debug)]
pub struct VolumeInfo {
    pub name: String,
    /// Its size, its layout and the clients that have it open.
    pub summary: VolumeSummary,
    pub usage: Usage,
    pub limits: Limits,
    pub status: Status,
    /// Its claim in Kubernetes. [`Volumes::list_selected`] leaves this out.
    pub claim: Option<Claim>,
}

#[derive(Clone, Debug)]
pub struct VolumeDetails {
    pub info: VolumeInfo,
    pub clone_of: Option<CloneBase>,
    /// Why the volume cannot be attached, and how to go on.
    pub incomplete: Option<String>,
    /// Why its content is damaged, and how to go on.
    pub damage: Option<String>,
    /// `None` unless it is exclusive and has a writer.
    pub locality: Option<Locality>,
    /// The replicas of the chunks that its clones read, if the clones require more than the volume has by itself.
    pub replicas_for_clones: Option<u8>,
    /// It is read-only, and follows a volume of another cluster.
    pub is_mirror_copy: bool,
    /// See [`Settings::backup_schedule`].
    pub backup_schedule: Option<String>,
    /// `None` if they cannot be read.
    pub serial_numbers: Option<SerialNumbers>,
}

/// The serial numbers under which guests see a volume. Both derive from its identity.
#[derive(Clone, Debug)]
pub struct SerialNumbers {
    pub iscsi: String,
    pub vhost_user: String,
}

#[derive(Clone, Debug)]
pub struct Resized {
    pub volume: VolumeFile,
    pub old_size: u64,
}

/// Each entry starts with the name of its volume.
#[derive(Debug)]
pub struct Recovered {
    pub actions: Vec<(String, String)>,
    pub failures: Vec<(String, crate::Error)>,
}

/// See [`Cluster::volumes`].
pub struct Volumes<'a>(pub(crate) &'a Cluster);

impl Volumes<'_> {
    /// Creates an empty volume, which takes no space yet. The size is rounded up to a multiple of 512 bytes.
    pub fn create(&self, name: &str, size: u64, settings: &Settings) -> Result<VolumeFile> {
        self.0.with_link(|link| create(link, name, size, settings, self.0.observer()))
    }

    /// Grows a volume, also while it is attached. With `may_shrink`, a smaller size destroys everything beyond it, once the
    /// observer has confirmed that.
    pub fn resize(&self, name: &str, size: NewSize, may_shrink: bool) -> Result<Resized> {
        self.0.with_link(|link| {
            let file = self.get_for_change(link, name)?;
            resize(link, file, size, may_shrink, self.0.observer())
        })
    }

    /// Takes the change lock of a volume, and fails if that is not the [expected](Cluster::expecting) one.
    fn get_for_change(&self, link: &mut Link, name: &str) -> anyhow::Result<VolumeFile> {
        let file = volumes::get_for_change(link, name)?;
        self.0.expected.check_volume(&file)?;
        Ok(file)
    }

    pub fn set(&self, name: &str, settings: &Settings) -> Result<VolumeFile> {
        self.0.with_link(|link| {
            ensure_as!(InvalidInput, !settings.is_empty(), "nothing to change; see `pstorage volume set --help`");
            // A command that holds the lock may be waiting for just this change, because it lowers the minimum.
            let file = match settings.has_only_replicas() {
                true => volumes::get(link, name)?,
                false => volumes::get_for_change(link, name)?,
            };
            self.0.expected.check_volume(&file)?;
            layout::confirm_redundancy(
                link,
                file.ino,
                settings.layout,
                &format!("volume `{name}`"),
                self.0.observer(),
            )?;
            settings.apply_to_data(link, &file, self.0.observer())?;
            if !settings.layout.is_empty() {
                let entry = Location { path: name, inode: Some(file.ino) }.entry(link)?;
                Setter::new(link, settings.layout, self.0.observer())?.apply_below(link, entry.clone())?;
                crate::retained::follow_clones(link, entry, settings.layout, self.0.observer())?;
            }
            Ok(file)
        })
    }

    /// Returns the id and the size of a volume, without disturbing its gateways.
    pub fn peek(&self, name: &str) -> Result<Option<(InodeId, u64)>> {
        self.0.with_link(|link| volumes::peek(link, name))
    }

    /// See [`crate::files::Files::encode`].
    pub fn encode(&self, name: &str, conversion: Conversion) -> Result<EncodingReport> {
        let (ino, _) = self.0.with_link(|link| volumes::peek(link, name)?.ok_or_else(|| volumes::not_found(name)))?;
        self.0.files().encode(Location { path: name, inode: Some(ino) }, conversion)
    }

    /// Wraps the key of an encrypted volume with another key, also while it is attached. This host needs both. Returns the
    /// name of the old one.
    pub fn rekey(&self, name: &str, key: KeyName) -> Result<KeyName> {
        self.0.with_link(|link| self.get_for_change(link, name).and_then(|file| encryption::rekey(link, &file, key)))
    }

    /// Fails with [`ErrorKind::InUse`] if the volume is attached or is a LUN.
    pub fn rename(&self, name: &str, new_name: &str) -> Result<VolumeFile> {
        self.0.with_link(|link| {
            let file = self.get_for_change(link, name)?;
            refuse_if_lun(link, name, "rename")?;
            volumes::rename(link, &file, new_name)?;
            // A scoped key may not list the schedules.
            for schedule in schedules::lost_by_rename(link, &file, new_name).unwrap_or_default() {
                self.0.observer().warn(&format!(
                    "backup schedule `{schedule}` does not select the name `{new_name}`; to keep the volume in it, run \
                     `pstorage volume set {new_name} --backup-schedule {schedule}`"
                ));
            }
            Ok(VolumeFile { name: new_name.into(), ..file })
        })
    }

    /// It asks the chunk servers for the used space, and disturbs no guest.
    pub fn list(&self) -> Result<Vec<VolumeInfo>> {
        self.list_with_claims(|_| true)
    }

    /// Like [`Self::list`], for the volumes whose names match a pattern in which `*` stands for any text.
    pub fn list_matching(&self, pattern: &str) -> Result<Vec<VolumeInfo>> {
        self.list_with_claims(|name| wire::access::matches(pattern, name))
    }

    fn list_with_claims(&self, is_selected: impl Fn(&str) -> bool) -> Result<Vec<VolumeInfo>> {
        let mut all = self.list_selected(is_selected, usize::MAX)?;
        self.add_claims(&mut all);
        Ok(all)
    }

    pub fn info(&self, name: &str) -> Result<VolumeDetails> {
        let mut inventory = Inventory::open(&self.0.at)?;
        let found = inventory.volumes()?.into_iter().find(|volume| volume.name == name.as_bytes());
        let mut info = measure(&mut inventory, Vec::from_iter(found))?.pop().ok_or_else(|| volumes::not_found(name))?;
        let mut identity = None;
        let state = self.0.with_link(|link| {
            let marks = volumes::marks(link, info.summary.ino)?;
            let base = ENGINES.base(link, info.summary.ino)?.map_or(Ok(None), |base| base.describe(link))?;
            let damage = DamageState::of(ENGINES, link, info.summary.ino)?.explain(name);
            info.claim = claims::read(link, info.summary.ino)?;
            let schedule = volumes::backups::schedule(link, info.summary.ino)?;
            identity = Some(volumes::replacement::identity(link, info.summary.ino)?);
            Ok((base, rewrite::explain_marks(name, &marks), damage, schedule, marks.mirror.is_some()))
        });
        // A fenced node gets no session, but may still look at volumes.
        let (clone_of, incomplete, damage, backup_schedule, is_mirror_copy) = state.unwrap_or_else(|e| {
            self.0.observer.warn(&format!("cannot tell whether the volume is a clone, incomplete or damaged: {e:#}"));
            (None, None, None, None, false)
        });
        let own = inventory.bases()?.into_iter().find(|base| base.ino == info.summary.ino);
        let replicas_for_clones =
            own.map(|base| base.applied.replicas).filter(|count| *count > info.summary.layout.norm);
        Ok(VolumeDetails {
            locality: inventory.locality(&info.summary)?,
            replicas_for_clones,
            is_mirror_copy,
            info,
            clone_of,
            incomplete,
            damage,
            backup_schedule,
            serial_numbers: identity
                .map(|id| SerialNumbers { iscsi: scsi::serial_number(id), vhost_user: vhost_user::serial_number(id) }),
        })
    }

    /// Like [`Self::list`], but it measures only the first `limit` of the volumes whose names are selected.
    pub fn list_selected(&self, is_selected: impl Fn(&str) -> bool, limit: usize) -> Result<Vec<VolumeInfo>> {
        let mut inventory = Inventory::open(&self.0.at)?;
        let all = inventory.volumes()?.into_iter();
        let selected = all.filter(|volume| is_selected(&String::from_utf8_lossy(&volume.name))).take(limit);
        measure(&mut inventory, selected.collect())
    }

    /// Copies the disk image at `path`, or for `-` standard input, into a volume. A new volume appears, and an existing one
    /// changes, only once the copy is complete. Each file from an archive stays open until then.
    pub fn import(&self, name: &str, path: &Path, options: &ImportOptions, settings: &Settings) -> Result<Imported> {
        let observer = self.0.observer();
        let configure = |link: &mut Link, file: &VolumeFile| {
            settings.apply_to_empty(link, file, observer)?;
            mirror_service::prepare_replacement(link, file, observer)
        };
        let imported = volume_admin::copy::import(ENGINES, &self.0.at, name, path, options, &configure, observer)?;
        // A file that replaces an exclusive volume becomes exclusive.
        if settings.access == Some(AccessMode::Shared) {
            self.set(name, &Settings { access: settings.access, ..Settings::default() })?;
        }
        Ok(imported)
    }

    /// Copies a volume or `VOLUME@NAME` into a disk image. Formats other than raw need `qemu-img`.
    pub fn export(&self, name: &str, path: &Path, options: &ExportOptions) -> Result<Exported> {
        Ok(volume_admin::copy::export(ENGINES, &self.0.at, name, path, options, self.0.observer())?)
    }

    /// Makes one volume, or all that need it, usable again after a restore of the metadata.
    pub fn recover(&self, name: Option<&str>, options: &RecoverOptions) -> Result<Recovered> {
        let all = volume_admin::recover::recover(ENGINES, &self.0.at, name, options, self.0.observer())?;
        Ok(Recovered {
            actions: all.actions,
            failures: all.failures.into_iter().map(|(name, e)| (name, e.into())).collect(),
        })
    }
}

/// The volumes must be sorted by name.
fn measure(inventory: &mut Inventory, all: Vec<VolumeSummary>) -> Result<Vec<VolumeInfo>> {
    let usages = all.iter().map(|summary| inventory.usage(summary)).collect::<anyhow::Result<Vec<_>>>()?;
    // Measuring can take long, so the health is read afterwards.
    let statuses = inventory.leader().call(|_| true, |leader| Statuses::read(leader, &all).map(Some))?;
    let describe = |(summary, usage): (VolumeSummary, Usage)| {
        let (name, limits) = (String::from_utf8_lossy(&summary.name).into(), Limits::decode(&summary.limits));
        VolumeInfo { name, usage, limits, status: statuses.of(&summary), summary, claim: None }
    };
    Ok(all.into_iter().zip(usages).map(describe).collect())
}

impl Settings {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.layout.is_empty() && Settings { layout: Change::default(), ..*self } == Settings::default()
    }

    fn has_only_replicas(&self) -> bool {
        let layout = Change { replicas: self.layout.replicas, ..Change::default() };
        *self == Settings { layout, ..Settings::default() }
    }

    /// For a file that has neither a name nor content.
    pub(crate) fn apply_to_empty(
        &self,
        link: &mut Link,
        file: &VolumeFile,
        observer: &dyn Observer,
    ) -> anyhow::Result<()> {
        self.encryption_key.map(|key| encryption::encrypt(link, file.ino, key)).transpose()?;
        self.apply(link, file, observer)
    }

    /// For a clone of `snapshot` that has no name yet.
    pub(crate) fn apply_to_clone(
        &self,
        link: &mut Link,
        snapshot: &str,
        file: &VolumeFile,
        observer: &dyn Observer,
    ) -> anyhow::Result<()> {
        if let Some(key) = self.encryption_key {
            ensure_as!(
                InvalidInput,
                encryption::rewrap(link, file.ino, key)?.is_some(),
                "the snapshot is not encrypted, so its clone cannot be; copy it into an encrypted volume instead"
            );
        }
        self.apply(link, file, observer)?;
        crate::layout_space::confirm_clone(link, snapshot, file, observer)
    }

    /// For a volume that may have data.
    pub(crate) fn apply_to_data(
        &self,
        link: &mut Link,
        file: &VolumeFile,
        observer: &dyn Observer,
    ) -> anyhow::Result<()> {
        if !self.layout.is_empty() {
            let entry = Location { path: &file.name, inode: Some(file.ino) }.entry(link)?;
            crate::layout_space::confirm(link, entry, self.layout, &format!("volume `{}`", file.name), observer)?;
        }
        self.apply(link, file, observer)
    }

    pub(crate) fn apply(&self, link: &mut Link, file: &VolumeFile, observer: &dyn Observer) -> anyhow::Result<()> {
        let Settings { layout: change, access, iops, bandwidth, encryption_key, backup_schedule } = *self;
        backup_schedule.into_iter().try_for_each(|schedule| schedules::assign(link, file.ino, schedule))?;
        if encryption_key.is_some() {
            ensure_as!(
                InvalidInput,
                encryption::header(link, file.ino)?.map(|header| header.key) == encryption_key,
                "the encryption of volume `{}` cannot be changed like this; see `pstorage volume rekey --help`",
                file.name
            );
        }
        if let Some(mode) = access {
            if mode == AccessMode::Exclusive {
                crate::targets::refuse_if_multipath(link, &file.name)?;
            }
            volumes::attachment::set_mode(link, file, mode)?;
        }
        if !change.is_empty() {
            let what = format!("volume `{}`", file.name);
            change.check_quiet_period(file.layout, &what)?;
            match Setter::new(link, change, observer)?.apply(link, file.ino, &what)? {
                Ok(()) => {}
                Err(MetaError::NotFound) => return Err(volumes::not_found(&file.name)),
                Err(e) => {
                    return Err(
                        ErrorKind::from(&e).error(format!("cannot set {change} on volume `{}`: {e}", file.name))
                    );
                }
            }
            let (layout, report) = (layout::get(link, file.ino)?.1, link.status()?);
            layout::warnings(change, &layout, &report.cs).iter().for_each(|warning| observer.note(warning));
        }
        if iops.or(bandwidth).is_some() {
            let mut limits = volumes::limits(link, file)?;
            limits.iops = iops.map_or(limits.iops, NonZeroU64::new);
            limits.bandwidth = bandwidth.map_or(limits.bandwidth, NonZeroU64::new);
            volumes::set_limits(link, file, limits)?;
        }
        Ok(())
    }
}

pub(crate) fn create(
    link: &mut Link,
    name: &str,
    size: u64,
    settings: &Settings,
    observer: &dyn Observer,
) -> anyhow::Result<VolumeFile> {
    let file = volumes::prepare(link, name, size::round_up(size))?;
    settings.apply_to_empty(link, &file, observer)?;
    volumes::publish(link, &file)?;
    warn_if_full(link, &file, observer);
    Ok(file)
}

/// A new volume takes no space, so a full cluster accepts it. The volume exists by now, so a failed query is not an error.
pub(crate) fn warn_if_full(link: &mut Link, file: &VolumeFile, observer: &dyn Observer) {
    let free = match link.meta(MetaOp::Space { ino: file.ino }) {
        Ok(Ok(MetaOutcome::Space(Space { free, .. }) | MetaOutcome::Statfs { free, .. })) => free,
        _ => return,
    };
    if free < file.size.min(LOW_SPACE) {
        observer.warn(&format!(
            "the cluster has only {} free for volume `{}`, so writes to it will fail or wait; delete \
             data, or start or add chunk servers. `pstorage status` shows the cause",
            units::bytes(free),
            file.name
        ));
    }
}

/// Resizes a volume from [`volumes::get_for_change`].
pub(crate) fn resize(
    link: &mut Link,
    mut file: VolumeFile,
    size: NewSize,
    may_shrink: bool,
    observer: &dyn Observer,
) -> anyhow::Result<Resized> {
    let (size, old_size) = (size.starting_from(file.size), file.size);
    let (name, old, new) = (file.name.clone(), units::bytes(file.size), units::bytes(size));
    if size == file.size {
        return Ok(Resized { volume: file, old_size });
    }
    snapshots::mirrored::check_not_copy(link, &file, "resize")?;
    if size < file.size {
        snapshots::check_plain(ENGINES, link, &file, "shrink")?;
        rewrite::check_complete(link, &file)?;
        volumes::lock_detached(link, &file, "shrink")?;
        ensure_as!(
            InvalidInput,
            may_shrink,
            "volume `{name}` has {old}, which is more than {new}; to add space, write the size with +. To destroy the rest, \
             shrink its partitions and file systems first, then add --shrink"
        );
        observer.warn(&format!("shrinking volume `{name}` from {old} to {new} destroys everything beyond that size"));
        keep_session(link, || observer.confirm("Shrink it?"))??;
        volumes::backups::delete_bases(link, &file)?;
        volumes::fence_gateways(link, &file)?;
    }
    volumes::set_size(link, &mut file, size)?;
    link.report(VolumeEvent::Resized { volume: name, size });
    Ok(Resized { volume: file, old_size })
}
