//! A snapshot file, which names the root tree of one backup.

use super::json;
use crate::Id;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    #[serde(with = "json::time")]
    pub time: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Id>,
    pub tree: Id,
    #[serde(default, deserialize_with = "json::null_as_empty")]
    pub paths: Vec<String>,
    #[serde(default)]
    pub hostname: String,
    #[serde(default, deserialize_with = "json::null_as_empty")]
    pub tags: Vec<String>,
}
