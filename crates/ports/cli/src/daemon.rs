//! `mdsd` and `csd`: run a metadata server or a chunk server.

mod backups;
mod file_limit;
mod file_watch;
mod options;
mod paths;
mod ports;
mod space;
mod syslog;
mod user;

pub use options::file_name as options_file;

use crate::cluster::{ClusterSpec, client_address, parse_bootstrap, peer_address};
use crate::observe::{Observer, Ports};
use crate::registry::Kind;
use crate::repo::{self, CsRepo, MdsRepo};
use crate::vitals::VitalsSampler;
use crate::{find, keys, link, logging, notify, probe, trust_setup};
use anyhow::{Context, Result, anyhow, bail};
use chunk::{ChunkConfig, ChunkServer, Pace};
use chunk_store::MAP_CACHE_BYTES;
use client::{Client, ClientConfig};
use discovery::zeroconf::{Announcement, responder::Service};
use file_limit::FileLimit;
use file_watch::FileWatch;
use host::boot::BootId;
use host::disk::{DiskErrorKind, Ring};
use host::lock::{DirectoryLock, LockError};
use host::node::{Effects, Node};
use host::real::{Options, RealDisk};
use host::shm::{SHM_DIR, ShmRing};
use meta::{MetaConfig, MetaServer};
use meta_state::Command;
use net::{AddressBook, HangupFlag, Loop, LoopConfig, stop_on_signals};
use options::HostOptions;
use paths::StoredPaths;
use replica::rules::Rules;
use space::Space;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use syslog::Forwarder;
use trust::{Key, TrustManager};
use types::{BootVerifier, CsId, Incarnation, MdsId, NodeId};
use wire::hello::Hello;
use wire::settings::SCRUB_DAYS;

/// Run a server in the foreground.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  mdsd -r /var/lib/pstorage/mds             run a metadata server in the foreground
  csd -r /disk1/cs                          run a chunk server in the foreground
  csd -D -l /var/log/cs1.log -r /disk1/cs   run a chunk server in the background
  csd -v --metrics 127.0.0.1:2530 -r /disk1/cs

`make-mds` and `make-cs` create repositories and register them, so the host normally starts these servers automatically; see
`pstorage service --help`. SIGTERM shuts a server down cleanly. SIGHUP reloads the options that can change at run time.

`mds.config` and `cs.config` hold options for all servers on a host; see pstorage-config-files(7). The settings mds.log.level
and cs.log.level (`pstorage set-config`) change the log level of all running servers.")]
pub struct Daemon {
    /// Repository directory of the server.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    pub repository: PathBuf,
    /// Run in the background. The command returns once the server is ready.
    #[arg(short = 'D', long, requires = "log", conflicts_with = "exit_with_parent")]
    daemonize: bool,
    /// Append log messages to FILE.
    #[arg(short = 'l', long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Log level: 1 startup and failures, 2 normal operation (default), 3 adds load statistics, 4 adds every network
    /// message.
    #[arg(short = 'd', long, value_name = "LEVEL", value_parser = clap::value_parser!(u8).range(1..=i64::from(logging::MAX_LEVEL)))]
    log_level: Option<u8>,
    /// Raise the log level by one. Can be repeated.
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Run as USER, who must own the repository and /etc/pstorage/clusters/NAME.
    #[arg(short = 'u', long, value_name = "USER")]
    user: Option<String>,
    /// Serve Prometheus metrics on the first free port of this range.
    #[arg(long, value_name = "ADDR:PORT[-PORT]")]
    metrics: Option<Ports>,
    /// Shut down cleanly when the parent process exits.
    #[arg(long, alias = "with-parent")]
    pub exit_with_parent: bool,
}

/// If `on` is set, arranges for this process to receive SIGTERM when its parent exits.
pub fn stop_with_parent(on: bool) -> Result<()> {
    if on {
        let parent = rustix::process::getppid();
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .context("failed to set the parent death signal")?;
        if rustix::process::getppid() != parent || parent.is_none_or(|p| p.is_init()) {
            bail!("the parent process has already exited");
        }
    }
    Ok(())
}

/// Time that a failing server gives its peers to read its final report before the connections are reset.
const FINAL_REPORT_DELAY: Duration = Duration::from_millis(100);
/// Time limit for a clean shutdown. After it the process exits anyway.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

