//! Stores the channels and their state as JSON in extended attributes; see `docs/internals/formats/notifications.md`.

use super::Channel;
use crate::Cluster;
use anyhow::Result;
use notification::Subscription;
use session::error_as;
use session::link::Link;
use session::records::{Envelope, Record};
use std::time::Duration;
use types::InodeId;
use wire::attributes::{self, Attribute};
use wire::volume::HOSTS_DIRECTORY;

const ENVELOPE: Envelope = Envelope::Wrapped(VERSION);
const VERSION: u32 = 1;
pub(super) const FILE: &str = ".web-notifications";
/// The heartbeat has a file of its own, so that it does not make every dashboard read the channels again.
pub(super) const HEARTBEAT_FILE: &str = ".web-notification-heartbeat";
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Channels;

impl Record for Channels {
    type Value = Vec<Channel>;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::NOTIFICATION_CHANNELS;
    const ENVELOPE: Envelope = ENVELOPE;
    /// An older leader would let any key read the channels' secrets.
    const LEVEL: Option<u16> = Some(16);
    const LOCK_TIMEOUT: Duration = TIMEOUT;

    fn title(_: &str) -> String {
        "the list of notification channels".into()
    }

    fn too_large() -> anyhow::Error {
        error_as!(
            InvalidInput,
            "the notification channels would exceed 64 KiB; give a channel only the CA certificate that it needs"
        )
    }
}

/// It shares the file and the lock of the [`Channels`].
struct Deliveries;

impl Record for Deliveries {
    type Value = notification::Record;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::NOTIFICATION_RECORD;
    const ENVELOPE: Envelope = ENVELOPE;

    fn title(_: &str) -> String {
        "the state of the notification channels".into()
    }
}

/// The time at which the sending dashboard last stored the state, in seconds since 1970.
pub(super) struct Heartbeat;

impl Record for Heartbeat {
    type Value = u64;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::NOTIFICATION_HEARTBEAT;
    const ENVELOPE: Envelope = ENVELOPE;

    fn title(_: &str) -> String {
        "the heartbeat of the notification channels".into()
    }
}

pub(super) fn with_link<T>(cluster: &Cluster, work: impl FnOnce(&mut Link) -> Result<T>) -> crate::Result<T> {
    cluster.require_server_key()?;
    cluster.clone().with_timeout(2 * TIMEOUT).with_link_within(TIMEOUT, work)
}

pub(super) fn write_heartbeat(link: &mut Link, time: u64) -> Result<()> {
    let ino = Heartbeat::find_or_create(link, HEARTBEAT_FILE)?;
    Heartbeat::write(link, ino, &time)
}

#[derive(Clone, Default)]
pub(super) struct Store {
    /// Sorted by name.
    pub channels: Vec<Channel>,
    pub record: notification::Record,
}

impl Store {
    pub fn read(link: &mut Link) -> Result<Store> {
        Channels::find(link, FILE)?.map_or(Ok(Store::default()), |ino| Store::read_from(link, ino))
    }

    fn read_from(link: &mut Link, ino: InodeId) -> Result<Store> {
        let channels = Channels::read(link, FILE, ino)?.unwrap_or_default();
        let record = Deliveries::read(link, FILE, ino)?.unwrap_or_default();
        Ok(Store { channels, record })
    }

    /// Applies a change under a lock, which lasts until the session ends. If only the channels get written, the next dashboard
    /// adapts the record to them.
    pub fn update<T>(link: &mut Link, change: impl FnOnce(&mut Store) -> Result<T>) -> Result<T> {
        let ino = Channels::find_or_create(link, FILE)?;
        Channels::lock(link, FILE, ino)?;
        let before = Store::read_from(link, ino)?;
        let mut store = before.clone();
        let result = change(&mut store)?;
        if store.channels != before.channels {
            Channels::write(link, ino, &store.channels)?;
        }
        if store.record != before.record {
            Deliveries::write(link, ino, &store.record)?;
        }
        Ok(result)
    }

    pub fn find(&self, name: &str) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.subscription.name == name)
    }

    pub fn replace(&mut self, name: &str, new: Option<Channel>) {
        self.channels.retain(|channel| channel.subscription.name != name);
        self.channels.extend(new);
        self.channels.sort_by(|a, b| a.subscription.name.cmp(&b.subscription.name));
        self.record.follow(&self.subscriptions());
    }

    pub fn subscriptions(&self) -> Vec<Subscription> {
        self.channels.iter().map(|channel| channel.subscription.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"version":1,"value":[{"name":"chat","revision":7,"level":"warning","destination":{"webhook":{"url":"http://127.0.0.1:9/hook","authorization":"Bearer secret","ca_certificates":null}}}]}"#;
        session::records::assert_stored_form::<Channels>(
            "/.hosts/.web-notifications",
            "system.pstorage.web-notification-channels",
            json,
        );
        let json = r#"{"version":1,"value":{"sender":"host1:2520","dashboards":{"host1:2520":{"server":1,"time":8}},"journal":{"sequence":0,"entries":[]},"progress":{"chat":{"revision":7,"added":0,"delivered":0,"attempts":0,"failures":0,"last_sent":null,"last_error":null}}}}"#;
        session::records::assert_stored_form::<Deliveries>(
            "/.hosts/.web-notifications",
            "system.pstorage.web-notification-record",
            json,
        );
        let json = r#"{"version":1,"value":1799093645}"#;
        session::records::assert_stored_form::<Heartbeat>(
            "/.hosts/.web-notification-heartbeat",
            "system.pstorage.web-notification-heartbeat",
            json,
        );
    }
}
