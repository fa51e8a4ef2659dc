//! Replaces a metadata server whose store is corrupt with a new member in the same directory and at the same
//! address. It gets a new id, because the old one may have cast votes that it no longer remembers.

use anyhow::{Context, Result, ensure};
use daemon::repo::{self, MdsRepo};
use host::lock::DirectoryLock;
use session::cluster::{ClusterSpec, client_address};
use session::link::Link;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::MdsId;

/// A new member that has yet to fetch the metadata from its peers.
#[derive(Clone, Debug)]
pub struct Rebuilt {
    pub cluster: String,
    pub replaced: MdsId,
    pub id: MdsId,
    pub address: SocketAddr,
    /// Where the old store is kept, if there was one.
    pub kept: Option<PathBuf>,
}

/// Replaces the stopped server in `dir`. The other servers must have a quorum.
pub fn rebuild(at: &ClusterSpec, dir: &Path) -> Result<Rebuilt> {
    let path = dir.join("mds.json");
    let old: MdsRepo = repo::read(dir, "mds.json", "mds create").context(
        "without its description, replace the server with `pstorage mds remove ID` and `pstorage mds create`",
    )?;
    let lock = DirectoryLock::acquire(dir).context("stop this metadata server first")?;
    let own = old.peers.iter().find(|(id, _)| *id == old.id).with_context(|| repo::corrupt_message(&path))?;
    let (name, address) = (old.cluster.as_str(), repo::address(&path, &own.1)?);
    let at = ClusterSpec { name: Some(name.into()), ..at.clone() };
    let mut link = Link::open(&at, Duration::from_secs(10)).context(
        "rebuilding needs a quorum of the other metadata servers; if that is lost for good, see `pstorage metadata recover`",
    )?;
    ensure!(
        link.cluster == repo::cluster_id(&path, &old.cluster_id)?,
        "the running cluster `{name}` is not this server's cluster"
    );

    // An interrupted rebuild may have left another member at this address.
    let is_old = |m: &&wire::status::MdsReport| m.id.0 == old.id || m.addr == client_address(address).to_string();
    for member in link.status()?.mds.iter().filter(is_old) {
        host_setup::mds::remove_member(&mut link, name, member.id, true)?;
    }
    let store = repo::store_dir(dir);
    let kept = store.exists().then(|| crate::set_aside(&store, "store.damaged")).transpose()?;
    repo::create_private_dir(&store)?;
    drop(lock);
    let id = host_setup::mds::add_member(link, name, dir, address, &old.extra_addresses, old.announce)?;
    repo::give_to_owner_of(dir, &store)?;
    Ok(Rebuilt { cluster: name.into(), replaced: MdsId(old.id), id, address, kept })
}
