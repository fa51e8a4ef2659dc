//! `make-mds`, `make-cs` and `rm-mds`: create server repositories and remove metadata servers.

use crate::setup::service;
use anyhow::{Context, Result, bail};
use connect::cluster::{ClusterSpec, MDS_PORT, check_name, client_address, own_address, parse_address};
use connect::known;
use connect::link::Link;
use connect::probe::ClusterInfo;
use daemon::journal;
use daemon::registry::Kind;
use daemon::repo::{self, CsRepo, MdsRepo, REPO_VERSION};
use daemon::trust_setup;
use host::lock::DirectoryLock;
use host::real::{Options, RealDisk};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::units;
use types::{ClusterId, CsId, Durability, Layout, MdsId, NodeId};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Create a metadata server repository.
#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  pstorage -c mycl make-mds -I -p -a 10.0.0.1 -r /var/lib/pstorage/mds --replicas 3:2\n  service pstorage-mdsd start\n  \
                  pstorage -c mycl -b 10.0.0.1 make-mds -a 10.0.0.2 -r /var/lib/pstorage/mds    (add another server)"
)]
pub struct MakeMds {
    /// Create a new cluster with this as its first metadata server. Without -I, the server joins a running cluster.
    #[arg(short = 'I', long = "init")]
    init: bool,
    /// With -I: prompt for a cluster password. Every other host must then authenticate once with `auth-node`.
    #[arg(short = 'p', long = "password", requires = "init", conflicts_with_all = ["password_stdin", "no_password"])]
    password: bool,
    /// With -I: read the password from the first line of standard input.
    #[arg(short = 'P', long, requires = "init", conflicts_with = "no_password")]
    password_stdin: bool,
    /// Allow a cluster without a password on a non-loopback address. Use this only on a trusted network.
    #[arg(long)]
    no_password: bool,
    /// Listen address. PORT (default 2510) is used by metadata servers, and PORT+1 by clients and chunk servers.
    #[arg(short = 'a', long = "address", value_name = "ADDR[:PORT]")]
    address: String,
    /// Also listen on this address of another network, on the same ports. Connections then survive the loss of one
    /// network. Can be given up to three times.
    #[arg(long = "extra-address", value_name = "IP", value_parser = input::address::ip)]
    extra_addresses: Vec<IpAddr>,
    /// Repository directory. It must be empty or not exist.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// With -I: the number of replicas per chunk, and the minimum that a write needs.
    #[arg(long, value_name = "NORM[:MIN]", default_value = "1:1", requires = "init")]
    replicas: String,
    /// With -I: durability of an acknowledged write. With `flush` it is durable after the next flush; with `sync` it is
    /// durable at once.
    #[arg(long, value_name = "flush|sync", default_value = "flush", requires = "init")]
    durability: String,
    /// Do not announce this server by multicast.
    #[arg(long)]
    no_announce: bool,
}

/// Create a chunk server repository.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl -b 10.0.0.1 make-cs -r /var/lib/pstorage/cs\n  \
                  pstorage -c mycl make-cs -r /disk2/cs -j /ssd -s 1G    (journal on an SSD)\n  service pstorage-csd start\n\n\
                  A size without a unit is in MiB.")]
