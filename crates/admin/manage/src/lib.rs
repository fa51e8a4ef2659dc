//! Manages a cluster: its volumes, snapshots, iSCSI targets, servers, nodes and HA resources. The `pstorage` commands and the
//! dashboard are built on this API.
//!
//! ```no_run
//! use manage::{Cluster, ErrorKind, volumes::Settings};
//!
//! let cluster = Cluster::named("mycl");
//! match cluster.volumes().create("db", 10 << 30, &Settings::default()) {
//!     Err(error) if error.kind() != ErrorKind::Exists => return Err(error),
//!     _ => {}
//! }
//! cluster.snapshots().take(&["db@empty"])?;
//! cluster.snapshots().create_clone("db@empty", "db-test", &Settings::default())?;
//! # Ok::<(), manage::Error>(())
//! ```
//!
//! Every call blocks, and uses connections of its own, so a [`Cluster`] can be shared between threads. Operations on one
//! volume or target wait for each other, also across hosts. Nothing is printed and no signal handler is installed: progress,
//! warnings and cancellation go through an [`Observer`], and notices about slow connections go to `tracing`.
#![forbid(unsafe_code)]

pub mod access;
pub mod backups;
pub mod config;
pub mod definitions;
pub mod disks;
pub mod dissolution;
pub mod encoding;
mod error;
pub mod events;
pub mod files;
pub mod ha;
mod holders;
pub mod hosts;
pub mod jobs;
pub mod layout;
mod layout_space;
pub mod metadata_file;
pub mod mirrors;
pub mod nodes;
pub mod notifications;
mod requests;
pub mod retained;
pub mod scrub;
pub mod servers;
pub mod shares;
pub mod snapshots;
pub mod space;
pub mod stores;
pub mod targets;
pub mod upgrade;
pub mod volumes;

pub use error::{Error, Result};
pub use session::cluster::ClusterSpec;
pub use session::error::ErrorKind;
pub use session::observer::Observer;

use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Unattended;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The entry to the API. Creating it contacts no server.
#[derive(Clone)]
pub struct Cluster {
    at: ClusterSpec,
    observer: Arc<dyn Observer>,
    timeout: Option<Duration>,
    expected: volumes::Identity,
}

impl Cluster {
    /// The cluster is found by all discovery methods, and this host's key is used.
    pub fn named(name: &str) -> Cluster {
        Cluster::new(ClusterSpec::named(name))
    }

    pub fn new(at: ClusterSpec) -> Cluster {
        Cluster { at, observer: Arc::new(Unattended), timeout: None, expected: volumes::Identity::default() }
    }

    pub fn with_observer(self, observer: Arc<dyn Observer>) -> Cluster {
        Cluster { observer, ..self }
    }

    /// Makes an operation fail with [`ErrorKind::TimedOut`] once its session has lasted this long. Otherwise one that has
    /// started waits for as long as the cluster has no quorum. The limit does not apply to the copying or formatting of data.
    pub fn with_timeout(self, timeout: Duration) -> Cluster {
        Cluster { timeout: Some(timeout), ..self }
    }

    pub fn without_timeout(self) -> Cluster {
        Cluster { timeout: None, ..self }
    }

    /// Makes a change fail with [`ErrorKind::NotFound`] if its name now refers to another volume or snapshot. This applies to
    /// resizing, renaming, rekeying and deleting a volume, to its settings, and to deleting a snapshot or rolling back to it.
    /// What an earlier call has expected stays, unless this one replaces it.
    pub fn expecting(self, new: volumes::Identity) -> Cluster {
        let volume = new.volume.or(self.expected.volume);
        let snapshot = new.snapshot.or(self.expected.snapshot);
        let expected = volumes::Identity { volume, snapshot };
        Cluster { expected, ..self }
    }

    pub fn name(&self) -> Result<&str> {
        Ok(self.at.name()?)
    }

    pub fn volumes(&self) -> volumes::Volumes<'_> {
        volumes::Volumes(self)
    }

    pub fn snapshots(&self) -> snapshots::Snapshots<'_> {
        snapshots::Snapshots(self, None)
    }

    pub fn backups(&self) -> backups::Backups<'_> {
        backups::Backups(self)
    }

    pub fn mirrors(&self) -> mirrors::Mirrors<'_> {
        mirrors::Mirrors(self)
    }

    pub fn shares(&self) -> shares::Shares<'_> {
        shares::Shares(self)
    }

    pub fn stores(&self) -> stores::Stores<'_> {
        stores::Stores(self)
    }

    pub fn targets(&self) -> targets::Targets<'_> {
        targets::Targets(self)
    }

    pub fn servers(&self) -> servers::Servers<'_> {
        servers::Servers(self)
    }

    pub fn disks(&self) -> disks::Disks<'_> {
        disks::Disks(self)
    }

    pub fn hosts(&self) -> hosts::Hosts<'_> {
        hosts::Hosts(self)
    }

    pub fn jobs(&self) -> jobs::Jobs<'_> {
        jobs::Jobs(self)
    }

    pub fn scrub(&self) -> scrub::Scrub<'_> {
        scrub::Scrub(self)
    }

    pub fn config(&self) -> config::Config<'_> {
        config::Config(self)
    }

    pub fn upgrade(&self) -> upgrade::Upgrade<'_> {
        upgrade::Upgrade(self)
    }

    pub fn nodes(&self) -> nodes::Nodes<'_> {
        nodes::Nodes(self)
    }

    pub fn notifications(&self) -> notifications::Notifications<'_> {
        notifications::Notifications(self)
    }

    pub fn ha(&self) -> ha::Ha<'_> {
        ha::Ha(self)
    }

    pub fn files(&self) -> files::Files<'_> {
        files::Files(self)
    }

    pub fn tokens(&self) -> access::Tokens<'_> {
        access::Tokens(self)
    }

    pub fn keys(&self) -> access::Keys<'_> {
        access::Keys(self)
    }

    pub fn events(&self) -> events::Events<'_> {
        events::Events(self)
    }

    pub fn spec(&self) -> &ClusterSpec {
        &self.at
    }

    pub fn observer(&self) -> &dyn Observer {
        &*self.observer
    }

    fn deadline(&self) -> Option<Instant> {
        self.timeout.and_then(|timeout| Instant::now().checked_add(timeout))
    }

    /// Waits up to `limit` for a session.
    fn link(&self, limit: Duration) -> anyhow::Result<Link> {
        let deadline = self.deadline();
        let mut link = Link::open(&self.at, self.timeout.map_or(limit, |timeout| timeout.min(limit)))?;
        link.set_deadline(deadline);
        Ok(link)
    }

    /// Runs `work` in a session of its own, whose end releases the locks that it has taken.
    pub fn with_link_within<T>(&self, limit: Duration, work: impl FnOnce(&mut Link) -> anyhow::Result<T>) -> Result<T> {
        let mut link = self.link(limit)?;
        let result = work(&mut link)?;
        link.close()?;
        Ok(result)
    }

    fn with_link<T>(&self, work: impl FnOnce(&mut Link) -> anyhow::Result<T>) -> Result<T> {
        self.with_link_within(CONNECT_TIMEOUT, work)
    }

    pub fn require_server_key(&self) -> anyhow::Result<()> {
        session::leader::require_server_key(self.at.name()?)
    }
}
