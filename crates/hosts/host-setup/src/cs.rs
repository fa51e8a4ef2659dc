//! Creates chunk server repositories.

use crate::addresses::{check_exposure, check_extra_addresses, default_address};
use anyhow::{Context, Result, bail};
use daemon::journal;
use daemon::repo::{self, CsRepo, REPO_VERSION};
use host::lock::DirectoryLock;
use host::real::{Options, RealDisk};
use session::cluster::{ClusterSpec, check_name};
use session::link::Link;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::{ClusterId, CsId};
use wire::names::{MetaOp, MetaOutcome};

pub const DEFAULT_JOURNAL_MIB: u64 = 256;
pub const DEFAULT_SEGMENT_MIB: u64 = 256;
pub const DEFAULT_RING_MIB: u64 = 32;
pub const DEFAULT_CACHE_MIB: u64 = 128;

/// The settings of a new chunk server. Sizes are in MiB.
#[derive(Clone, Debug)]
pub struct CsOptions {
    /// It must be empty or not exist.
    pub repository: PathBuf,
    /// Defaults to the address that routes to the cluster. With port 0, the server chooses a port when it starts.
    pub address: Option<SocketAddr>,
    /// Addresses on other networks.
    pub extra_addresses: Vec<IpAddr>,
    /// Allows a non-loopback address in a cluster without a password.
    pub no_password: bool,
    pub tier: u8,
    /// The host name for replica placement. Defaults to the host on which the server is started.
    pub host: Option<String>,
    /// A directory on a faster device for the journal.
    pub journal_dir: Option<PathBuf>,
    pub journal_size: u64,
    pub segment: u64,
    pub ring: u64,
    pub cache: u64,
    pub map_cache: Option<u64>,
}

impl CsOptions {
    /// Returns the default settings.
    pub fn new(repository: PathBuf) -> CsOptions {
        CsOptions {
            repository,
            address: None,
            extra_addresses: Vec::new(),
            no_password: false,
            tier: 0,
            host: None,
            journal_dir: None,
            journal_size: DEFAULT_JOURNAL_MIB,
            segment: DEFAULT_SEGMENT_MIB,
            ring: DEFAULT_RING_MIB,
            cache: DEFAULT_CACHE_MIB,
            map_cache: None,
        }
    }
}

/// A chunk server whose repository is complete.
#[derive(Clone, Debug)]
pub struct Created {
    pub id: CsId,
    pub journal_bytes: u64,
    /// The resolved form of [`CsOptions::journal_dir`].
    pub journal_dir: Option<PathBuf>,
    /// Whether the cluster's default layout has only one replica.
    pub has_single_replica: bool,
}

/// The parameters of a new chunk server.
pub(crate) struct NewCs<'a> {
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
pub(crate) fn new_cs(dir: &Path, new: &NewCs<'_>) -> Result<()> {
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
pub(crate) fn new_cs_id(link: &mut Link) -> Result<CsId> {
    id_for_nonce(link, host::random::nonzero_u64()?)
}

/// The same nonce always yields the same id.
fn id_for_nonce(link: &mut Link, nonce: u64) -> Result<CsId> {
    match link.meta(MetaOp::NewCs { nonce })? {
        Ok(MetaOutcome::Cs(id, _)) => Ok(id),
        Ok(other) => bail!("unexpected reply from the cluster: expected a server id, got {other:?}"),
        Err(e) => bail!("failed to allocate a chunk server id: {e}"),
    }
}

/// Allocates an id in the running cluster and formats the repository. A failure leaves the directory empty.
pub fn create(at: &ClusterSpec, a: &CsOptions) -> Result<Created> {
    create_with_nonce(at, a, host::random::nonzero_u64()?)
}

/// Like [`create`]. A repetition with the same `nonce` reuses the id, so the earlier server must never have run.
pub(crate) fn create_with_nonce(at: &ClusterSpec, a: &CsOptions, nonce: u64) -> Result<Created> {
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
    let made = || -> Result<Created> {
        let mut link = Link::open(at, Duration::from_secs(10))?;
        let mds: Vec<(u32, SocketAddr)> = link.group.peer_addresses().into_iter().map(|(m, a)| (m.0, a)).collect();
        let addr = match a.address {
            Some(address) => address,
            None => SocketAddr::new(default_address(&link.group)?, 0),
        };
        check_extra_addresses(addr, &a.extra_addresses)?;
        let secured = link.key().is_some();
        check_exposure(name, secured, a.no_password, addr, &link.group)?;
        let id = id_for_nonce(&mut link, nonce)?;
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
        let has_single_replica = link.status()?.norm == 1;
        link.close()?;
        Ok(Created { id, journal_bytes: journal, journal_dir: device.clone(), has_single_replica })
    };
    made().inspect_err(|_| {
        let _ = journal::discard(&a.repository);
        repo::discard_store(&a.repository);
    })
}
