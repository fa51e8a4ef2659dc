//! `mdsd` and `csd`: run one server in the foreground.

mod options;
mod presence;
mod space;
mod syslog;
mod user;

pub use options::file as options_file;

use crate::cluster::{At, client_address, lower_address, parse_bootstrap};
use crate::observe::{self, Observer, Ports};
use crate::register::Kind;
use crate::repo::{self, CsRepo, MdsRepo};
use crate::vitals::Pulse;
use crate::{find, founding, keys, link, notify, probe};
use anyhow::{Context, Result, anyhow, bail};
use chunk::{ChunkConfig, ChunkServer, Pace};
use client::{Client, ClientConfig};
use discovery::zeroconf::{Announcement, responder::Service};
use host::boot::BootId;
use host::disk::{DiskErrorKind, Ring};
use host::lock::{FolderLock, LockError};
use host::node::{Effects, Node};
use host::real::{Options, RealDisk};
use host::shm::{SHM_FOLDER, ShmRing};
use meta::{MetaConfig, MetaServer};
use meta_state::{Command, MemoryKv, State};
use net::{HangupFlag, Loop, LoopConfig, stop_on_signals};
use options::HostOptions;
use presence::Presence;
use replica::rules::Rules;
use space::Space;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use syslog::Forwarder;
use trust::{Keeper, Key};
use types::{BootVerifier, CsId, Incarnation, MdsId, NodeId};
use wire::hello::Hello;
use wire::settings::SCRUB_DAYS;

/// Run a server in the foreground.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  mdsd -r /var/lib/pstorage/mds             a metadata server, until a signal ends it
  csd -r /disk1/cs                          a chunk server
  csd -D -l /var/log/cs1.log -r /disk1/cs   in the background
  csd -v --metrics 127.0.0.1:2530 -r /disk1/cs

`make-mds` and `make-cs` make repositories, and the host starts those servers by itself: see `pstorage service --help`. SIGTERM
stops a server in order. At SIGHUP it reads what of its description may change while it runs.

`mds.config` and `cs.config` hold options for all servers of a host: see pstorage-config-files(7). The settings mds.log.level and
cs.log.level (`pstorage set-config`) change the level of all servers while they run.")]
pub struct Daemon {
    /// Its repository.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    pub repository: PathBuf,
    /// Go on in the background; this command ends when the server can be used.
    #[arg(short = 'D', long, requires = "log", conflicts_with = "with_parent")]
    daemonize: bool,
    /// File for messages.
    #[arg(short = 'l', long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// What is logged: 1 starts and failures, 2 what happens (the default), 3 also the load, 4 also every message.
    #[arg(short = 'd', long, value_name = "LEVEL", value_parser = clap::value_parser!(u8).range(1..=i64::from(observe::MESSAGES)))]
    log_level: Option<u8>,
    /// One level more, each time it is given.
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Run as this user, who must own the repository and /etc/pstorage/clusters/NAME.
    #[arg(short = 'u', long, value_name = "USER")]
    user: Option<String>,
    /// Serve metrics for Prometheus here, at the first free port.
    #[arg(long, value_name = "ADDR:PORT[-PORT]")]
    metrics: Option<Ports>,
    /// Stop in order when the process that started this one ends.
    #[arg(long)]
    pub with_parent: bool,
}

/// With `on` the end of the parent is a request to stop from now on.
pub fn follow_parent(on: bool) -> Result<()> {
    if on {
        let parent = rustix::process::getppid();
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
            .context("watch the parent process")?;
        if rustix::process::getppid() != parent || parent.is_none_or(|p| p.is_init()) {
            bail!("the process that started this one has ended already");
        }
    }
    Ok(())
}

/// A server that fails leaves its peers this time to read why, before its connections are reset.
const LAST_WORDS: Duration = Duration::from_millis(100);
/// A stop in order may take so long before the process ends without it.
const STOP: Duration = Duration::from_secs(20);

