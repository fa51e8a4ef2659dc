//! Manual scrubs, which verify stored data against its checksums and repair corruption.

use super::background;
use super::volumes::InVolume;
use crate::input::{Path, Retry};
use crate::output::{Accepted, Json};
use crate::{Call, Error, Needs};
use manage::scrub::{PathReport, ScrubStatus};
use manage::{ErrorKind, Observer};
use schemars::JsonSchema;
use serde::Serialize;
use types::plural;

/// The counts of blocks are those since the chunk servers started, and include the background scrub.
#[derive(Serialize, JsonSchema)]
pub struct Scrub {
    /// The number of the latest manual scrub, or 0.
    run: u64,
    /// Every chunk server that has data has completed it.
    complete: bool,
    /// How much of it the running servers have done.
    percent: u64,
    /// No known corruption is left.
    healthy: bool,
    verified_blocks: u64,
    corrupt_blocks: u64,
    repaired_blocks: u64,
    blocks_awaiting_repair: u64,
    unrecoverable_blocks: u64,
    /// Some of the files with a chunk that has no usable replica.
    unreadable_files: Vec<String>,
    /// The ids of the chunk servers that are down, and have not completed it.
    missing_disks: Vec<u32>,
}

impl From<&ScrubStatus> for Scrub {
    fn from(status: &ScrubStatus) -> Scrub {
        Scrub {
            run: status.run,
            complete: status.is_complete,
            percent: status.progress / 10,
            healthy: status.is_healthy(),
            verified_blocks: status.totals.checked,
            corrupt_blocks: status.totals.found,
            repaired_blocks: status.totals.mended,
            blocks_awaiting_repair: status.totals.pending,
            unrecoverable_blocks: status.totals.lost,
            unreadable_files: status.unreadable.iter().map(overview::metadata::describe).collect(),
            missing_disks: status.missing.iter().map(|server| server.id.0).collect(),
        }
    }
}

pub fn get(call: Call, (): ()) -> Result<Json<Scrub>, Error> {
    Ok(Json(Scrub::from(&call.cluster.scrub().status()?)))
}

pub fn start(call: Call, (): ()) -> Result<Json<Scrub>, Error> {
    Ok(Json(Scrub::from(&call.cluster.scrub().start(None)?)))
}

fn conclude(volume: &str, report: &PathReport) -> Result<Vec<String>, Error> {
    let totals = &report.totals;
    let counts = format!(
        "{} verified, {} corrupt, {} repaired",
        plural::count(totals.checked, "block"),
        totals.corrupt,
        totals.repaired
    );
    if !report.is_healthy() {
        let advice = "see `pstorage status` and the events";
        Err(Error::of(ErrorKind::Other, format!("volume `{volume}` has data that is not intact ({counts}); {advice}")))
    } else if !report.is_complete() {
        let why = "a chunk server did not respond, or data was written meanwhile";
        Err(Error::of(ErrorKind::Busy, format!("the scrub of volume `{volume}` is incomplete ({counts}): {why}")))
    } else {
        Ok(vec![counts])
    }
}

pub fn scrub_volume(call: Call, (Path(at), retry): (Path<InVolume>, Retry)) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    background::start(call, (Needs::NoScope, Some(at.volume.clone())), retry, move |cluster| {
        let report = cluster.scrub().volume(&at.volume, |progress| {
            monitor.report_begun();
            monitor.progress("scrubbing", progress.bytes_done, progress.bytes_found);
        })?;
        monitor.report_begun();
        conclude(&at.volume, &report)
    })
}
