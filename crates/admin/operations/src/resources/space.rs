//! The used disk space, by what holds it.

use crate::input::Query;
use crate::output::Json;
use crate::values::{DirectoryPath, Int};
use crate::{Call, Error};
use manage::space::{Breakdown, DataHolder, Part};
use overview::breakdown::{label, remedy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const DEFAULT_LIMIT: usize = 200;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpaceSelection {
    /// The directory's path in the cluster. The default is the root, which includes the volumes.
    path: Option<DirectoryPath>,
    /// The most parts to list. The default is 200.
    limit: Option<Int<1, 100_000>>,
}

/// Why data is stored.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum SpaceHolder {
    Volume,
    File,
    Snapshot,
    DirectorySnapshot,
    CsnapStore,
    BackupSnapshot,
    MirrorSnapshot,
    CloneBase,
    DeletedVolume,
    OpenDeletedFile,
    Removal,
}

impl From<DataHolder> for SpaceHolder {
    fn from(holder: DataHolder) -> SpaceHolder {
        match holder {
            DataHolder::Volume => SpaceHolder::Volume,
            DataHolder::File => SpaceHolder::File,
            DataHolder::Snapshot => SpaceHolder::Snapshot,
            DataHolder::DirectorySnapshot => SpaceHolder::DirectorySnapshot,
            DataHolder::CsnapStore => SpaceHolder::CsnapStore,
            DataHolder::BackupSnapshot => SpaceHolder::BackupSnapshot,
            DataHolder::MirrorSnapshot => SpaceHolder::MirrorSnapshot,
            DataHolder::CloneBase => SpaceHolder::CloneBase,
            DataHolder::DeletedVolume => SpaceHolder::DeletedVolume,
            DataHolder::OpenDeletedFile => SpaceHolder::OpenDeletedFile,
            DataHolder::Removal => SpaceHolder::Removal,
        }
    }
}

/// All that one kind of holder keeps.
#[derive(Serialize, JsonSchema)]
struct HeldSpace {
    holder: SpaceHolder,
    /// The holder's name for people.
    label: &'static str,
    /// How its space returns.
    remedy: &'static str,
    used_bytes: u64,
    /// What is certain to return when the holder is deleted. Other holders may share the rest.
    freeable_bytes: u64,
}

/// What one kind of holder keeps of one volume or directory.
#[derive(Serialize, JsonSchema)]
struct SpacePart {
    /// The name that a volume has or had. Null for a directory.
    volume: Option<String>,
    /// A subdirectory with everything below it, or the requested directory for the files directly in it. Null for a volume.
    directory: Option<String>,
    holder: SpaceHolder,
    /// The holder's name for people.
    label: &'static str,
    used_bytes: u64,
    /// What is certain to return when the holder is deleted. Other holders may share the rest.
    freeable_bytes: u64,
}

/// The figures are bytes on the chunk servers, and so include all replicas and shards.
#[derive(Serialize, JsonSchema)]
pub struct SpaceBreakdown {
    path: String,
    /// The sum of the holders and the overhead.
    total_bytes: u64,
    /// Largest first.
    holders: Vec<HeldSpace>,
    /// The indexes of snapshots, and replicas that are being copied or deleted. Null except for the root.
    overhead_bytes: Option<u64>,
    /// The trash gives way to writes, and is no part of the total. Null except for the root.
    trash_bytes: Option<u64>,
    /// Largest first.
    parts: Vec<SpacePart>,
    /// The number of smaller parts beyond the limit.
    omitted_parts: usize,
    /// The ids of the chunk servers that did not answer. Their space is not included.
    unmeasured_disks: Vec<u32>,
}

impl From<Breakdown> for SpaceBreakdown {
    fn from(all: Breakdown) -> SpaceBreakdown {
        let holders = all.holders.iter().map(|&(holder, amount)| HeldSpace {
            holder: holder.into(),
            label: label(holder),
            remedy: remedy(holder),
            used_bytes: amount.used,
            freeable_bytes: amount.freeable,
        });
        let parts = all.parts.iter().map(|Part { name, is_volume, holder, amount }| SpacePart {
            volume: is_volume.then(|| name.clone()),
            directory: (!is_volume).then(|| name.clone()),
            holder: (*holder).into(),
            label: label(*holder),
            used_bytes: amount.used,
            freeable_bytes: amount.freeable,
        });
        SpaceBreakdown {
            total_bytes: all.total(),
            holders: holders.collect(),
            overhead_bytes: all.overhead,
            trash_bytes: all.trash,
            parts: parts.collect(),
            omitted_parts: all.omitted_parts,
            unmeasured_disks: all.unmeasured.iter().map(|cs| cs.0).collect(),
            path: all.path,
        }
    }
}

pub fn get(call: Call, Query(selection): Query<SpaceSelection>) -> Result<Json<SpaceBreakdown>, Error> {
    let path = selection.path.as_deref().unwrap_or("/");
    let limit = selection.limit.map_or(DEFAULT_LIMIT, Int::get);
    Ok(Json(call.cluster.space(path, limit)?.into()))
}