fn incarnation() -> Result<Incarnation> {
    Ok(Incarnation(host::random::nonzero_u64().context("random numbers")?))
}
fn log(who: String) -> Box<dyn FnMut(&str) + Send> {
    Box::new(move |line| {
        if !observe::logs() {
            return;
        }
        let now = link::wall_base().saturating_add_unsigned(host::clock::now().0);
        eprintln!("{} {who}: {line}", crate::units::time(now));
    })
}

/// Runs the loop until a signal or an error. `after` each turn. `who` can be used from now on.
fn run<N: Node>(looped: &mut Loop<N>, who: &str, mut after: impl FnMut(&mut Loop<N>)) -> Result<()> {
    stop_on_signals(&looped.stop_handle()).context("signal handlers")?;
    let mut watchdog = notify::Watchdog::begin(looped.stop_handle())?;
    eprintln!("{who}");
    notify::ready(who);
    let turned = |looped: &mut Loop<N>| {
        watchdog.turned();
        after(looped);
    };
    if let Err(e) = looped.run_with(turned) {
        // By such a report a chunk server tells the event log why it ends.
        looped.last_words(|m| matches!(m, wire::Msg::Care(wire::integrity::Care::Report { .. })));
        std::thread::sleep(LAST_WORDS);
        bail!("{e}");
    }
    notify::stopping();
    Ok(())
}

/// The same command in the background and as another user, if that is wanted: true = it runs in another process.
fn elsewhere(a: &Daemon) -> Result<bool> {
    if let Some(log) = a.log.as_ref().filter(|_| !user::changed()) {
        if a.daemonize && !notify::in_background() {
            notify::start(notify::same_command()?, log)?;
            return Ok(true);
        }
        notify::log_to(log)?;
    }
    if let Some(name) = &a.user {
        user::change(name, &a.repository)?;
    }
    Ok(false)
}

