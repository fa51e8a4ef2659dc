//! Runs a complete cluster of real processes in one local directory, for evaluation, development and testing.

mod directory;
mod readiness;
mod supervisor;

use crate::cs::{self, NewCs};
use crate::mds::{NewMds, SMALL_LOG_SEGMENT, new_mds};
use anyhow::{Context, Result, bail};
use daemon::repo::{self, CsRepo, MdsRepo};
use directory::{check_empty, default_dir, host_address, open_dir, register};
use host::lock::DirectoryLock;
use readiness::{device, smoke_test, wait_for_hosts, wait_mounted};
use session::cluster::{ClusterSpec, MDS_PORT, check_name};
use session::link::Link;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use supervisor::{Role, Supervisor};
use types::{ClusterId, CsId, Layout, MdsId, NodeId};
use wire::names::{MetaOp, MetaOutcome, SetAttr};

#[derive(Clone, Debug)]
pub struct DevOptions {
    /// The `pstorage` executable.
    pub program: PathBuf,
    pub name: String,
    /// Holds all data and logs. Defaults to `pstorage/NAME` in the user's data directory.
    pub dir: Option<PathBuf>,
    /// The number of metadata servers: 1 or 3.
    pub mds: u32,
    /// The number of chunk servers.
    pub cs: u32,
    /// The layout of the root directory, if the cluster is new.
    pub layout: Layout,
    /// A mount point, which is created if it does not exist.
    pub mount: Option<PathBuf>,
}

/// A cluster that has passed its first write and read.
pub struct Ready<'a> {
    pub cluster: &'a ClusterSpec,
    pub dir: &'a Path,
    /// The loopback address of its first host.
    pub address: IpAddr,
}

#[derive(Debug)]
pub enum Event<'a> {
    /// The mount has ended normally, and is not restarted.
    Unmounted,
    Restarting {
        process: &'a str,
        status: ExitStatus,
        log: &'a Path,
    },
    Stopping,
    /// A process did not stop in time.
    Killing {
        process: &'a str,
    },
}

/// Merging 16 MiB of tails produces a single record, and a record can take at most a quarter of the journal.
const JOURNAL: u64 = 72 << 20;
const SEGMENT: u64 = 32 << 20;
const RING: u64 = 8 << 20;
/// Small, because all servers share one host.
const CACHE: u64 = 16 << 20;
const HOSTS: u32 = 3;

