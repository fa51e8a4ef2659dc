//! The cluster's feature level.

use super::action_result::ActionResult;
use crate::output::Json;
use crate::{Call, Error};
use manage::upgrade::{FEATURE_LEVEL, MetadataStatus, ProcessVersion, blockers, newest, role};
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
    processes: Vec<UpgradeProcess>,
}

/// A server or a client, with its release.
#[derive(Serialize, JsonSchema)]
struct UpgradeProcess {
    /// `metadata server`, `chunk server` or `client`.
    role: &'static str,
    /// Null for a client.
    id: Option<u32>,
    location: String,
    /// Null if it is unknown, as is `feature_level`.
    version: Option<String>,
    /// The highest level that it supports.
    feature_level: Option<u8>,
}

impl From<&ProcessVersion> for UpgradeProcess {
    fn from(process: &ProcessVersion) -> UpgradeProcess {
        let (role, id) = role(process.node);
        UpgradeProcess {
            role,
            id,
            location: process.location.clone(),
            version: process.support.map(|support| support.release.to_string()),
            feature_level: process.support.map(|support| support.level),
        }
    }
}

impl Upgrade {
    pub fn new(status: &MetadataStatus) -> Upgrade {
        let blockers = blockers(status);
        Upgrade {
            feature_level: status.level,
            newest_level: FEATURE_LEVEL,
            newest_version: newest(&status.processes).release.to_string(),
            can_finalize: status.level < FEATURE_LEVEL && blockers.is_empty(),
            blockers,
            processes: status.processes.iter().map(Into::into).collect(),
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