fn new_incarnation() -> Result<Incarnation> {
    Ok(Incarnation(host::random::nonzero_u64().context("failed to get random bytes")?))
}

/// Announces readiness with the status line `banner`, then runs the event loop until a signal or an error. Calls
/// `after` following each iteration.
fn run<N: Node>(event_loop: &mut Loop<N>, banner: &str, mut after: impl FnMut(&mut Loop<N>)) -> Result<()> {
    stop_on_signals(&event_loop.stop_handle()).context("failed to install signal handlers")?;
    let mut watchdog = notify::Watchdog::start(event_loop.stop_handle())?;
    eprintln!("{banner}");
    notify::ready(banner);
    let turned = |event_loop: &mut Loop<N>| {
        watchdog.tick();
        after(event_loop);
    };
    if let Err(e) = event_loop.run_with(turned) {
        // A chunk server uses this report to record the cause of its failure in the event log.
        event_loop
            .send_final_messages(|m| matches!(m, wire::Msg::Integrity(wire::integrity::IntegrityMsg::Report { .. })));
        std::thread::sleep(FINAL_REPORT_DELAY);
        bail!("{e}");
    }
    notify::stopping();
    Ok(())
}

/// Handles `-D`, `-l` and `-u`. Returns true if the server was started in a background process, in which case the
/// caller is done.
fn apply_process_options(a: &Daemon) -> Result<bool> {
    if let Some(log) = a.log.as_ref().filter(|_| !user::has_switched()) {
        if a.daemonize && !notify::is_in_background() {
            notify::start(notify::same_command()?, log)?;
            return Ok(true);
        }
        notify::log_to(log)?;
    }
    if let Some(name) = &a.user {
        user::switch_to(name, &a.repository)?;
    }
    Ok(false)
}

/// Returns the memory that this process may use, in bytes: that of the host, or its control group's limit.
fn available_memory() -> u64 {
    let host = rustix::system::sysinfo();
    let group = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let group = Path::new(group.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default());
    let limit = |dir: &Path| {
        std::fs::read_to_string(Path::new("/sys/fs/cgroup").join(dir).join("memory.max")).ok()?.trim().parse().ok()
    };
    group.ancestors().filter_map(limit).fold(host.totalram.saturating_mul(host.mem_unit.into()), u64::min)
}

