//! One dashboard's decisions.

use crate::debounce::{Debounce, HOLD_TIME};
use crate::{Entry, Finding, Level, Now, Progress, Record, Rules, SendResult, Status, Subscription, doubled};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::MdsId;

const HEARTBEAT_INTERVAL: u64 = 20;
/// The sender starts deliveries only this long after a heartbeat, so that they are recorded before another dashboard takes over.
const LEASE_TIME: u64 = 25;
/// A dashboard takes over once it has seen no heartbeat for this long.
pub const TAKEOVER_TIME: u64 = 60;
/// The most time that one observation stands for. A process that was suspended knows nothing about the gap.
const STEP_MAX: u64 = 10;
const RETRY_DELAY: u64 = 10;
const RETRY_DELAY_MAX: u64 = 600;
/// From this many failures on, the dashboards take turns, because only some hosts may reach the receiver.
const HANDOVER_FAILURES: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Source {
    Outage,
    Cluster,
}

/// One message for one channel.
#[derive(Clone, Debug)]
pub struct Delivery {
    pub channel: Subscription,
    pub entries: Vec<Entry>,
    source: Source,
    sequence: u64,
}

/// What a dashboard keeps on its own disk.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocalState {
    /// The cluster's record as it was last read.
    cluster: Record,
    /// The results of deliveries that the cluster's record does not have yet.
    unrecorded: BTreeMap<String, Progress>,
    /// The outages that this dashboard reports by itself.
    outages: Record,
}

/// Every few seconds, its driver calls [`Self::observe`], [`Self::on_read`], [`Self::proposal`] and [`Self::start_deliveries`].
pub struct Notifier {
    name: String,
    pub(crate) rules: Rules,
    channels: Vec<Subscription>,
    state: LocalState,
    own_server: Option<MdsId>,
    causes: Debounce,
    outage: Debounce,
    observed_at: Option<u64>,
    /// Rises during an outage, and falls otherwise.
    outage_time: u64,
    /// The sender's heartbeat, and for how long it has stayed the same while the cluster had a leader.
    heartbeat: Option<u64>,
    silent_for: u64,
    /// When this dashboard last stored a heartbeat as the sender.
    renewed_at: Option<u64>,
    /// The channels with a delivery in progress.
    busy: BTreeSet<String>,
    /// The number of attempts of each channel, and when that number was first seen.
    attempts: BTreeMap<(Source, String), (u64, u64)>,
}

impl Notifier {
    /// The name must differ between dashboards, and should survive a restart.
    pub fn new(name: String, channels: Vec<Subscription>, state: LocalState) -> Notifier {
        Notifier {
            name,
            rules: Rules::ALL,
            channels,
            state,
            own_server: None,
            causes: Debounce::default(),
            outage: Debounce::default(),
            observed_at: None,
            outage_time: 0,
            heartbeat: None,
            silent_for: 0,
            renewed_at: None,
            busy: BTreeSet::new(),
            attempts: BTreeMap::new(),
        }
    }

    pub fn state(&self) -> &LocalState {
        &self.state
    }

    pub fn is_sender_in(&self, record: &Record) -> bool {
        record.sender.as_ref() == Some(&self.name)
    }

    /// The deliveries to a channel that have failed since the last success, including this dashboard's reports of outages.
    pub fn failures(&self, channel: &str) -> u32 {
        let LocalState { cluster, outages, .. } = &self.state;
        // A report that has expired is not retried, so no success would ever reset its count.
        let own = outages.progress.get(channel).filter(|own| !outages.journal.pending(own, Level::Warning).is_empty());
        own.into_iter().chain(cluster.progress.get(channel)).map(|progress| progress.failures).max().unwrap_or(0)
    }

    pub fn observe(&mut self, status: &Status, now: Now) {
        let elapsed = self.observed_at.replace(now.monotonic).map_or(0, |last| (now.monotonic - last).min(STEP_MAX));
        let may_announce = match status {
            Status::Known { findings, is_complete, own_server } => {
                self.own_server = *own_server;
                self.silent_for += elapsed;
                self.outage_time = self.outage_time.min(HOLD_TIME).saturating_sub(elapsed.div_ceil(2));
                self.causes.observe(findings, *is_complete || !self.rules.unknown_resolves_nothing, elapsed);
                self.outage.observe(&[], true, elapsed);
                false
            }
            Status::Outage { cause, responding } => {
                self.silent_for = 0;
                self.outage_time += elapsed;
                self.causes.observe(&[], !self.rules.unknown_resolves_nothing, elapsed);
                self.outage.observe(&[Finding { cause: cause.clone(), is_consequence: false }], true, elapsed);
                self.outage_time >= HOLD_TIME + self.state.cluster.outage_delay(&self.name, responding)
                    || !self.rules.outage_reports_are_staggered
            }
        };
        self.state.outages.journal.update(&self.outage, may_announce, now.wall, self.rules);
    }

