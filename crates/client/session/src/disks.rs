//! What the hosts publish about the disks of their chunk servers, and the [requests] that they get.
//!
//! Both are JSON in the extended attributes of empty files, so they are available while chunk servers are down.

pub mod requests;

use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::records::{self, Record as _};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::{CsId, InodeId, MdsId};
use wire::attributes::{self, Attribute};
use wire::health::{DISK_FAILING_XATTR, DISKS_DIRECTORY};
use wire::names::{MetaOp, XattrMode};

/// With its id, the name of the file that exists if a metadata server's repository is encrypted.
const ENCRYPTED_MDS_PREFIX: &str = "encrypted-mds-";
/// A host publishes an unchanged record again after this time.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// The result of a SMART check, in ascending order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Ok,
    /// There is no current result.
    #[default]
    Unknown,
    /// The disk has had errors, or is worn or too hot, but passes its self-assessment.
    Warning,
    /// The disk predicts its own failure.
    Failing,
}

impl Health {
    pub fn name(self) -> &'static str {
        match self {
            Health::Ok => "ok",
            Health::Unknown => "unknown",
            Health::Warning => "warning",
            Health::Failing => "failing",
        }
    }
}

/// A physical disk.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Device {
    /// Such as `/dev/sdb`.
    pub path: String,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub health: Health,
    /// Why the health is not [`Health::Ok`].
    pub reason: Option<String>,
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serial = self.serial.as_ref().map(|serial| format!("serial number {serial}"));
        match Vec::from_iter(self.model.iter().chain(&serial).map(String::as_str)).join(", ") {
            details if details.is_empty() => f.write_str(&self.path),
            details => write!(f, "{} ({details})", self.path),
        }
    }
}

/// The disks that one chunk server depends on.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Record {
    pub host: String,
    pub repository: String,
    /// There are several below a RAID array or a logical volume, or with a separate journal.
    pub devices: Vec<Device>,
    /// Whether the repository and the journal are on dm-crypt devices.
    #[serde(default)]
    pub encrypted: bool,
    /// Seconds since 1970.
    pub checked: u64,
}

impl Record {
    pub fn age(&self) -> Duration {
        Duration::from_secs(unix_seconds().saturating_sub(self.checked))
    }

    /// Whether the host has stopped publishing.
    pub fn is_stale(&self) -> bool {
        self.age() > 2 * REFRESH_INTERVAL
    }

    fn failing(&self) -> impl Iterator<Item = &Device> {
        self.devices.iter().filter(|device| device.health == Health::Failing)
    }
}

/// A host measures its disks again in each round, so it replaces a record that it cannot read.
struct DiskRecord;

impl records::Record for DiskRecord {
    type Value = Record;
    const DIRECTORY: &str = DISKS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK;

    fn title(name: &str) -> String {
        format!("the disk record of chunk server {name}")
    }
}

pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

/// Returns the record of a chunk server, unless there is none that this release can read.
pub fn read(link: &mut Link, cs: CsId) -> Result<Option<Record>> {
    let name = cs.to_string();
    let Some(ino) = DiskRecord::find(link, &name)? else { return Ok(None) };
    DiskRecord::read_or_warn(link, &name, ino)
}

/// Stores a record, and has an event logged for each device that has begun to fail.
pub fn publish(link: &mut Link, cs: CsId, record: &Record) -> Result<()> {
    let name = cs.to_string();
    let ino = DiskRecord::find_or_create(link, &name)?;
    let previous = DiskRecord::read_or_warn(link, &name, ino)?.unwrap_or_default();
    // The event comes first, so that an interruption repeats it instead of losing it.
    let is_new = |new: &&Device| previous.failing().all(|old| (&old.path, &old.serial) != (&new.path, &new.serial));
    for device in record.failing().filter(is_new) {
        let reason = device.reason.as_deref().unwrap_or_default();
        let value = format!("{cs} {device} on {}: {reason}", record.host).into_bytes();
        link.meta(MetaOp::Setxattr { ino, name: DISK_FAILING_XATTR.into(), value, mode: XattrMode::Either })??;
    }
    DiskRecord::write(link, ino, record)
}

