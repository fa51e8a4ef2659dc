//! Mirrors of volumes in another cluster. Everything except [`Mirrors::list`] needs a server key.

use crate::{Cluster, Result};
use csnap_engine::ENGINES;
use mirror_service::{Local, Token, peers};
use session::leader::Leader;
use session::link::Link;
use std::net::SocketAddr;

pub use mirror::{Attempt, Health, Point, Progress, Role, Settings, Status};
pub use mirror_service::peers::{Peer, PeerChange, Rights};
pub use mirror_service::store::Listing;
pub use mirror_service::{Change, Outcome};

/// See [`Cluster::mirrors`].
pub struct Mirrors<'a>(pub(crate) &'a Cluster);

impl Mirrors<'_> {
    fn local(&self) -> Local<'_> {
        Local { engines: ENGINES, at: &self.0.at, observer: self.0.observer() }
    }

    fn with_link<T>(&self, work: impl FnOnce(&mut Link) -> anyhow::Result<T>) -> Result<T> {
        self.0.require_server_key()?;
        self.0.with_link(work)
    }

    /// A peer that cannot be read causes a warning.
    pub fn peers(&self) -> Result<Vec<Peer>> {
        self.with_link(|link| peers::list(link, self.0.observer()))
    }

    /// Adds a peer, and returns the secret token for its [`Self::add_peer`]. The peer
    /// reaches this cluster at `own_addresses`, or without any at the hosts of the chunk servers.
    pub fn invite_peer(&self, name: &str, rights: Rights, own_addresses: &[String]) -> Result<String> {
        self.with_link(|link| Ok(peers::invite(link, name, rights, own_addresses)?.to_string()))
    }

    /// Adds the cluster that has issued a token. The other arguments are those of [`Self::invite_peer`].
    pub fn add_peer(&self, name: &str, token: &str, rights: Rights, own_addresses: &[String]) -> Result<Peer> {
        let token = Token::parse(token)?;
        self.with_link(|link| peers::join(link, name, &token, rights, own_addresses))
    }

    /// Replaces the scope, the quota or the addresses of a peer.
    pub fn set_peer(&self, name: &str, change: PeerChange) -> Result<Peer> {
        self.with_link(|link| peers::set(link, name, change, self.0.observer()))
    }

    /// Revokes a peer at once. Its mirrors stay, and continue if a peer with this name is added again.
    pub fn remove_peer(&self, name: &str) -> Result<()> {
        let mirrors = self.with_link(|link| peers::remove(link, name))?.join(", ");
        if !mirrors.is_empty() {
            self.0
                .observer()
                .warn(&format!("these mirrors stop until a peer named `{name}` is added again: {mirrors}"));
        }
        Ok(())
    }

    /// It needs a key that may monitor the cluster.
    pub fn list(&self) -> Result<Listing> {
        Ok(Listing::read_with_faults(&mut Leader::open(&self.0.at)?)?)
    }

    /// Mirrors volumes as one consistent group. The default peer is the only one. The first copy is made in the background.
    pub fn add(&self, name: &str, volumes: &[String], peer: Option<&str>, settings: Settings) -> Result<Outcome> {
        Ok(self.local().add(name, volumes, peer, settings)?)
    }

    pub fn set(&self, name: &str, change: Change) -> Result<Outcome> {
        Ok(self.local().set(name, change)?)
    }

    /// Adds and removes volumes. The others stay protected while the added ones are sent in the background. The copy of a removed
    /// volume becomes an ordinary volume of the peer. `change` takes effect before the added ones are sent.
    pub fn change_volumes(&self, name: &str, added: &[String], removed: &[String], change: Change) -> Result<Outcome> {
        Ok(self.local().change_volumes(name, added, removed, change)?)
    }

    /// Returns once the copy has everything that was written before the call. This process sends the data.
    pub fn sync(&self, name: &str) -> Result<Outcome> {
        Ok(self.local().sync(name)?)
    }

    /// Makes the peer the primary without loss. The volumes must not be attached.
    pub fn switch(&self, name: &str) -> Result<Outcome> {
        Ok(self.local().switch(name)?)
    }

    /// Makes this cluster the primary at the last complete recovery point. The caller must know that the peer's guests have stopped.
    /// With `as_is`, a copy keeps its present content after a restore of the metadata, or if it has no usable recovery point.
    pub fn force_promotion(&self, name: &str, as_is: bool) -> Result<Outcome> {
        Ok(self.local().promote(name, as_is)?)
    }

    /// Makes this cluster the copy. The present content of its volumes stays in snapshots.
    pub fn fail_back(&self, name: &str) -> Result<Outcome> {
        Ok(self.local().fail_back(name)?)
    }

    /// Clones the last complete recovery point as `VOLUME-SUFFIX`, and returns it with the names of the clones.
    pub fn test(&self, name: &str, suffix: &str) -> Result<(Point, Vec<String>)> {
        Ok(self.local().test(name, suffix)?)
    }

    /// Ends a mirror in this cluster only. Its volumes stay, and become writable. Unless `as_is` is set, a copy first returns to its
    /// last complete recovery point.
    pub fn remove(&self, name: &str, as_is: bool) -> Result<Outcome> {
        Ok(self.local().remove(name, as_is)?)
    }

    /// Sends and receives on this host until `should_stop`. The listening socket stays open until the process exits.
    pub fn run_service(&self, address: Option<SocketAddr>, should_stop: impl Fn() -> bool) -> Result<()> {
        Ok(mirror_service::serve(ENGINES, &self.0.at, address, should_stop)?)
    }
}