pub fn mdsd(a: &Daemon) -> Result<()> {
    if elsewhere(a)? {
        return Ok(());
    }
    follow_parent(a.with_parent)?;
    let dir = a.repository.as_path();
    let desc: MdsRepo = repo::read(dir, "mds.json", "make-mds")?;
    let _lock = lock(dir)?;
    let path = dir.join("mds.json");
    let cluster = repo::cluster_id(&path, &desc.cluster_id)?;
    Space::prepare(dir);
    let disk = open_disk(dir, Options::default())?;
    let presence = Presence::watch(disk.folder(), path.clone())?;
    let seed = host::random::nonzero_u64()?;
    let owner = Some(MdsId(desc.id));
    let options = consensus::OpenOptions { cluster: Some(cluster), owner, seed, ..consensus::OpenOptions::default() };
    let (log_core, recovered) = consensus::open(&mut disk.folder(), &options)
        .with_context(|| format!("metadata server {} in `{}`", desc.id, dir.display()))?;
    let state = match &recovered.snapshot {
        Some(s) => State::load(&s.data).map_err(|e| anyhow!("snapshot in `{}`: {e}", dir.display()))?,
        None => State::open(MemoryKv::default()).map_err(|e| anyhow!("{e:?}"))?,
    };
    let mut peers = vec![];
    for (id, text) in &desc.peers {
        peers.push((MdsId(*id), repo::address(&path, text)?));
    }
    let me = MdsId(desc.id);
    let Some(own) = peers.iter().find(|p| p.0 == me).map(|p| p.1) else {
        bail!("{}: metadata server {} itself is not among the peers", repo::damaged(&path), desc.id);
    };
    // Whoever came later finds a cluster that was founded by others.
    let init = || Command::Init {
        cluster,
        name: desc.cluster.clone(),
        layout: desc.layout,
        mds: peers.iter().map(|(m, a)| (*m, a.to_string())).collect(),
        time: desc.created,
    };
    let found = desc.born.is_empty().then(|| founding::command(init(), dir)).transpose()?;
    let secured = desc.secured || state.trust_number() > 0;
    let trust = if secured { Some(founding::keeper(&desc, cluster, &state, dir)?) } else { None };
    let life = incarnation()?;
    let cfg = MetaConfig {
        id: me,
        peers: peers.iter().map(|(m, a)| (*m, client_address(*a).to_string())).collect(),
        wall_base: link::wall_base(),
        nonce: life.0,
        rules: Rules::ALL,
        found,
    };
    let node = MetaServer::new(cfg, log_core, state, host::clock::now());
    let hello = Hello::new(cluster, &desc.cluster, NodeId::Mds(me), life);
    let mut config = LoopConfig::new(hello);
    config.listen = vec![own, client_address(own)];
    config.disk = Some(disk);
    config.addresses = peers.iter().filter(|p| p.0 != me).map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
    config.log = log(format!("mds {me}"));
    config.trust = trust;
    let mut looped = Loop::new(node, config).map_err(|e| anyhow!("metadata server {me}: {e}"))?;
    let begin = |wanted: bool| wanted.then(|| announce(&desc.cluster, cluster, me, own)).flatten();
    let mut announced = begin(desc.announce);
    let mut watch = founding::Watch::new(&desc.cluster);
    let mut pulse = Pulse::new(host::clock::now());
    let hangup = HangupFlag::install().context("signal handlers")?;
    let who = format!("metadata server {me} of cluster `{}` listens at {own}", desc.cluster);
    let HostOptions { level, metrics, syslog } = HostOptions::read(Kind::Mds, a);
    let mut observer = Observer::new(&mut looped, &desc.cluster, level, metrics.as_ref());
    let mut forwarder = syslog.map(|to| Forwarder::begin(&desc.cluster, dir, to)).transpose()?;
    run(&mut looped, &who, |looped| {
        observer.turned(looped);
        if secured {
            watch.look(looped);
        }
        let now = looped.now();
        if looped.node_mut().tell_people(now) {
            looped.apply(Effects::default());
        }
        if pulse.due(now) {
            if let Some(reason) = presence.lost() {
                let fatal = Some(format!(
                    "metadata server {me}: {reason}. Mount its disk again and restart it; if the files are lost, remove \
                     it with `rm-mds` and add a new one with `make-mds`"
                ));
                return looped.apply(Effects { fatal, ..Effects::default() });
            }
            let (applied, disk, mut fx) = (looped.node().applied(), looped.disk_load(), Effects::default());
            looped.node_mut().set_vitals(pulse.look(now, applied, disk), &mut fx);
            looped.apply(fx);
            if let Some(f) = &mut forwarder {
                f.look(looped.node().state());
            }
        }
        if hangup.take() {
            observer.own_level = HostOptions::read(Kind::Mds, a).level;
            match repo::read::<MdsRepo>(dir, "mds.json", "make-mds") {
                Ok(new) if new.announce == announced.is_some() => {}
                Ok(new) => announced = begin(new.announce),
                Err(e) => return eprintln!("metadata server {me}: {e:#}; what was read before stays in force"),
            }
            eprintln!("metadata server {me}: `{}` was read again", path.display());
        }
    })?;
    drop(announced);
    finish(&mut looped, MetaServer::stop, MetaServer::stopped)
}

/// Announces a metadata server by multicast, for as long as the result lives. On loopback there is nobody to tell.
fn announce(name: &str, cluster: types::ClusterId, me: MdsId, address: SocketAddr) -> Option<Announcement> {
    if address.ip().is_loopback() {
        return None;
    }
    let service = Service { cluster: name.into(), id: cluster.0, mds: me.0, address };
    let begun = Announcement::begin(service, log(format!("mds {me}")));
    begun.inspect_err(|e| eprintln!("metadata server {me} is not announced by multicast: {e}")).ok()
}

