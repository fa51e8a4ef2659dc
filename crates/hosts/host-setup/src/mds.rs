//! Creates metadata server repositories, for a new cluster or a running one, and removes metadata servers.

use crate::addresses::{check_exposure, check_extra_addresses};
use anyhow::{Context, Result, bail};
use daemon::repo::{self, MdsRepo, REPO_VERSION};
use daemon::trust_setup;
use host::lock::DirectoryLock;
use host::real::{Options, RealDisk};
use session::cluster::{ClusterSpec, MDS_PORT, client_address, parse_address};
use session::known;
use session::link::Link;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{ClusterId, Layout, MdsId};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Size of a Raft log segment, in bytes.
const LOG_SEGMENT: u64 = 64 << 20;
/// The size in a `dev` cluster.
pub(crate) const SMALL_LOG_SEGMENT: u64 = 8 << 20;

/// Returns the size of the Raft log segments of a new server, in bytes.
pub fn log_segment_bytes() -> u64 {
    if host::quick_setup::is_enabled() { SMALL_LOG_SEGMENT } else { LOG_SEGMENT }
}

/// The id of a cluster's first metadata server.
pub const FIRST_ID: MdsId = MdsId(1);

/// Where a new metadata server stores its data and listens.
#[derive(Clone, Debug)]
pub struct MdsOptions {
    /// It must be empty or not exist.
    pub repository: PathBuf,
    /// The address for other metadata servers. Clients use the next port. See [`parse_listen_address`].
    pub address: SocketAddr,
    /// Addresses on other networks.
    pub extra_addresses: Vec<IpAddr>,
    /// Whether the server announces itself by multicast.
    pub announce: bool,
    /// Allows a non-loopback address in a cluster without a password.
    pub no_password: bool,
}

/// Parses `ADDR[:PORT]`, and checks that the next port exists.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr> {
    let address = parse_address(text, MDS_PORT)?;
    if address.port() == u16::MAX || address.port() == 0 {
        bail!("invalid address `{text}`: the server needs two consecutive ports, so the port must be from 1 to 65534");
    }
    Ok(address)
}

/// The parameters of a new metadata server.
pub(crate) struct NewMds<'a> {
    pub name: &'a str,
    pub cluster: ClusterId,
    pub id: u32,
    /// The id and peer address of every metadata server, including this one.
    pub peers: &'a [(u32, SocketAddr)],
    /// The initial voters of the Raft group. Empty means all of `peers`.
    pub initial_voters: &'a [MdsId],
    /// Layout of the root directory.
    pub layout: Layout,
    /// Size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// Whether the server announces itself by multicast.
    pub announce: bool,
    pub extra_addresses: &'a [IpAddr],
    /// Whether the cluster has a password.
    pub secured: bool,
}

/// Creates a metadata server repository in `dir`.
pub(crate) fn new_mds(dir: &Path, new: &NewMds<'_>) -> Result<()> {
    repo::create_repository_dir(dir)?;
    format_mds(dir, new)
}
/// Formats a metadata server repository in a directory prepared by [`repo::create_repository_dir`].
fn format_mds(dir: &Path, new: &NewMds<'_>) -> Result<()> {
    let _lock = DirectoryLock::acquire(dir)?;
    let disk = RealDisk::open(&repo::store_dir(dir), Options::default())?;
    let first: Vec<MdsId> = new.peers.iter().map(|p| MdsId(p.0)).collect();
    let voters = if new.initial_voters.is_empty() { first } else { new.initial_voters.to_vec() };
    let config =
        consensus::Config { cluster: new.cluster, me: MdsId(new.id), voters, segment_bytes: new.segment_bytes };
    consensus::format(&mut disk.directory(), &config)
        .with_context(|| format!("failed to format `{}`", dir.display()))?;
    let created = session::link::wall_base().saturating_add_unsigned(host::clock::now().0);
    let desc = MdsRepo {
        version: REPO_VERSION,
        cluster: new.name.into(),
        cluster_id: format!("{:032x}", new.cluster.0),
        id: new.id,
        peers: new.peers.iter().map(|(i, a)| (*i, a.to_string())).collect(),
        born: new.initial_voters.iter().map(|m| m.0).collect(),
        secured: new.secured,
        layout: new.layout,
        created,
        announce: new.announce,
        extra_addresses: new.extra_addresses.into(),
    };
    repo::write(dir, "mds.json", &desc)
}

/// Creates a cluster with one metadata server, whose root directory has `layout`. With `password`, which is called once the
/// options have been checked, the cluster requires authentication and this host gets its key.
pub fn create_cluster(
    name: &str,
    a: &MdsOptions,
    layout: Layout,
    password: Option<&dyn Fn() -> Result<Vec<u8>>>,
) -> Result<()> {
    let (address, secured) = (a.address, password.is_some());
    check_extra_addresses(address, &a.extra_addresses)?;
    if !secured && !a.no_password && !address.ip().is_loopback() {
        bail!(
            "any host that can reach {address} would have full access to the cluster; set a password with \
             -p, or use --no-password if the whole network is trusted"
        );
    }
    let cluster = ClusterId(host::random::nonzero_u128()?);
    let peers = [(FIRST_ID.0, address)];
    let founding = password.map(|read| trust_setup::prepare(name, cluster, read)).transpose()?;
    let new = NewMds {
        name,
        cluster,
        id: FIRST_ID.0,
        peers: &peers,
        initial_voters: &[],
        layout,
        segment_bytes: log_segment_bytes(),
        secured,
        announce: a.announce,
        extra_addresses: &a.extra_addresses,
    };
    repo::create_repository_dir(&a.repository)?;
    if let Some(f) = &founding {
        f.write_secrets(&a.repository)?;
    }
    format_mds(&a.repository, &new)?;
    if let Some(f) = &founding {
        f.write_key(name)?;
    }
    known::replace(name, cluster, &[(FIRST_ID, client_address(address))]);
    Ok(())
}

