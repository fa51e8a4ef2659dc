//! Stores the channels and their state as JSON in extended attributes; see `docs/internals/formats/notifications.md`.

use super::Channel;
use crate::{Cluster, web_files};
use anyhow::{Context, Result, bail};
use notification::{Record, Subscription};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::{bail_as, ensure_as};
use std::time::Duration;
use types::InodeId;
use volume_admin::volumes::{self, CHANGE_LOCK};
use wire::names::{MetaError, MetaOp, MetaOutcome, XATTR_VALUE_MAX, XattrMode};

const VERSION: u32 = 1;
pub(super) const FILE: &str = ".web-notifications";
/// The heartbeat has a file of its own, so that it does not make every dashboard read the channels again.
pub(super) const HEARTBEAT_FILE: &str = ".web-notification-heartbeat";
const CHANNELS_XATTR: &str = "system.pstorage.web-notification-channels";
const RECORD_XATTR: &str = "system.pstorage.web-notification-record";
const HEARTBEAT_XATTR: &str = "system.pstorage.web-notification-heartbeat";
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    value: T,
}

pub(super) fn with_link<T>(cluster: &Cluster, work: impl FnOnce(&mut Link) -> Result<T>) -> crate::Result<T> {
    cluster.require_server_key()?;
    cluster.clone().with_timeout(2 * TIMEOUT).with_link_within(TIMEOUT, work)
}

fn read<T: DeserializeOwned + Default>(link: &mut Link, ino: InodeId, name: &str) -> Result<T> {
    match link.meta(MetaOp::Getxattr { ino, name: name.into() })? {
        Ok(MetaOutcome::Body(json)) => match serde_json::from_slice(&json) {
            Ok(Versioned { version: VERSION, value }) => Ok(value),
            _ => bail_as!(Unsupported, "cannot read the notification channels; use the release that wrote them"),
        },
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::NoAttr) => Ok(T::default()),
        Err(e) => Err(e).context("cannot read the notification channels"),
    }
}

fn write(link: &mut Link, ino: InodeId, name: &str, value: impl Serialize) -> Result<()> {
    let value = serde_json::to_vec(&Versioned { version: VERSION, value })?;
    ensure_as!(
        InvalidInput,
        value.len() <= XATTR_VALUE_MAX,
        "the notification channels would exceed 64 KiB; give a channel only the CA certificate that it needs"
    );
    link.meta(MetaOp::Setxattr { ino, name: name.into(), value, mode: XattrMode::Either })??;
    Ok(())
}

fn find_or_create(link: &mut Link, name: &str) -> Result<InodeId> {
    web_files::find(link, name)?.map_or_else(|| web_files::create(link, name), Ok)
}

pub(super) fn read_heartbeat(link: &mut Link) -> Result<Option<u64>> {
    web_files::find(link, HEARTBEAT_FILE)?.map_or(Ok(None), |ino| read(link, ino, HEARTBEAT_XATTR))
}

pub(super) fn write_heartbeat(link: &mut Link, time: u64) -> Result<()> {
    let ino = find_or_create(link, HEARTBEAT_FILE)?;
    write(link, ino, HEARTBEAT_XATTR, time)
}

#[derive(Clone, Default)]
pub(super) struct Store {
    /// Sorted by name.
    pub channels: Vec<Channel>,
    pub record: Record,
}

impl Store {
    pub fn read(link: &mut Link) -> Result<Store> {
        web_files::find(link, FILE)?.map_or(Ok(Store::default()), |ino| Store::read_from(link, ino))
    }

    fn read_from(link: &mut Link, ino: InodeId) -> Result<Store> {
        Ok(Store { channels: read(link, ino, CHANNELS_XATTR)?, record: read(link, ino, RECORD_XATTR)? })
    }

    /// Applies a change under a lock, which lasts until the session ends. If only the channels get written, the next dashboard
    /// adapts the record to them.
    pub fn update<T>(link: &mut Link, change: impl FnOnce(&mut Store) -> Result<T>) -> Result<T> {
        let ino = find_or_create(link, FILE)?;
        if let Err(holders) = volumes::lock(link, ino, CHANGE_LOCK, TIMEOUT)? {
            bail_as!(Busy, "the notification channels are being changed by {}; try again later", holders.join(", "));
        }
        let before = Store::read_from(link, ino)?;
        let mut store = before.clone();
        let result = change(&mut store)?;
        if store.channels != before.channels {
            write(link, ino, CHANNELS_XATTR, &store.channels)?;
        }
        if store.record != before.record {
            write(link, ino, RECORD_XATTR, &store.record)?;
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
