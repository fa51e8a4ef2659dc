//! A snapshot file, which names the root tree of one backup.

use super::json;
use crate::Id;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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
    /// The records of damage that the backup has avoided. restic ignores this field, and drops it when it rewrites a snapshot.
    #[serde(rename = "pstorage_avoided", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub avoided: BTreeSet<Id>,
}