pub fn csd(at: &At, a: &Daemon) -> Result<()> {
    if elsewhere(a)? {
        return Ok(());
    }
    follow_parent(a.with_parent)?;
    let dir = a.repository.as_path();
    let mut desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    let _lock = lock(dir)?;
    let path = dir.join("cs.json");
    let cluster = repo::cluster_id(&path, &desc.cluster_id)?;
    let cs = CsId(desc.id);
    let key = if desc.secured { Some(keys::for_server(&desc.cluster, cluster)?) } else { None };
    let keeper = || key.clone().map(|k| keys::keeper_of(&desc.cluster, k)).transpose();
    let (trust, stewards) = (keeper()?, keeper()?);
    let boot = BootId::read()?;
    let ring = ShmRing::open(Path::new(SHM_FOLDER), cluster, cs, &boot, desc.ring_bytes as usize)
        .with_context(|| format!("chunk server {cs}"))?;
    let ring: Box<dyn Ring> = Box::new(ring);
    let space = Space::prepare(dir);
    let reserve = space.reserve();
    let disk = open_disk(dir, Options { reserve, zeros: host::folder::Zeros::Allocated, ..Options::default() })?;
    let presence = Presence::watch(disk.folder(), path.clone())?;
    let life = replica::lineage::tracked(incarnation()?);
    let mut lower = vec![];
    for (id, text) in &desc.mds {
        lower.push((*id, repo::address(&path, text)?));
    }
    // The group may have moved; when nobody answers yet, what is written down will do.
    let addresses: Vec<SocketAddr> = lower.iter().map(|l| l.1).collect();
    let near = match at.bootstrap[..] {
        [] => find::written_down(&desc.cluster, &at.ways, addresses),
        _ => parse_bootstrap(&at.bootstrap)?,
    };
    let search = find::Search {
        name: &desc.cluster,
        near,
        want: Some(cluster),
        ways: &at.ways,
        who: probe::Asker::with_key(life),
    };
    let mds: Vec<(MdsId, SocketAddr)> = match search.run(Duration::ZERO) {
        Ok(g) if !g.mds.is_empty() => g.mds,
        Err(e) if e.is::<probe::Stranger>() => {
            return Err(e).with_context(|| format!("chunk server {cs}: what answers is not its cluster"));
        }
        _ => lower.iter().map(|(i, a)| (MdsId(*i), client_address(*a))).collect(),
    };
    let known: Vec<(u32, String)> = mds.iter().map(|(m, a)| (m.0, lower_address(*a).to_string())).collect();
    if known != desc.mds {
        desc.mds = known;
        // A full disk must not prevent the start.
        if let Err(e) = repo::write(dir, "cs.json", &desc) {
            eprintln!("chunk server {cs}: the addresses of the metadata servers were not saved: {e:#}");
        }
    }
    let listen = repo::address(&path, &desc.addr)?;
    // A free port is taken before the node is made, because it tells everybody where it is.
    let reserved = (listen.port() == 0).then(|| reserve_port(here(cs, listen, &mds))).transpose()?;
    let listen = reserved.as_ref().map_or(listen, |(_, at)| *at);
    let (host, site) = crate::site::of(&desc).with_context(|| format!("chunk server {cs}"))?;
    let peers: Vec<(NodeId, String)> = mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
    let (steward, tell_steward) = steward(cs, cluster, &desc.cluster, listen, &peers, stewards)?;
    let mut own_pace = pace(&path, desc.scrub_days)?;
    let cfg = ChunkConfig {
        addr: listen.to_string(),
        host,
        site,
        wall_base: link::wall_base(),
        mds: mds.iter().map(|m| m.0).collect(),
        cache_bytes: desc.cache_bytes as usize,
        pace: own_pace,
        disk_free: space.free(),
        max_files: store_files(),
        steward,
        ..ChunkConfig::new(cs, cluster, life, verifier(&boot), host::clock::now())
    };
    let mut node = ChunkServer::open(&mut disk.folder(), Some(ring), cfg)
        .map_err(|e| crate::ssd::journal::explain(dir, &desc, &e))?;
    node.set_disk_exhausted(space.is_exhausted());
    explain_limits(cs, &node, &space);
    node.set_disk_id(crate::disk_id::of(dir, boot.as_str()));
    let hello = Hello::new(cluster, &desc.cluster, NodeId::Cs(cs), life);
    let mut config = LoopConfig::new(hello);
    config.listen = vec![listen];
    config.disk = Some(disk);
    config.addresses = peers;
    config.log = log(format!("cs {cs}"));
    config.trust = trust;
    let mut looped = Loop::new(node, config).map_err(|e| anyhow!("chunk server {cs}: {e}"))?;
    drop(reserved);
    let who = format!("chunk server {cs} of cluster `{}` listens at {listen}", desc.cluster);
    let hangup = HangupFlag::install().context("signal handlers")?;
    let newest = |l: &Loop<ChunkServer>| l.key().map(|k| (k.facts.number, k.facts.until));
    let mut told = newest(&looped);
    // What the cluster wants, if anything.
    let mut days = SCRUB_DAYS.usual;
    let mut looked = Instant::now();
    let mut space_checked = looked;
    let HostOptions { level, metrics, .. } = HostOptions::read(Kind::Cs, a);
    let mut observer = Observer::new(&mut looped, &desc.cluster, level, metrics.as_ref());
    run(&mut looped, &who, |looped| {
        observer.turned(looped);
        if space.is_copy_on_write() && space_checked.elapsed() >= COW_CHECK {
            space_checked = Instant::now();
            looped.node_mut().set_disk_exhausted(space.is_exhausted());
        }
        if looked.elapsed() >= LOOK {
            looked = Instant::now();
            if let Some(reason) = presence.lost() {
                let (now, mut fx) = (looped.now(), Effects::default());
                looped.node_mut().store_vanished(now, &reason, &mut fx);
                return looped.apply(fx);
            }
            let load = looped.disk_load();
            looped.node_mut().set_load(load);
            if let Some(free) = space.free() {
                looped.node_mut().set_disk_free(free);
            }
            let wanted = SCRUB_DAYS.of(looped.node().settings());
            if std::mem::replace(&mut days, wanted) != wanted {
                let now = looped.now();
                looped.node_mut().set_pace(pace_within(wanted, own_pace), now);
            }
        }
        if newest(looped) != told {
            told = newest(looped);
            looped.key().cloned().into_iter().for_each(&tell_steward);
        }
        if let Some(known) = looped.node_mut().new_metadata_servers()
            && let Err(e) = remember(dir, &known)
        {
            eprintln!("chunk server {cs}: where the metadata servers are is not written down: {e:#}");
        }
        for text in looped.notices() {
            looped.node_mut().notice(founding::kind_of_notice(&text), &text);
        }
        if !hangup.take() {
            return;
        }
        observer.own_level = HostOptions::read(Kind::Cs, a).level;
        match reload(dir) {
            Ok(pace) => {
                own_pace = pace;
                let now = looped.now();
                looped.node_mut().set_pace(pace_within(days, own_pace), now);
                eprintln!("chunk server {cs}: `{}` was read again", path.display());
            }
            Err(e) => eprintln!("chunk server {cs}: {e:#}; what was read before stays in force"),
        }
    })?;
    finish(&mut looped, ChunkServer::stop, ChunkServer::stopped)
}

