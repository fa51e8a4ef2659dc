//! Sends the notifications that the `notification` crate decides on.

use crate::history::SAMPLE_INTERVAL;
use crate::observer::Observer;
use crate::tokens::Tokens;
use crate::{Cluster, lock, unix_seconds};
use anyhow::Result;
use manage::ErrorKind;
use manage::notifications::{Channel, Message, NotificationWatcher};
use notification::{Delivery, LocalState, Notifier, Now, SendResult, Status};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use terminal::prometheus::{Metrics, label};

const COPY_FILE: &str = "web-notifications.json";
const COPY_VERSION: u32 = 1;
/// Tests divide all delays by this number.
const SPEEDUP_ENV: &str = "PSTORAGE_TEST_NOTIFY_SPEEDUP";

type Outcome = (Delivery, SendResult);

/// Lets a dashboard that starts during an outage report it, unless it has done so before.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct LocalCopy {
    version: u32,
    channels: Vec<Channel>,
    state: LocalState,
}

impl LocalCopy {
    fn load(path: &Path) -> Option<LocalCopy> {
        let copy = serde_json::from_slice::<LocalCopy>(&std::fs::read(path).ok()?)
            .ok()
            .filter(|copy| copy.version == COPY_VERSION);
        if copy.is_none() {
            tracing::warn!("`{}` is corrupt or from a newer release, and will be replaced", path.display());
        }
        copy
    }
}

/// The handle of the thread that sends.
pub struct Notifications {
    metrics: Arc<Mutex<String>>,
}

impl Notifications {
    /// The port tells several dashboards on one host apart.
    pub fn start(
        cluster: Arc<Cluster>,
        observer: Arc<Observer>,
        tokens: Arc<Tokens>,
        port: u16,
        state_dir: Option<&Path>,
    ) -> Result<Notifications> {
        let (host, file) = (session::host_name(), state_dir.map(|dir| dir.join(COPY_FILE)));
        let saved = file
            .as_deref()
            .and_then(LocalCopy::load)
            .unwrap_or(LocalCopy { version: COPY_VERSION, ..LocalCopy::default() });
        let subscriptions = saved.channels.iter().map(|channel| channel.subscription.clone()).collect();
        let ((done, outcomes), metrics) = (mpsc::channel(), Arc::<Mutex<String>>::default());
        let worker = Worker {
            notifier: Notifier::new(format!("{host}:{port}"), subscriptions, saved.state.clone()),
            watcher: cluster.management().notifications().watch(),
            channels: saved.channels.clone(),
            started: Instant::now(),
            speedup: std::env::var(SPEEDUP_ENV).ok().and_then(|text| text.parse().ok()).unwrap_or(1).clamp(1, 100),
            last_failure: None,
            metrics: metrics.clone(),
            cluster,
            observer,
            tokens,
            host,
            file,
            saved,
            done,
        };
        std::thread::Builder::new().name("notifications".into()).spawn(move || worker.run(&outcomes))?;
        Ok(Notifications { metrics })
    }

    pub fn metrics(&self) -> String {
        lock(&self.metrics).clone()
    }
}

struct Worker {
    cluster: Arc<Cluster>,
    observer: Arc<Observer>,
    tokens: Arc<Tokens>,
    host: String,
    notifier: Notifier,
    watcher: NotificationWatcher,
    channels: Vec<Channel>,
    file: Option<PathBuf>,
    saved: LocalCopy,
    started: Instant,
    speedup: u32,
    last_failure: Option<ErrorKind>,
    /// Each channel has at most one delivery in progress, which bounds this queue.
    done: Sender<Outcome>,
    metrics: Arc<Mutex<String>>,
}

impl Worker {
    fn now(&self) -> Now {
        Now { monotonic: (self.started.elapsed() * self.speedup).as_secs(), wall: unix_seconds() }
    }

