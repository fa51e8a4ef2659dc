//! The built-in agent for the mount and the server of a share, which `pstorage share serve` runs.

use super::process::Processes;
use super::{Outcome, duration, misconfigured, required};
use crate::Site;
use crate::command::{deadline, time_until};
use ha::builtin::Builtin;
use ha::work::{Call, CallResult};
use ha_policy::model::{ExecutionStatus, ReturnCode, Task};
use shares::Protocol;
use shares::serve::READY;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The file in which the process reports that it is ready, or why it has exited.
pub fn status_file(site: &Site, call: &Call) -> PathBuf {
    site.dir.join("tmp").join(format!("{}.share", call.resource.name.replace('/', "_")))
}

pub fn call(site: &Site, processes: &Processes, call: &Call) -> Outcome {
    let (until, file) = (deadline(duration(call.timeout)), status_file(site, call));
    let status = || std::fs::read_to_string(&file).ok();
    let run = |task| {
        let result = processes.call(site, Builtin::Share, &Call { task, ..call.clone() })?;
        let reason = status().filter(|text| text != READY && !result.is(ReturnCode::OK));
        Outcome::Ok(CallResult { reason: reason.or(result.reason), ..result })
    };
    if call.task == Task::Stop {
        return run(Task::Stop).inspect(|_| _ = std::fs::remove_file(&file));
    }
    let mut result = run(Task::Monitor)?;
    if result.is(ReturnCode::OK) {
        return Ok(result);
    }
    // The probe reports this too, so that it does not first show when the node is needed.
    let name = required(call, "protocol")?;
    let protocol = Protocol::ALL.into_iter().find(|protocol| protocol.name() == name);
    if let Some(reason) =
        shares::missing_package(protocol.ok_or_else(|| misconfigured("`protocol` must be nfs or smb"))?)
    {
        return Err(CallResult::failure(ReturnCode::NOT_INSTALLED, reason));
    } else if call.task != Task::Start {
        return Ok(result);
    }
    let _ = std::fs::remove_file(&file);
    result = run(Task::Start)?;
    while result.is(ReturnCode::OK) && status().as_deref() != Some(READY) {
        if time_until(until).is_zero() {
            return Err(CallResult::aborted(ExecutionStatus::Timeout, "the server did not start in time"));
        }
        std::thread::sleep(POLL_INTERVAL);
        result = run(Task::Monitor)?;
    }
    Ok(if result.is(ReturnCode::NOT_RUNNING) { CallResult { code: ReturnCode::ERROR, ..result } } else { result })
}
