//! Whether a host may stop now.

use super::hosts::InHost;
use crate::input::Path;
use crate::output::Json;
use crate::{Call, Error};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub struct StopCheck {
    /// All data would stay readable and writable.
    ok_to_stop: bool,
    obstacles: Vec<StopObstacle>,
}

#[derive(Serialize, JsonSchema)]
struct StopObstacle {
    code: String,
    message: String,
}

pub fn get(call: Call, Path(at): Path<InHost>) -> Result<Json<StopCheck>, Error> {
    let found = call.cluster.servers().check_stop(&[&at.host])?.obstacles;
    let obstacles =
        found.iter().map(|obstacle| StopObstacle { code: obstacle.code().to_string(), message: obstacle.to_string() });
    Ok(Json(StopCheck { ok_to_stop: found.is_empty(), obstacles: obstacles.collect() }))
}
