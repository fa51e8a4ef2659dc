//! Asks the disk monitor of a host about devices that have no chunk server yet.
//!
//! A request is a file named `host.NONCE`. A monitor of release 0.3 skips it, because its name starts with no server's id. The
//! first side to create the reply owns the request, so one that was withdrawn never runs.

use super::{CLAIM_TIMEOUT, Disks, POLL_INTERVAL, REPLY_TIMEOUT};
use crate::Result;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::observer::Unattended;
use session::records::{self, Entry, Envelope, Record};
use session::{bail_as, ensure_as, error_as};
use std::time::{Duration, Instant};
use types::{CsId, InodeId};
use wire::attributes::{self, Attribute};
use wire::health::DISK_REQUESTS_DIRECTORY;
use wire::names::{MetaError, XattrMode};

const VERSION: u32 = 1;
const NAME_PREFIX: &str = "host.";

/// A block device that the cluster does not use.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnusedDevice {
    pub path: String,
    /// In bytes.
    pub size: u64,
    pub model: Option<String>,
    pub serial: Option<String>,
    pub rotational: bool,
    /// Why it cannot be added as it is.
    pub reason: Option<String>,
}

/// A new disk that has passed the checks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckedDisk {
    /// Its path, model, serial number and size.
    pub disk: String,
    pub needs_formatting: bool,
    /// The key with which formatting encrypts it.
    pub encryption_key: Option<String>,
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    ListDevices,
    /// Checks whether `path` can be added, and changes nothing.
    Check {
        path: String,
    },
    /// Adds `path`, if a check still yields `disk`.
    Add {
        path: String,
        disk: String,
        tier: u8,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    Running,
    Devices(Vec<UnusedDevice>),
    Checked(CheckedDisk),
    Added(CsId),
    /// Nothing was changed.
    Refused(String),
    Failed(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Content {
    version: u32,
    pub host: String,
    /// The host's chunk servers. They identify a host that has another name in the cluster than it has for itself.
    pub servers: Vec<CsId>,
    pub action: Action,
}

impl Record for Content {
    type Value = Content;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::HOST_REQUEST;
    const ENVELOPE: Envelope = Envelope::Inside(VERSION);
}

impl Record for Reply {
    type Value = Reply;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK_REPLY;
}

#[derive(Clone, Debug)]
pub struct Request {
    pub content: Content,
    /// The time since its last change.
    pub age: Duration,
    name: String,
    ino: InodeId,
}

impl Request {
    fn submit(link: &mut Link, content: Content) -> anyhow::Result<Request> {
        let name = format!("{NAME_PREFIX}{:016x}", host::random::nonzero_u64()?);
        let ino = records::create(link, DISK_REQUESTS_DIRECTORY, &name)?;
        Content::write_as(link, ino, &content, XattrMode::Create)??;
        Ok(Request { content, age: Duration::ZERO, name, ino })
    }

    /// Lists the requests for all hosts. One that cannot be read is logged.
    pub fn list(link: &mut Link) -> anyhow::Result<Vec<Request>> {
        let mut all = Vec::new();
        let listing = Content::list_where(link, |name| name.starts_with(NAME_PREFIX))?;
        for Entry { name, attr, value: content } in listing.warn(&Unattended) {
            let changed = Duration::from_nanos(attr.ctime.max(0).cast_unsigned());
            let age = Duration::from_secs(session::disks::unix_seconds()).saturating_sub(changed);
            all.push(Request { content, age, name, ino: attr.ino });
        }
        Ok(all)
    }

    /// Returns false if the request has been claimed or deleted already.
    pub fn claim(&self, link: &mut Link) -> anyhow::Result<bool> {
        match Reply::write_as(link, self.ino, &Reply::Running, XattrMode::Create)? {
            Ok(()) => Ok(true),
            Err(MetaError::Exists | MetaError::NotFound) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    pub fn set_reply(&self, link: &mut Link, reply: &Reply) -> anyhow::Result<()> {
        Reply::write(link, self.ino, reply)
    }

    pub fn delete(&self, link: &mut Link) -> anyhow::Result<()> {
        Content::delete(link, &self.name)
    }

    fn wait_for_reply(&self, link: &mut Link) -> anyhow::Result<Reply> {
        let (host, started) = (&self.content.host, Instant::now());
        let result = loop {
            match Reply::read(link, &self.name, self.ino)? {
                None if started.elapsed() > CLAIM_TIMEOUT && self.claim(link)? => {
                    break Err(error_as!(
                        Busy,
                        "the disk monitor on host {host} is busy, is not running or is of an older release, so nothing was \
                         changed; try again, or use `lsblk` and `pstorage disk add PATH` on that host"
                    ));
                }
                None | Some(Reply::Running) if started.elapsed() > REPLY_TIMEOUT => {
                    bail_as!(TimedOut, "host {host} has not finished; see `pstorage disk list`")
                }
                None | Some(Reply::Running) => link.sleep(POLL_INTERVAL)?,
                Some(Reply::Refused(why)) => break Err(error_as!(InvalidInput, "host {host}: {why}")),
                Some(Reply::Failed(why)) => break Err(anyhow::anyhow!("host {host}: {why}")),
                Some(reply) => break Ok(reply),
            }
        };
        self.delete(link).and(result)
    }
}

impl Disks<'_> {
    /// Lists the block devices of a host that the cluster does not use.
    pub fn unused_devices(&self, host: &str) -> Result<Vec<UnusedDevice>> {
        match self.ask_monitor(host, Action::ListDevices)? {
            Reply::Devices(all) => Ok(all),
            other => Err(super::unexpected(&other)),
        }
    }

    /// Has a host check whether its device or mount point `path` can become a disk.
    pub fn check_addition(&self, host: &str, path: &str) -> Result<CheckedDisk> {
        match self.ask_monitor(host, Action::Check { path: path.into() })? {
            Reply::Checked(checked) => Ok(checked),
            other => Err(super::unexpected(&other)),
        }
    }

    /// Has a host add `path`, and returns the id of its server. `disk` is the [`CheckedDisk::disk`] that the user has confirmed. A
    /// device with a signature is always refused. A host with encrypted disks encrypts the new one, or refuses it.
    pub fn add_on_host(&self, host: &str, path: &str, disk: &str, tier: u8) -> Result<CsId> {
        match self.ask_monitor(host, Action::Add { path: path.into(), disk: disk.into(), tier })? {
            Reply::Added(id) => Ok(id),
            other => Err(super::unexpected(&other)),
        }
    }

    fn ask_monitor(&self, name: &str, action: Action) -> Result<Reply> {
        self.0.require_server_key()?;
        let machine = self.0.hosts().machine(name)?;
        ensure_as!(
            Busy,
            // Without an agent, the monitor may be all that runs on a host whose only disk has failed.
            machine.host.is_responding() || machine.host.node.is_none(),
            "host {name} does not respond; start it, and try again"
        );
        let servers = machine.host.cs.iter().map(|server| server.id).collect();
        let content = Content { version: VERSION, host: name.into(), servers, action };
        self.0.with_link(|link| Request::submit(link, content)?.wait_for_reply(link))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json =
            r#"{"version":1,"host":"h1","servers":[1025],"action":{"add":{"path":"/dev/sdb","disk":"d","tier":0}}}"#;
        records::assert_stored_form::<Content>("/.disk-requests/host.1", "trusted.pstorage.host-request", json);
        let json = r#"{"added":1026}"#;
        records::assert_stored_form::<Reply>("/.disk-requests/host.1", "trusted.pstorage.reply", json);
    }
}