/// Adds a metadata server to a running cluster.
pub fn join(at: &ClusterSpec, a: &MdsOptions) -> Result<MdsId> {
    let (name, dir, address) = (at.name()?, a.repository.as_path(), a.address);
    check_extra_addresses(address, &a.extra_addresses)?;
    repo::create_repository_dir(dir)?;
    let made = || -> Result<MdsId> {
        let link = Link::open(at, Duration::from_secs(10))?;
        check_exposure(name, link.key().is_some(), a.no_password, address, &link.group)?;
        add_member(link, name, dir, address, &a.extra_addresses, a.announce)
    };
    made().inspect_err(|_| repo::discard_store(dir))
}

/// Registers a new metadata server with the cluster, and formats its repository `dir`, whose store must be empty.
pub fn add_member(
    mut link: Link,
    name: &str,
    dir: &Path,
    address: SocketAddr,
    extra_addresses: &[IpAddr],
    announce: bool,
) -> Result<MdsId> {
    let secured = link.key().is_some();
    let nonce = host::random::nonzero_u64()?;
    let (id, cluster, born, group) = match link.meta(MetaOp::NewMds { nonce, addr: address.to_string() })? {
        Ok(MetaOutcome::Mds { id, cluster, born, group }) => (id, cluster, born, group),
        Ok(other) => bail!("unexpected reply from the cluster: expected a server id, got {other:?}"),
        Err(MetaError::Exists) => bail!(
            "a metadata server of cluster `{name}` already uses address {address}; choose another \
                 address, or remove that server with `pstorage -c {name} mds remove ID` (`pstorage -c {name} \
                 status` shows its id)"
        ),
        Err(e) => bail!("failed to add a metadata server: {e}"),
    };
    link.close()?;
    let mut peers = vec![];
    for (m, a) in &group {
        peers.push((m.0, a.parse().with_context(|| format!("invalid address `{a}` for metadata server {m}"))?));
    }
    let new = NewMds {
        name,
        cluster,
        id: id.0,
        peers: &peers,
        initial_voters: &born,
        layout: Layout::default(),
        segment_bytes: log_segment_bytes(),
        announce,
        extra_addresses,
        secured,
    };
    format_mds(dir, &new).with_context(|| {
        format!(
            "metadata server {id} was registered, but its repository could not be created; remove it \
                 with `mds remove {id}`"
        )
    })?;
    Ok(id)
}

fn is_member(link: &mut Link, mds_id: MdsId) -> Result<bool> {
    let is_listed = link.status()?.mds.iter().any(|m| m.id == mds_id);
    // Unlike the status, a call moves the session to a new leader, which would otherwise make all clients wait for it.
    _ = link.meta(MetaOp::Statfs)?;
    Ok(is_listed)
}

/// Removes a metadata server, and waits until it has left if `wait` is set.
pub fn remove_member(link: &mut Link, name: &str, mds_id: MdsId, wait: bool) -> Result<()> {
    match link.meta(MetaOp::RmMds { mds: mds_id })? {
        Ok(_) => {}
        Err(MetaError::NoMds) => {
            bail!("cluster `{name}` has no metadata server {mds_id}; `pstorage -c {name} status` lists its servers")
        }
        Err(MetaError::Quorum) => {
            let r = link.status()?;
            let dead: Vec<String> =
                r.mds.iter().filter(|m| !m.alive && m.id != mds_id).map(|m| format!("{} ({})", m.id, m.addr)).collect();
            if dead.is_empty() && r.mds.iter().any(|m| m.id != mds_id && !m.leaving) {
                bail!(
                    "cannot remove metadata server {mds_id} yet: the cluster would depend on a server that has not \
                     caught up. Try again once `pstorage -c {name} status` shows no lag"
                );
            }
            if dead.is_empty() {
                bail!(
                    "cannot remove metadata server {mds_id}: the cluster would have no voting member left. \
                     First add another with `pstorage -c {name} mds create -a ADDR -r DIR` and start it"
                );
            }
            bail!(
                "cannot remove metadata server {mds_id}: the remaining running servers would not form a quorum. \
                 Start {}, or first remove the servers that have failed permanently",
                dead.join(", ")
            );
        }
        Err(e) => bail!("cannot remove metadata server {mds_id}: {e}"),
    }
    let started = std::time::Instant::now();
    while wait && is_member(link, mds_id)? {
        if started.elapsed() > Duration::from_secs(30) {
            bail!(
                "timed out waiting for metadata server {mds_id} to leave; the removal continues in the \
                 background, see `pstorage -c {name} status`"
            );
        }
        link.sleep(Duration::from_millis(50))?;
    }
    Ok(())
}
