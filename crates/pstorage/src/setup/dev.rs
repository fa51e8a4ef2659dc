//! `dev`: runs a complete cluster of real processes in one local directory, for evaluation, development and testing.

use crate::monitoring::web;
use crate::setup::make::{self, NewCs, NewMds, layout, parse_durability, parse_replicas};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use client::{ClientAnswer, ClientOp};
use connect::cluster::{BOOTSTRAP_LIST, ClusterSpec, MDS_PORT, check_name, config_dirs};
use connect::link::Link;
use connect::monitor::{Monitor, Snapshot};
use daemon::repo::{self, CsRepo, MdsRepo};
use host::lock::DirectoryLock;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use types::{ClusterId, CsId, Incarnation, MdsId, NodeId};
use wire::LeaseKind;
use wire::coordination::query::NodeInfo;
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode, SetAttr};

/// Run a complete development cluster on this host.
#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  pstorage dev\n  pstorage dev --mount /mnt\n  pstorage -c dev fs put -r /usr/share/doc /doc     (in another terminal)"
)]
pub struct Dev {
    /// Cluster name. Clusters with different names can run side by side.
    #[arg(long, default_value = "dev")]
    name: String,
    /// Directory for all data and logs. Defaults to pstorage/NAME in the user's data directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of metadata servers: 1 or 3.
    #[arg(long, default_value_t = 3)]
    mds: u32,
    /// Number of chunk servers.
    #[arg(long, default_value_t = 3)]
    cs: u32,
    /// Number of replicas, and the minimum that a write needs, as NORM[:MIN].
    #[arg(long, default_value = "3:2")]
    replicas: String,
    /// Durability of an acknowledged write: `flush` or `sync`.
    #[arg(long, default_value = "flush")]
    durability: String,
    /// Also mount the cluster on DIR, which is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    mount: Option<PathBuf>,
    /// Serve the dashboard on this loopback address, instead of on one of the cluster's own.
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = web::parse_listen)]
    web: Option<SocketAddr>,
}

/// The contents of `dev.json`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DevConfig {
    version: u32,
    name: String,
    /// Base of a block of eight loopback addresses.
    net: [u8; 4],
    mds: u32,
    cs: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Mount,
    /// The agent of the pretend host with this number.
    Agent(u32),
    Server(NodeId),
}

struct Process {
    role: Role,
    args: Vec<String>,
    log: PathBuf,
    child: Child,
    started: Instant,
    restarts: u32,
    restart_at: Option<Instant>,
}

/// Merging 16 MiB of tails produces a single record, and a record can take at most a quarter of the journal.
const JOURNAL: u64 = 72 << 20;
const SEGMENT: u64 = 32 << 20;
const RING: u64 = 8 << 20;
/// Small, because all servers share one host.
const CACHE: u64 = 16 << 20;
const LOG_SEGMENT: u64 = 8 << 20;
const HOSTS: u32 = 3;
/// How long `dev` waits for its agents to join before it reports that it is ready.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);