pub fn mdsd(a: &Daemon) -> Result<()> {
    if apply_process_options(a)? {
        return Ok(());
    }
    stop_with_parent(a.exit_with_parent)?;
    let dir = a.repository.as_path();
    let desc: MdsRepo = repo::read(dir, "mds.json", "make-mds")?;
    let _lock = lock_repository(dir)?;
    let path = dir.join("mds.json");
    let cluster = repo::cluster_id(&path, &desc.cluster_id)?;
    Space::prepare(dir);
    let disk = open_disk(dir, Options::default())?;
    let file_watch = FileWatch::watch(disk.directory(), path.clone())?;
    let seed = host::random::nonzero_u64()?;
    let owner = Some(MdsId(desc.id));
    let options = consensus::OpenOptions { cluster: Some(cluster), owner, seed, ..consensus::OpenOptions::default() };
    let (log_core, recovered) = consensus::open(&mut disk.directory(), &options)
        .with_context(|| format!("failed to open metadata server {} in `{}`", desc.id, dir.display()))?;
    let state = meta::load_state(&mut disk.directory(), recovered.snapshot.as_ref())
        .with_context(|| format!("failed to load the snapshot in `{}`", dir.display()))?;
    let mut peers = vec![];
    for (id, text) in &desc.peers {
        peers.push((MdsId(*id), repo::address(&path, text)?));
    }
    let me = MdsId(desc.id);
    let Some(own) = peers.iter().find(|p| p.0 == me).map(|p| p.1) else {
        bail!("{}: metadata server {} is missing from its own peer list", repo::corrupt_message(&path), desc.id);
    };
    paths::check_configured(&path, own.ip(), &desc.extra_addresses)?;
    // Only the initial members create the cluster. A server that was added later joins an existing one.
    let init = || Command::Init {
        cluster,
        name: desc.cluster.clone(),
        layout: desc.layout,
        mds: peers.iter().map(|(m, a)| (*m, a.to_string())).collect(),
        time: desc.created,
    };
    let found = desc.born.is_empty().then(|| trust_setup::init_command(init(), dir)).transpose()?;
    let secured = desc.secured || state.trust_version() > 0;
    let trust = if secured { Some(trust_setup::load_host_key(&desc, cluster, &state, dir)?) } else { None };
    let incarnation_id = new_incarnation()?;
    let cfg = MetaConfig {
        id: me,
        peers: peers.iter().map(|(m, a)| (*m, client_address(*a).to_string())).collect(),
        wall_base: link::wall_base(),
        nonce: incarnation_id.0,
        rules: Rules::ALL,
        init: found,
    };
    let host_options = meta::HostOptions {
        addresses: peers.iter().map(|(m, a)| (*m, a.to_string())).collect(),
        host_memory: available_memory(),
        directory: std::path::absolute(dir)?.display().to_string(),
        backup_token: if secured { None } else { backups::token(dir) },
        ..meta::HostOptions::default()
    };
    let node = MetaServer::with_options(cfg, host_options, log_core, state, host::clock::now());
    let mut backups = backups::Backups::new(dir);
    let hello = Hello::new(cluster, &desc.cluster, NodeId::Mds(me), incarnation_id);
    let mut config = LoopConfig::new(hello);
    config.listen = vec![own, client_address(own)];
    config.max_connections = FileLimit::of_process().connections();
    config.disk = Some(disk);
    config.addresses = peers.iter().filter(|p| p.0 != me).map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
    logging::log_as_server(format!("mds {me}"));
    config.trust = trust;
    let mut event_loop =
        Loop::multihomed(node, config, &desc.extra_addresses).map_err(|e| anyhow!("metadata server {me}: {e}"))?;
    let (mut stored_paths, address_book) = StoredPaths::open(dir, &desc.cluster, cluster);
    event_loop.learn_addresses(&address_book);
    let begin = |wanted: bool| wanted.then(|| announce(&desc.cluster, cluster, me, own)).flatten();
    let mut announced = begin(desc.announce);
    let mut watch = trust_setup::TrustWatcher::new(&desc.cluster);
    let mut sampler = VitalsSampler::new(host::clock::now());
    let hangup = HangupFlag::install().context("failed to install signal handlers")?;
    let banner = format!("metadata server {me} of cluster `{}` is listening on {own}", desc.cluster);
    let HostOptions { level, metrics, syslog, .. } = HostOptions::read(Kind::Mds, a);
    let mut observer = Observer::new(&mut event_loop, &desc.cluster, level, metrics.as_ref());
    let mut forwarder = syslog.map(|to| Forwarder::start(&desc.cluster, dir, to)).transpose()?;
    run(&mut event_loop, &banner, |event_loop| {
        observer.tick(event_loop);
        if secured {
            watch.poll(event_loop);
        }
        let now = event_loop.now();
        if event_loop.node_mut().report_events(now) {
            event_loop.apply(Effects::default());
        }
        if sampler.is_due(now) {
            if let Some(reason) = file_watch.take_failure() {
                let fatal = Some(format!(
                    "metadata server {me}: {reason}. Remount its disk and restart it; if the files are lost, \
                     run `pstorage metadata rebuild`, or replace the server with `rm-mds` and `make-mds`"
                ));
                return event_loop.apply(Effects { fatal, ..Effects::default() });
            }
            backups.poll(event_loop.node_mut());
            stored_paths.update(event_loop);
            paths::report_outages(event_loop);
            let (applied, disk, mut fx) = (event_loop.node().applied(), event_loop.disk_load(), Effects::default());
            event_loop.node_mut().set_vitals(sampler.sample(now, applied, disk), &mut fx);
            event_loop.apply(fx);
            if let Some(f) = &mut forwarder {
                f.forward_new_events(event_loop.node().state());
            }
        }
        if hangup.take() {
            observer.own_level = HostOptions::read(Kind::Mds, a).level;
            match repo::read::<MdsRepo>(dir, "mds.json", "make-mds") {
                Ok(new) if new.announce == announced.is_some() => {}
                Ok(new) => announced = begin(new.announce),
                Err(e) => {
                    return eprintln!("metadata server {me}: reload failed: {e:#}; keeping the previous configuration");
                }
            }
            eprintln!("metadata server {me}: reloaded `{}`", path.display());
        }
    })?;
    drop(announced);
    shut_down(&mut event_loop, MetaServer::stop, MetaServer::is_stopped)
}

