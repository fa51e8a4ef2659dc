//! Deleted volumes and files that remain for their clones.

use super::settings::FailureDomain;
use crate::input::Query;
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::values::Time;
use crate::{Call, Error};
use manage::retained::volume_name;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub struct RetainedFile {
    /// Its inode number.
    id: String,
    /// The name that it had as a volume. Release 0.3 did not record that.
    name: Option<String>,
    /// The path that it had.
    path: Option<String>,
    deleted: Option<Time>,
    size: u64,
    /// The data in one replica and in erasure-coded chunks, or null until all of it has been measured.
    used: Option<u64>,
    /// It may have data that no clone needs, which is freed in the background.
    pruning: bool,
    /// At least those of its clones.
    replicas: u8,
    tier: u8,
    failure_domain: Option<FailureDomain>,
    encoding: Option<String>,
    /// The snapshots from which clones read, oldest first.
    snapshots: Vec<String>,
    /// The volumes that read from it at any depth, up to 16,384. Other files appear as `inode N`.
    clones: Vec<String>,
    clone_count: u64,
}

impl From<manage::retained::RetainedFile> for RetainedFile {
    fn from(manage::retained::RetainedFile { summary, clones }: manage::retained::RetainedFile) -> RetainedFile {
        let layout = summary.effective_layout();
        RetainedFile {
            id: summary.ino.to_string(),
            name: volume_name(&summary).map(String::from),
            path: summary.path,
            deleted: summary.deleted.map(Time::of_nanoseconds),
            size: summary.size,
            used: summary.used,
            pruning: summary.is_pruning,
            replicas: layout.norm,
            tier: layout.tier,
            failure_domain: manage::layout::FailureDomain::of(&layout).map(Into::into),
            encoding: layout.encoding().map(|encoding| encoding.scheme.to_string()),
            snapshots: summary.snapshots,
            clones,
            clone_count: summary.clone_count,
        }
    }
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<RetainedFile>>, Error> {
    let all = call.cluster.volumes().retained()?.into_iter().map(RetainedFile::from);
    Ok(Json(paging.page(all, |file| &file.id)))
}
