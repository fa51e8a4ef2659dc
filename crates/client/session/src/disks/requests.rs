//! Asks the host of a chunk server to work on its disk. The host's disk monitor carries the request out.
//!
//! A request is a file named `ID.NONCE`. The first side to create its reply owns it, so one that was withdrawn never runs.

use super::unix_seconds;
use crate::link::Link;
use crate::observer::Unattended;
use crate::records::{self, Entry, Record};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{CsId, InodeId};
use wire::attributes::{self, Attribute};
use wire::health::DISK_REQUESTS_DIRECTORY;
use wire::names::{MetaError, XattrMode};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Checks whether `path` can replace the server's disk, and changes nothing.
    Check { path: String },
    /// Adds `path` and starts to drain the server, if a check still yields `disk`.
    Replace { path: String, disk: String },
    /// Unregisters the server and unmounts its disk, once the cluster has removed it. There is no reply.
    Release,
}

/// A disk that has passed the checks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub host: String,
    /// Its path, model, serial number and size.
    pub disk: String,
    pub needs_formatting: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    Running,
    Checked(Candidate),
    Added(CsId),
    Failed(String),
}

struct ActionRecord;

impl Record for ActionRecord {
    type Value = Action;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK_REQUEST;
}

struct ReplyRecord;

impl Record for ReplyRecord {
    type Value = Reply;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK_REPLY;
}

#[derive(Clone, Debug)]
pub struct Request {
    pub cs: CsId,
    pub action: Action,
    /// The time since its last change.
    pub age: Duration,
    name: String,
    ino: InodeId,
}

impl Request {
    pub fn submit(link: &mut Link, cs: CsId, action: Action) -> Result<Request> {
        let name = format!("{cs}.{:016x}", host::random::nonzero_u64()?);
        let ino = records::create(link, DISK_REQUESTS_DIRECTORY, &name)?;
        ActionRecord::write_as(link, ino, &action, XattrMode::Create)??;
        Ok(Request { cs, action, age: Duration::ZERO, name, ino })
    }

    /// Lists the requests for the chunk servers that `is_wanted` selects. One that cannot be read is logged.
    pub fn list(link: &mut Link, is_wanted: impl Fn(CsId) -> bool) -> Result<Vec<Request>> {
        let server_of = |name: &str| name.split_once('.').and_then(|(id, _)| id.parse().ok()).map(CsId);
        let listing = ActionRecord::list_where(link, |name| server_of(name).is_some_and(&is_wanted))?;
        let mut all = Vec::new();
        for Entry { name, attr, value: action } in listing.warn(&Unattended) {
            if let Some(cs) = server_of(&name) {
                let changed = Duration::from_nanos(attr.ctime.max(0).cast_unsigned());
                let age = Duration::from_secs(unix_seconds()).saturating_sub(changed);
                all.push(Request { cs, action, age, name, ino: attr.ino });
            }
        }
        Ok(all)
    }

    /// Returns false if the request has been claimed or deleted already.
    pub fn claim(&self, link: &mut Link) -> Result<bool> {
        match ReplyRecord::write_as(link, self.ino, &Reply::Running, XattrMode::Create)? {
            Ok(()) => Ok(true),
            Err(MetaError::Exists | MetaError::NotFound) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    pub fn reply(&self, link: &mut Link) -> Result<Option<Reply>> {
        ReplyRecord::read(link, &self.name, self.ino)
    }

    pub fn set_reply(&self, link: &mut Link, reply: &Reply) -> Result<()> {
        ReplyRecord::write(link, self.ino, reply)
    }

    pub fn delete(&self, link: &mut Link) -> Result<()> {
        ActionRecord::delete(link, &self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"replace":{"path":"/dev/sdb","disk":"d"}}"#;
        records::assert_stored_form::<ActionRecord>("/.disk-requests/1025.1", "trusted.pstorage.request", json);
        let json = r#"{"checked":{"host":"h1","disk":"d","needs_formatting":true}}"#;
        records::assert_stored_form::<ReplyRecord>("/.disk-requests/1025.1", "trusted.pstorage.reply", json);
    }
}
