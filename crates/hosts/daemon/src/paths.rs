//! A server's part in redundant networks: its extra addresses, the stored addresses of the metadata servers, and events
//! about unreachable addresses.

use anyhow::{Result, anyhow};
use host::node::{Effects, Node};
use meta::MetaServer;
use net::{AddressBook, Loop, PathEvent};
use session::{known, known_paths};
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use types::{ClusterId, NodeId};
use wire::events::Kind;

/// Checks the addresses in the configuration file at `path`. One that the host lacks is only logged, because its
/// network may be down.
pub fn check_configured(path: &Path, first: IpAddr, extra: &[IpAddr]) -> Result<()> {
    if extra.is_empty() {
        return Ok(());
    }
    let all = [&[first], extra].concat();
    net::check_addresses(&all).map_err(|why| anyhow!("invalid `extra_addresses` in `{}`: {why}", path.display()))?;
    for ip in all.into_iter().filter(|ip| UdpSocket::bind((*ip, 0)).is_err()) {
        eprintln!("warning: no interface has the address {ip} from `{}`; it is used once it appears", path.display());
    }
    Ok(())
}

/// Keeps `paths.json` in a repository up to date.
pub struct StoredPaths {
    dir: PathBuf,
    cluster: ClusterId,
    stored: Vec<(u32, Vec<IpAddr>)>,
}

impl StoredPaths {
    /// Also returns the stored addresses. A new server starts with those that the commands on its host have seen.
    pub fn open(dir: &Path, name: &str, cluster: ClusterId) -> (StoredPaths, AddressBook) {
        let mut book = known::read(name).filter(|k| k.id == cluster).map(|k| k.address_book).unwrap_or_default();
        let own = known_paths::read(dir, cluster);
        book.merge(&own);
        (StoredPaths { dir: dir.into(), cluster, stored: known_paths::metadata_servers(&own) }, book)
    }
    /// Stores what the event loop has learned, and returns whether anything is new.
    pub fn update(&mut self, event_loop: &Loop<impl Node>) -> bool {
        let current = known_paths::metadata_servers(event_loop.address_book());
        if std::mem::replace(&mut self.stored, current) == self.stored {
            return false;
        }
        if let Err(e) = known_paths::write(&self.dir, self.cluster, event_loop.address_book()) {
            eprintln!("failed to save the metadata server addresses: {e:#}");
        }
        true
    }
}

/// Makes the leader probe the unused addresses of all servers, and logs the changes as events.
pub fn report_outages(event_loop: &mut Loop<MetaServer>) {
    let is_leader = event_loop.node().is_leader();
    for PathEvent { server, address, is_reachable } in event_loop.probe_paths(is_leader) {
        let server = match server {
            NodeId::Mds(id) => format!("metadata server {id}"),
            NodeId::Cs(id) => format!("chunk server {id}"),
            NodeId::Client(_) => continue,
        };
        let (kind, text) = match is_reachable {
            true => (Kind::PathUp, format!("{server} is reachable at {address} again")),
            false => (Kind::PathDown, format!("{server} is running but unreachable at {address}; check that network")),
        };
        let mut fx = Effects::default();
        event_loop.node_mut().notice(kind, &text, &mut fx);
        event_loop.apply(fx);
    }
    let unreachable = event_loop.path_outages().map(|(server, address)| (server, address.into())).collect();
    event_loop.node_mut().set_unreachable_addresses(unreachable);
}