pub fn dev(a: Dev) -> Result<()> {
    let started = Instant::now();
    check_name(&a.name)?;
    if !matches!(a.mds, 1 | 3) {
        bail!("invalid --mds {}: a dev cluster has 1 or 3 metadata servers", a.mds);
    }
    if let Some(address) = a.web.filter(|address| !address.ip().is_loopback()) {
        bail!("invalid --web {address}: use a loopback address, or run `pstorage web --listen` beside the cluster");
    }
    let replicas = parse_replicas(&a.replicas)?;
    if let Some(point) = a.mount.as_ref().filter(|point| matches!(point.try_exists(), Ok(false))) {
        std::fs::create_dir_all(point)
            .with_context(|| format!("failed to create mount point `{}`", point.display()))?;
    }
    let dir = a.dir.clone().map_or_else(|| default_dir(&a.name), Ok)?;
    repo::create_dirs(&dir)?;
    if !dir.join("dev.json").exists() {
        // Check before locking, so that not even a lock file is left in an unrelated directory.
        check_empty(&dir)?;
    }
    let _lock = DirectoryLock::acquire(&dir)?;
    let (config, fresh) = open_dir(&dir, &a)?;
    let base = Ipv4Addr::from(config.net);
    let mds: Vec<(u32, SocketAddr)> = (1..=config.mds).map(|i| (i, host_address(base, i, MDS_PORT))).collect();
    let list: Vec<String> = mds.iter().map(|m| m.1.to_string()).collect();
    if fresh {
        let cluster = ClusterId(host::random::nonzero_u128()?);
        let layout = layout(replicas, parse_durability(&a.durability)?);
        for (id, _) in &mds {
            let new = NewMds {
                name: &a.name,
                cluster,
                id: *id,
                peers: &mds,
                initial_voters: &[],
                layout,
                segment_bytes: LOG_SEGMENT,
                secured: false,
                announce: true,
                extra_addresses: &[],
            };
            make::new_mds(&dir.join(format!("mds{id}")), &new)?;
        }
    }
    register(&a.name, &list)?;
    let exe = std::env::current_exe().context("failed to get the path of this executable")?;
    let mut all = vec![];
    for (id, _) in &mds {
        let repo = dir.join(format!("mds{id}"));
        let _: MdsRepo = repo::read(&repo, "mds.json", "dev")?;
        let args = vec!["mdsd".into(), "-r".into(), repo.display().to_string(), "--exit-with-parent".into()];
        all.push(start(&exe, NodeId::Mds(MdsId(*id)), args, dir.join(format!("mds{id}.log")))?);
    }
    let stop = stop_flag()?;
    // This process must survive a fence of any pretend host.
    let node = Some("dev-supervisor".into());
    let at = ClusterSpec { bootstrap: list, methods: vec![], node, ..ClusterSpec::named(&a.name) };
    let mut known: Vec<CsId> = vec![];
    for i in 1..=config.cs {
        let repo = dir.join(format!("cs{i}"));
        if repo.join("cs.json").exists() {
            let d: CsRepo = repo::read(&repo, "cs.json", "dev")?;
            known.push(CsId(d.id));
            all.push(start_cs(&exe, &dir, i, CsId(d.id))?);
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
        let id = make::new_cs_id(&mut link)?;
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
        make::new_cs(&repo, &new)?;
        all.push(start_cs(&exe, &dir, i, id)?);
    }
    for i in 1..=HOSTS {
        let mut args = cluster_args(&at)?;
        let address = host_address(base, i, 0).ip().to_string();
        args.extend(
            ["agent", "--simulated", "--exit-with-parent", "--node", &node_name(&a.name, i), "-a", &address]
                .map(String::from),
        );
        all.push(start_process(&exe, Role::Agent(i), args, dir.join(format!("agent{i}.log")))?);
    }
    if !wait_for_hosts(&at, &mut link, &mut all, &exe, &stop)? || !smoke_test(&mut link, &mut all, &exe, &stop)? {
        return stop_all(all);
    }
    own_root_directory(&mut link)?;
    let dashboard = web::start_for_dev(&at, a.web.unwrap_or(host_address(base, 1, web::DEFAULT_PORT)), &dir);
    if let Some(point) = &a.mount {
        let outside = device(point)?;
        all.push(start_mount(&exe, &dir, &at, point)?);
        let mounted = wait_mounted(&mut link, &mut all, &exe, &stop, (point, outside));
        if !matches!(mounted, Ok(true)) {
            stop_all(all)?;
            return mounted.map(drop);
        }
    }
    println!(
        "cluster `{}` is ready after {:.1} s: {} metadata servers, {} chunk servers, replicas {}, in {}",
        a.name,
        started.elapsed().as_secs_f64(),
        config.mds,
        config.cs,
        a.replicas,
        dir.display()
    );
    if let Some(point) = &a.mount {
        println!("mounted on {}", point.display());
    }
    match &dashboard {
        Ok((_, url)) => println!("dashboard: {url}"),
        Err(e) => println!("the dashboard is not running: {e:#}; choose another address with --web"),
    }
    println!(
        "try these in another terminal:\n  pstorage -c {0} fs put /etc/hosts /\n  pstorage -c {0} \
         fs ls -l /\n  pstorage -c {0} status\nPress Ctrl-C to stop. The data is kept for the next start.",
        a.name
    );
    while !stop() {
        link.poll(Duration::from_millis(10))?;
        link.take_completed();
        supervise(&mut all, &exe, Some(&mut link))?;
    }
    println!("stopping");
    drop(link);
    stop_all(all)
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

fn start_cs(exe: &Path, dir: &Path, i: u32, id: CsId) -> Result<Process> {
    let repo = dir.join(format!("cs{i}"));
    let args = vec!["csd".into(), "-r".into(), repo.display().to_string(), "--exit-with-parent".into()];
    start(exe, NodeId::Cs(id), args, dir.join(format!("cs{i}.log")))
}

fn cluster_args(at: &ClusterSpec) -> Result<Vec<String>> {
    let bootstrap = at.bootstrap.iter().flat_map(|b| ["-b".to_owned(), b.clone()]);
    Ok(["-c".into(), at.name()?.to_owned()].into_iter().chain(bootstrap).collect())
}

/// Returns the name of a pretend host, shortened to a valid node name if necessary.
fn node_name(cluster: &str, host: u32) -> String {
    format!("{:.58}-host{host}", cluster.trim_start_matches('-')).trim_start_matches('-').into()
}

/// Waits until the chunk servers have registered and the agents have joined, unless an operator has fenced them. Returns
/// false if a stop was requested first.
fn wait_for_hosts(
    at: &ClusterSpec,
    link: &mut Link,
    all: &mut [Process],
    exe: &Path,
    stop: &dyn Fn() -> bool,
) -> Result<bool> {
    let (started, mut monitor) = (Instant::now(), Monitor::of(at, &link.group));
    // The agents of an earlier run are online until their leases expire, but they send no heartbeats.
    let has_joined = |node: &&NodeInfo| node.silent_ms.is_some() || node.fenced_by_operator;
    // A write before the chunk servers have registered would log an error. One that is still missing may be gone for good.
    let is_new = || started.elapsed() < Duration::from_secs(3);
    while !stop() && started.elapsed() < AGENT_TIMEOUT {
        match monitor.poll() {
            Ok(Snapshot { report, .. }) if report.cs.iter().any(|cs| !cs.alive || cs.capacity == 0) && is_new() => {
                link.sleep(Duration::from_millis(20))?;
            }
            Ok(Snapshot { nodes: Some(o), .. }) if o.nodes.iter().filter(has_joined).count() >= HOSTS as usize => break,
            // A cluster from an earlier release has no nodes until its feature level is raised.
            Ok(Snapshot { nodes: None, metadata: Some(_), .. }) => break,
            _ => link.sleep(Duration::from_millis(20))?,
        }
        supervise(all, exe, None)?;
    }
    Ok(!stop())
}

fn start_mount(exe: &Path, dir: &Path, at: &ClusterSpec, point: &Path) -> Result<Process> {
    let mut args = cluster_args(at)?;
    args.extend(["mount", "--foreground", "--exit-with-parent"].map(String::from));
    args.push(point.display().to_string());
    start_process(exe, Role::Mount, args, dir.join("mount.log"))
}
/// Returns the device number of the file system that holds `point`.
fn device(point: &Path) -> Result<u64> {
    let found = std::fs::metadata(point);
    Ok(std::os::unix::fs::MetadataExt::dev(
        &found.with_context(|| format!("failed to stat mount point `{}`", point.display()))?,
    ))
}
/// Waits for the mount to appear, then writes and reads 4 KiB through it. Returns false if a stop was requested first.
fn wait_mounted(
    link: &mut Link,
    all: &mut [Process],
    exe: &Path,
    stop: &dyn Fn() -> bool,
    (point, outside): (&Path, u64),
) -> Result<bool> {
    let started = Instant::now();
    while device(point).is_ok_and(|d| d == outside) {
        link.poll(Duration::from_millis(10))?;
        if let Some(p) = all.last_mut().filter(|p| p.role == Role::Mount)
            && let Some(status) = p.child.try_wait()?
        {
            // A mount failure will not fix itself, so the process is not restarted.
            p.restart_at = Some(started);
            let log = std::fs::read_to_string(&p.log).unwrap_or_default();
            bail!("the mount process exited ({status}): {}", log.lines().last().unwrap_or_default());
        }
        if let [servers @ .., _] = &mut *all {
            supervise(servers, exe, None)?;
        }
        if stop() {
            return Ok(false);
        }
        if started.elapsed() > Duration::from_secs(30) {
            bail!("timed out after 30 s waiting for the mount on `{}`; see mount.log", point.display());
        }
    }
    let path = point.join(format!(".pstorage-ready-{:08x}", host::random::nonzero_u64()? as u32));
    let proof = || -> std::io::Result<bool> {
        let mut f = std::fs::File::options().create_new(true).read(true).write(true).open(&path)?;
        std::io::Write::write_all(&mut f, &[0x5a; 4096])?;
        f.sync_all()?;
        let same = std::fs::read(&path)? == [0x5a; 4096];
        std::fs::remove_file(&path)?;
        Ok(same)
    };
    match proof().with_context(|| format!("test write to `{}` through the mount failed", path.display()))? {
        true => Ok(true),
        false => bail!("test write through the mount read back different data; this is a bug"),
    }
}

/// Checks the cluster with a durable 4 KiB write and a read. Returns false if a stop was requested first.
fn smoke_test(link: &mut Link, all: &mut [Process], exe: &Path, stop: &dyn Fn() -> bool) -> Result<bool> {
    let name = format!(".pstorage-ready-{:08x}", host::random::nonzero_u64()? as u32).into_bytes();
    let new = NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true };
    let parent = types::InodeId(1);
    let op = MetaOp::Create { parent, name: name.clone(), new, body: None, layout: None, exclusive: true };
    let t = link.submit(ClientOp::Meta { op, want: LeaseKind::Write });
    let Some(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) = wait_for_reply(link, t, all, exe, stop)? else {
        return Ok(false);
    };
    let data = Bytes::from(vec![0x5a; 4096]);
    loop {
        let t = link.submit(ClientOp::Write { ino: attr.ino, offset: 0, data: data.clone(), buffered: false });
        match wait_for_reply(link, t, all, exe, stop) {
            Ok(Some(_)) => break,
            Ok(None) => return Ok(false),
            // The chunk servers are still starting.
            Err(e)
                if e.downcast_ref::<client::ClientError>() == Some(&client::ClientError::Meta(MetaError::NoSpace)) =>
            {
                link.poll(Duration::from_millis(5))?;
            }
            Err(e) => return Err(e),
        }
    }
    let t = link.submit(ClientOp::Flush { ino: Some(attr.ino) });
    if wait_for_reply(link, t, all, exe, stop)?.is_none() {
        return Ok(false);
    }
    let t = link.submit(ClientOp::Read { ino: attr.ino, offset: 0, length: 4096 });
    match wait_for_reply(link, t, all, exe, stop)? {
        Some(ClientAnswer::Data(d)) if d == data => {}
        Some(_) => bail!("test write to the cluster read back different data; this is a bug"),
        None => return Ok(false),
    }
    let t = link.submit(ClientOp::Close { ino: attr.ino });
    wait_for_reply(link, t, all, exe, stop)?;
    let t = link.submit(ClientOp::Meta { op: MetaOp::Unlink { parent, name, keep: false }, want: LeaseKind::None });
    Ok(wait_for_reply(link, t, all, exe, stop)?.is_some())
}
/// Waits for the operation `ticket` while supervising the children. Returns `None` if a stop was requested first.
fn wait_for_reply(
    link: &mut Link,
    ticket: u64,
    all: &mut [Process],
    exe: &Path,
    stop: &dyn Fn() -> bool,
) -> Result<Option<ClientAnswer>> {
    loop {
        link.poll(Duration::from_millis(10))?;
        for (t, a) in link.take_completed() {
            if t == ticket {
                return Ok(Some(a?));
            }
        }
        supervise(all, exe, None)?;
        if stop() {
            return Ok(None);
        }
    }
}

fn start(exe: &Path, node: NodeId, args: Vec<String>, log: PathBuf) -> Result<Process> {
    start_process(exe, Role::Server(node), args, log)
}
fn start_process(exe: &Path, role: Role, args: Vec<String>, log: PathBuf) -> Result<Process> {
    let child = spawn(exe, &args, &log)?;
    Ok(Process { role, args, log, child, started: Instant::now(), restarts: 0, restart_at: None })
}
fn spawn(exe: &Path, args: &[String], log: &Path) -> Result<Child> {
    let out = std::fs::OpenOptions::new().create(true).append(true).open(log);
    let out = out.with_context(|| format!("failed to open log file `{}`", log.display()))?;
    let mut c = Command::new(exe);
    c.env_remove("PSTORAGE_NODE").args(args).stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
    // Use a separate process group, so that Ctrl-C reaches only this process, which then stops its children in order.
    std::os::unix::process::CommandExt::process_group(&mut c, 0);
    c.spawn().with_context(|| format!("failed to start `{} {}`", exe.display(), args.join(" ")))
}

/// Restarts children that have exited, and reports their death to the cluster.
fn supervise(all: &mut [Process], exe: &Path, mut link: Option<&mut Link>) -> Result<()> {
    for p in all {
        if let Some(t) = p.restart_at {
            if Instant::now() >= t {
                p.restart_at = None;
                p.child = spawn(exe, &p.args, &p.log)?;
                p.started = Instant::now();
            }
            continue;
        }
        let Some(status) = p.child.try_wait()? else { continue };
        if p.role == Role::Mount && status.success() {
            println!("unmounted; the cluster is still running");
            p.restart_at = Some(Instant::now() + Duration::from_secs(1 << 30));
            continue;
        }
        if let (Some(link), Role::Server(node)) = (&mut link, p.role) {
            link.submit(ClientOp::Death { node, incarnation: Incarnation::NONE });
        }
        p.restarts = if p.started.elapsed() > Duration::from_secs(10) { 1 } else { p.restarts + 1 };
        // Restart immediately at first, and back off if the child keeps exiting.
        let wait = Duration::from_millis(if p.restarts <= 2 { 0 } else { 100 << p.restarts.min(8) });
        println!("{} exited ({status}); restarting it, see its log {}", p.name(), p.log.display());
        p.restart_at = Some(Instant::now() + wait);
    }
    Ok(())
}

impl Process {
    fn name(&self) -> String {
        match self.role {
            Role::Mount => "the mount".into(),
            Role::Agent(host) => format!("the agent of host {host}"),
            Role::Server(node) => node.to_string(),
        }
    }
    /// Shutdown order, lowest first: the mount writes back its data and the agents leave, then the chunk servers notify
    /// the metadata servers that they are stopping.
    fn shutdown_order(&self) -> u8 {
        match self.role {
            Role::Mount | Role::Agent(_) => 0,
            Role::Server(NodeId::Cs(_)) => 1,
            Role::Server(_) => 2,
        }
    }
}

/// Stops all children in order. The mount gets a long timeout because it may hold the only copy of buffered writes.
fn stop_all(mut all: Vec<Process>) -> Result<()> {
    for order in 0..3 {
        let mut some: Vec<&mut Process> =
            all.iter_mut().filter(|p| p.shutdown_order() == order && p.restart_at.is_none()).collect();
        for p in &mut some {
            if let Some(pid) = i32::try_from(p.child.id()).ok().and_then(Pid::from_raw) {
                // The process may already have exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        let started = Instant::now();
        for p in some {
            while p.child.try_wait()?.is_none() {
                if started.elapsed() > Duration::from_secs(if order == 0 { 600 } else { 20 }) {
                    println!("{} did not stop in time; killing it", p.name());
                    p.child.kill()?;
                    p.child.wait()?;
                    break;
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
    Ok(())
}

fn stop_flag() -> Result<impl Fn() -> bool> {
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    Ok(move || stop.is_set())
}

fn default_dir(name: &str) -> Result<PathBuf> {
    let data = std::env::var_os("XDG_DATA_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|h| PathBuf::from(h).join(".local/share")));
    let data = data.context("neither XDG_DATA_HOME nor HOME is set; specify a directory with --dir")?;
    Ok(data.join("pstorage").join(name))
}

/// Opens or initializes the cluster directory. The flag is true if the metadata servers have yet to be created.
fn open_dir(dir: &Path, a: &Dev) -> Result<(DevConfig, bool)> {
    if dir.join("dev.json").exists() {
        let f: DevConfig = repo::read(dir, "dev.json", "dev")?;
        if f.name != a.name {
            bail!("`{}` belongs to cluster `{}`; use --name {} or a different --dir", dir.display(), f.name, f.name);
        }
        if f.mds != a.mds || f.cs > a.cs {
            bail!(
                "`{}` was created with {} metadata servers and {} chunk servers; start it with --mds {} --cs \
                 {} (or more chunk servers)",
                dir.display(),
                f.mds,
                f.cs,
                f.mds,
                f.cs
            );
        }
        let more = DevConfig { cs: a.cs, ..f };
        repo::write(dir, "dev.json", &more)?;
        let fresh = (1..=more.mds).any(|i| !dir.join(format!("mds{i}")).join("mds.json").exists());
        if fresh {
            // The first start was interrupted, so there is no data to lose yet.
            for i in 1..=more.mds {
                let p = dir.join(format!("mds{i}"));
                if p.exists() {
                    std::fs::remove_dir_all(&p)?;
                }
            }
        }
        return Ok((more, fresh));
    }
    check_empty(dir)?;
    let net = free_net()?;
    let f = DevConfig { version: repo::REPO_VERSION, name: a.name.clone(), net, mds: a.mds, cs: a.cs };
    repo::write(dir, "dev.json", &f)?;
    Ok((f, true))
}

fn check_empty(dir: &Path) -> Result<()> {
    for e in std::fs::read_dir(dir)
        .with_context(|| format!("failed to read `{}`; choose a different --dir", dir.display()))?
    {
        let name = e?.file_name();
        if name != host::lock::LOCK_NAME && name != "lost+found" {
            bail!(
                "directory `{}` is not empty (it contains {}); choose a different --dir",
                dir.display(),
                name.to_string_lossy()
            );
        }
    }
    Ok(())
}

fn host_address(base: Ipv4Addr, host: u32, port: u16) -> SocketAddr {
    let host = u8::try_from((host - 1) % 6 + 1).expect("the host number is between 1 and 6");
    let [a, b, c, d] = base.octets();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(a, b, c, d + host)), port)
}
/// Finds a block of eight loopback addresses on which the metadata server ports are free.
fn free_net() -> Result<[u8; 4]> {
    for _ in 0..200 {
        let r = host::random::nonzero_u64()?.to_le_bytes();
        let net = [127, r[0].clamp(1, 254), r[1], r[2] & 0xf8];
        let base = Ipv4Addr::from(net);
        let free = (1..=6)
            .all(|h| [MDS_PORT, MDS_PORT + 1].iter().all(|p| TcpListener::bind(host_address(base, h, *p)).is_ok()));
        if free {
            return Ok(net);
        }
    }
    bail!("no free block of loopback addresses found; check that 127.0.0.0/8 is usable on this host")
}

/// Writes the cluster's bootstrap list, so that other commands can find it by name.
fn register(name: &str, list: &[String]) -> Result<()> {
    let Some(config_dir) = config_dirs().into_iter().next() else {
        bail!("no configuration directory; set HOME or XDG_CONFIG_HOME")
    };
    let dir = config_dir.join("clusters").join(name);
    std::fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
    // Discard the cached identity of any earlier cluster with this name.
    connect::known::forget(name);
    connect::node::store_name(name, &node_name(name, 1))?;
    let path = dir.join(BOOTSTRAP_LIST);
    let text = format!("# written by `pstorage dev`\n{}\n", list.join(", "));
    std::fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))
}
