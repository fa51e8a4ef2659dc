//! Finds the token of a request in the cluster's list or, while the leader cannot confirm that list, in this host's copy.

use crate::http::Failure;
use crate::observer::Observer;
use crate::{lock, unix_seconds};
use manage::ErrorKind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use web_access::WebAccess;
use web_access::tokens::{TokenWatcher, WebToken};

/// How much older than the start of an outage this host's copy can be.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A token or a user.
pub struct Found<T> {
    pub entry: T,
    /// Why it is unknown whether the entry has been revoked.
    pub doubt: Option<String>,
}

pub struct Tokens {
    cluster: manage::Cluster,
    watcher: Mutex<TokenWatcher>,
    /// The servers refuse this host's key, as after a password change that the host has missed.
    is_refused: AtomicBool,
    /// See [`crate::Config::own_token`].
    own: Option<WebToken>,
}

impl Tokens {
    pub fn new(cluster: manage::Cluster, own: Option<WebToken>) -> Tokens {
        let watcher = Mutex::new(cluster.web_tokens().watch());
        Tokens { cluster, watcher, is_refused: AtomicBool::new(false), own }
    }

    /// Returns the valid token with this hash.
    pub fn find(&self, hash: &str, observer: &Observer) -> Result<Option<Found<WebToken>>, Failure> {
        let pick = |tokens: &[WebToken]| {
            tokens.iter().find(|token| token.sha256 == hash && !token.has_expired(unix_seconds())).cloned()
        };
        let certain = |token: Option<WebToken>| Ok(token.map(|entry| Found { entry, doubt: None }));
        let unreadable = |e: manage::Error| {
            tracing::warn!("{e:#}");
            Failure::new(500, "the tokens cannot be read; see the log of `pstorage web`")
        };
        let stored = self.cluster.web_tokens();
        if let own @ Some(_) = pick(self.own.as_slice()) {
            return certain(own);
        } else if stored.are_local().map_err(unreadable)? {
            return certain(pick(&stored.last_known().map_err(unreadable)?));
        }
        // Without a leader, the watcher would take many seconds to fail.
        let doubt = match observer.outage() {
            Some(outage) => outage,
            None => match lock(&self.watcher).current() {
                Ok(tokens) => return certain(pick(tokens)),
                Err(e) => terminal::escape::text(&format!("the token cannot be checked: {e:#}")).into_owned(),
            },
        };
        self.require_accepted_key()?;
        Ok(pick(&stored.last_known().map_err(unreadable)?).map(|entry| Found { entry, doubt: Some(doubt) }))
    }

    pub fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// A host whose key is refused learns of no revocation, so its copies must not be used.
    pub fn require_accepted_key(&self) -> Result<(), Failure> {
        if self.is_refused() {
            let why = "the cluster refuses the key of the dashboard's host, so no login is valid; run `pstorage status` there";
            return Err(Failure::new(401, why));
        }
        Ok(())
    }

    /// Runs for the life of the process.
    pub fn keep_current(&self) {
        let mut last_failure = None;
        loop {
            let error = lock(&self.watcher).current().err();
            let failure = error.as_ref().map(manage::Error::kind);
            let is_refused = error.as_ref().is_some_and(manage::Error::is_key_refused);
            // An outage does not make a refused key valid again.
            if failure != Some(ErrorKind::NoQuorum) {
                self.is_refused.store(is_refused, Ordering::Relaxed);
            }
            // The status reports an outage.
            if let Some(e) = error.filter(|e| failure != last_failure && e.kind() != ErrorKind::NoQuorum) {
                tracing::warn!("cannot read the cluster's web tokens: {e:#}");
            }
            last_failure = failure;
            std::thread::sleep(REFRESH_INTERVAL);
        }
    }
}
