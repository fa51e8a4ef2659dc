//! What the metadata records about the decisions of the cluster's administrators. `status` bases its advice on it.

use crate::admin::AffectedFile;
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use types::CsId;

/// [`HealthMsg::QueryRecords`](crate::health::HealthMsg::QueryRecords) and its reply. They need no cluster at that level.
pub const RECORD_MESSAGES: Features = Features(18 << 32);

/// The file in [`HOSTS_DIRECTORY`](crate::volume::HOSTS_DIRECTORY) that has the policy. No host's name starts with a dot.
pub const POLICY_FILE: &str = ".policy";
/// The extended attribute that has the policy, or a host's record, as JSON.
pub const HOST_XATTR: &str = "trusted.pstorage.host";

/// The leader's reply.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AdminRecords {
    /// The settings that have been set, even if only to their defaults.
    pub settings: Vec<(String, String)>,
    /// `None` unless `pstorage init` has created the cluster.
    pub policy: Option<Vec<u8>>,
    /// The chunk servers that have been removed by force, or while they were down.
    pub given_up: Vec<CsId>,
    /// Some of the files whose loss of data has been accepted, and whose mark has not been cleared.
    pub damaged_files: Vec<AffectedFile>,
    /// Further files may be damaged.
    pub may_have_more: bool,
}
