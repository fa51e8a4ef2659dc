//! The owners of exclusive volumes.

use super::settings::Access;
use super::volumes::InVolume;
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::values::{OwnerName, Time};
use crate::{Call, Error};
use manage::volumes::{self, Migration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Who may write a volume.
#[derive(Serialize, JsonSchema)]
pub struct Attachment {
    access: Access,
    owner: Option<String>,
    owner_since: Option<Time>,
    /// The owner was set by attaching, and stays when its writer closes the volume.
    owner_is_explicit: bool,
    writer: Option<Writer>,
    migrating_to: Option<String>,
    target_writer: Option<Writer>,
    fenced_writers: Vec<FencedWriter>,
    /// A former writer may still have writes under way.
    fencing: bool,
}

#[derive(Serialize, JsonSchema)]
struct Writer {
    client: String,
    host: String,
    connected: bool,
}

/// A writer that has lost the volume, and cannot write it again.
#[derive(Serialize, JsonSchema)]
struct FencedWriter {
    client: String,
    owner: String,
}

impl From<volumes::Attachment> for Attachment {
    fn from(volumes::Attachment { mode, owner, is_explicit, target, fenced, fencing }: volumes::Attachment) -> Self {
        let writer = |owner: &Option<volumes::Owner>| {
            let writer = owner.as_ref()?.writer.as_ref()?;
            Some(Writer {
                client: writer.id.to_string(),
                host: writer.host.clone(),
                connected: writer.session.is_some(),
            })
        };
        Attachment {
            access: mode.into(),
            owner_since: owner.as_ref().map(|owner| Time::of_nanoseconds(owner.since)),
            owner_is_explicit: is_explicit,
            writer: writer(&owner),
            owner: owner.map(|owner| owner.name),
            target_writer: writer(&target),
            migrating_to: target.map(|target| target.name),
            fenced_writers: fenced
                .into_iter()
                .map(|w| FencedWriter { client: w.id.to_string(), owner: w.owner })
                .collect(),
            fencing: !fencing.is_empty(),
        }
    }
}

type Reply = Result<Json<Attachment>, Error>;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Attach {
    /// Usually the name of the node whose gateway is to write.
    owner: OwnerName,
    /// Takes the volume from its owner, and fences the current writer.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Detach {
    /// Fences the current writer.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Owner {
    owner: OwnerName,
}

pub fn get(call: Call, Path(at): Path<InVolume>) -> Reply {
    Ok(Json(call.cluster.volumes().attachment(&at.volume)?.into()))
}

pub fn attach(call: Call, (Path(at), Body(to)): (Path<InVolume>, Body<Attach>)) -> Reply {
    if to.force {
        call.cluster.volumes().confirm_successor(&at.volume, &to.owner)?;
    }
    Ok(Json(call.cluster.volumes().attach(&at.volume, &to.owner, to.force)?.into()))
}

pub fn detach(call: Call, (Path(at), Query(how)): (Path<InVolume>, Query<Detach>)) -> Reply {
    Ok(Json(call.cluster.volumes().detach(&at.volume, how.force)?.into()))
}

pub fn readmit(call: Call, (Path(at), Body(of)): (Path<InVolume>, Body<Owner>)) -> Reply {
    Ok(Json(call.cluster.volumes().readmit(&at.volume, &of.owner)?.into()))
}

pub fn begin_migration(call: Call, (Path(at), Body(to)): (Path<InVolume>, Body<Owner>)) -> Reply {
    call.cluster.volumes().confirm_successor(&at.volume, &to.owner)?;
    Ok(Json(call.cluster.volumes().migrate(&at.volume, &Migration::Begin(to.owner.0))?.into()))
}

pub fn finish_migration(call: Call, Path(at): Path<InVolume>) -> Reply {
    Ok(Json(call.cluster.volumes().migrate(&at.volume, &Migration::Finish)?.into()))
}

pub fn abort_migration(call: Call, Path(at): Path<InVolume>) -> Reply {
    Ok(Json(call.cluster.volumes().migrate(&at.volume, &Migration::Abort)?.into()))
}
