//! Volumes and clones.

use super::attachments::Attachment;
use super::identity::SameVolume;
use super::settings::{Durability, FailureDomain, with_settings};
use super::snapshots::InSnapshot;
use super::volume_status::{VolumeHealth, VolumeLoad};
use crate::input::{Body, Path, Query, Retry};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{Amount, EncryptionKey, Int, Replicas, Size, Time, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::volumes::{Claim, CloneBase, Content, DeleteOptions, KeyName, Locality, NewSize, Settings, VolumeInfo};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InVolume {
    pub volume: VolumeName,
}

#[derive(Serialize, JsonSchema)]
pub struct Volume {
    name: String,
    /// It stays the same when the volume is renamed. An import that replaces the content changes it.
    id: String,
    size: u64,
    /// The data in one replica.
    used: u64,
    /// False if `used` is an upper bound, because chunk servers have not answered or writes hide erasure-coded data.
    used_is_exact: bool,
    created: Time,
    replicas: u8,
    min_replicas: u8,
    tier: u8,
    failure_domain: Option<FailureDomain>,
    durability: Durability,
    chunk_size: u64,
    /// The erasure coding of its quiet chunks, such as 4+2.
    encoding: Option<String>,
    /// The seconds without a write after which a chunk is encoded.
    encode_after: Option<u32>,
    /// 0 means no limit.
    iops_limit: u64,
    /// 0 means no limit.
    bandwidth_limit: u64,
    /// The name of the key that protects it, if it is encrypted.
    encryption_key: Option<String>,
    open_by: Vec<Client>,
    attachment: Attachment,
    health: VolumeHealth,
    /// Why it is not healthy.
    health_reason: Option<String>,
    /// Null if a gateway that has it open does not report its load.
    load: Option<VolumeLoad>,
}

/// A client that has a volume open.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "VolumeUser")]
struct Client {
    /// Its host and purpose.
    client: String,
    responding: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct VolumeDetails {
    #[serde(flatten)]
    volume: Volume,
    is_clone: bool,
    /// The `VOLUME@NAME` from which a clone reads, unless that is outside the token's scope.
    clone_of: Option<String>,
    /// The replicas of the chunks that its clones read, if the clones have more than `replicas`.
    replicas_for_clones: Option<u8>,
    /// Why the volume cannot be attached, and how to go on.
    incomplete: Option<String>,
    /// It has lost data, or was made from data that has. Its new snapshots are damaged too.
    damaged: bool,
    /// The backup schedule that the volume names. Other schedules can select it by their patterns.
    backup_schedule: Option<String>,
    /// It is the read-only copy of a mirror.
    mirror_copy: bool,
    /// The serial number of its iSCSI LUNs.
    iscsi_serial: Option<String>,
    /// The serial number that a guest sees over vhost-user.
    vhost_user_serial: Option<String>,
    /// The Kubernetes claim for which the CSI driver has created it.
    claim: Option<VolumeClaim>,
    /// Null while it has no writer.
    locality: Option<VolumeLocality>,
    /// About this request, such as that the cluster is full.
    warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct VolumeClaim {
    namespace: String,
    name: String,
    persistent_volume: String,
    /// Null until the driver has seen the PersistentVolume.
    storage_class: Option<String>,
    /// The claim has been deleted, and another one may have its name by now.
    is_released: bool,
}

impl From<Claim> for VolumeClaim {
    fn from(Claim { namespace, name, persistent_volume, storage_class, is_released, .. }: Claim) -> VolumeClaim {
        VolumeClaim { namespace, name, persistent_volume, storage_class, is_released }
    }
}

#[derive(Serialize, JsonSchema)]
struct VolumeLocality {
    /// The chunks that have a replica on a running server of the writer's host.
    local_chunks: u64,
    chunks: u64,
}

impl From<VolumeInfo> for Volume {
    fn from(VolumeInfo { name, summary, usage, limits, status, .. }: VolumeInfo) -> Volume {
        let (layout, users) = (summary.layout, summary.users.into_iter());
        Volume {
            name,
            id: summary.ino.0.to_string(),
            size: summary.size,
            used: usage.bytes,
            used_is_exact: usage.is_exact,
            created: Time::of_nanoseconds(summary.created),
            replicas: layout.norm,
            min_replicas: layout.min,
            tier: layout.tier,
            failure_domain: manage::layout::FailureDomain::of(&layout).map(Into::into),
            durability: layout.durability.into(),
            chunk_size: layout.chunk_bytes(),
            encoding: layout.encoding().map(|encoding| encoding.scheme.to_string()),
            encode_after: layout.encoding().map(|encoding| encoding.after),
            iops_limit: limits.iops.map_or(0, Into::into),
            bandwidth_limit: limits.bandwidth.map_or(0, Into::into),
            encryption_key: summary.encryption_key,
            open_by: users.map(|user| Client { client: user.description, responding: user.is_responding }).collect(),
            attachment: summary.attachment.into(),
            health: status.health.into(),
            health_reason: status.reason,
            load: status.load.map(Into::into),
        }
    }
}

impl VolumeDetails {
    pub fn new(mut found: manage::volumes::VolumeDetails, warnings: Vec<String>) -> VolumeDetails {
        VolumeDetails {
            claim: found.info.claim.take().map(Into::into),
            volume: found.info.into(),
            is_clone: found.clone_of.is_some(),
            clone_of: found.clone_of.map(|base| base.to_string()),
            replicas_for_clones: found.replicas_for_clones,
            incomplete: found.incomplete,
            damaged: found.damage.is_some(),
            backup_schedule: found.backup_schedule,
            mirror_copy: found.is_mirror_copy,
            iscsi_serial: found.serial_numbers.as_ref().map(|both| both.iscsi.clone()),
            vhost_user_serial: found.serial_numbers.map(|both| both.vhost_user),
            locality: found.locality.map(|Locality { local_chunks, chunks }| VolumeLocality { local_chunks, chunks }),
            warnings,
        }
    }
}

pub fn details(call: &Call, name: &str) -> Result<VolumeDetails, Error> {
    let found = call.cluster.volumes().info(name)?;
    let is_visible = |base: &CloneBase| match base {
        CloneBase::Snapshot { name, .. } => call.caller.sees(volume_of(name)),
        CloneBase::OutOfScope | CloneBase::Unknown => call.caller.scope.is_none(),
    };
    let is_base_visible = found.clone_of.as_ref().is_some_and(is_visible);
    let mut details = VolumeDetails::new(found, call.monitor.status().warnings);
    if !is_base_visible {
        details.clone_of = None;
    }
    Ok(details)
}

/// Opening an incomplete volume would fail with an error that has no kind.
pub fn require_complete(name: &str, incomplete: Option<String>) -> Result<(), Error> {
    incomplete.map_or(Ok(()), |why| Err(Error::of(ErrorKind::InUse, format!("in volume `{name}`, {why}"))))
}

/// Returns the first part of `VOLUME@NAME`.
pub fn volume_of(device: &str) -> &str {
    device.split_once('@').map_or(device, |(volume, _)| volume)
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Volume>>, Error> {
    let is_selected = |name: &str| paging.includes(name) && call.caller.sees(name);
    let found = call.cluster.volumes().list_selected(is_selected, paging.items_needed())?;
    Ok(Json(paging.page(found.into_iter().map(Volume::from), |volume| &volume.name)))
}

pub fn get(call: Call, Path(at): Path<InVolume>) -> Result<Json<VolumeDetails>, Error> {
    details(&call, &at.volume).map(Json)
}

with_settings! {
    /// The settings that are absent get the cluster's defaults.
    pub struct NewVolume {
        name: VolumeName,
        /// In bytes. It is rounded up to a multiple of 512.
        size: Size,
        /// Encrypts the volume under this key, which the server's host must have.
        encryption_key: Option<EncryptionKey>,
    }
}

with_settings! {
    /// The settings that are absent get the cluster's defaults.
    pub struct NewClone {
        name: VolumeName,
        /// By default, the clone of an encrypted volume needs the same key. That of a plain one cannot be encrypted.
        encryption_key: Option<EncryptionKey>,
    }
}

with_settings! {
    /// The settings that are absent stay as they are.
    pub struct VolumeChange {}
}

pub fn with_key(settings: Settings, key: &Option<EncryptionKey>) -> Result<Settings, Error> {
    let key = key.as_deref().map(str::parse::<KeyName>).transpose();
    Ok(Settings { encryption_key: key.map_err(|e| Error::malformed(e.to_string()))?, ..settings })
}

fn provision(
    call: &Call,
    name: &str,
    content: Content,
    settings: &Settings,
    Retry(retry): Retry,
) -> Result<Created<VolumeDetails>, Error> {
    call.caller.require_volume(name)?;
    let (volumes, label) = (call.cluster.volumes(), retry.map(|fingerprint| fingerprint.label()));
    let is_new = match volumes.provision(name, content, settings, label.as_deref().unwrap_or_default()) {
        Ok(_) => true,
        // The snapshot of a clone may have been deleted since the first attempt.
        Err(e) if label.is_some() && matches!(e.kind(), ErrorKind::Exists | ErrorKind::NotFound) => {
            volumes.state(name)?.filter(|state| Some(&state.label) == label.as_ref()).ok_or(e)?;
            false
        }
        Err(e) => return Err(e.into()),
    };
    Ok(Created { value: details(call, name)?, is_new })
}

pub fn create(call: Call, (Body(new), retry): (Body<NewVolume>, Retry)) -> Result<Created<VolumeDetails>, Error> {
    let settings = with_key(new.settings()?, &new.encryption_key)?;
    provision(&call, &new.name, Content::Empty { size: new.size.get() }, &settings, retry)
}

pub fn create_clone(
    call: Call,
    (Path(at), Body(new), retry): (Path<InSnapshot>, Body<NewClone>, Retry),
) -> Result<Created<VolumeDetails>, Error> {
    let settings = with_key(new.settings()?, &new.encryption_key)?;
    provision(&call, &new.name, Content::CloneOf(&at.full_name()), &settings, retry)
}

pub fn change(
    call: Call,
    (Path(at), Query(same), Body(change)): (Path<InVolume>, Query<SameVolume>, Body<VolumeChange>),
) -> Result<Json<VolumeDetails>, Error> {
    let call = call.expecting(same);
    let settings = change.settings()?;
    if !settings.is_empty() {
        call.cluster.volumes().set(&at.volume, &settings)?;
    }
    details(&call, &at.volume).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Resize {
    /// The new size in bytes. It is rounded up to a multiple of 512.
    size: Size,
    /// Allows a smaller size, which destroys everything beyond it.
    #[serde(default)]
    shrink: bool,
}

pub fn shrinking((Path(at), _, Body(to)): &(Path<InVolume>, Query<SameVolume>, Body<Resize>)) -> Option<Destruction> {
    to.shrink.then(|| destructive::volumes::shrinking(&at.volume, NewSize::Absolute(to.size.get())))
}

pub fn resize(
    call: Call,
    (Path(at), Query(same), Body(to)): (Path<InVolume>, Query<SameVolume>, Body<Resize>),
) -> Result<Json<VolumeDetails>, Error> {
    let call = call.expecting(same);
    let (volumes, name, size) = (call.cluster.volumes(), &*at.volume, NewSize::Absolute(to.size.get()));
    if let Err(e) = volumes.resize(name, size, to.shrink) {
        // The command's advice is about its own way of writing sizes.
        let may_be_smaller = !to.shrink && e.kind() == ErrorKind::InvalidInput;
        let old = if may_be_smaller { volumes.state(name)?.map(|state| state.size) } else { None };
        return Err(old.filter(|old| size.starting_from(*old) < *old).map_or(e.into(), |old| {
            let advice = "to destroy the rest, shrink its partitions and file systems first, then add `shrink`";
            Error::of(ErrorKind::InvalidInput, format!("volume `{name}` has {old} bytes, which is more; {advice}"))
        }));
    }
    details(&call, &at.volume).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rename {
    name: VolumeName,
}

pub fn rename(
    call: Call,
    (Path(at), Query(same), Body(to)): (Path<InVolume>, Query<SameVolume>, Body<Rename>),
) -> Result<Json<VolumeDetails>, Error> {
    let call = call.expecting(same);
    call.caller.require_volume(&to.name)?;
    call.cluster.volumes().rename(&at.volume, &to.name)?;
    details(&call, &to.name).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    /// Also deletes the volume's snapshots, which needs the right `snapshot`.
    #[serde(default)]
    with_snapshots: bool,
    /// Frees the space now, so that the volume cannot be restored.
    #[serde(default)]
    purge: bool,
    /// Refuses a deletion that could not be undone, as that of a csnap clone.
    #[serde(default)]
    require_kept: bool,
    /// The `id` of the volume that is meant. Another volume that has got its name is not deleted.
    id: Option<Amount>,
}

impl Deletion {
    fn options(&self) -> DeleteOptions {
        let Deletion { with_snapshots, purge, require_kept, id } = *self;
        DeleteOptions { with_snapshots, purge, require_kept, id: id.map(Int::get) }
    }
}

pub fn deletion((Path(at), Query(how)): &(Path<InVolume>, Query<Deletion>)) -> Destruction {
    destructive::volumes::deletion(&at.volume, how.options())
}

pub fn delete(call: Call, (Path(at), Query(how)): (Path<InVolume>, Query<Deletion>)) -> Result<(), Error> {
    if how.with_snapshots {
        call.caller.require(crate::table::MANAGE_AND_SNAPSHOT, None)?;
    }
    call.cluster.volumes().delete_with(&at.volume, how.options())?;
    Ok(())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpaceQuery {
    /// By default, that of the cluster's root directory.
    replicas: Option<Replicas>,
}

#[derive(Serialize, JsonSchema)]
pub struct Space {
    /// An estimate of the bytes that can still be written.
    free: u64,
    /// The bytes of data that are stored.
    used: u64,
    /// The sum of `used` and `free`. It is 0 while too few chunk servers are running.
    total: u64,
}

pub fn space(call: Call, Query(query): Query<SpaceQuery>) -> Result<Json<Space>, Error> {
    let space = call.cluster.volumes().capacity(query.replicas.map(Int::get), None)?;
    Ok(Json(Space { free: space.free, used: space.used, total: space.total }))
}