pub struct MakeCs {
    /// Repository directory on the disk to use. It must be empty or not exist.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Listen address. Defaults to the address that routes to the cluster, and a free port from `ports` in cs.config.
    #[arg(short = 'a', long = "address", value_name = "ADDR[:PORT]")]
    address: Option<String>,
    /// Also listen on this address of another network, on the same ports. Connections then survive the loss of one
    /// network. Can be given up to three times.
    #[arg(long = "extra-address", value_name = "IP", value_parser = input::address::ip)]
    extra_addresses: Vec<IpAddr>,
    /// Allow a non-loopback address in a cluster without a password. Use this only on a trusted network.
    #[arg(long)]
    no_password: bool,
    /// Storage tier. By convention, higher tiers are faster. Assign files to a tier with `set-attr tier=N`.
    #[arg(short, long, value_name = "0..3", default_value_t = 0, value_parser = parse_tier)]
    tier: u8,
    /// Host name used for replica placement. Defaults to the host on which the server is started.
    #[arg(long)]
    host: Option<String>,
    /// Put the journal below this directory on a faster device. Several servers can share the directory.
    #[arg(short = 'j', long, alias = "journal-on", value_name = "DIR")]
    journal_dir: Option<PathBuf>,
    /// Journal size.
    #[arg(short = 's', long, alias = "journal", value_name = "SIZE", value_parser = input::size::mebibytes, default_value_t = 256)]
    journal_size: u64,
    /// Size of each data segment.
    #[arg(long, value_name = "SIZE", value_parser = input::size::mebibytes, default_value_t = 256)]
    segment: u64,
    /// Size of the shared-memory ring.
    #[arg(long, value_name = "SIZE", value_parser = input::size::mebibytes, default_value_t = 32)]
    ring: u64,
    /// Size of the read cache.
    #[arg(long, value_name = "SIZE", value_parser = input::size::mebibytes, default_value_t = 128)]
    cache: u64,
    /// Size of the cache of block locations and checksums. Each MiB covers 384 MiB of data. [default: 512]
    #[arg(long, value_name = "SIZE", value_parser = input::size::mebibytes)]
    map_cache: Option<u64>,
}

/// Parses `NORM[:MIN]`. MIN defaults to NORM - 1, but is at least 1.
pub fn parse_replicas(text: &str) -> Result<(u8, u8)> {
    let (n, m) = text.split_once(':').map_or((text, None), |(n, m)| (n, Some(m)));
    let parsed = n.parse::<u8>().ok().and_then(|n| {
        let m = m.map_or(Some(n.saturating_sub(1).max(1)), |m| m.parse().ok())?;
        (1..=15).contains(&n).then_some(())?;
        (1..=n).contains(&m).then_some((n, m))
    });
    parsed.with_context(|| {
        format!(
            "invalid replicas `{text}`: expected NORM[:MIN] with NORM from 1 to 15 and MIN from 1 to NORM, for \
         example 3:2"
        )
    })
}

pub fn parse_tier(text: &str) -> Result<u8> {
    text.parse()
        .ok()
        .filter(|t| *t < types::TIERS)
        .with_context(|| format!("invalid tier `{text}`: expected a number from 0 to 3"))
}

/// Returns the root layout of a new cluster.
pub fn layout(replicas: (u8, u8), durability: Durability) -> Layout {
    Layout { norm: replicas.0, min: replicas.1, durability, ..Layout::default() }
}
pub fn parse_durability(text: &str) -> Result<Durability> {
    match text.to_ascii_lowercase().as_str() {
        "flush" => Ok(Durability::Flush),
        "sync" => Ok(Durability::Sync),
        _ => bail!("invalid durability `{text}`: expected `flush` or `sync`"),
    }
}