    fn run(mut self, outcomes: &Receiver<Outcome>) {
        loop {
            self.step();
            // The history wakes at the same time, so both share one poll of the status.
            let pause = Duration::from_secs(SAMPLE_INTERVAL - unix_seconds() % SAMPLE_INTERVAL) / self.speedup;
            for (delivery, result) in outcomes.recv_timeout(pause).into_iter().chain(outcomes.try_iter()) {
                match &result {
                    Ok(None) => tracing::info!("sent a notification to channel `{}`", delivery.channel.name),
                    Ok(Some(e)) | Err(e) => {
                        tracing::warn!("a notification to channel `{}` has failed {e}", delivery.channel.name)
                    }
                }
                self.notifier.on_delivered(&delivery, result, self.now());
                self.save();
            }
        }
    }

    fn step(&mut self) {
        // To a host that is shut out, a healthy cluster looks like one without a quorum.
        if self.tokens.is_refused() {
            return;
        }
        if self.channels.is_empty() {
            let result = self.refresh();
            self.log_failure(result);
        }
        if self.channels.is_empty() {
            return;
        }
        let (status, health) = self.observer.current().causes(&self.host);
        self.notifier.observe(&status, self.now());
        // Without a leader, the watcher would take many seconds to fail.
        if matches!(status, Status::Known { .. }) {
            let now = self.now();
            let result = self.refresh().and_then(|()| self.watcher.publish(&mut self.notifier, now));
            self.log_failure(result);
        }
        self.save();
        for delivery in self.notifier.start_deliveries(self.now()) {
            self.send(delivery, health);
        }
        *lock(&self.metrics) = self.render_metrics();
    }

    fn refresh(&mut self) -> manage::Result<()> {
        self.channels = self.watcher.refresh(&mut self.notifier)?;
        Ok(())
    }

    fn log_failure(&mut self, result: manage::Result<()>) {
        let previous = std::mem::replace(&mut self.last_failure, result.as_ref().err().map(manage::Error::kind));
        match result {
            Err(e) if previous == Some(e.kind()) || e.kind() == ErrorKind::NoQuorum => {}
            Err(e) if self.channels.is_empty() => tracing::info!("this dashboard sends no notifications: {e:#}"),
            Err(e) => tracing::warn!("cannot update the state of the notifications: {e:#}"),
            Ok(()) => {}
        }
    }

    /// Each delivery has a thread, so that a stalled receiver delays neither the other channels nor the heartbeat.
    fn send(&self, delivery: Delivery, health: &'static str) {
        let channel = self.channels.iter().find(|channel| channel.subscription == delivery.channel);
        let channel = channel.expect("the notifier has the channels of the last refresh").clone();
        let message = Message {
            cluster: self.cluster.name().into(),
            host: self.host.clone(),
            time: unix_seconds(),
            health: Some(health),
            entries: delivery.entries.clone(),
        };
        let (done, started) = (self.done.clone(), delivery.clone());
        let send = move || _ = done.send((started, channel.send(&message)));
        if let Err(e) = std::thread::Builder::new().name("delivery".into()).spawn(send) {
            _ = self.done.send((delivery, Err(format!("on {}: cannot start a thread: {e}", self.host))));
        }
    }

    fn save(&mut self) {
        let copy =
            LocalCopy { version: COPY_VERSION, channels: self.channels.clone(), state: self.notifier.state().clone() };
        let Some(path) = self.file.as_ref().filter(|_| copy != self.saved) else { return };
        let json = serde_json::to_vec(&copy).expect("all keys are strings");
        if let Err(e) = trust::key::write_secret(path, &json) {
            tracing::warn!("failed to save the notification channels in `{}`: {e}", path.display());
        }
        self.saved = copy;
    }

    fn render_metrics(&self) -> String {
        let mut metrics = Metrics::new(self.cluster.name(), "");
        let names = self.channels.iter().map(|channel| &channel.subscription.name);
        let failures = names.map(|name| (label("channel", name), f64::from(self.notifier.failures(name))));
        metrics.gauge(
            "notification_failures",
            "Failed deliveries to a channel since the last successful one.",
            failures,
        );
        metrics.text()
    }
}
