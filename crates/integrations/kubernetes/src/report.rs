//! What a storage pod tells the others, in an annotation. Pods of other versions read it, so fields are only added.

use crate::objects::Pod;
use data_encoding::HEXLOWER;
use manage::access::{Key, KeyRecord};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::net::SocketAddr;
use std::path::PathBuf;

pub const ANNOTATION: &str = "pstorage/report";

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[serde(default)]
pub struct Report {
    /// The node's name in the storage cluster.
    pub host: String,
    /// The cluster that the node's data directory belongs to.
    pub cluster_id: Option<String>,
    /// The id and the address of the node's metadata server.
    pub mds: Option<(u32, SocketAddr)>,
    /// The node is not set up, but one of its disks has a chunk server.
    pub has_used_disks: bool,
    /// The named disks that are in use, which the chart refuses to drop. `None` means that all may be.
    pub disks: Option<Vec<PathBuf>>,
    pub request: Option<JoinRequest>,
}

/// Asks the operator for a join token.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest {
    /// Each request is answered only once.
    pub id: String,
    /// The key of a node that cannot reach the cluster. That node gets a token only if the key is the cause.
    pub key: Option<KeyFacts>,
}

/// The operator's answer, in the Secret `access`.
#[derive(Serialize, Deserialize)]
pub struct JoinAnswer {
    pub request: String,
    pub token: String,
}

impl JoinAnswer {
    pub const PREFIX: &str = "join.";

    pub fn entry_for(host: &str) -> String {
        format!("{}{host}", JoinAnswer::PREFIX)
    }
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct KeyFacts {
    name: String,
    authority: String,
    until: u64,
}

pub fn digest(bytes: impl AsRef<[u8]>) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes)[..10])
}

impl KeyFacts {
    pub fn of(key: &Key) -> KeyFacts {
        KeyFacts { name: key.facts.host.clone(), authority: digest(&key.authority), until: key.facts.until }
    }

    /// Whether the key is neither revoked, expired nor older than the password. `own` is a key that the cluster accepts.
    pub fn is_valid(&self, own: &Key, listed: &[KeyRecord], now: u64) -> bool {
        self.authority == digest(&own.authority) && now < self.until && listed.iter().any(|key| key.name == self.name)
    }
}

impl Report {
    pub fn of(pod: &Pod) -> Option<Report> {
        serde_json::from_str(pod.metadata.annotations.get(ANNOTATION)?).ok()
    }
}
