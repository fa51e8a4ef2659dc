//! `make-mds` and `make-cs`: create repositories.

use crate::cluster::{At, MDS_PORT, check_name, client_address, parse_address};
use crate::known;
use crate::link::Link;
use crate::probe::Group;
use crate::register::Kind;
use crate::repo::{self, CsRepo, MdsRepo, REPO_VERSION};
use crate::ssd::journal;
use crate::{founding, service, units};
use anyhow::{Context, Result, bail};
use host::lock::FolderLock;
use host::real::{Options, RealDisk};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{ClusterId, CsId, Durability, Layout, MdsId};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// Create the repository of a metadata server.
#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  pstorage -c mycl make-mds -I -p -a 10.0.0.1 -r /var/lib/pstorage/mds --replicas 3:2\n  service pstorage-mdsd start\n  \
                  pstorage -c mycl -b 10.0.0.1 make-mds -a 10.0.0.2 -r /var/lib/pstorage/mds    (a further one)"
)]
pub struct MakeMds {
    /// Create the cluster: this is its first metadata server. Without it the server joins the running cluster.
    #[arg(short = 'I', long = "init")]
    init: bool,
    /// With -I: ask for a password, twice. Every other host has to prove it once, by `auth-node`.
    #[arg(short = 'p', long = "password", requires = "init", conflicts_with_all = ["password_stdin", "no_password"])]
    password: bool,
    /// With -I: read the password from standard input, one line.
    #[arg(short = 'P', long, requires = "init", conflicts_with = "no_password")]
    password_stdin: bool,
    /// Without a password also where others than this host reach it: for a network in which everybody is trusted.
    #[arg(long)]
    no_password: bool,
    /// Where it listens: this port (2510 unless given) for metadata servers, the next one for clients and chunk servers.
    #[arg(short = 'a', long = "address", value_name = "ADDR[:PORT]")]
    address: String,
    /// Its repository, an empty or new folder.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// With -I: copies of every chunk, and how many of them a write needs.
    #[arg(long, value_name = "NORM[:MIN]", default_value = "1:1", requires = "init")]
    replicas: String,
    /// With -I: what an answered write promises: `flush` = a later flush makes it durable, `sync` = it is durable.
    #[arg(long, value_name = "flush|sync", default_value = "flush", requires = "init")]
    durability: String,
    /// Do not announce this server by multicast.
    #[arg(long)]
    no_announce: bool,
}

/// Create the repository of a chunk server.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  pstorage -c mycl -b 10.0.0.1 make-cs -r /var/lib/pstorage/cs\n  \
                  pstorage -c mycl make-cs -r /disk2/cs -j /ssd -s 1024    (its journal on an SSD)\n  service pstorage-csd start")]
pub struct MakeCs {
    /// Its repository, an empty or new folder on the disk it is to use.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Where it listens; any free port of the address that reaches the cluster unless given.
    #[arg(short = 'a', long = "address", value_name = "ADDR[:PORT]")]
    address: Option<String>,
    /// Without a password also where others than this host reach it.
    #[arg(long)]
    no_password: bool,
    /// Its group of disks, by convention the higher the faster; files choose theirs by `set-attr tier=N`.
    #[arg(short, long, value_name = "0..3", default_value_t = 0, value_parser = parse_tier)]
    tier: u8,
    /// Host it stands on, for placement; the one that it is started on unless given.
    #[arg(long)]
    host: Option<String>,
    /// Put its journal below this folder of a faster device; several servers may name the same one.
    #[arg(short = 'j', long, value_name = "PATH")]
    journal_on: Option<PathBuf>,
    /// Journal, MiB.
    #[arg(short = 's', long, value_name = "MIB", default_value_t = 256)]
    journal: u64,
    /// Data segments, MiB each.
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    segment: u64,
    /// Shared-memory ring, MiB.
    #[arg(long, value_name = "MIB", default_value_t = 32)]
    ring: u64,
    /// Read cache, MiB.
    #[arg(long, value_name = "MIB", default_value_t = 128)]
    cache: u64,
}