/// Starts the client beside a chunk server that writes files for hosts that share them, on a thread and a port of its own:
/// it sleeps until somebody asks. Who it is, and where; and what takes new keys of this host to it, for while it sleeps it is
/// connected with nobody who would tell it.
fn steward(
    cs: CsId,
    cluster: types::ClusterId,
    name: &str,
    listen: SocketAddr,
    mds: &[(NodeId, String)],
    trust: Option<Keeper>,
) -> Result<((Incarnation, String), Box<dyn Fn(Key)>)> {
    let life = incarnation()?;
    let ids = mds.iter().filter_map(|(n, _)| if let NodeId::Mds(m) = n { Some(*m) } else { None }).collect();
    let usual = ClientConfig::new(ids, life, link::wall_base());
    let node = Client::new(ClientConfig { steward: true, ..usual }, host::clock::now());
    let mut config = LoopConfig::new(Hello::new(cluster, name, NodeId::Client(life), life));
    config.listen = vec![SocketAddr::new(listen.ip(), 0)];
    config.addresses = mds.to_vec();
    config.log = log(format!("cs {cs} steward"));
    config.trust = trust;
    let mut looped = Loop::new(node, config).map_err(|e| anyhow!("chunk server {cs} at {listen}, beside it: {e}"))?;
    let addr = looped.local_addrs().first().context("a port for the steward")?.to_string();
    let (tell, told) = std::sync::mpsc::channel::<Key>();
    let bell = looped.stop_handle();
    std::thread::Builder::new().name("steward".into()).spawn(move || {
        if let Err(e) = looped.run_with(|looped| told.try_iter().for_each(|key| looped.offer_key(key))) {
            // One process, one fate: whoever shares files through it has to find another one.
            eprintln!("chunk server {cs}: steward: {e}");
            std::process::exit(1);
        }
    })?;
    let tell = move |key| {
        // It ends with this process and not before.
        let _ = tell.send(key);
        bell.wake();
    };
    Ok(((life, addr), Box::new(tell)))
}