/// Announces a metadata server by multicast until the result is dropped. A server on a loopback address is not
/// announced, because no other host can reach it.
fn announce(name: &str, cluster: types::ClusterId, me: MdsId, address: SocketAddr) -> Option<Announcement> {
    if address.ip().is_loopback() {
        return None;
    }
    let service = Service { cluster: name.into(), id: cluster.0, mds: me.0, address };
    let started = Announcement::start(service);
    started.inspect_err(|e| eprintln!("metadata server {me}: failed to start multicast announcements: {e}")).ok()
}

pub fn csd(at: &ClusterSpec, a: &Daemon) -> Result<()> {
    if apply_process_options(a)? {
        return Ok(());
    }
    stop_with_parent(a.exit_with_parent)?;
    let dir = a.repository.as_path();
    let mut desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    let _lock = lock_repository(dir)?;
    let path = dir.join("cs.json");
    let cluster = repo::cluster_id(&path, &desc.cluster_id)?;
    let cs = CsId(desc.id);
    let key = if desc.secured { Some(keys::for_server(&desc.cluster, cluster)?) } else { None };
    let keeper = || key.clone().map(|k| keys::keeper_of(&desc.cluster, k)).transpose();
    let (trust, proxy_trust) = (keeper()?, keeper()?);
    let boot = BootId::read()?;
    let ring = ShmRing::open(Path::new(SHM_DIR), cluster, cs, &boot, desc.ring_bytes as usize)
        .with_context(|| format!("chunk server {cs}"))?;
    let ring: Box<dyn Ring> = Box::new(ring);
    let space = Space::prepare(dir);
    let reserve = space.reserve();
    let disk = open_disk(dir, Options { reserve, zeros: host::directory::ZeroFill::Allocated, ..Options::default() })?;
    let file_watch = FileWatch::watch(disk.directory(), path.clone())?;
    let incarnation_id = replica::lineage::tracked(new_incarnation()?);
    let mut peer_addresses = vec![];
    for (id, text) in &desc.mds {
        peer_addresses.push((*id, repo::address(&path, text)?));
    }
    // The metadata servers may have moved, so try discovery first. If none responds yet, fall back to the stored
    // addresses.
    let (mut stored_paths, mut address_book) = StoredPaths::open(dir, &desc.cluster, cluster);
    let addresses = address_book.expand_metadata_servers(peer_addresses.iter().map(|l| l.1).collect());
    let near = match at.bootstrap[..] {
        [] => find::local_addresses(&desc.cluster, &at.methods, addresses),
        _ => parse_bootstrap(&at.bootstrap)?,
    };
    let search = find::Search {
        name: &desc.cluster,
        local_addresses: near,
        expected_id: Some(cluster),
        methods: &at.methods,
        identity: probe::ProbeIdentity::with_key(incarnation_id),
    };
    let mds: Vec<(MdsId, SocketAddr)> = match search.run(Duration::ZERO) {
        Ok(g) if !g.mds.is_empty() => {
            address_book.merge(&g.address_book);
            g.mds
        }
        Err(e) if e.is::<probe::Rejected>() => {
            return Err(e).with_context(|| {
                format!("chunk server {cs}: the metadata servers that responded are not those of its cluster")
            });
        }
        _ => peer_addresses.iter().map(|(i, a)| (MdsId(*i), client_address(*a))).collect(),
    };
    let known: Vec<(u32, String)> = mds.iter().map(|(m, a)| (m.0, peer_address(*a).to_string())).collect();
    if known != desc.mds {
        desc.mds = known;
        // A full disk must not prevent the server from starting.
        if let Err(e) = repo::write(dir, "cs.json", &desc) {
            eprintln!("chunk server {cs}: failed to save the metadata server addresses: {e:#}");
        }
    }
    let listen = repo::address(&path, &desc.addr)?;
    let extra = &desc.extra_addresses;
    paths::check_configured(&path, listen.ip(), extra)?;
    // Reserve a free port before creating the node, because the node advertises its address.
    let HostOptions { level, metrics, ports, .. } = HostOptions::read(Kind::Cs, a);
    let listen = if listen.port() == 0 && extra.is_empty() { listen_address(cs, listen, &mds) } else { listen };
    let mut reserved = ports::Reservations::new(ports, listen, !extra.is_empty());
    let mut take_port = || reserved.take().with_context(|| format!("chunk server {cs}"));
    let listen = if listen.port() == 0 { take_port()? } else { listen };
    let proxy_address = take_port()?;
    let (host, site) = crate::site::of(&desc).with_context(|| format!("chunk server {cs}"))?;
    let peers: Vec<(NodeId, String)> = mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
    let (proxy, update_proxy) =
        start_write_proxy(cs, cluster, &desc.cluster, proxy_address, extra, &peers, proxy_trust)
            .with_context(|| format!("chunk server {cs} at {listen}"))?;
    update_proxy(ProxyUpdate::Addresses(address_book.clone()));
    let mut own_pace = configured_scrub_pace(&path, desc.scrub_days)?;
    let mut file_limit = FileLimit::of_process();
    let cfg = ChunkConfig {
        addr: listen.to_string(),
        host,
        site,
        wall_base: link::wall_base(),
        mds: mds.iter().map(|m| m.0).collect(),
        cache_bytes: desc.cache_bytes as usize,
        map_cache_bytes: desc.map_cache_bytes.map_or(MAP_CACHE_BYTES, |bytes| bytes.clamp(1 << 20, 1 << 40) as usize),
        pace: own_pace,
        disk_free: space.free(),
        max_files: file_limit.store_files(),
        write_proxy: proxy,
        ..ChunkConfig::new(cs, cluster, incarnation_id, boot_verifier(&boot), host::clock::now())
    };
    let mut node = ChunkServer::open(&mut disk.directory(), Some(ring), cfg)
        .map_err(|e| crate::ssd::journal::explain(dir, &desc, &e))?;
    node.set_disk_exhausted(space.is_exhausted());
    file_limit.log_changes(cs, &node, space.free());
    if space.is_copy_on_write() {
        eprintln!(
            "chunk server {cs}: its files are copy-on-write, so a quarter of the disk is reserved for \
             overwrites; on btrfs, a chunk server newly created with `make-cs` does not need this reserve"
        );
    }
    node.set_disk_id(crate::disk_id::of(dir, boot.as_str()));
    let hello = Hello::new(cluster, &desc.cluster, NodeId::Cs(cs), incarnation_id);
    let mut config = LoopConfig::new(hello);
    config.listen = vec![listen];
    config.max_connections = file_limit.connections_beside_store();
    config.disk = Some(disk);
    config.addresses = peers;
    logging::log_as_server(format!("cs {cs}"));
    config.trust = trust;
    let mut event_loop = Loop::multihomed(node, config, extra).map_err(|e| anyhow!("chunk server {cs}: {e}"))?;
    event_loop.learn_addresses(&address_book);
    drop(reserved);
    let banner = format!("chunk server {cs} of cluster `{}` is listening on {listen}", desc.cluster);
    let hangup = HangupFlag::install().context("failed to install signal handlers")?;
    let newest = |l: &Loop<ChunkServer>| l.key().map(|k| (k.facts.number, k.facts.until));
    let mut last_key = newest(&event_loop);
    // The cluster-wide scrub period in days, or 0 if none is set.
    let mut days = SCRUB_DAYS.default;
    let mut last_poll = Instant::now();
    let mut space_checked = last_poll;
    let mut observer = Observer::new(&mut event_loop, &desc.cluster, level, metrics.as_ref());
    run(&mut event_loop, &banner, |event_loop| {
        observer.tick(event_loop);
        if space.is_copy_on_write() && space_checked.elapsed() >= COW_CHECK {
            space_checked = Instant::now();
            event_loop.node_mut().set_disk_exhausted(space.is_exhausted());
        }
        if last_poll.elapsed() >= POLL_INTERVAL {
            last_poll = Instant::now();
            if let Some(reason) = file_watch.take_failure() {
                let (now, mut fx) = (event_loop.now(), Effects::default());
                event_loop.node_mut().store_vanished(now, &reason, &mut fx);
                return event_loop.apply(fx);
            }
            if stored_paths.update(event_loop) {
                update_proxy(ProxyUpdate::Addresses(event_loop.address_book().clone()));
            }
            let load = event_loop.disk_load();
            event_loop.node_mut().set_load(load);
            if let Some(free) = space.free() {
                event_loop.node_mut().set_disk_free(free);
                file_limit.log_changes(cs, event_loop.node(), Some(free));
            }
            let wanted = SCRUB_DAYS.value_in(event_loop.node().settings());
            if std::mem::replace(&mut days, wanted) != wanted {
                let now = event_loop.now();
                event_loop.node_mut().set_pace(effective_scrub_pace(wanted, own_pace), now);
            }
        }
        if newest(event_loop) != last_key {
            last_key = newest(event_loop);
            event_loop.key().cloned().into_iter().for_each(|key| update_proxy(ProxyUpdate::Key(Box::new(key))));
        }
        if let Some(known) = event_loop.node_mut().new_metadata_servers()
            && let Err(e) = save_mds_addresses(dir, &known)
        {
            eprintln!("chunk server {cs}: failed to save the metadata server addresses: {e:#}");
        }
        for text in event_loop.notices() {
            event_loop.node_mut().report_event(trust_setup::kind_of_notice(&text), &text);
        }
        if !hangup.take() {
            return;
        }
        observer.own_level = HostOptions::read(Kind::Cs, a).level;
        match reload(dir) {
            Ok(pace) => {
                own_pace = pace;
                let now = event_loop.now();
                event_loop.node_mut().set_pace(effective_scrub_pace(days, own_pace), now);
                eprintln!("chunk server {cs}: reloaded `{}`", path.display());
            }
            Err(e) => eprintln!("chunk server {cs}: reload failed: {e:#}; keeping the previous configuration"),
        }
    })?;
    shut_down(&mut event_loop, ChunkServer::stop, ChunkServer::is_stopped)
}

