//! Asks the host of a chunk server to work on its disk. The host's disk monitor carries the request out.
//!
//! These are [requests] whose addressee is the server's id.

use crate::link::Link;
use crate::records::Record;
use crate::records::requests::{self, Question};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::CsId;
use wire::attributes::{self, Attribute};
use wire::health::DISK_REQUESTS_DIRECTORY;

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

impl Record for Action {
    type Value = Action;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK_REQUEST;
}

impl Record for Reply {
    type Value = Reply;
    const DIRECTORY: &str = DISK_REQUESTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISK_REPLY;
}

impl Question for Action {
    type Reply = Reply;
    const RUNNING: Reply = Reply::Running;
}

/// A request with its server's id. The `connect` crate has released it in this form.
#[derive(Clone, Debug)]
pub struct Request {
    pub cs: CsId,
    pub action: Action,
    /// The time since its last change.
    pub age: Duration,
    stored: requests::Request<Action>,
}

impl Request {
    fn new(cs: CsId, stored: requests::Request<Action>) -> Request {
        Request { cs, action: stored.question.clone(), age: stored.age, stored }
    }

    pub fn submit(link: &mut Link, cs: CsId, action: Action) -> Result<Request> {
        Ok(Request::new(cs, requests::Request::submit(link, &cs.to_string(), action)?))
    }

    /// Lists the requests for the chunk servers that `is_wanted` selects. One that cannot be read is logged.
    pub fn list(link: &mut Link, is_wanted: impl Fn(CsId) -> bool) -> Result<Vec<Request>> {
        let server_of = |addressee: &str| addressee.parse().ok().map(CsId);
        let all = requests::Request::<Action>::list(link, |addressee| server_of(addressee).is_some_and(&is_wanted))?;
        Ok(all.into_iter().filter_map(|stored| Some(Request::new(server_of(stored.addressee())?, stored))).collect())
    }

    /// Like [`Self::claim`], but deletes a request whose sender has stopped waiting.
    pub fn accept(&self, link: &mut Link) -> Result<bool> {
        self.stored.accept(link)
    }

    /// Returns false if the request has been claimed or deleted already.
    pub fn claim(&self, link: &mut Link) -> Result<bool> {
        self.stored.claim(link)
    }

    pub fn reply(&self, link: &mut Link) -> Result<Option<Reply>> {
        self.stored.reply(link)
    }

    pub fn set_reply(&self, link: &mut Link, reply: &Reply) -> Result<()> {
        self.stored.set_reply(link, reply)
    }

    pub fn delete(&self, link: &mut Link) -> Result<()> {
        self.stored.delete(link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::assert_stored_form;

    #[test]
    fn the_stored_form_is_unchanged() {
        for json in
            [r#"{"check":{"path":"/dev/sdb"}}"#, r#"{"replace":{"path":"/dev/sdb","disk":"d"}}"#, r#""release""#]
        {
            assert_stored_form::<Action>("/.disk-requests/1025.1", "trusted.pstorage.request", json);
        }
        for json in [
            r#""running""#,
            r#"{"checked":{"host":"h1","disk":"d","needs_formatting":true}}"#,
            r#"{"added":1026}"#,
            r#"{"failed":"why"}"#,
        ] {
            assert_stored_form::<Reply>("/.disk-requests/1025.1", "trusted.pstorage.reply", json);
        }
    }
}