/// Records whether the repository of a metadata server is on a dm-crypt device.
pub fn publish_mds(link: &mut Link, mds: MdsId, is_encrypted: bool) -> Result<()> {
    let name = format!("{ENCRYPTED_MDS_PREFIX}{}", mds.0);
    match (is_encrypted, DiskRecord::find(link, &name)?) {
        (true, None) => records::create(link, DISKS_DIRECTORY, &name).map(drop),
        (false, Some(_)) => DiskRecord::delete(link, &name),
        _ => Ok(()),
    }
}

fn encrypted_mds(file: &str) -> Option<MdsId> {
    file.strip_prefix(ENCRYPTED_MDS_PREFIX)?.parse().ok().map(MdsId)
}

/// Deletes the records of the servers that the cluster no longer has.
pub fn forget_removed(link: &mut Link) -> Result<()> {
    // In this order, a server that is added meanwhile keeps its record.
    let (all, report) = (records::list_files(link, DISKS_DIRECTORY)?, link.status()?);
    let is_removed = |name: &str| {
        report.current
            && report.cs.iter().all(|server| server.id.to_string() != name)
            && report.mds.iter().all(|server| Some(server.id) != encrypted_mds(name))
    };
    all.iter().filter(|(name, _)| is_removed(name)).try_for_each(|(name, _)| DiskRecord::delete(link, name))
}

/// The records of all chunk servers. Only those that have changed are read again.
#[derive(Default)]
pub struct Cache {
    version: Option<u64>,
    /// With the inode and the change time of each file.
    records: BTreeMap<CsId, ((InodeId, i64), Record)>,
    pub encrypted_mds: BTreeSet<MdsId>,
}

impl Cache {
    pub fn records(&self) -> BTreeMap<CsId, Record> {
        self.records.iter().map(|(cs, (_, record))| (*cs, record.clone())).collect()
    }

    pub fn update(&mut self, link: &mut Link) -> Result<()> {
        let files = records::list_files(link, DISKS_DIRECTORY)?;
        self.encrypted_mds = files.iter().filter_map(|(name, _)| encrypted_mds(name)).collect();
        let files = files.into_iter();
        let files = BTreeMap::from_iter(files.filter_map(|(name, attr)| Some((CsId(name.parse().ok()?), attr))));
        self.records.retain(|cs, _| files.contains_key(cs));
        for (cs, attr) in files {
            let state = (attr.ino, attr.ctime);
            if self.records.get(&cs).is_none_or(|(known, _)| *known != state)
                && let Some(record) = DiskRecord::read_or_warn(link, &cs.to_string(), attr.ino)?
            {
                self.records.insert(cs, (state, record));
            }
        }
        Ok(())
    }

    /// Opens a session if the directory has changed to `version`. After a failure, the next call continues the work.
    pub(crate) fn refresh(&mut self, at: &ClusterSpec, version: Option<u64>, limit: Duration) {
        if version == self.version {
            return;
        }
        let deadline = Instant::now() + limit;
        let update = |mut link: Link| {
            link.set_deadline(Some(deadline));
            self.update(&mut link).and_then(|()| link.close())
        };
        if version.is_some() && Link::open(at, limit).and_then(update).is_err() {
            return;
        }
        self.version = version;
        self.records.retain(|_, _| version.is_some());
        self.encrypted_mds.retain(|_| version.is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"host":"host1","repository":"/srv/a","devices":[{"path":"/dev/vda","model":null,"serial":"s1","health":"unknown","reason":"why"}],"encrypted":false,"checked":1799093628}"#;
        records::assert_stored_form::<DiskRecord>("/.disks/1025", "trusted.pstorage.disk", json);
    }
}
