//! The cluster's feature level.

use super::action_result::ActionResult;
use crate::output::Json;
use crate::{Call, Error};
use manage::upgrade::{FEATURE_LEVEL, MetadataStatus, blockers, newest};
use overview::changes::describe_finalized;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub struct Upgrade {
    feature_level: u8,
    /// The highest level that this server's release supports.
    newest_level: u8,
    /// The newest release that this server, or any server or client of the cluster, runs.
    newest_version: String,
    /// Finalizing would raise the level now.
    can_finalize: bool,
    /// The servers that keep the level from being raised, each with the remedy.
    blockers: Vec<String>,
}

impl Upgrade {
    pub(super) fn new(status: &MetadataStatus) -> Upgrade {
        let blockers = blockers(status);
        Upgrade {
            feature_level: status.level,
            newest_level: FEATURE_LEVEL,
            newest_version: newest(&status.processes).release.to_string(),
            can_finalize: status.level < FEATURE_LEVEL && blockers.is_empty(),
            blockers,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct FinalizedUpgrade {
    #[serde(flatten)]
    upgrade: Upgrade,
    #[serde(flatten)]
    result: ActionResult,
}

pub fn get(call: Call, (): ()) -> Result<Json<Upgrade>, Error> {
    Ok(Json(Upgrade::new(&call.cluster.upgrade().status()?)))
}

pub fn finalize(call: Call, (): ()) -> Result<Json<FinalizedUpgrade>, Error> {
    let (before, status) = call.cluster.upgrade().finalize()?;
    let result = ActionResult::new(&call, &[describe_finalized(call.cluster.name()?, before, status.level)]);
    Ok(Json(FinalizedUpgrade { upgrade: Upgrade::new(&status), result }))
}
