//! Deleted volumes that can still be restored.

use super::volumes::{InVolume, VolumeDetails, details};
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::{Time, VolumeName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::volumes::{DeletedSummary, Selection};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Serialize, JsonSchema)]
pub struct DeletedVolume {
    /// It tells apart the deleted volumes that had the same name.
    id: String,
    name: String,
    size: u64,
    snapshots: u32,
    deleted: Time,
    /// It is purged earlier if the cluster needs its space.
    expires: Time,
    /// The name of the key that protects it, if it is encrypted.
    encryption_key: Option<String>,
}

impl From<&DeletedSummary> for DeletedVolume {
    fn from(volume: &DeletedSummary) -> DeletedVolume {
        DeletedVolume {
            id: volume.ino.to_string(),
            name: String::from_utf8_lossy(&volume.name.volume).into(),
            size: volume.size,
            snapshots: volume.snapshots,
            deleted: Time::of_nanoseconds(volume.name.time),
            expires: Time::of_nanoseconds(volume.expires),
            encryption_key: volume.encryption_key.clone(),
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<DeletedVolume>>, Error> {
    let summaries = call.cluster.volumes().all_deleted()?;
    let all = summaries.iter().map(DeletedVolume::from);
    Ok(Json(paging.page(all.filter(|volume| call.caller.sees(&volume.name)), |volume| &volume.id)))
}

fn select<'a>(name: &'a str, id: Option<&str>) -> Result<Selection<'a>, Error> {
    let invalid = |_| Error::of(ErrorKind::InvalidInput, "invalid `id`: expected one from `GET /deleted-volumes`");
    Ok(Selection { name, id: id.map(str::parse).transpose().map_err(invalid)? })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Undeletion {
    /// By default, the volume of that name that was deleted last.
    id: Option<String>,
    /// By default, the name that it had.
    name: Option<VolumeName>,
}

pub fn undelete(
    call: Call,
    (Path(at), Body(how)): (Path<InVolume>, Body<Undeletion>),
) -> Result<Json<VolumeDetails>, Error> {
    let name: &str = how.name.as_ref().unwrap_or(&at.volume);
    call.caller.require_volume(name)?;
    call.cluster.volumes().undelete(select(&at.volume, how.id.as_deref())?, Some(name))?;
    details(&call, name).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Purge {
    /// By default, all deleted volumes of that name.
    id: Option<String>,
}

pub fn purge_destruction((Path(at), Query(how)): &(Path<InVolume>, Query<Purge>)) -> Destruction {
    // The handler refuses an invalid id.
    destructive::volumes::purge(&at.volume, how.id.as_ref().and_then(|id| id.parse().ok()))
}

pub fn purge(call: Call, (Path(at), Query(how)): (Path<InVolume>, Query<Purge>)) -> Result<(), Error> {
    let selected = call.cluster.volumes().find_deleted(select(&at.volume, how.id.as_deref())?)?;
    if selected.iter().any(|volume| volume.snapshots > 0) {
        call.caller.require(crate::table::MANAGE_AND_SNAPSHOT, None)?;
    }
    let failures = call.cluster.volumes().purge(selected)?.failures;
    failures.into_iter().next().map_or(Ok(()), |error| Err(error.into()))
}

#[derive(Serialize, JsonSchema)]
pub struct DeletionPolicy {
    /// In seconds. With 0, a deletion is final.
    keep_deleted: u64,
}

pub fn policy(call: Call, (): ()) -> Result<Json<DeletionPolicy>, Error> {
    Ok(Json(DeletionPolicy {
        keep_deleted: call.cluster.volumes().keep_deleted()?.map_or(0, |period| period.as_secs()),
    }))
}