/// NORM[:MIN].
pub fn parse_replicas(text: &str) -> Result<(u8, u8)> {
    let (n, m) = text.split_once(':').map_or((text, None), |(n, m)| (n, Some(m)));
    let parsed = n.parse::<u8>().ok().and_then(|n| {
        let m = m.map_or(Some(n.saturating_sub(1).max(1)), |m| m.parse().ok())?;
        (1..=15).contains(&n).then_some(())?;
        (1..=n).contains(&m).then_some((n, m))
    });
    parsed.with_context(|| format!("replicas `{text}`: NORM[:MIN] with 1 to 15 copies and MIN at most NORM, as 3:2"))
}

/// The number of a tier.
pub fn parse_tier(text: &str) -> Result<u8> {
    text.parse().ok().filter(|t| *t < types::TIERS).with_context(|| format!("tier `{text}`: a number from 0 to 3"))
}

/// A new cluster's layout.
pub fn layout(replicas: (u8, u8), durability: Durability) -> Layout {
    Layout { norm: replicas.0, min: replicas.1, durability, ..Layout::default() }
}
/// `flush` or `sync`.
pub fn parse_durability(text: &str) -> Result<Durability> {
    match text {
        "flush" => Ok(Durability::Flush),
        "sync" => Ok(Durability::Sync),
        _ => bail!("durability `{text}`: `flush` or `sync`"),
    }
}

/// One metadata server of a new group.
pub struct NewMds<'a> {
    /// Cluster name.
    pub name: &'a str,
    /// Hidden id.
    pub cluster: ClusterId,
    /// Who it is.
    pub id: u32,
    /// All of the group with lower ports.
    pub peers: &'a [(u32, SocketAddr)],
    /// The voters with which the group was born; empty: all of `peers`.
    pub born: &'a [MdsId],
    /// Root layout.
    pub layout: Layout,
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// It announces itself by multicast.
    pub announce: bool,
    /// The cluster has a password.
    pub secured: bool,
}

/// Makes its repository.
pub fn new_mds(dir: &Path, new: &NewMds<'_>) -> Result<()> {
    repo::create_folder(dir)?;
    fill_mds(dir, new)
}
/// Makes its repository in the folder made by [`repo::create_folder`].
fn fill_mds(dir: &Path, new: &NewMds<'_>) -> Result<()> {
    let _lock = FolderLock::take(dir)?;
    let disk = RealDisk::open(&repo::store_folder(dir), Options::default())?;
    let first: Vec<MdsId> = new.peers.iter().map(|p| MdsId(p.0)).collect();
    let voters = if new.born.is_empty() { first } else { new.born.to_vec() };
    let config =
        consensus::Config { cluster: new.cluster, me: MdsId(new.id), voters, segment_bytes: new.segment_bytes };
    consensus::format(&mut disk.folder(), &config).with_context(|| format!("format `{}`", dir.display()))?;
    let created = crate::link::wall_base().saturating_add_unsigned(host::clock::now().0);
    let desc = MdsRepo {
        version: REPO_VERSION,
        cluster: new.name.into(),
        cluster_id: format!("{:032x}", new.cluster.0),
        id: new.id,
        peers: new.peers.iter().map(|(i, a)| (*i, a.to_string())).collect(),
        born: new.born.iter().map(|m| m.0).collect(),
        secured: new.secured,
        layout: new.layout,
        created,
        announce: new.announce,
    };
    repo::write(dir, "mds.json", &desc)
}

