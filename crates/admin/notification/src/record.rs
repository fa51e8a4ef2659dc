//! The state that the dashboards share through the cluster.

use crate::journal::Journal;
use crate::{Level, bounded, doubled};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::MdsId;

const ERROR_BYTES_MAX: usize = 300;
const DASHBOARDS_MAX: usize = 32;
/// A dashboard renews its registration at this interval. The registration expires after three of them.
const REGISTRATION_INTERVAL: u64 = 3600;
/// How long the second dashboard waits before it reports an outage, if the host of the first is known to run, and otherwise.
const OUTAGE_DELAY: u64 = 300;
const OUTAGE_DELAY_IN_DOUBT: u64 = 60;
const OUTAGE_DELAY_MAX: u64 = 24 * 3600;

/// A channel without its destination.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub name: String,
    /// Changes whenever the channel is replaced.
    pub revision: u64,
    /// The lowest level that it receives.
    pub level: Level,
}

/// A success has a warning if some recipients were refused. It is not repeated, because the others have the message.
pub type SendResult = Result<Option<String>, String>;

/// How far a channel has received a journal.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub(crate) revision: u64,
    /// Causes that were resolved up to this sequence number are from before the channel's time.
    pub(crate) added: u64,
    pub(crate) delivered: u64,
    /// Orders the copies of this value.
    pub(crate) attempts: u64,
    /// The failed deliveries since the last success.
    pub failures: u32,
    pub last_sent: Option<u64>,
    pub last_error: Option<String>,
}

impl Progress {
    /// A successful test ends the backoff, but a failed one does not lengthen it.
    pub fn on_tested(&mut self, result: SendResult, time: u64) {
        match result {
            Ok(warning) => {
                (self.failures, self.last_sent) = (0, Some(time));
                self.last_error = warning.map(|warning| bounded(&warning, ERROR_BYTES_MAX));
            }
            Err(error) => self.last_error = Some(bounded(&error, ERROR_BYTES_MAX)),
        }
    }

    pub(crate) fn on_delivered(&mut self, sequence: u64, result: SendResult, time: u64) {
        self.attempts += 1;
        match result {
            Ok(_) => self.delivered = self.delivered.max(sequence),
            Err(_) => self.failures = self.failures.saturating_add(1),
        }
        self.on_tested(result, time);
    }

    pub(crate) fn merge(&mut self, other: &Progress) {
        if other.revision == self.revision {
            let delivered = self.delivered.max(other.delivered);
            if other.attempts > self.attempts {
                self.clone_from(other);
            }
            self.delivered = delivered;
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Registration {
    /// The metadata server on the dashboard's host.
    server: Option<MdsId>,
    time: u64,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The dashboard that writes the journal and sends its entries.
    pub sender: Option<String>,
    pub(crate) dashboards: BTreeMap<String, Registration>,
    pub(crate) journal: Journal,
    /// By the name of the channel.
    pub progress: BTreeMap<String, Progress>,
}

impl Record {
    /// Gives each channel a position. A new or replaced channel receives the causes that are open.
    pub fn follow<'a>(&mut self, channels: impl IntoIterator<Item = &'a Subscription>) {
        let mut before = std::mem::take(&mut self.progress);
        for &Subscription { ref name, revision, .. } in channels {
            let progress = match before.remove(name) {
                Some(old) if old.revision == revision => old,
                Some(old) if old.failures > 0 => {
                    Progress { revision, added: old.added.max(old.delivered), ..Progress::default() }
                }
                _ => Progress { revision, added: self.journal.sequence, ..Progress::default() },
            };
            self.progress.insert(name.clone(), progress);
        }
        // The dashboards do not watch a cluster without channels, so the journal would become outdated.
        if self.progress.is_empty() {
            *self = Record::default();
        }
    }

    pub(crate) fn register(&mut self, name: &str, server: Option<MdsId>, time: u64) {
        let is_current = |own: &Registration| own.server == server && own.time.abs_diff(time) < REGISTRATION_INTERVAL;
        match self.dashboards.get(name) {
            Some(own) if is_current(own) => return,
            // Only a renewal removes others. Two hosts whose clocks disagree would otherwise keep removing each other.
            Some(_) => self.dashboards.retain(|_, other| time < other.time + 3 * REGISTRATION_INTERVAL),
            None if self.dashboards.len() >= DASHBOARDS_MAX => {
                // The hosts of the metadata servers matter most in an outage.
                let mut others = self.dashboards.extract_if(.., |_, other| server.is_some() && other.server.is_none());
                if others.next().is_none() {
                    return;
                }
            }
            None => {}
        }
        self.dashboards.insert(name.into(), Registration { server, time });
    }

    /// Returns the dashboard that follows this one in a cycle through all.
    pub(crate) fn successor(&self, name: &str) -> Option<String> {
        self.dashboards.keys().find(|other| other.as_str() > name).or(self.dashboards.keys().next()).cloned()
    }

    /// How long a dashboard leaves the report of an outage to others.
    ///
    /// The dashboards cannot communicate then. Each sorts all of them by how likely they are to run, and waits twice as long as the
    /// one before it. A short outage is thus reported once, and a long one even if the first dashboards are down.
    pub(crate) fn outage_delay(&self, name: &str, responding: &[MdsId]) -> u64 {
        let is_up = |dashboard: &Registration| dashboard.server.is_some_and(|id| responding.contains(&id));
        let mut order = Vec::from_iter(&self.dashboards);
        order.sort_by_key(|(name, dashboard)| {
            (!is_up(dashboard), dashboard.server.is_some(), self.sender.as_ref() != Some(name))
        });
        let first = if self.dashboards.values().any(is_up) { OUTAGE_DELAY } else { OUTAGE_DELAY_IN_DOUBT };
        match order.iter().take_while(|(other, _)| *other != name).count() {
            0 => 0,
            rank => doubled(first, rank as u32 - 1, OUTAGE_DELAY_MAX),
        }
    }
}
