//! The webhooks and e-mail addresses that the dashboards notify when the cluster's health changes.

mod store;
mod watcher;

pub use notification::Level;
pub use notification_delivery::{Destination, Email, Message, Security, Webhook};
pub use watcher::NotificationWatcher;

use crate::events::{Kind, WebEvent};
use crate::{Cluster, Result};
use anyhow::anyhow;
use notification::{SendResult, Subscription, TAKEOVER_TIME};
use serde::{Deserialize, Serialize};
use session::records::Record;
use session::{ensure_as, error_as};
use std::time::{Duration, UNIX_EPOCH};
use store::{Channels, HEARTBEAT_FILE, Heartbeat, Store};

const CHANNELS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

pub const NO_SENDER_WARNING: &str = "no dashboard is sending notifications. A running one starts within a minute; otherwise \
    run `pstorage web` on the storage hosts";

/// A channel with its secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    #[serde(flatten)]
    pub subscription: Subscription,
    pub destination: Destination,
}

/// A channel without its secrets.
#[derive(Clone, Debug)]
pub struct ChannelSummary {
    pub name: String,
    /// `webhook` or `email`.
    pub kind: &'static str,
    pub destination: String,
    pub level: Level,
    /// Seconds since 1970.
    pub last_sent: Option<u64>,
    /// `None` if the last attempt has succeeded.
    pub last_error: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub struct ChannelListing {
    pub channels: Vec<ChannelSummary>,
    /// The dashboard that sends, as `HOST:PORT`, if its heartbeat is recent.
    pub sender: Option<String>,
}

impl ChannelListing {
    pub fn warning(&self) -> Option<&'static str> {
        (self.sender.is_none() && !self.channels.is_empty()).then_some(NO_SENDER_WARNING)
    }
}

/// See [`Cluster::notifications`]. All operations need a server key.
pub struct Notifications<'a>(pub(crate) &'a Cluster);

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn not_found(name: &str) -> anyhow::Error {
    error_as!(NotFound, "notification channel `{name}` does not exist; see `pstorage notify list`")
}

fn validate(name: &str, destination: &Destination) -> anyhow::Result<()> {
    ensure_as!(
        InvalidInput,
        name.len() <= NAME_BYTES_MAX
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)),
        "invalid channel name; use 1 to {NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`, starting with a letter or a digit"
    );
    destination.validate().map_err(|e| error_as!(InvalidInput, "{e:#}"))
}

fn summarize(store: &Store, Channel { subscription, destination }: &Channel) -> ChannelSummary {
    let progress = store.record.progress.get(&subscription.name);
    ChannelSummary {
        name: subscription.name.clone(),
        kind: destination.kind(),
        destination: destination.describe(),
        level: subscription.level,
        last_sent: progress.and_then(|progress| progress.last_sent),
        last_error: progress.and_then(|progress| progress.last_error.clone()),
    }
}

impl Notifications<'_> {
    /// Returns the channels, by name.
    pub fn list(&self) -> Result<ChannelListing> {
        store::with_link(self.0, |link| {
            let store = Store::read(link)?;
            let is_alive =
                Heartbeat::get(link, HEARTBEAT_FILE)?.is_some_and(|time| now().as_secs() < time + TAKEOVER_TIME);
            let channels = store.channels.iter().map(|channel| summarize(&store, channel)).collect();
            Ok(ChannelListing { channels, sender: store.record.sender.filter(|_| is_alive) })
        })
    }

    /// Adds or replaces a channel, without contacting its destination. Also returns whether it is new.
    pub fn set(&self, name: &str, level: Level, destination: Destination) -> Result<(ChannelSummary, bool)> {
        validate(name, &destination)?;
        let subscription = Subscription { name: name.into(), revision: now().as_micros() as u64, level };
        let channel = Channel { subscription, destination };
        let (summary, is_new, is_changed) = store::with_link(self.0, |link| {
            Channels::require_level(link, "a notification channel")?;
            Store::update(link, |store| {
                let old = store.find(name);
                let is_new = old.is_none();
                let is_changed =
                    old.is_none_or(|old| old.destination != channel.destination || old.subscription.level != level);
                ensure_as!(
                    InvalidInput,
                    !is_new || store.channels.len() < CHANNELS_MAX,
                    "a cluster can have {CHANNELS_MAX} notification channels; remove one first"
                );
                if is_changed {
                    store.replace(name, Some(channel.clone()));
                }
                Ok((summarize(store, &channel), is_new, is_changed))
            })
        })?;
        if is_changed {
            let verb = if is_new { "added" } else { "changed" };
            self.log(Kind::Notification, name, &format!("was {verb}, and sends to {}", summary.destination));
        }
        Ok((summary, is_new))
    }

    pub fn remove(&self, name: &str) -> Result<()> {
        store::with_link(self.0, |link| {
            Store::read(link)?.find(name).ok_or_else(|| not_found(name))?;
            Store::update(link, |store| {
                store.replace(name, None);
                Ok(())
            })
        })?;
        self.log(Kind::Notification, name, "was removed");
        Ok(())
    }

    /// Sends a test message from this host, and returns a sentence that says where it went.
    pub fn test(&self, name: &str) -> Result<String> {
        let channel =
            store::with_link(self.0, |link| Store::read(link)?.find(name).cloned().ok_or_else(|| not_found(name)))?;
        let (cluster, host, time) = (self.0.name()?.into(), session::host_name(), now().as_secs());
        let result = channel.send(&Message { cluster, host, time, health: None, entries: Vec::new() });
        let record = |store: &mut Store| {
            let is_same = store.find(name) == Some(&channel);
            let Some(progress) = store.record.progress.get_mut(name).filter(|_| is_same) else { return Ok(false) };
            let has_recovered = progress.failures > 0 && result == Ok(None);
            progress.on_tested(result.clone(), time);
            Ok(has_recovered)
        };
        match store::with_link(self.0, |link| Store::update(link, record)) {
            Ok(true) => self.log_recovery(name),
            Ok(false) => {}
            Err(e) => self.0.observer().warn(&format!("the result of the test was not recorded: {e:#}")),
        }
        result
            .and_then(|warning| warning.map_or(Ok(()), Err))
            .map_err(|cause| anyhow!("the test of channel `{name}` has failed {cause}"))?;
        Ok(format!("Sent a test message to {}.", channel.destination.describe()))
    }

    /// Returns a dashboard's connection to the channels and their state.
    pub fn watch(&self) -> NotificationWatcher {
        NotificationWatcher::new(self.0.clone())
    }

    fn log_recovery(&self, name: &str) {
        self.log(Kind::Notification, name, "works again");
    }

    fn log(&self, kind: Kind, name: &str, what: &str) {
        let event = WebEvent { kind, subject: name.into(), text: format!("notification channel {name} {what}") };
        if let Err(e) = self.0.clone().with_timeout(store::TIMEOUT).events().log_web(&[event]) {
            self.0.observer().warn(&format!("failed to log an event about notification channel `{name}`: {e:#}"));
        }
    }
}

impl Channel {
    /// Makes one attempt. The error names the sending host, because others may reach the destination.
    pub fn send(&self, message: &Message) -> SendResult {
        let on_host = |text: String| terminal::escape::text(&format!("on {}: {text}", message.host)).into_owned();
        self.destination.send(message).map(|warning| warning.map(on_host)).map_err(|e| on_host(format!("{e:#}")))
    }
}