pub fn make_mds(at: &At, a: MakeMds) -> Result<()> {
    // A new cluster never gets the name of one that this host knows by accident.
    if a.init && at.name.is_none() {
        return Err(crate::defaults::nameless());
    }
    let name = at.name()?;
    let address = parse_address(&a.address, MDS_PORT)?;
    if address.port() == u16::MAX || address.port() == 0 {
        bail!("address `{}`: two consecutive ports are needed, the lower one from 1 to 65534", a.address);
    }
    if !a.init {
        return join(at, name, address, &a);
    }
    let secured = a.password || a.password_stdin;
    if !secured && !a.no_password && !address.ip().is_loopback() {
        bail!(
            "whoever reaches {address} could do everything with the cluster: give it a password with -p, or say --no-password if \
             everybody in that network is trusted"
        );
    }
    let replicas = parse_replicas(&a.replicas)?;
    let layout = layout(replicas, parse_durability(&a.durability)?);
    let cluster = ClusterId(host::random::nonzero_u128()?);
    let peers = [(1, address)];
    let founding = if secured { Some(founding::prepare(name, cluster, a.password_stdin)?) } else { None };
    let new = NewMds {
        name,
        cluster,
        id: 1,
        peers: &peers,
        born: &[],
        layout,
        segment_bytes: LOG_SEGMENT,
        secured,
        announce: !a.no_announce,
    };
    repo::create_folder(&a.repository)?;
    if let Some(f) = &founding {
        f.write_secrets(&a.repository)?;
    }
    fill_mds(&a.repository, &new)?;
    if let Some(f) = &founding {
        f.write_key(name)?;
    }
    known::replace(name, cluster, &[(MdsId(1), client_address(address))]);
    println!("Cluster `{name}` with metadata server 1 at {address} in {}.", a.repository.display());
    if replicas.0 == 1 {
        println!(
            "Warning: every chunk will have one copy; a lost disk loses data. With three chunk servers make it three:\n  \
             pstorage -c {name} set-attr -p -R / replicas=3:2"
        );
    }
    service::made(Kind::Mds, name, 1, &a.repository);
    if secured {
        println!(
            "This host has its key. On each other one run, once\n  pstorage -c {name} -b {} auth-node",
            address.ip()
        );
    }
    Ok(())
}

/// In a cluster without a password that so far is reached from this host only, a server that others reach has to be wished for.
fn check_open(name: &str, secured: bool, insists: bool, address: SocketAddr, group: &Group) -> Result<()> {
    if !secured && !insists && !address.ip().is_loopback() && group.mds.iter().all(|m| m.1.ip().is_loopback()) {
        bail!(
            "cluster `{name}` has no password, and whoever reaches {address} could do everything with it: choose a loopback \
             address, or say --no-password if everybody in that network is trusted"
        );
    }
    Ok(())
}

/// Bytes of a log segment.
const LOG_SEGMENT: u64 = 64 << 20;

/// A further metadata server for a running cluster.
fn join(at: &At, name: &str, address: SocketAddr, a: &MakeMds) -> Result<()> {
    let dir = a.repository.as_path();
    repo::create_folder(dir)?;
    let made = || -> Result<MdsId> {
        let mut link = Link::open(at, Duration::from_secs(10))?;
        let secured = link.key().is_some();
        check_open(name, secured, a.no_password, address, &link.group)?;
        let nonce = host::random::nonzero_u64()?;
        let (id, cluster, born, group) = match link.meta(MetaOp::NewMds { nonce, addr: address.to_string() })? {
            Ok(MetaOutcome::Mds { id, cluster, born, group }) => (id, cluster, born, group),
            Ok(other) => bail!("the cluster answered {other:?} instead of an id"),
            Err(MetaError::Exists) => bail!(
                "a metadata server of cluster `{name}` has address {address} already: name another one, or remove that one with \
                 `pstorage -c {name} rm-mds ID` (its id is shown by `pstorage -c {name} status`)"
            ),
            Err(e) => bail!("the cluster takes no further metadata server: {e}"),
        };
        link.close()?;
        let mut peers = vec![];
        for (m, a) in &group {
            peers.push((m.0, a.parse().with_context(|| format!("address `{a}` of metadata server {m}"))?));
        }
        let new = NewMds {
            name,
            cluster,
            id: id.0,
            peers: &peers,
            born: &born,
            layout: Layout::default(),
            segment_bytes: LOG_SEGMENT,
            announce: !a.no_announce,
            secured,
        };
        fill_mds(dir, &new).with_context(|| {
            format!("metadata server {id} is known to the cluster and cannot be made; forget it with `rm-mds {id}`")
        })?;
        Ok(id)
    };
    let id = match made() {
        Ok(id) => id,
        Err(e) => {
            // Nothing of ours may stay behind: the next try finds an empty folder again.
            let _ = std::fs::remove_dir_all(repo::store_folder(dir));
            let _ = std::fs::remove_file(dir.join(host::lock::LOCK_NAME));
            return Err(e);
        }
    };
    println!("Metadata server {id} of cluster `{name}` at {address} in {}.", dir.display());
    println!("It follows the others as soon as it runs, and decides with them when that makes their number odd.");
    service::made(Kind::Mds, name, id.0, dir);
    Ok(())
}

