//! The leader's background jobs.

use super::action_result::ActionResult;
use crate::input::Path;
use crate::output::Json;
use crate::values::JobName;
use crate::{Call, Error};
use manage::jobs::parse_job;
use schemars::JsonSchema;
use serde::Deserialize;

#[derive(Deserialize, JsonSchema)]
pub struct InJob {
    job: JobName,
}

fn set_paused(call: &Call, name: &str, is_paused: bool) -> Result<Json<ActionResult>, Error> {
    let job = parse_job(name).map_err(|why| Error::not_found(format!("cannot pause or resume `{name}`: {why}")))?;
    let status = call.cluster.jobs().set_paused(&[job], is_paused)?;
    Ok(Json(ActionResult::new(call, &overview::jobs::lines(&status))))
}

pub fn pause(call: Call, Path(at): Path<InJob>) -> Result<Json<ActionResult>, Error> {
    set_paused(&call, &at.job, true)
}

pub fn resume(call: Call, Path(at): Path<InJob>) -> Result<Json<ActionResult>, Error> {
    set_paused(&call, &at.job, false)
}
