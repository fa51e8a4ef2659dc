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
    /// The index files that listed the backup's blobs. restic drops this field too.
    #[serde(rename = "pstorage_index", skip_serializing_if = "Option::is_none")]
    pub index: Option<IndexState>,
    /// The snapshot from which restic has made this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<Id>,
    #[serde(default, skip_serializing)]
    pub username: String,
    #[serde(default, skip_serializing)]
    pub program_version: String,
}

/// Identifies a set of index files in constant space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexState {
    /// The time of the newest file, by the target's clock.
    pub newest_ms: Option<i64>,
    /// The hash of the ids of all files up to that time.
    pub digest: Id,
}

impl Snapshot {
    pub fn new(time: Timestamp, tree: Id) -> Self {
        let (parent, paths, hostname, tags, avoided, index, original, username, program_version) = Default::default();
        Self { time, parent, tree, paths, hostname, tags, avoided, index, original, username, program_version }
    }

    /// Whether restic has rewritten a snapshot that it did not create. Its own name their user or its version.
    pub fn is_adopted_by_restic(&self) -> bool {
        self.original.is_some() && self.username.is_empty() && self.program_version.is_empty()
    }
}
