//! Asks the disk monitor of a host about devices that have no chunk server yet.
//!
//! These are [requests] with the addressee `host`. A monitor of release 0.3 skips them, because that is no server's id.

use super::Disks;
use crate::Result;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::records::requests::{self, Outcome, Question, Request};
use session::records::{Envelope, Record};
use session::{bail_as, ensure_as};
use types::CsId;
use wire::attributes::{self, Attribute};
use wire::health::DISK_REQUESTS_DIRECTORY;

const VERSION: u32 = 1;
const ADDRESSEE: &str = "host";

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

impl Question for Content {
    type Reply = Reply;
    const RUNNING: Reply = Reply::Running;
}

/// Lists the requests for all hosts. One that cannot be read is logged.
pub fn list(link: &mut Link) -> anyhow::Result<Vec<Request<Content>>> {
    Request::list(link, |addressee| addressee == ADDRESSEE)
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
        self.0.with_link(|link| match requests::ask(link, ADDRESSEE, content)? {
            Outcome::Replied(Reply::Refused(why)) => bail_as!(InvalidInput, "host {name}: {why}"),
            Outcome::Replied(Reply::Failed(why)) => anyhow::bail!("host {name}: {why}"),
            Outcome::Replied(reply) => Ok(reply),
            Outcome::Withdrawn => bail_as!(
                Busy,
                "the disk monitor on host {name} is busy, is not running or is of an older release, so nothing was changed; \
                 try again, or use `lsblk` and `pstorage disk add PATH` on that host"
            ),
            Outcome::Unfinished => Err(super::unfinished(name)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use session::records::assert_stored_form;

    #[test]
    fn the_stored_form_is_unchanged() {
        for json in [
            r#"{"version":1,"host":"h1","servers":[],"action":"list-devices"}"#,
            r#"{"version":1,"host":"h1","servers":[],"action":{"check":{"path":"/dev/sdb"}}}"#,
            r#"{"version":1,"host":"h1","servers":[1025],"action":{"add":{"path":"/dev/sdb","disk":"d","tier":0}}}"#,
        ] {
            assert_stored_form::<Content>("/.disk-requests/host.1", "trusted.pstorage.host-request", json);
        }
        for json in [
            r#""running""#,
            r#"{"devices":[{"path":"/dev/sdb","size":1,"model":"m","serial":null,"rotational":true,"reason":null}]}"#,
            r#"{"checked":{"disk":"d","needs_formatting":true,"encryption_key":null,"warnings":["w"]}}"#,
            r#"{"added":1026}"#,
            r#"{"refused":"why"}"#,
            r#"{"failed":"why"}"#,
        ] {
            assert_stored_form::<Reply>("/.disk-requests/host.1", "trusted.pstorage.reply", json);
        }
    }
}