/// The parameters of a new metadata server.
pub struct NewMds<'a> {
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
pub fn new_mds(dir: &Path, new: &NewMds<'_>) -> Result<()> {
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
    let created = connect::link::wall_base().saturating_add_unsigned(host::clock::now().0);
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

pub fn make_mds(at: &ClusterSpec, a: MakeMds) -> Result<()> {
    // Require an explicit name, so that a new cluster never takes the default cluster's name by accident.
    if a.init && at.name.is_none() {
        return Err(crate::defaults::no_cluster_error());
    }
    let name = at.name()?;
    let address = parse_address(&a.address, MDS_PORT)?;
    if address.port() == u16::MAX || address.port() == 0 {
        bail!(
            "invalid address `{}`: the server needs two consecutive ports, so the port must be from 1 to 65534",
            a.address
        );
    }
    check_extra_addresses(address, &a.extra_addresses)?;
    if !a.init {
        return join(at, name, address, &a);
    }
    let secured = a.password || a.password_stdin;
    if !secured && !a.no_password && !address.ip().is_loopback() {
        bail!(
            "any host that can reach {address} would have full access to the cluster; set a password with \
             -p, or use --no-password if the whole network is trusted"
        );
    }
    let replicas = parse_replicas(&a.replicas)?;
    let layout = layout(replicas, parse_durability(&a.durability)?);
    let cluster = ClusterId(host::random::nonzero_u128()?);
    let peers = [(1, address)];
    let founding = if secured {
        Some(trust_setup::prepare(name, cluster, || {
            super::auth::read_password(a.password_stdin, &format!("Password for cluster {name}"), true)
        })?)
    } else {
        None
    };
    let new = NewMds {
        name,
        cluster,
        id: 1,
        peers: &peers,
        initial_voters: &[],
        layout,
        segment_bytes: LOG_SEGMENT,
        secured,
        announce: !a.no_announce,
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
    known::replace(name, cluster, &[(MdsId(1), client_address(address))]);
    println!("Created cluster `{name}` with metadata server 1 at {address} in {}.", a.repository.display());
    if replicas.0 == 1 {
        println!(
            "Warning: every chunk will have only one replica, so a disk failure loses data. Once you have \
             three chunk servers, run:\n  pstorage -c {name} set-attr -p -R / replicas=3:2"
        );
    }
    service::register_new_server(Kind::Mds, name, 1, &a.repository);
    if secured {
        println!(
            "This host is authenticated. On every other host, run once:\n  pstorage -c {name} -b {} auth-node",
            address.ip()
        );
    }
    Ok(())
}

/// Checks the values of `--extra-address` for a server whose first address is `first`.
fn check_extra_addresses(first: SocketAddr, extra: &[IpAddr]) -> Result<()> {
    if let Some(why) = net::check_addresses(&[&[first.ip()], extra].concat()).err().filter(|_| !extra.is_empty()) {
        bail!("invalid --extra-address for a server at {}: {why}; give one address per network", first.ip());
    }
    for ip in extra {
        std::net::UdpSocket::bind((*ip, 0)).with_context(|| {
            format!("invalid --extra-address {ip}: this host cannot listen there; `ip address` lists its addresses")
        })?;
    }
    Ok(())
}

/// Requires `--no-password` before a server exposes a cluster that has no password and has so far been loopback-only.
fn check_exposure(
    name: &str,
    secured: bool,
    no_password: bool,
    address: SocketAddr,
    group: &ClusterInfo,
) -> Result<()> {
    if !secured && !no_password && !address.ip().is_loopback() && group.mds.iter().all(|m| m.1.ip().is_loopback()) {
        bail!(
            "cluster `{name}` has no password, so any host that can reach {address} would have full access; \
             choose a loopback address, or use --no-password if the whole network is trusted"
        );
    }
    Ok(())
}

/// Size of a Raft log segment, in bytes.
pub const LOG_SEGMENT: u64 = 64 << 20;

/// Adds a metadata server to a running cluster.
fn join(at: &ClusterSpec, name: &str, address: SocketAddr, a: &MakeMds) -> Result<()> {
    let dir = a.repository.as_path();
    repo::create_repository_dir(dir)?;
    let made = || -> Result<MdsId> {
        let link = Link::open(at, Duration::from_secs(10))?;
        check_exposure(name, link.key().is_some(), a.no_password, address, &link.group)?;
        add_member(link, name, dir, address, &a.extra_addresses, !a.no_announce)
    };
    let id = match made() {
        Ok(id) => id,
        Err(e) => {
            // Clean up, so that a retry finds an empty directory.
            let _ = std::fs::remove_dir_all(repo::store_dir(dir));
            let _ = std::fs::remove_file(dir.join(host::lock::LOCK_NAME));
            return Err(e);
        }
    };
    println!("Created metadata server {id} of cluster `{name}` at {address} in {}.", dir.display());
    println!("It joins as a non-voting member and becomes a voter once the number of voters would be odd.");
    service::register_new_server(Kind::Mds, name, id.0, dir);
    Ok(())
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
                 address, or remove that server with `pstorage -c {name} rm-mds ID` (`pstorage -c {name} \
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
        segment_bytes: LOG_SEGMENT,
        announce,
        extra_addresses,
        secured,
    };
    format_mds(dir, &new).with_context(|| {
        format!(
            "metadata server {id} was registered, but its repository could not be created; remove it \
                 with `rm-mds {id}`"
        )
    })?;
    Ok(id)
}

/// Remove a metadata server from the cluster.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl rm-mds 2\n\n`pstorage -c mycl status` shows the ids. Removal is \
                        permanent; the server's repository can be deleted afterwards.")]
pub struct RmMds {
    /// Id of the metadata server.
    #[arg(value_name = "ID")]
    id: u32,
    /// Do not wait for the removal to complete.
    #[arg(long)]
    no_wait: bool,
}

pub fn rm_mds(at: &ClusterSpec, a: &RmMds) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let mds_id = MdsId(a.id);
    remove_member(&mut link, name, mds_id, !a.no_wait)?;
    link.close()?;
    println!("Metadata server {mds_id} {} removed from cluster `{name}`.", if a.no_wait { "is being" } else { "was" });
    Ok(())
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
                     First add another with `pstorage -c {name} make-mds -a ADDR -r DIR` and start it"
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
    while wait && link.status()?.mds.iter().any(|m| m.id == mds_id) {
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

/// The parameters of a new chunk server.
pub struct NewCs<'a> {
    pub name: &'a str,
    pub cluster: ClusterId,
    pub id: CsId,
    /// Listen address.
    pub addr: SocketAddr,
    pub extra_addresses: &'a [IpAddr],
    /// Host name for placement. Empty means the host on which the server is started.
    pub host: String,
    pub tier: u8,
    /// The id and peer address of each metadata server.
    pub mds: Vec<(u32, SocketAddr)>,
    /// Directory on another device for the journal.
    pub journal_dir: Option<&'a Path>,
    /// Sizes in bytes.
    pub journal: u64,
    pub segment: u64,
    pub ring: u64,
    pub cache: u64,
    pub map_cache: Option<u64>,
    /// Whether the cluster has a password.
    pub secured: bool,
}
/// Formats a chunk server repository in a directory prepared by [`repo::create_repository_dir`].
pub fn new_cs(dir: &Path, new: &NewCs<'_>) -> Result<()> {
    let _lock = DirectoryLock::acquire(dir)?;
    let disk = RealDisk::open(&repo::store_dir(dir), Options::default())?;
    let config = chunk_store::StoreConfig {
        cluster: new.cluster,
        cs: new.id,
        // A journal that is replaced immediately below can be small.
        journal_bytes: if new.journal_dir.is_some() { 1 << 20 } else { new.journal },
        segment_bytes: new.segment,
        max_segments: None,
    };
    chunk_store::format(&mut disk.directory(), &config)
        .with_context(|| format!("failed to format `{}`", dir.display()))?;
    if let Some(device) = new.journal_dir {
        journal::replace(dir, Some(&journal::server_dir(device, new.cluster, new.id)), new.journal, || Ok(()))?;
    }
    let desc = CsRepo {
        version: REPO_VERSION,
        cluster: new.name.into(),
        cluster_id: format!("{:032x}", new.cluster.0),
        id: new.id.0,
        addr: new.addr.to_string(),
        extra_addresses: new.extra_addresses.into(),
        host: new.host.clone(),
        tier: new.tier,
        mds: new.mds.iter().map(|(i, a)| (*i, a.to_string())).collect(),
        secured: new.secured,
        ring_bytes: new.ring,
        cache_bytes: new.cache,
        map_cache_bytes: new.map_cache,
        scrub_days: None,
    };
    repo::write(dir, "cs.json", &desc)
}

/// Requests a new chunk server id from the metadata servers.
pub fn new_cs_id(link: &mut Link) -> Result<CsId> {
    let nonce = host::random::nonzero_u64()?;
    match link.meta(MetaOp::NewCs { nonce })? {
        Ok(MetaOutcome::Cs(id, _)) => Ok(id),
        Ok(other) => bail!("unexpected reply from the cluster: expected a server id, got {other:?}"),
        Err(e) => bail!("failed to allocate a chunk server id: {e}"),
    }
}

pub fn make_cs(at: &ClusterSpec, a: MakeCs) -> Result<()> {
    let name = at.name()?;
    check_name(name)?;
    let journal = journal::size(a.journal_size)?;
    let device = a.journal_dir.as_deref().map(journal::device).transpose()?;
    if a.segment > 1024 {
        bail!("invalid --segment {}: the maximum is 1024 MiB", a.segment);
    }
    for (what, mib, least) in [("segment", a.segment, 8), ("ring", a.ring, 1)] {
        if mib < least {
            bail!("invalid --{what} {mib}: the minimum is {least} MiB");
        }
    }
    if let Some(mib) = a.map_cache.filter(|mib| !(1..=1 << 20).contains(mib)) {
        bail!("invalid --map-cache {mib}: expected 1 MiB to 1 TiB");
    }
    repo::create_repository_dir(&a.repository)?;
    let made = || -> Result<CsId> {
        let mut link = Link::open(at, Duration::from_secs(10))?;
        let mds: Vec<(u32, SocketAddr)> = link.group.peer_addresses().into_iter().map(|(m, a)| (m.0, a)).collect();
        let addr = match &a.address {
            Some(t) => parse_address(t, 0)?,
            None => SocketAddr::new(default_address(&link.group)?, 0),
        };
        check_extra_addresses(addr, &a.extra_addresses)?;
        let secured = link.key().is_some();
        check_exposure(name, secured, a.no_password, addr, &link.group)?;
        let id = new_cs_id(&mut link)?;
        let (host, tier) = (a.host.clone().unwrap_or_default(), a.tier);
        let (journal_dir, segment) = (device.as_deref(), a.segment << 20);
        let (ring, cache) = (a.ring << 20, a.cache << 20);
        let new = NewCs {
            name,
            cluster: link.cluster,
            id,
            addr,
            extra_addresses: &a.extra_addresses,
            host,
            tier,
            mds,
            journal_dir,
            journal,
            segment,
            ring,
            cache,
            map_cache: a.map_cache.map(|mib| mib << 20),
            secured,
        };
        new_cs(&a.repository, &new)?;
        warn_if_single_replica(name, &mut link)?;
        link.close()?;
        Ok(id)
    };
    let id = match made() {
        Ok(id) => id,
        Err(e) => {
            // Clean up, so that a retry finds an empty directory.
            let _ = journal::discard(&a.repository);
            let _ = std::fs::remove_dir_all(repo::store_dir(&a.repository));
            let _ = std::fs::remove_file(a.repository.join(host::lock::LOCK_NAME));
            return Err(e);
        }
    };
    let size = units::bytes(journal) + &device.map_or(String::new(), |d| format!(" below {}", d.display()));
    println!("Created chunk server {id} of cluster `{name}` in {} (journal {size}).", a.repository.display());
    service::register_new_server(Kind::Cs, name, id.0, &a.repository);
    Ok(())
}

/// Prints a warning if the cluster's default layout has only one replica.
fn warn_if_single_replica(name: &str, link: &mut Link) -> Result<()> {
    if link.status()?.norm == 1 {
        println!(
            "Warning: cluster `{name}` stores only one replica of each chunk, so a disk failure loses data. \
             Once you have three chunk servers, run:\n  pstorage -c {name} set-attr -p -R / replicas=3:2"
        );
    }
    Ok(())
}

/// Returns the local address that routes to the probed metadata server. If the probe used one of its extra addresses, the
/// network of its first address is preferred.
fn default_address(group: &ClusterInfo) -> Result<IpAddr> {
    let probed = client_address(group.probed_address);
    let first = group
        .mds
        .iter()
        .find(|(id, first)| group.address_book.alternatives(NodeId::Mds(*id), *first).contains(&probed));
    Ok(first.and_then(|(_, first)| own_address(*first).ok()).map_or_else(|| own_address(probed), Ok)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_counts_are_parsed() {
        assert_eq!(parse_replicas("3:2").unwrap(), (3, 2));
        assert_eq!(parse_replicas("3").unwrap(), (3, 2));
        assert_eq!(parse_replicas("1").unwrap(), (1, 1));
        assert_eq!(parse_replicas("5").unwrap(), (5, 4), "the default minimum tolerates one offline replica");
        for bad in ["0", "2:3", "16", "3:0", "x", "3:"] {
            assert!(parse_replicas(bad).is_err(), "{bad}");
        }
    }
}