/// Creates or reopens the cluster, and runs it until SIGINT or SIGTERM. The result of `on_ready` is dropped once the
/// cluster has stopped.
pub fn run<T>(a: &DevOptions, on_event: &dyn Fn(Event<'_>), on_ready: impl FnOnce(Ready<'_>) -> T) -> Result<()> {
    check_name(&a.name)?;
    if !matches!(a.mds, 1 | 3) {
        bail!("invalid --mds {}: a dev cluster has 1 or 3 metadata servers", a.mds);
    }
    if let Some(point) = a.mount.as_ref().filter(|point| matches!(point.try_exists(), Ok(false))) {
        std::fs::create_dir_all(point)
            .with_context(|| format!("failed to create mount point `{}`", point.display()))?;
    }
    let dir = a.dir.clone().map_or_else(|| default_dir(&a.name), Ok)?;
    lifecycle::create_dirs(&dir)?;
    if !dir.join("dev.json").exists() {
        // Check before locking, so that not even a lock file is left in an unrelated directory.
        check_empty(&dir)?;
    }
    let _lock = DirectoryLock::acquire(&dir)?;
    let (config, fresh) = open_dir(&dir, a)?;
    let base = Ipv4Addr::from(config.net);
    let mds: Vec<(u32, SocketAddr)> = (1..=config.mds).map(|i| (i, host_address(base, i, MDS_PORT))).collect();
    let list: Vec<String> = mds.iter().map(|m| m.1.to_string()).collect();
    if fresh {
        let cluster = ClusterId(host::random::nonzero_u128()?);
        for (id, _) in &mds {
            let new = NewMds {
                name: &a.name,
                cluster,
                id: *id,
                peers: &mds,
                initial_voters: &[],
                layout: a.layout,
                segment_bytes: SMALL_LOG_SEGMENT,
                secured: false,
                announce: true,
                extra_addresses: &[],
            };
            new_mds(&dir.join(format!("mds{id}")), &new)?;
        }
    }
    register(&a.name, &list)?;
    let mut children = Supervisor::new(&a.program, on_event);
    for (id, _) in &mds {
        let repo = dir.join(format!("mds{id}"));
        let _: MdsRepo = repo::read(&repo, "mds.json", "dev")?;
        children.start(
            Role::Server(NodeId::Mds(MdsId(*id))),
            server_args("mdsd", &repo),
            dir.join(format!("mds{id}.log")),
        )?;
    }
    let signal = net::SignalFlag::install().context("failed to install signal handlers")?;
    let stop = || signal.is_set();
    // This process must survive a fence of any pretend host.
    let node = Some("dev-supervisor".into());
    let at = ClusterSpec { bootstrap: list, methods: vec![], node, ..ClusterSpec::named(&a.name) };
    let mut known: Vec<CsId> = vec![];
    for i in 1..=config.cs {
        let repo = dir.join(format!("cs{i}"));
        if repo.join("cs.json").exists() {
            let d: CsRepo = repo::read(&repo, "cs.json", "dev")?;
            known.push(CsId(d.id));
            start_cs(&mut children, &dir, i, CsId(d.id))?;
        }
    }
    let mut link =
        Link::open(&at, Duration::from_secs(30)).context("the metadata servers failed to start; see their logs")?;
    for i in known.len() as u32 + 1..=config.cs {
        let repo = dir.join(format!("cs{i}"));
        if repo.exists() {
            // Left over from a start that was interrupted before the server had an id.
            std::fs::remove_dir_all(&repo).with_context(|| format!("failed to remove `{}`", repo.display()))?;
        }
        repo::create_repository_dir(&repo)?;
        let id = cs::new_cs_id(&mut link)?;
        let addr = host_address(base, (i - 1) % 6 + 1, 2600 + i as u16);
        let host = format!("{}-host{i}", a.name);
        let new = NewCs {
            map_cache: None,
            name: &a.name,
            cluster: link.cluster,
            id,
            addr,
            extra_addresses: &[],
            host,
            tier: 0,
            mds: mds.clone(),
            journal: JOURNAL,
            journal_dir: None,
            segment: SEGMENT,
            ring: RING,
            cache: CACHE,
            secured: false,
        };
        cs::new_cs(&repo, &new)?;
        start_cs(&mut children, &dir, i, id)?;
    }
    for i in 1..=HOSTS {
        let mut args = cluster_args(&at)?;
        let address = host_address(base, i, 0).ip().to_string();
        args.extend(
            ["agent", "--simulated", "--exit-with-parent", "--node", &node_name(&a.name, i), "-a", &address]
                .map(String::from),
        );
        children.start(Role::Agent(i), args, dir.join(format!("agent{i}.log")))?;
    }
    if !wait_for_hosts(&at, &mut link, &mut children, &stop)? || !smoke_test(&mut link, &mut children, &stop)? {
        return children.stop_all();
    }
    own_root_directory(&mut link)?;
    if let Some(point) = &a.mount {
        let outside = device(point)?;
        let mut args = cluster_args(&at)?;
        args.extend(["mount", "--foreground", "--exit-with-parent", &point.display().to_string()].map(String::from));
        children.start(Role::Mount, args, dir.join("mount.log"))?;
        let mounted = wait_mounted(&mut link, &mut children, &stop, (point, outside));
        if !matches!(mounted, Ok(true)) {
            children.stop_all()?;
            return mounted.map(drop);
        }
    }
    let kept = on_ready(Ready { cluster: &at, dir: &dir, address: host_address(base, 1, 0).ip() });
    while !stop() {
        link.poll(Duration::from_millis(50))?;
        link.take_completed();
        children.supervise(Some(&mut link))?;
    }
    on_event(Event::Stopping);
    // A dashboard sends its last audit records while the servers still run.
    drop(kept);
    drop(link);
    children.stop_all()
}

/// Gives the root directory to the user who runs the cluster, unless it has been given to another user.
fn own_root_directory(link: &mut Link) -> Result<()> {
    let (ino, uid, gid) = (types::InodeId(1), rustix::process::geteuid(), rustix::process::getegid());
    if !uid.is_root() && matches!(link.meta(MetaOp::Getattr { ino })??, MetaOutcome::Attr { attr, .. } if attr.uid == 0)
    {
        let set = SetAttr { uid: Some(uid.as_raw()), gid: Some(gid.as_raw()), ..SetAttr::default() };
        link.meta(MetaOp::Setattr { ino, set })?.context("failed to change the owner of the root directory")?;
    }
    Ok(())
}

fn start_cs(children: &mut Supervisor<'_>, dir: &Path, i: u32, id: CsId) -> Result<()> {
    let args = server_args("csd", &dir.join(format!("cs{i}")));
    children.start(Role::Server(NodeId::Cs(id)), args, dir.join(format!("cs{i}.log")))
}

fn server_args(daemon: &str, repository: &Path) -> Vec<String> {
    [daemon, "-r", &repository.display().to_string(), "--exit-with-parent"].map(String::from).into()
}

fn cluster_args(at: &ClusterSpec) -> Result<Vec<String>> {
    let bootstrap = at.bootstrap.iter().flat_map(|b| ["-b".to_owned(), b.clone()]);
    Ok(["-c".into(), at.name()?.to_owned()].into_iter().chain(bootstrap).collect())
}

/// Returns the name of a pretend host, shortened to a valid node name if necessary.
fn node_name(cluster: &str, host: u32) -> String {
    format!("{:.58}-host{host}", cluster.trim_start_matches('-')).trim_start_matches('-').into()
}
