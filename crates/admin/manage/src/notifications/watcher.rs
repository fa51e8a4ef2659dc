//! Connects a dashboard's [`Notifier`] to what the cluster stores.

use super::Channel;
use super::store::{self, Channels, FILE, HEARTBEAT_FILE, Heartbeat, Store};
use crate::events::Kind;
use crate::{Cluster, Result};
use notification::{Notifier, Now, Record};
use session::records::{Record as _, Watcher};

/// It needs a session only after a change. Without channels, a refresh costs one query.
pub struct NotificationWatcher {
    cluster: Cluster,
    versions: Watcher,
    /// `store` is at least as new as this version of its file.
    version: Option<u64>,
    store: Store,
}

impl NotificationWatcher {
    pub(super) fn new(cluster: Cluster) -> NotificationWatcher {
        NotificationWatcher { versions: Watcher::new(&cluster.at), cluster, version: None, store: Store::default() }
    }

    /// Gives the current state to the notifier, and returns the channels.
    pub fn refresh(&mut self, notifier: &mut Notifier) -> Result<Vec<Channel>> {
        self.cluster.require_server_key()?;
        let version = Channels::watch(&mut self.versions, FILE)?;
        if version != self.version {
            (self.store, self.version) = (store::with_link(&self.cluster, Store::read)?, version);
        }
        let heartbeat = if self.store.channels.is_empty() { None } else { self.heartbeat_version()? };
        notifier.on_read(self.store.subscriptions(), self.store.record.clone(), heartbeat);
        Ok(self.store.channels.clone())
    }

    /// Stores the notifier's proposal, if it has one.
    pub fn publish(&mut self, notifier: &mut Notifier, now: Now) -> Result<()> {
        if notifier.proposal(now).is_none() {
            return Ok(());
        }
        let stored = store::with_link(&self.cluster.clone(), |link| {
            let change = Store::update(link, |store| {
                // The caller lacks the destinations of channels that are newer than its last refresh.
                if store.channels != self.store.channels {
                    return Ok(None);
                }
                notifier.on_read(store.subscriptions(), store.record.clone(), self.heartbeat_version()?);
                Ok(notifier.proposal(now).map(|new| (std::mem::replace(&mut store.record, new.clone()), new)))
            })?;
            if change.as_ref().is_some_and(|(_, new)| notifier.is_sender_in(new)) {
                store::write_heartbeat(link, now.wall)?;
            }
            Ok(change)
        });
        if let Some((old, new)) = stored.inspect_err(|_| notifier.on_store_failed())? {
            self.log_changes(&old, &new);
            notifier.on_stored(new, now);
        }
        Ok(())
    }

    fn log_changes(&self, old: &Record, new: &Record) {
        let notifications = self.cluster.notifications();
        for (name, progress) in &new.progress {
            let had_error = old.progress.get(name).is_some_and(|old| old.last_error.is_some());
            match (old.progress.get(name).map_or(0, |old| old.failures), progress.failures, &progress.last_error) {
                (0, 1.., Some(error)) => {
                    notifications.log(Kind::NotificationFailed, name, &format!("is failing {error}"))
                }
                (before, 0, Some(warning)) if before > 0 || !had_error => {
                    notifications.log(Kind::NotificationFailed, name, &format!("is failing in part {warning}"))
                }
                (1.., 0, _) => notifications.log_recovery(name),
                _ => {}
            }
        }
    }

    fn heartbeat_version(&mut self) -> anyhow::Result<Option<u64>> {
        Heartbeat::watch(&mut self.versions, HEARTBEAT_FILE)
    }
}
