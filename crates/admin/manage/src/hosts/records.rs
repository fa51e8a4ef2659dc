//! Stores the policy and the hosts' records. Each is JSON in an extended attribute of an empty file in [`HOSTS_DIRECTORY`].

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::locks::{self, CHANGE_LOCK, CHANGE_TIMEOUT};
use session::records::{self, Entry, Envelope, Listing, Record as _};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;
use types::{InodeId, MdsId};
use wire::admin_records::POLICY_FILE;
use wire::attributes::{self, Attribute};
use wire::volume::HOSTS_DIRECTORY;

/// Raising the replicas visits every file, so it must not hold up hosts that join.
const REPLICAS_LOCK: Range<u64> = CHANGE_LOCK.end..CHANGE_LOCK.end + 1;

/// A host's room, row, rack and `host_id`, or its name if it has no id.
pub type FailureDomains = [String; 4];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    /// The replicas and their minimum that the last completed step has given to all files.
    pub replicas: (u8, u8),
}

/// A storage host, which can be given a metadata server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub address: IpAddr,
    pub domains: FailureDomains,
    /// The metadata server that the host has created. No other one is ever removed automatically.
    pub mds: Option<MdsId>,
    pub state: RecordState,
    /// It stores the password that `init` has generated.
    #[serde(default)]
    pub has_password: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordState {
    Active,
    /// Its servers are being removed.
    Leaving,
    /// Its servers have been removed, and it is to stop its services.
    Stopping,
}

/// Whether `init` or `join` has set the host up.
pub(crate) fn has_joined(link: &mut Link, host: &str) -> Result<bool> {
    Ok(HostRecord::find(link, host)?.is_some())
}

pub(super) struct HostRecord;

impl records::Record for HostRecord {
    type Value = Record;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::HOST;

    fn decode(name: &str, stored: &[u8]) -> Result<Record> {
        decode(&Self::title(name), stored)
    }
}

struct PolicyRecord;

impl records::Record for PolicyRecord {
    type Value = Policy;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::HOST;

    fn decode(name: &str, stored: &[u8]) -> Result<Policy> {
        decode(&Self::title(name), stored)
    }
}

/// Unlike that of [`records::unreadable`], the error has no kind.
fn decode<T: DeserializeOwned>(title: &str, stored: &[u8]) -> Result<T> {
    Envelope::Bare.decode(stored).with_context(|| format!("cannot read {title}; use the release that wrote it"))
}

pub fn list(link: &mut Link) -> Result<Listing<Record>> {
    HostRecord::list_where(link, |name| name != POLICY_FILE)
}

pub fn by_name(entries: Vec<Entry<Record>>) -> BTreeMap<String, Record> {
    entries.into_iter().map(|entry| (entry.name, entry.value)).collect()
}

pub fn read_policy(link: &mut Link) -> Result<Option<Policy>> {
    PolicyRecord::get(link, POLICY_FILE)
}

pub fn write_policy(link: &mut Link, policy: &Policy) -> Result<()> {
    PolicyRecord::put(link, POLICY_FILE, policy)
}

pub(super) fn policy_file(link: &mut Link) -> Result<InodeId> {
    PolicyRecord::find(link, POLICY_FILE)?.context("the cluster was not created with `pstorage init`")
}

pub fn lock(link: &mut Link) -> Result<()> {
    let ino = policy_file(link)?;
    locks::lock_for_change(link, ino, "the cluster's list of hosts", CHANGE_TIMEOUT)
}

pub fn try_lock_replicas(link: &mut Link) -> Result<bool> {
    let ino = policy_file(link)?;
    Ok(locks::lock(link, ino, REPLICAS_LOCK, Duration::from_millis(200))?.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json =
            r#"{"address":"192.168.0.1","domains":["","","","host1"],"mds":1,"state":"active","has_password":true}"#;
        records::assert_stored_form::<HostRecord>("/.hosts/host1", "trusted.pstorage.host", json);
        let json = r#"{"replicas":[3,2]}"#;
        records::assert_stored_form::<PolicyRecord>("/.hosts/.policy", "trusted.pstorage.host", json);
    }
}
