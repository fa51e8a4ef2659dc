//! Adds, replaces and removes disks. The disk monitor of their host does what needs root.

use super::action_result::ActionResult;
use super::background;
use super::hosts::InHost;
use crate::input::{Body, Path, Retry};
use crate::output::{Accepted, Json, Remote};
use crate::running::Monitor;
use crate::table::ADMINISTRATOR;
use crate::values::{DiskDescription, DiskPath, Int};
use crate::{Call, Error};
use manage::disks::{Candidate, CheckedDisk, UnusedDevice};
use manage::jobs::JobReport;
use manage::servers::CsId;
use manage::{ErrorKind, Observer};
use overview::changes::{
    describe_added, describe_cancelled, describe_candidate, describe_disk_removed, describe_draining,
    describe_replacing,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InDisk {
    /// The id of its chunk server.
    disk: Int<1, { u32::MAX as i64 }>,
}

impl InDisk {
    fn id(&self) -> CsId {
        CsId(self.disk.get())
    }
}

#[derive(Serialize, JsonSchema)]
struct BlockDevice {
    path: String,
    size: u64,
    model: Option<String>,
    serial: Option<String>,
    rotational: bool,
    /// It is empty and not in use, so it can be added.
    usable: bool,
    /// Why it is not usable.
    reason: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub struct BlockDevices {
    /// The usable ones come first.
    devices: Vec<BlockDevice>,
}

pub fn list_devices(call: Call, Path(at): Path<InHost>) -> Result<Remote<BlockDevices>, Error> {
    let describe = |UnusedDevice { path, size, model, serial, rotational, reason }| BlockDevice {
        path,
        size,
        model,
        serial,
        rotational,
        usable: reason.is_none(),
        reason,
    };
    let all = call.cluster.disks().unused_devices(&at.host)?;
    Ok(Remote(BlockDevices { devices: all.into_iter().map(describe).collect() }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskToCheck {
    /// A block device, or the mount point of one.
    path: DiskPath,
}

#[derive(Serialize, JsonSchema)]
pub struct DiskCheck {
    /// The path, model, serial number and size. The next request repeats this text as its confirmation.
    disk: String,
    host: String,
    needs_formatting: bool,
    #[serde(flatten)]
    result: ActionResult,
}

pub fn check_addition(
    call: Call,
    (Path(at), Body(new)): (Path<InHost>, Body<DiskToCheck>),
) -> Result<Json<DiskCheck>, Error> {
    let host = at.host.0;
    let CheckedDisk { disk, needs_formatting, encryption_key, warnings } =
        call.cluster.disks().check_addition(&host, &new.path)?;
    warnings.iter().for_each(|warning| call.monitor.warn(warning));
    let mut lines = vec![format!("{disk} on {host} can be added.")];
    lines.extend(encryption_key.map(|key| format!("It will be encrypted with the host's key `{key}`.")));
    Ok(Json(DiskCheck { disk, host, needs_formatting, result: ActionResult::new(&call, &lines) }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDisk {
    path: DiskPath,
    /// The `disk` that the check has returned.
    disk: DiskDescription,
    /// The storage tier. The default is 0.
    tier: Option<Int<0, 3>>,
}

pub fn add(call: Call, (Path(at), Body(new), retry): (Path<InHost>, Body<NewDisk>, Retry)) -> Result<Accepted, Error> {
    background::start(call, (ADMINISTRATOR, None), retry, move |cluster| {
        let id = cluster.disks().add_on_host(&at.host, &new.path, &new.disk, new.tier.map_or(0, Int::get))?;
        Ok(vec![describe_added(&new.path, id)])
    })
}

pub fn check_replacement(
    call: Call,
    (Path(at), Body(new)): (Path<InDisk>, Body<DiskToCheck>),
) -> Result<Json<DiskCheck>, Error> {
    let candidate = call.cluster.disks().check_on_host(at.id(), &new.path)?;
    let result = ActionResult::new(&call, &[describe_candidate(&candidate, at.id())]);
    let Candidate { host, disk, needs_formatting } = candidate;
    Ok(Json(DiskCheck { disk, host, needs_formatting, result }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplacementDisk {
    path: DiskPath,
    /// The `disk` that the check has returned.
    disk: DiskDescription,
}

#[derive(Serialize, JsonSchema)]
pub struct DiskReplacement {
    /// The id of the new chunk server.
    id: u32,
    #[serde(flatten)]
    result: ActionResult,
}

pub fn replace(
    call: Call,
    (Path(at), Body(new)): (Path<InDisk>, Body<ReplacementDisk>),
) -> Result<Json<DiskReplacement>, Error> {
    let id = call.cluster.disks().replace_on_host(at.id(), &new.path, &new.disk)?;
    Ok(Json(DiskReplacement {
        id: id.0,
        result: ActionResult::new(&call, &[describe_replacing(&new.path, id, at.id())]),
    }))
}

pub fn drain(call: Call, Path(at): Path<InDisk>) -> Result<Json<ActionResult>, Error> {
    call.cluster.servers().drain(&[at.id()], false)?;
    Ok(Json(ActionResult::new(&call, &describe_draining(call.cluster.name()?, &[at.id()]))))
}

pub fn cancel_drain(call: Call, Path(at): Path<InDisk>) -> Result<Json<ActionResult>, Error> {
    let cancelled = call.cluster.servers().cancel_drain(&[at.id()])?;
    Ok(Json(ActionResult::new(&call, &describe_cancelled(&cancelled))))
}

/// The leader reports only the bytes that are left, so the total is the most that it has reported.
pub(super) fn report_progress(monitor: &Monitor) -> impl FnMut(&JobReport) {
    let mut total = 0;
    move |job| {
        total = job.bytes.max(total);
        monitor.progress("moving", total - job.bytes, total);
    }
}

pub fn remove(call: Call, (Path(at), retry): (Path<InDisk>, Retry)) -> Result<Accepted, Error> {
    let (monitor, id) = (call.monitor.clone(), at.id());
    background::start(call, (ADMINISTRATOR, None), retry, move |cluster| {
        let disk = cluster.disks().get(id)?;
        cluster.disks().check_removal(&[id])?;
        cluster.disks().confirm_space(&[id], None)?;
        monitor.enable_cancellation()?;
        match cluster.disks().remove(&[id], report_progress(&monitor)) {
            Ok(()) => Ok(vec![describe_disk_removed(&disk)]),
            Err(_) if monitor.is_cancelled() => {
                let cancelled = cluster.servers().cancel_drain(&[id])?;
                Err(Error::of(ErrorKind::Cancelled, describe_cancelled(&cancelled).join(" ")))
            }
            Err(e) => Err(e.into()),
        }
    })
}