/// What a chunk server passes on to its write proxy.
enum ProxyUpdate {
    Key(Box<Key>),
    Addresses(AddressBook),
}

/// Starts the write proxy: a client inside the chunk server process that writes on behalf of shared writers. It has its
/// own thread and port, and is idle until a shared writer connects.
///
/// Returns the proxy's incarnation and address, and a callback that passes updates to it. An idle proxy has no
/// connection over which it could receive them.
fn start_write_proxy(
    cs: CsId,
    cluster: types::ClusterId,
    name: &str,
    listen: SocketAddr,
    extra_addresses: &[IpAddr],
    mds: &[(NodeId, String)],
    trust: Option<TrustManager>,
) -> Result<((Incarnation, String), Box<dyn Fn(ProxyUpdate)>)> {
    let incarnation_id = new_incarnation()?;
    let ids = mds.iter().filter_map(|(n, _)| if let NodeId::Mds(m) = n { Some(*m) } else { None }).collect();
    let default = ClientConfig::new(ids, incarnation_id, link::wall_base());
    let node = Client::new(ClientConfig { steward: true, ..default }, host::clock::now());
    let mut config = LoopConfig::new(Hello::new(cluster, name, NodeId::Client(incarnation_id), incarnation_id));
    config.listen = vec![listen];
    config.addresses = mds.to_vec();
    let span = tracing::info_span!("write proxy");
    config.log = Box::new(move |line| tracing::info!(parent: &span, "{line}"));
    config.trust = trust;
    let mut event_loop =
        Loop::multihomed(node, config, extra_addresses).map_err(|e| anyhow!("failed to start the write proxy: {e}"))?;
    let addr = event_loop.local_addrs().first().context("the write proxy has no listening port")?.to_string();
    let (sender, updates) = std::sync::mpsc::channel();
    let waker = event_loop.stop_handle();
    std::thread::Builder::new().name("write-proxy".into()).spawn(move || {
        let apply_updates = |event_loop: &mut Loop<Client>| {
            for update in updates.try_iter() {
                match update {
                    ProxyUpdate::Key(key) => event_loop.offer_key(*key),
                    ProxyUpdate::Addresses(book) => event_loop.learn_addresses(&book),
                }
            }
        };
        if let Err(e) = event_loop.run_with(apply_updates) {
            // Exit the whole process, so that shared writers fail over to another proxy.
            eprintln!("chunk server {cs}: write proxy failed: {e}");
            std::process::exit(1);
        }
    })?;
    let send = move |update| {
        // The receiver lives as long as the process.
        let _ = sender.send(update);
        waker.wake();
    };
    Ok(((incarnation_id, addr), Box::new(send)))
}

