//! Stores the policy and the hosts' records. Each is JSON in an extended attribute of an empty file in [`HOSTS_DIRECTORY`].

use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use session::bail_as;
use session::link::Link;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;
use types::{InodeId, MdsId};
use volume_admin::volumes::{self, CHANGE_LOCK, CHANGE_TIMEOUT};
use wire::admin_records::{HOST_XATTR, POLICY_FILE};
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};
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

fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    let Some(parent) = volumes::directory(link, HOSTS_DIRECTORY)? else { return Ok(None) };
    Ok(volumes::lookup(link, parent, name)?.map(|(_, file)| file.ino))
}

fn read_file<T: DeserializeOwned>(link: &mut Link, name: &str, ino: InodeId) -> Result<Option<T>> {
    let unreadable =
        || format!("cannot read `/{HOSTS_DIRECTORY}/{name}` in the cluster; use the release that wrote it");
    match link.meta(MetaOp::Getxattr { ino, name: HOST_XATTR.into() })? {
        Ok(MetaOutcome::Body(json)) => serde_json::from_slice(&json).map(Some).with_context(unreadable),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NotFound | MetaError::NoAttr) => Ok(None),
        Err(e) => Err(e).with_context(unreadable),
    }
}

pub fn read<T: DeserializeOwned>(link: &mut Link, name: &str) -> Result<Option<T>> {
    find(link, name)?.map_or(Ok(None), |ino| read_file(link, name, ino))
}

pub fn read_all(link: &mut Link) -> Result<BTreeMap<String, Record>> {
    let mut all = BTreeMap::new();
    let Some(directory) = volumes::directory(link, HOSTS_DIRECTORY)? else { return Ok(all) };
    let mut pages = transfer::path::DirReader::of(directory);
    while let Some(entries) = pages.next(link)? {
        for entry in entries.iter().filter(|entry| entry.name != POLICY_FILE.as_bytes()) {
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            all.extend(read_file(link, &name, entry.attr.ino)?.map(|record| (name, record)));
        }
    }
    Ok(all)
}

pub fn write(link: &mut Link, name: &str, content: &impl Serialize) -> Result<()> {
    let (parent, existing) = (volumes::create_directory(link, HOSTS_DIRECTORY)?, find(link, name)?);
    let ino = existing.map_or_else(|| volumes::create_unnamed(link, parent, name).map(|file| file.ino), Ok)?;
    let value = serde_json::to_vec(content)?;
    link.meta(MetaOp::Setxattr { ino, name: HOST_XATTR.into(), value, mode: XattrMode::Either })??;
    if existing.is_none() {
        link.meta(MetaOp::Link { ino, parent, name: name.into() })??;
    }
    Ok(())
}

pub fn delete(link: &mut Link, name: &str) -> Result<()> {
    let Some(parent) = volumes::directory(link, HOSTS_DIRECTORY)? else { return Ok(()) };
    match link.meta(MetaOp::Unlink { parent, name: name.into(), keep: false })? {
        Ok(_) | Err(MetaError::NotFound) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

pub fn read_policy(link: &mut Link) -> Result<Option<Policy>> {
    read(link, POLICY_FILE)
}

pub fn write_policy(link: &mut Link, policy: &Policy) -> Result<()> {
    write(link, POLICY_FILE, policy)
}

pub(super) fn policy_file(link: &mut Link) -> Result<InodeId> {
    find(link, POLICY_FILE)?.context("the cluster was not created with `pstorage init`")
}

pub fn lock(link: &mut Link) -> Result<()> {
    let ino = policy_file(link)?;
    if let Err(holders) = volumes::lock(link, ino, CHANGE_LOCK, CHANGE_TIMEOUT)? {
        bail_as!(Busy, "the cluster's hosts are being changed by {}; try again later", holders.join(", "));
    }
    Ok(())
}

pub fn try_lock_replicas(link: &mut Link) -> Result<bool> {
    let ino = policy_file(link)?;
    Ok(volumes::lock(link, ino, REPLICAS_LOCK, Duration::from_millis(200))?.is_ok())
}