    /// Takes what the cluster stores now. `heartbeat` is any value that changes with each heartbeat.
    pub fn on_read(&mut self, channels: Vec<Subscription>, record: Record, heartbeat: Option<u64>) {
        if channels.is_empty() {
            let busy = std::mem::take(&mut self.busy);
            *self = Notifier {
                busy,
                rules: self.rules,
                ..Notifier::new(self.name.clone(), channels, LocalState::default())
            };
            return;
        }
        if heartbeat != self.heartbeat || record.sender != self.state.cluster.sender {
            self.silent_for = 0;
        }
        if !self.is_sender_in(&record) {
            self.renewed_at = None;
        }
        self.attempts.retain(|(_, name), _| channels.iter().any(|channel| channel.name == *name));
        self.state.outages.follow(&channels);
        (self.channels, self.state.cluster, self.heartbeat) = (channels, record, heartbeat);
    }

    /// Returns the record to store, if a change or a heartbeat is due. The driver then locks the record, reads it again, and stores
    /// the proposal that follows from that. It adds a heartbeat if the proposal names this dashboard as the sender.
    pub fn proposal(&self, now: Now) -> Option<Record> {
        if self.channels.is_empty() {
            return None;
        }
        let mut record = self.state.cluster.clone();
        record.follow(&self.channels);
        for (name, progress) in &mut record.progress {
            // A restore of the metadata takes the journal back to an earlier sequence number.
            if let Some(own) = self.state.unrecorded.get(name).filter(|own| own.delivered <= record.journal.sequence) {
                progress.merge(own);
            }
            progress.last_sent =
                progress.last_sent.max(self.state.outages.progress.get(name).and_then(|own| own.last_sent));
        }
        if record.sender.is_none() || self.silent_for >= TAKEOVER_TIME && self.rules.standby_takes_over {
            let previous = record.sender.replace(self.name.clone());
            record.dashboards.retain(|name, _| Some(name) != previous.as_ref());
        }
        record.register(&self.name, self.own_server, now.wall);
        if !self.is_sender_in(&record) {
            return (record != self.state.cluster).then_some(record);
        }
        record.journal.update(&self.causes, true, now.wall, self.rules);
        let keeps_failing = self.state.unrecorded.values().any(|own| own.failures >= HANDOVER_FAILURES);
        if keeps_failing && self.busy.is_empty() && self.rules.failing_sender_hands_over {
            record.sender = record.successor(&self.name);
        }
        (record != self.state.cluster || !self.has_renewed_within(HEARTBEAT_INTERVAL, now)).then_some(record)
    }

    /// `now` is the time of the proposal.
    pub fn on_stored(&mut self, record: Record, now: Now) {
        if record.sender != self.state.cluster.sender {
            self.silent_for = 0;
        }
        self.renewed_at = self.is_sender_in(&record).then_some(now.monotonic);
        self.state.cluster = record;
        // A handover waits for the other deliveries, and the failure that calls for it must be remembered until then.
        let is_waiting = !self.busy.is_empty();
        self.state.unrecorded.retain(|_, own| is_waiting && own.failures >= HANDOVER_FAILURES);
    }

    /// The proposal may have been stored nevertheless, and may have named another sender.
    pub fn on_store_failed(&mut self) {
        self.renewed_at = None;
    }

    fn has_renewed_within(&self, time: u64, now: Now) -> bool {
        self.renewed_at.is_some_and(|at| now.monotonic < at + time)
    }

    /// Returns the messages to send now. The driver reports the result of each with [`Self::on_delivered`].
    pub fn start_deliveries(&mut self, now: Now) -> Vec<Delivery> {
        let has_lease = self.has_renewed_within(LEASE_TIME, now) || !self.rules.sender_needs_lease;
        let mut deliveries = Vec::new();
        for (source, record) in [(Source::Outage, &self.state.outages), (Source::Cluster, &self.state.cluster)] {
            for channel in &self.channels {
                let name = &channel.name;
                let Some(progress) = record.progress.get(name).filter(|progress| progress.revision == channel.revision)
                else {
                    continue;
                };
                let (count, seen_at) =
                    self.attempts.entry((source, name.clone())).or_insert((progress.attempts, now.monotonic));
                if *count != progress.attempts {
                    (*count, *seen_at) = (progress.attempts, now.monotonic);
                }
                let delay =
                    progress.failures.checked_sub(1).map_or(0, |count| doubled(RETRY_DELAY, count, RETRY_DELAY_MAX));
                let is_due = now.monotonic >= *seen_at + delay || !self.rules.retries_back_off;
                let may_send = source == Source::Outage || has_lease && !self.state.unrecorded.contains_key(name);
                let entries = record.journal.pending(progress, channel.level);
                if is_due && may_send && !entries.is_empty() && self.busy.insert(name.clone()) {
                    deliveries.push(Delivery {
                        channel: channel.clone(),
                        entries,
                        source,
                        sequence: record.journal.sequence,
                    });
                }
            }
        }
        deliveries
    }

    pub fn on_delivered(&mut self, delivery: &Delivery, result: SendResult, now: Now) {
        let (LocalState { cluster, unrecorded, outages }, name) = (&mut self.state, &delivery.channel.name);
        self.busy.remove(name);
        let progress = match delivery.source {
            Source::Outage => outages.progress.get_mut(name),
            Source::Cluster => {
                cluster.progress.get(name).map(|stored| unrecorded.entry(name.clone()).or_insert(stored.clone()))
            }
        };
        if let Some(progress) = progress.filter(|progress| progress.revision == delivery.channel.revision) {
            progress.on_delivered(delivery.sequence, result, now.wall);
        }
    }
}