/// Stores the current metadata server addresses, so that this server can still find the cluster after all the original
/// metadata servers have been replaced.
fn save_mds_addresses(dir: &Path, known: &[(MdsId, String)]) -> Result<()> {
    let mut desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    let mut mds = vec![];
    for (m, a) in known {
        let a: SocketAddr = a.parse().with_context(|| format!("invalid address `{a}` for metadata server {m}"))?;
        mds.push((m.0, peer_address(a).to_string()));
    }
    if mds != desc.mds {
        desc.mds = mds;
        repo::write(dir, "cs.json", &desc)?;
    }
    Ok(())
}

/// Rereads `cs.json` and returns the only setting that can change at run time, the scrub pace.
fn reload(dir: &Path) -> Result<Pace> {
    let desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    configured_scrub_pace(&dir.join("cs.json"), desc.scrub_days)
}

/// Returns the scrub pace for a cluster-wide period of `days`. With 0, the server's own setting applies.
fn effective_scrub_pace(days: u64, own: Pace) -> Pace {
    match days {
        0 => own,
        days => Pace { period: types::Nanos::from_secs(days * 86_400), ..own },
    }
}

/// Converts `scrub_days` from the configuration file at `path` to a scrub pace.
fn configured_scrub_pace(path: &Path, days: Option<f64>) -> Result<Pace> {
    let default = Pace::default();
    let Some(days) = days else { return Ok(default) };
    if !(0.001..=3650.0).contains(&days) {
        bail!(
            "invalid scrub_days in `{}`: {days}; use a number from 0.001 to 3650, or omit it for the default \
             of 30",
            path.display()
        );
    }
    Ok(Pace { period: types::Nanos((days * 86_400e9) as u64), ..default })
}