/// Writes down where the metadata servers are: this server finds them again when all that it was made with are gone.
fn remember(dir: &Path, known: &[(MdsId, String)]) -> Result<()> {
    let mut desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    let mut mds = vec![];
    for (m, a) in known {
        let a: SocketAddr = a.parse().with_context(|| format!("address `{a}` of metadata server {m}"))?;
        mds.push((m.0, lower_address(a).to_string()));
    }
    if mds != desc.mds {
        desc.mds = mds;
        repo::write(dir, "cs.json", &desc)?;
    }
    Ok(())
}

/// What of a chunk server's description may change while it runs.
fn reload(dir: &Path) -> Result<Pace> {
    let desc: CsRepo = repo::read(dir, "cs.json", "make-cs")?;
    pace(&dir.join("cs.json"), desc.scrub_days)
}

/// How fast it looks where the cluster wants it done in so many days; 0 = by its own description.
fn pace_within(days: u64, own: Pace) -> Pace {
    match days {
        0 => own,
        days => Pace { period: types::Nanos::from_secs(days * 86_400), ..own },
    }
}

/// How fast a chunk server looks for damage, by its description `path`.
fn pace(path: &Path, days: Option<f64>) -> Result<Pace> {
    let usual = Pace::default();
    let Some(days) = days else { return Ok(usual) };
    if !(0.001..=3650.0).contains(&days) {
        bail!("`{}`: scrub_days is {days}; give a number from 0.001 to 3650, or leave it out for 30", path.display());
    }
    Ok(Pace { period: types::Nanos((days * 86_400e9) as u64), ..usual })
}

/// The server of this folder alone. One that was killed just now may take a moment to be gone.
fn lock(dir: &Path) -> Result<FolderLock> {
    let begun = Instant::now();
    loop {
        match FolderLock::take(dir) {
            Err(LockError::Held { .. }) if begun.elapsed() < DYING => std::thread::sleep(DYING / 100),
            taken => return Ok(taken?),
        }
    }
}
const DYING: Duration = Duration::from_secs(2);

