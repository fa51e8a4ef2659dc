//! Polls the cluster for requests and for the history, so that any number of readers cause little load.

use crate::history::{History, SAMPLE_INTERVAL};
use crate::{Cluster, Observation, lock, unix_seconds};
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Maximum age of the cluster's state in a response.
const MAX_AGE: Duration = Duration::from_secs(1);
const HISTORY_FILE: &str = "web-history.json";

pub struct Observer {
    cluster: Arc<Cluster>,
    /// Locked during a poll, whose result all waiting requests then share.
    latest: Mutex<Option<(Instant, Arc<Observation>)>>,
    /// When the last poll has found a leader, or `None` if it has found none.
    leader_seen: Mutex<Option<Instant>>,
    /// An action has run since the last poll began.
    is_outdated: AtomicBool,
    history: Mutex<History>,
    history_file: Option<PathBuf>,
}

impl Observer {
    pub fn new(cluster: Arc<Cluster>, state_dir: Option<PathBuf>) -> Result<Observer> {
        if let Some(dir) = &state_dir {
            std::fs::create_dir_all(dir).with_context(|| format!("failed to create directory `{}`", dir.display()))?;
        }
        let history_file = state_dir.map(|dir| dir.join(HISTORY_FILE));
        let stored = history_file.as_ref().and_then(|path| {
            let history = History::decode(&std::fs::read(path).ok()?);
            if history.is_none() {
                tracing::warn!("`{}` is corrupt or from a newer release, so the charts start empty", path.display());
            }
            history
        });
        Ok(Observer {
            cluster,
            latest: Mutex::default(),
            leader_seen: Mutex::default(),
            is_outdated: AtomicBool::new(false),
            history: Mutex::new(stored.unwrap_or_default()),
            history_file,
        })
    }

    pub fn current(&self) -> Arc<Observation> {
        self.recent(true)
    }

    /// Says why the cluster cannot serve requests. Actions do not change that, so many of them cause no more polls.
    pub fn outage(&self) -> Option<String> {
        // Every request with a login asks this, and a full poll reads all volumes.
        let mut seen = lock(&self.leader_seen);
        if seen.is_some_and(|at| at.elapsed() >= MAX_AGE) {
            let outage = self.cluster.observe_servers().outage();
            *seen = outage.is_none().then(Instant::now);
            return outage;
        } else if seen.is_some() {
            return None;
        }
        drop(seen);
        self.recent(false).outage()
    }

    fn recent(&self, must_show_actions: bool) -> Arc<Observation> {
        let mut latest = lock(&self.latest);
        latest
            .take_if(|(at, _)| at.elapsed() >= MAX_AGE || must_show_actions && self.is_outdated.load(Ordering::SeqCst));
        let poll = || {
            self.is_outdated.store(false, Ordering::SeqCst);
            let observation = self.cluster.observe();
            *lock(&self.leader_seen) = observation.outage().is_none().then(Instant::now);
            (Instant::now(), observation)
        };
        latest.get_or_insert_with(poll).1.clone()
    }

    /// Makes the next request see the effect of an action.
    pub fn invalidate(&self) {
        self.is_outdated.store(true, Ordering::SeqCst);
    }

    pub fn history(&self, range: u64) -> Value {
        lock(&self.history).to_json(unix_seconds(), range)
    }

    /// Runs for the life of the process.
    pub fn record_history(&self) {
        loop {
            if let Some(measurement) = self.cluster.observe_servers().measurement()
                && lock(&self.history).record(unix_seconds(), measurement)
            {
                self.save_history();
            }
            std::thread::sleep(Duration::from_secs(SAMPLE_INTERVAL - unix_seconds() % SAMPLE_INTERVAL));
        }
    }

    pub fn save_history(&self) {
        let Some(path) = &self.history_file else { return };
        let bytes = lock(&self.history).encode();
        if let Err(e) = trust::key::write_secret(path, &bytes) {
            tracing::warn!("failed to save the charts' history in `{}`: {e}", path.display());
        }
    }
}
