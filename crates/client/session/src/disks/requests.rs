//! Asks the host of a chunk server to work on its disk. The host's disk monitor carries the request out.
//!
//! A request is a file named `ID.NONCE`. The first side to create its reply owns it, so one that was withdrawn never runs.

use super::unix_seconds;
use crate::link::Link;
use crate::records;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{CsId, InodeId};
use wire::health::DISK_REQUESTS_DIRECTORY as DIRECTORY;
use wire::names::{MetaError, XattrMode};

const ACTION_XATTR: &str = "trusted.pstorage.request";
const REPLY_XATTR: &str = "trusted.pstorage.reply";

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
        let ino = records::create(link, DIRECTORY, &name)?;
        records::write(link, ino, ACTION_XATTR, &action, XattrMode::Create)??;
        Ok(Request { cs, action, age: Duration::ZERO, name, ino })
    }

    /// Lists the requests for the chunk servers that `is_wanted` selects.
    pub fn list(link: &mut Link, is_wanted: impl Fn(CsId) -> bool) -> Result<Vec<Request>> {
        let mut all = Vec::new();
        for (name, attr) in records::list(link, DIRECTORY)? {
            let cs = name.split_once('.').and_then(|(id, _)| id.parse().ok()).map(CsId);
            if let Some(cs) = cs.filter(|cs| is_wanted(*cs))
                && let Some(action) = records::read(link, attr.ino, ACTION_XATTR)?
            {
                let changed = Duration::from_nanos(attr.ctime.max(0).cast_unsigned());
                let age = Duration::from_secs(unix_seconds()).saturating_sub(changed);
                all.push(Request { cs, action, age, name, ino: attr.ino });
            }
        }
        Ok(all)
    }

    /// Returns false if the request has been claimed or deleted already.
    pub fn claim(&self, link: &mut Link) -> Result<bool> {
        match records::write(link, self.ino, REPLY_XATTR, &Reply::Running, XattrMode::Create)? {
            Ok(()) => Ok(true),
            Err(MetaError::Exists | MetaError::NotFound) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    pub fn reply(&self, link: &mut Link) -> Result<Option<Reply>> {
        records::read(link, self.ino, REPLY_XATTR)
    }

    pub fn set_reply(&self, link: &mut Link, reply: &Reply) -> Result<()> {
        Ok(records::write(link, self.ino, REPLY_XATTR, reply, XattrMode::Either)??)
    }

    pub fn delete(&self, link: &mut Link) -> Result<()> {
        records::delete(link, DIRECTORY, &self.name)
    }
}