/// Locks the repository. Retries briefly, because a server that was just killed may still hold the lock.
fn lock_repository(dir: &Path) -> Result<DirectoryLock> {
    let started = Instant::now();
    loop {
        match DirectoryLock::acquire(dir) {
            Err(LockError::Held { .. }) if started.elapsed() < LOCK_TIMEOUT => std::thread::sleep(LOCK_TIMEOUT / 100),
            taken => return Ok(taken?),
        }
    }
}
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Stops the node and runs the event loop until it has left its repository in a clean state.
fn shut_down<N: Node>(
    event_loop: &mut Loop<N>,
    stop: fn(&mut N, types::Nanos, &mut Effects),
    stopped: fn(&N) -> bool,
) -> Result<()> {
    let started = Instant::now();
    let now = event_loop.now();
    let mut fx = Effects::default();
    stop(event_loop.node_mut(), now, &mut fx);
    event_loop.apply(fx);
    while !stopped(event_loop.node()) {
        if started.elapsed() > SHUTDOWN_TIMEOUT {
            bail!(
                "shutdown timed out after {} s waiting for the disk; the server will recover on its next start",
                SHUTDOWN_TIMEOUT.as_secs()
            );
        }
        event_loop.turn(Some(Duration::from_millis(100))).map_err(|e| anyhow!("{e}"))?;
    }
    Ok(())
}

/// Interval at which the daemon passes disk load, free space and settings to the chunk server.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Overwrites use up a copy-on-write file system at the speed of the disk, so its free space is read this often.
const COW_CHECK: Duration = Duration::from_millis(20);

fn open_disk(dir: &Path, options: Options) -> Result<RealDisk> {
    let store = repo::store_dir(dir);
    RealDisk::open(&store, options).map_err(|e| match e.kind {
        DiskErrorKind::Missing => anyhow!(
            "`{}` is missing; restore it from a backup, or create a new repository in another directory",
            store.display()
        ),
        _ => anyhow!("failed to open the store `{}`: {e}; restore it to its original state", store.display()),
    })
}
/// Derives the boot verifier, which changes whenever the host loses its memory contents, from the boot id.
fn boot_verifier(boot: &BootId) -> BootVerifier {
    // 64-bit FNV-1a is enough: the value only has to differ between boots.
    let h =
        boot.as_str().bytes().fold(0xcbf2_9ce4_8422_2325u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    BootVerifier(h.max(1))
}
/// Returns the configured address. If this host no longer has it, returns the local address that routes to the cluster.
fn listen_address(cs: CsId, configured: SocketAddr, mds: &[(MdsId, SocketAddr)]) -> SocketAddr {
    let moved = std::net::UdpSocket::bind(configured).is_err_and(|e| e.kind() == std::io::ErrorKind::AddrNotAvailable);
    let Some(ip) = mds.iter().filter(|_| moved).find_map(|(_, a)| crate::cluster::own_address(*a).ok()) else {
        return configured;
    };
    eprintln!("chunk server {cs}: {} is not an address of this host; listening on {ip} instead", configured.ip());
    SocketAddr::new(ip, 0)
}