/// Take a metadata server out of the cluster.
#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  pstorage -c mycl rm-mds 2\n\nIts id is shown by `pstorage -c mycl status`. It leaves for \
                        ever: its folder can be removed afterwards."
)]
pub struct RmMds {
    /// Its id.
    #[arg(value_name = "ID")]
    id: u32,
    /// Do not wait until it has left.
    #[arg(long)]
    no_wait: bool,
}

pub fn rm_mds(at: &At, a: &RmMds) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let who = MdsId(a.id);
    match link.meta(MetaOp::RmMds { mds: who })? {
        Ok(_) => {}
        Err(MetaError::NoMds) => {
            bail!("cluster `{name}` has no metadata server {who}; see `pstorage -c {name} status` for those it has")
        }
        Err(MetaError::Quorum) => {
            let r = link.status()?;
            let dead: Vec<String> =
                r.mds.iter().filter(|m| !m.alive && m.id != who).map(|m| format!("{} ({})", m.id, m.addr)).collect();
            if dead.is_empty() {
                bail!(
                    "metadata server {who} cannot leave: without it the cluster has none that decides. Make another one first with \
                     `pstorage -c {name} make-mds -a ADDR -r DIR` and start it"
                );
            }
            bail!(
                "metadata server {who} cannot leave: without it those that run are no majority. Start {}, or remove what is \
                 dead for good first",
                dead.join(", ")
            );
        }
        Err(e) => bail!("metadata server {who} cannot leave: {e}"),
    }
    let begun = std::time::Instant::now();
    while !a.no_wait && link.status()?.mds.iter().any(|m| m.id == who) {
        if begun.elapsed() > Duration::from_secs(30) {
            bail!(
                "metadata server {who} is to leave and has not left yet; it goes on by itself: see `pstorage -c {name} status`"
            );
        }
        link.rest(Duration::from_millis(50))?;
    }
    link.close()?;
    println!("Metadata server {who} has left cluster `{name}`{}.", if a.no_wait { " or is about to" } else { "" });
    Ok(())
}

/// A new chunk server.
pub struct NewCs<'a> {
    /// Cluster name.
    pub name: &'a str,
    /// Hidden id.
    pub cluster: ClusterId,
    /// Who it is.
    pub id: CsId,
    /// Where it listens.
    pub addr: SocketAddr,
    /// Host; empty = the one that it is started on.
    pub host: String,
    /// Its group of disks.
    pub tier: u8,
    /// Metadata servers with lower ports.
    pub mds: Vec<(u32, SocketAddr)>,
    /// Folder of another device for its journal.
    pub journal_on: Option<&'a Path>,
    /// Sizes in bytes.
    pub journal: u64,
    pub segment: u64,
    pub ring: u64,
    pub cache: u64,
    /// The cluster has a password.
    pub secured: bool,
}
/// Makes its repository in the folder made by [`repo::create_folder`].
pub fn new_cs(dir: &Path, new: &NewCs<'_>) -> Result<()> {
    let _lock = FolderLock::take(dir)?;
    let disk = RealDisk::open(&repo::store_folder(dir), Options::default())?;
    let config = chunk_store::StoreConfig {
        cluster: new.cluster,
        cs: new.id,
        // One that is replaced at once need not be large.
        journal_bytes: if new.journal_on.is_some() { 1 << 20 } else { new.journal },
        segment_bytes: new.segment,
        max_segments: None,
    };
    chunk_store::format(&mut disk.folder(), &config).with_context(|| format!("format `{}`", dir.display()))?;
    if let Some(device) = new.journal_on {
        journal::replace(dir, Some(&journal::home(device, new.cluster, new.id)), new.journal, || Ok(()))?;
    }
    let desc = CsRepo {
        version: REPO_VERSION,
        cluster: new.name.into(),
        cluster_id: format!("{:032x}", new.cluster.0),
        id: new.id.0,
        addr: new.addr.to_string(),
        host: new.host.clone(),
        tier: new.tier,
        mds: new.mds.iter().map(|(i, a)| (*i, a.to_string())).collect(),
        secured: new.secured,
        ring_bytes: new.ring,
        cache_bytes: new.cache,
        scrub_days: None,
    };
    repo::write(dir, "cs.json", &desc)
}

