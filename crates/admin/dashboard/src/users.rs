//! Finds a named user in the cluster's list or, while the leader cannot confirm that list, in this host's copy.

use crate::http::Failure;
use crate::lock;
use crate::observer::Observer;
use crate::tokens::{Found, REFRESH_INTERVAL, Tokens};
use std::sync::{Arc, Mutex};
use web_access::WebAccess;
use web_access::users::{UserWatcher, WebUser};

pub struct Users {
    cluster: manage::Cluster,
    watcher: Mutex<UserWatcher>,
    /// They know whether the cluster refuses this host's key.
    tokens: Arc<Tokens>,
}

impl Users {
    pub fn new(cluster: manage::Cluster, tokens: Arc<Tokens>) -> Users {
        Users { watcher: Mutex::new(cluster.web_users().watch()), cluster, tokens }
    }

    /// Phones capitalise the first letter of a name, so the case is ignored.
    pub fn find(&self, name: &str, observer: &Observer) -> Result<Option<Found<WebUser>>, Failure> {
        let pick = |users: Vec<WebUser>, doubt| {
            users.into_iter().find(|user| user.name.eq_ignore_ascii_case(name)).map(|entry| Found { entry, doubt })
        };
        // Without a leader, the watcher would take many seconds to fail.
        let doubt = match observer.outage() {
            Some(outage) => outage,
            None => match lock(&self.watcher).current() {
                Ok(users) => return Ok(pick(users, None)),
                Err(e) => terminal::escape::text(&format!("the user cannot be checked: {e:#}")).into_owned(),
            },
        };
        self.tokens.require_accepted_key()?;
        let copy = self.cluster.web_users().last_known().map_err(|e| {
            tracing::warn!("{e:#}");
            Failure::new(500, "the users cannot be read; see the log of `pstorage web`")
        })?;
        Ok(pick(copy, Some(doubt)))
    }

    /// It needs no login, so it does not wait for the cluster.
    pub fn has_any(&self) -> bool {
        self.cluster.web_users().last_known().is_ok_and(|users| !users.is_empty())
    }

    /// Runs for the life of the process. A request that needs the list reports why it cannot be read.
    pub fn keep_current(&self) {
        loop {
            _ = lock(&self.watcher).current();
            std::thread::sleep(REFRESH_INTERVAL);
        }
    }
}
