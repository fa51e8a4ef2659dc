//! `csd`: runs a chunk server.

use crate::file_limit::FileLimit;
use crate::file_watch::FileWatch;
use crate::ledger_file::LedgerFile;
use crate::memory::{self, Limits};
use crate::metrics::ChunkServerRole;
use crate::options::HostOptions;
use crate::paths::{self, StoredPaths};
use crate::process::{
    Daemon, POLL_INTERVAL, apply_process_options, lock_repository, new_incarnation, open_disk, run, shut_down,
};
use crate::registry::Kind;
use crate::repo::{self, CsRepo};
use crate::space::Space;
use crate::write_proxy::{ProxyUpdate, start_write_proxy};
use crate::{hardware, ports};
use anyhow::{Context, Result, anyhow, bail};
use chunk::{ChunkConfig, ChunkServer, Pace};
use host::boot::BootId;
use host::disk::Ring;
use host::node::Effects;
use host::real::Options;
use host::shm::{SHM_DIR, ShmRing};
use lifecycle::observe::Observer;
use lifecycle::{logging, stop_with_parent};
use net::{HangupFlag, Loop, LoopConfig};
use session::cluster::{ClusterSpec, client_address, parse_bootstrap, peer_address};
use session::{find, keys, link, probe};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use types::{BootVerifier, CsId, MdsId, NodeId};
use wire::hello::Hello;
use wire::risks::Hardware;
use wire::settings::SCRUB_DAYS;

pub fn csd(at: &ClusterSpec, a: &Daemon) -> Result<()> {
    if apply_process_options(Kind::Cs, a)? {
        return Ok(());
    }
    stop_with_parent(a.exit_with_parent)?;
    let dir = a.repository.as_path();
    let mut desc: CsRepo = repo::read(dir, "cs.json", "cs create")?;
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
    let disks = hardware::disks([vec![repo::store_dir(dir)], crate::journal::external_dirs(dir)].concat());
    let mut hardware = hardware::Reporter::new(Hardware { host: host.clone(), host_id: site.host_id.clone(), disks });
    let peers: Vec<(NodeId, String)> = mds.iter().map(|(m, a)| (NodeId::Mds(*m), a.to_string())).collect();
    let (proxy, update_proxy) =
        start_write_proxy(cs, cluster, &desc.cluster, proxy_address, extra, &peers, proxy_trust)
            .with_context(|| format!("chunk server {cs} at {listen}"))?;
    update_proxy(ProxyUpdate::Addresses(address_book.clone()));
    let mut own_pace = configured_scrub_pace(&path, desc.scrub_days)?;
    let mut file_limit = FileLimit::of_process();
    let (memory_watch, limits) = memory::Watch::start(!a.exit_with_parent)?;
    let caches = |limits: Limits| limits.caches_of_server(desc.cache_bytes, desc.map_cache_bytes);
    let cfg = ChunkConfig {
        addr: listen.to_string(),
        host,
        site,
        wall_base: link::wall_base(),
        mds: mds.iter().map(|m| m.0).collect(),
        caches: caches(limits),
        bounds: limits.bounds,
        pace: own_pace,
        disk_free: space.free(),
        disk_queue_depth: hardware::queue_depth(&repo::store_dir(dir)),
        max_files: file_limit.store_files(),
        write_proxy: proxy,
        ..ChunkConfig::new(cs, cluster, incarnation_id, boot_verifier(&boot), host::clock::now())
    };
    let read_map_bytes = Limits::read_map_bytes(&cfg.caches);
    let mut node = ChunkServer::open(&mut disk.directory(), Some(ring), cfg)
        .map_err(|e| crate::journal::explain(dir, &desc, &e))?;
    let mut ledger_file = LedgerFile::open(dir, &mut node);
    node.set_disk_exhausted(space.is_exhausted());
    file_limit.log_changes(cs, &node, space.free());
    if space.is_copy_on_write() {
        eprintln!(
            "chunk server {cs}: its files are copy-on-write, so a quarter of the disk is reserved for \
             overwrites; on btrfs, a chunk server newly created with `cs create` does not need this reserve"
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
    event_loop.offer_direct_reads(read_map_bytes);
    drop(reserved);
    let banner = format!("chunk server {cs} of cluster `{}` is listening on {listen}", desc.cluster);
    let hangup = HangupFlag::install().context("failed to install signal handlers")?;
    let newest = |l: &Loop<ChunkServer>| l.key().map(|k| (k.facts.number, k.facts.until));
    let mut last_key = newest(&event_loop);
    // The cluster-wide scrub period in days, or 0 if none is set.
    let mut days = SCRUB_DAYS.default;
    let mut last_poll = Instant::now();
    let mut space_checked = last_poll;
    let mut observer =
        Observer::<ChunkServerRole>::new(&mut event_loop, &desc.cluster, session::host_name, level, metrics.as_ref());
    let mut coders = crate::coders::Coders::new();
    run(&mut event_loop, &banner, |event_loop| {
        let send_queues = event_loop.send_queues();
        if event_loop.node_mut().set_send_queues(&send_queues) {
            event_loop.apply(Effects::default());
        }
        coders.exchange(event_loop);
        ledger_file.exchange(event_loop);
        observer.tick(event_loop);
        hardware.tick(event_loop);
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
            if let Some(limits) = memory_watch.take_change() {
                event_loop.node_mut().set_memory_limits(caches(limits), limits.bounds);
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
        for net::Notice { kind, text } in event_loop.take_notices() {
            event_loop.node_mut().report_event(kind, &text);
        }
        if !hangup.take() {
            return;
        }
        observer.log_level.own_level = HostOptions::read(Kind::Cs, a).level;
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

/// Stores the current metadata server addresses, so that this server can still find the cluster after all the original
/// metadata servers have been replaced.
fn save_mds_addresses(dir: &Path, known: &[(MdsId, String)]) -> Result<()> {
    let mut desc: CsRepo = repo::read(dir, "cs.json", "cs create")?;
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
    let desc: CsRepo = repo::read(dir, "cs.json", "cs create")?;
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

/// Overwrites use up a copy-on-write file system at the speed of the disk, so its free space is read this often.
const COW_CHECK: Duration = Duration::from_millis(20);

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
    let Some(ip) = mds.iter().filter(|_| moved).find_map(|(_, a)| session::cluster::own_address(*a).ok()) else {
        return configured;
    };
    eprintln!("chunk server {cs}: {} is not an address of this host; listening on {ip} instead", configured.ip());
    SocketAddr::new(ip, 0)
}