/// Asks the group for an id.
pub fn new_cs_id(link: &mut Link) -> Result<CsId> {
    let nonce = host::random::nonzero_u64()?;
    match link.meta(MetaOp::NewCs { nonce })? {
        Ok(MetaOutcome::Cs(id, _)) => Ok(id),
        Ok(other) => bail!("the cluster answered {other:?} instead of an id"),
        Err(e) => bail!("the cluster gives no id: {e}"),
    }
}

pub fn make_cs(at: &At, a: MakeCs) -> Result<()> {
    let name = at.name()?;
    check_name(name)?;
    let journal = journal::size(a.journal)?;
    let device = a.journal_on.as_deref().map(journal::device).transpose()?;
    for (what, mib, least) in [("segment", a.segment, 8), ("ring", a.ring, 1)] {
        if mib < least {
            bail!("--{what} {mib}: at least {least} MiB");
        }
    }
    repo::create_folder(&a.repository)?;
    let made = || -> Result<CsId> {
        let mut link = Link::open(at, Duration::from_secs(10))?;
        let mds: Vec<(u32, SocketAddr)> = link.group.lower().into_iter().map(|(m, a)| (m.0, a)).collect();
        let addr = match &a.address {
            Some(t) => parse_address(t, 0)?,
            None => SocketAddr::new(own_address(client_address(link.group.asked))?, 0),
        };
        let secured = link.key().is_some();
        check_open(name, secured, a.no_password, addr, &link.group)?;
        let id = new_cs_id(&mut link)?;
        let (host, tier) = (a.host.clone().unwrap_or_default(), a.tier);
        let (journal_on, segment) = (device.as_deref(), a.segment << 20);
        let (ring, cache) = (a.ring << 20, a.cache << 20);
        let new = NewCs {
            name,
            cluster: link.cluster,
            id,
            addr,
            host,
            tier,
            mds,
            journal_on,
            journal,
            segment,
            ring,
            cache,
            secured,
        };
        new_cs(&a.repository, &new)?;
        warn_single(name, &mut link)?;
        link.close()?;
        Ok(id)
    };
    let id = match made() {
        Ok(id) => id,
        Err(e) => {
            // Nothing of ours may stay behind: the next try finds an empty folder again.
            let _ = journal::discard(&a.repository);
            let _ = std::fs::remove_dir_all(repo::store_folder(&a.repository));
            let _ = std::fs::remove_file(a.repository.join(host::lock::LOCK_NAME));
            return Err(e);
        }
    };
    let size = units::bytes(journal) + &device.map_or(String::new(), |d| format!(" below {}", d.display()));
    println!("Chunk server {id} of cluster `{name}` in {} (journal {size}).", a.repository.display());
    service::made(Kind::Cs, name, id.0, &a.repository);
    Ok(())
}

/// Says so while data has one copy.
fn warn_single(name: &str, link: &mut Link) -> Result<()> {
    if link.status()?.norm == 1 {
        println!(
            "Warning: cluster `{name}` keeps one copy of every chunk; a lost disk loses data. With three chunk servers make it \
             three:\n  pstorage -c {name} set-attr -p -R / replicas=3:2"
        );
    }
    Ok(())
}

/// The address from which this host reaches `to`.
pub fn own_address(to: SocketAddr) -> Result<std::net::IpAddr> {
    let any: SocketAddr = if to.is_ipv4() { "0.0.0.0:0".parse()? } else { "[::]:0".parse()? };
    let s = std::net::UdpSocket::bind(any)?;
    s.connect(to)?;
    Ok(s.local_addr()?.ip())
}
/// This host's name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_as_people_write_them() {
        assert_eq!(parse_replicas("3:2").unwrap(), (3, 2));
        assert_eq!(parse_replicas("3").unwrap(), (3, 2));
        assert_eq!(parse_replicas("1").unwrap(), (1, 1));
        assert_eq!(parse_replicas("5").unwrap(), (5, 4), "one may be away");
        for bad in ["0", "2:3", "16", "3:0", "x", "3:"] {
            assert!(parse_replicas(bad).is_err(), "{bad}");
        }
    }
}
