//! `mdsd`: runs a metadata server.

use crate::file_limit::FileLimit;
use crate::file_watch::FileWatch;
use crate::former_members::FormerMembers;
use crate::memory;
use crate::metrics::MetaServerRole;
use crate::options::HostOptions;
use crate::paths::{self, StoredPaths};
use crate::process::{Daemon, apply_process_options, lock_repository, new_incarnation, open_disk, run, shut_down};
use crate::registry::Kind;
use crate::repo::{self, MdsRepo};
use crate::space::Space;
use crate::syslog::Forwarder;
use crate::{backups, trust_setup};
use anyhow::{Context, Result, anyhow, bail};
use discovery::zeroconf::Announcement;
use discovery::zeroconf::responder::Service;
use host::node::Effects;
use host::real::Options;
use lifecycle::observe::Observer;
use lifecycle::vitals::VitalsSampler;
use lifecycle::{logging, stop_with_parent};
use meta::{MetaConfig, MetaServer};
use meta_state::Command;
use net::{HangupFlag, Loop, LoopConfig};
use replica::rules::Rules;
use session::cluster::client_address;
use session::link;
use std::net::SocketAddr;
use types::{MdsId, NodeId};
use wire::hello::Hello;
use wire::risks::Hardware;

/// Returns the memory of which the metadata may use half by default.
fn host_memory(a: &Daemon) -> u64 {
    // Servers started by `dev` are not host services.
    let limit = if a.exit_with_parent { None } else { memory::limits().metadata };
    memory::available_to_metadata_server().min(limit.map_or(u64::MAX, |bytes| 2 * bytes))
}

pub fn mdsd(a: &Daemon) -> Result<()> {
    if apply_process_options(Kind::Mds, a)? {
        return Ok(());
    }
    stop_with_parent(a.exit_with_parent)?;
    let dir = a.repository.as_path();
    let desc: MdsRepo = repo::read(dir, "mds.json", "mds create")?;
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
    let mut former_members = FormerMembers::check(dir, &desc.cluster, cluster, &state)?;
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
        host_memory: host_memory(a),
        directory: std::path::absolute(dir)?.display().to_string(),
        backup_token: if secured { None } else { backups::token(dir) },
        hardware: Some(Hardware {
            host: session::host_name(),
            host_id: crate::site::host_id(),
            disks: crate::hardware::disks([dir.into()]),
        }),
        location: session::location::of_this_host(),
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
    let mut observer =
        Observer::<MetaServerRole>::new(&mut event_loop, &desc.cluster, session::host_name, level, metrics.as_ref());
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
                     run `pstorage metadata rebuild`, or replace the server with `mds remove` and `mds create`"
                ));
                return event_loop.apply(Effects { fatal, ..Effects::default() });
            }
            backups.poll(event_loop.node_mut());
            former_members.update(event_loop.node().state());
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
            observer.log_level.own_level = HostOptions::read(Kind::Mds, a).level;
            match repo::read::<MdsRepo>(dir, "mds.json", "mds create") {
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