/// Lets a node finish what makes its folder clean.
fn finish<N: Node>(
    looped: &mut Loop<N>,
    stop: fn(&mut N, types::Nanos, &mut Effects),
    stopped: fn(&N) -> bool,
) -> Result<()> {
    let begun = Instant::now();
    let now = looped.now();
    let mut fx = Effects::default();
    stop(looped.node_mut(), now, &mut fx);
    looped.apply(fx);
    while !stopped(looped.node()) {
        if begun.elapsed() > STOP {
            bail!("the disk did not finish within {} s; the next start recovers", STOP.as_secs());
        }
        looped.turn(Some(Duration::from_millis(100))).map_err(|e| anyhow!("{e}"))?;
    }
    Ok(())
}

/// What passes between a chunk server and whoever runs it is looked at this often.
const LOOK: Duration = Duration::from_secs(1);
/// Overwrites use up a copy-on-write file system at the speed of the disk, so its free space is read this often.
const COW_CHECK: Duration = Duration::from_millis(20);

/// Descriptors that the store may use. The rest of the limit is for connections.
fn store_files() -> u32 {
    let limit = host::open_files::limit();
    u32::try_from(limit - (limit / 2).min(CONNECTION_FILES)).unwrap_or(u32::MAX)
}
const CONNECTION_FILES: u64 = 4096;

/// Logs the limits of the host that keep a chunk server from using its whole disk.
fn explain_limits(cs: CsId, node: &ChunkServer, space: &Space) {
    if space.free().is_some_and(|free| node.store().is_limited_by_files(free)) {
        eprintln!(
            "chunk server {cs}: the hard limit of {} open files caps its capacity at {} MiB; raise it (`ulimit -Hn`, or \
             LimitNOFILE for a service) to use the whole disk",
            host::open_files::limit(),
            node.space().capacity >> 20
        );
    }
    if space.is_copy_on_write() {
        eprintln!(
            "chunk server {cs}: its files are copy-on-write, so it leaves a quarter of the disk free for overwrites; on \
             btrfs, a chunk server newly made with `make-cs` does not need that"
        );
    }
}

fn open_disk(dir: &Path, options: Options) -> Result<RealDisk> {
    let store = repo::store_folder(dir);
    RealDisk::open(&store, options).map_err(|e| match e.kind {
        DiskErrorKind::Missing => anyhow!(
            "`{}` is missing: restore it from a copy, or make the repository anew in another folder",
            store.display()
        ),
        _ => anyhow!("{e}; `{}` is the store of this repository: restore it as it was", store.display()),
    })
}
/// What the memory of this host is known by.
fn verifier(boot: &BootId) -> BootVerifier {
    // FNV-1a, 64 bit: only has to differ between boots.
    let h =
        boot.as_str().bytes().fold(0xcbf2_9ce4_8422_2325u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    BootVerifier(h.max(1))
}
/// The address that a chunk server was made with; the one from which the cluster is reached, if this host does not have that.
fn here(cs: CsId, made: SocketAddr, mds: &[(MdsId, SocketAddr)]) -> SocketAddr {
    let moved = std::net::UdpSocket::bind(made).is_err_and(|e| e.kind() == std::io::ErrorKind::AddrNotAvailable);
    let Some(ip) = mds.iter().filter(|_| moved).find_map(|(_, a)| crate::make::own_address(*a).ok()) else {
        return made;
    };
    eprintln!("chunk server {cs}: {} is no address of this host; it listens at {ip}", made.ip());
    SocketAddr::new(ip, 0)
}
/// A free port, and a socket that keeps the kernel from handing it to the steward or another server meanwhile. The socket does
/// not listen, so whoever names the port can (socket(7), SO_REUSEADDR).
fn reserve_port(a: SocketAddr) -> Result<(std::os::fd::OwnedFd, SocketAddr)> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt};
    let family = if a.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &a).with_context(|| format!("listen at {a}"))?;
    let at = getsockname(&socket)?.try_into()?;
    Ok((socket, at))
}
