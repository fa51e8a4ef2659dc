//! How much of a volume is erasure coded, and its conversion.

use super::background::start;
use super::volumes::InVolume;
use crate::caller::Needs;
use crate::input::{Path, Retry};
use crate::output::{Accepted, Json};
use crate::{Call, Error};
use manage::encoding::Conversion;
use schemars::JsonSchema;
use serde::Serialize;
use types::plural;

#[derive(Serialize, JsonSchema)]
pub struct VolumeEncoding {
    chunks: u64,
    /// The chunks that are stored as shards.
    encoded_chunks: u64,
    /// The chunks that have replicas. This includes an encoded one that has been written since.
    replicated_chunks: u64,
    /// The data in the shards, with the old content that snapshots need.
    content_bytes: u64,
    /// What the shards take.
    stored_bytes: u64,
    /// What replicas would take beyond that.
    saved_bytes: u64,
    /// Why a chunk could not be converted recently.
    problem: Option<String>,
}

pub fn get(call: Call, Path(at): Path<InVolume>) -> Result<Json<VolumeEncoding>, Error> {
    let report = call.cluster.volumes().encode(&at.volume, Conversion::None)?;
    Ok(Json(VolumeEncoding {
        chunks: report.chunks,
        encoded_chunks: report.encoded_chunks,
        replicated_chunks: report.replicated_chunks,
        content_bytes: report.content_bytes,
        stored_bytes: report.stored_bytes,
        saved_bytes: report.saved_bytes,
        problem: report.problems.into_iter().next().map(|problem| problem.reason),
    }))
}

pub fn encode(call: Call, (Path(at), retry): (Path<InVolume>, Retry)) -> Result<Accepted, Error> {
    start(call, (Needs::NoScope, Some(at.volume.clone())), retry, move |cluster| {
        let report = cluster.volumes().encode(&at.volume, Conversion::Wait)?;
        report.check()?;
        Ok(vec![format!(
            "{} of {} encoded",
            report.encoded_chunks,
            plural::phrase(report.chunks, "chunk is", "chunks are")
        )])
    })
}
