//! The start and the event loop of the agent.

use crate::metrics::AgentRole;
use crate::services::NodeServices;
use crate::table;
use agent::{Agent, AgentConfig, AgentRules, Clearance};
use agentd::Server;
use agentd::signals::{self, Caught};
use anyhow::{Context, Result, bail, ensure};
use gateway::Listener;
use host::node::Effects;
use lifecycle::observe::{Observer, Ports};
use lifecycle::{logging, notify};
use net::{Loop, LoopConfig, SignalFlag};
use session::cluster::{ClusterSpec, own_address};
use session::node::{self, SocketPath};
use session::probe::{ClusterInfo, ProbeIdentity};
use session::rediscovery::Rediscovery;
use session::{find, keys, known};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;
use types::{Incarnation, NodeId};
use wire::coordination::{ADDRESSES_MAX, BootId, NodeIdentity};
use wire::hello::Hello;

/// The longest time between checks for a signal.
const TURN_LIMIT: Duration = Duration::from_millis(250);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// How an agent runs.
#[derive(Default)]
pub struct Options {
    /// Where other nodes reach this one's services. If empty, the addresses that lead to the metadata servers.
    pub addresses: Vec<IpAddr>,
    pub log: Option<PathBuf>,
    pub metrics: Option<Ports>,
    /// The HA manager is not started.
    pub no_ha: bool,
    pub no_disk_monitor: bool,
    pub no_backups: bool,
    pub no_mirroring: bool,
    /// SIGINT leaves the HA resources running for the next agent.
    pub restart_on_interrupt: bool,
    pub exit_with_parent: bool,
    /// This is a further node on the machine, which has only the processes that name it.
    pub simulated: bool,
}

/// Runs the agent until a signal has made it leave the cluster.
pub fn run(at: &ClusterSpec, a: &Options) -> Result<()> {
    let (cluster, name) = (at.name()?, node::name(at)?);
    node::check_name(&name).context("choose a name with --node")?;
    if let Some(stored) = node::stored_name(cluster).filter(|stored| *stored != name && !a.simulated) {
        bail!(
            "this host is node `{stored}`, and a fence of `{name}` would miss its mounts and gateways; to rename it, stop \
             them and delete clusters/{cluster}/node in the configuration directory"
        );
    }
    ensure!(a.addresses.len() <= ADDRESSES_MAX, "a node can have at most {ADDRESSES_MAX} addresses");
    if let Some(address) = a.addresses.iter().find(|address| address.is_unspecified() || address.is_multicast()) {
        bail!("other nodes cannot connect to {address}; give one of this host's addresses with -a");
    }
    lifecycle::stop_with_parent(a.exit_with_parent)?;
    host::open_files::raise_limit();
    let stop = SignalFlag::install().context("failed to install signal handlers")?;
    let interrupt = Caught::install(signals::INTERRUPT).context("failed to install signal handlers")?;
    match &a.log {
        Some(path) => logging::log_to_file(Some(path))?,
        None => logging::log_as_server("agent".into()),
    }
    for address in a.addresses.iter().filter(|address| UdpSocket::bind((**address, 0)).is_err()) {
        tracing::warn!("this host does not have the address {address}; other nodes cannot reach its groups there");
    }
    let (_socket, listener) = listen(cluster, &name)?;
    // Mounts may start as soon as the agent is ready. A mistyped cluster must not become known to this host, though.
    if session::cluster::config_dirs().iter().any(|dir| dir.join("clusters").join(cluster).is_dir()) {
        store_name(cluster, &name);
    }
    notify::ready(&format!("node {name} is looking for cluster {cluster}"));
    let incarnation = keys::client_id(cluster)?;
    let Some(found) = find_cluster(at, incarnation, &stop)? else { return Ok(()) };
    let identity = identity(cluster, name, &a.addresses, &found)?;
    let table = table::for_node(a, session::location::is_witness());
    let services = NodeServices::start(at, &identity.name, table)?;
    let mut leftovers = ha_exec::Leftovers::new(cluster, &identity.name)?;
    let handover = ha_exec::Handover::new(cluster, &identity.name, incarnation)?;
    let mds = found.mds.iter().map(|(id, _)| *id).collect();
    let agent = Agent::new(AgentConfig { incarnation, identity, mds, rules: AgentRules::ALL }, host::clock::now());
    let mut config = LoopConfig::new(Hello::new(found.cluster, cluster, NodeId::Client(incarnation), incarnation));
    config.trust = keys::keeper(cluster)?;
    config.addresses = found.mds.iter().map(|(id, address)| (NodeId::Mds(*id), address.to_string())).collect();
    let mut server = Server::new(Loop::new(agent, config)?, listener)?;
    server.event_loop.learn_addresses(&found.address_book);
    server.event_loop.redial_stalled_connections();
    let mut observer = Observer::<AgentRole>::new(
        &mut server.event_loop,
        cluster,
        session::host_name,
        logging::DEFAULT_LEVEL,
        a.metrics.as_ref(),
    );
    let (mut reported, mut watchdog) = (None, notify::Watchdog::from_environment());
    let mut rediscovery = Rediscovery::new(at, found.cluster);
    loop {
        let agent = server.event_loop.node_mut();
        // A member reads no files, which could delay its heartbeats.
        agent.set_clearance(match agent.member_as() {
            Some(_) => Clearance::Pending,
            None => leftovers.describe().map_or(Clearance::Granted, Clearance::Refused),
        });
        if agent.unconfirmed_predecessor().is_some_and(|predecessor| handover.can_succeed(predecessor)) {
            agent.confirm_predecessor();
        }
        server.turn(TURN_LIMIT)?;
        watchdog.tick();
        observer.tick(&mut server.event_loop);
        let silence = server.event_loop.node().silence();
        rediscovery.tick(&mut server.event_loop, silence, agent::Agent::add_metadata_servers);
        let now = server.event_loop.now();
        let agent = server.event_loop.node_mut();
        if reported.replace((agent.member_as(), agent.obstacle().is_some())) != reported {
            let state = agent.member_as().map_or(agent.obstacle().unwrap_or("joining"), |_| "online");
            notify::status(&format!("node {}: {state}", agent.name()));
        }
        if let Some(servers) = agent.new_metadata_servers() {
            let mds: Vec<_> = servers.iter().filter_map(|(id, address)| Some((*id, address.parse().ok()?))).collect();
            // A slow disk must not delay the heartbeats.
            let (cluster, id) = (cluster.to_owned(), found.cluster);
            let _ = std::thread::Builder::new().spawn(move || known::remember(&cluster, id, &mds));
        }
        match agent.has_left() {
            Some(true) => return Ok(()),
            Some(false) => bail!(
                "stopped without leaving the cluster, because no metadata leader replies or a program has not \
                 disconnected; the node is fenced if it holds locks or is in a group"
            ),
            None if stop.is_set() && !agent.is_stopping() => {
                notify::stopping();
                if a.restart_on_interrupt && interrupt.take() {
                    handover.request();
                }
                services.stop();
                agent.stop(now);
                server.event_loop.apply(Effects::default());
            }
            // The program that is left is the manager.
            None if agent.is_stopping() && agent.remaining_programs() <= 1 && handover.is_accepted() => {
                tracing::info!("exiting, and leaving the HA resources running for the next agent");
                return Ok(());
            }
            // The resources get the time that their stops need.
            None if agent.is_stopping() && leftovers.describe().is_some() && !handover.is_accepted() => {
                agent.postpone_stop(now)
            }
            None => {}
        }
    }
}

/// The listener must be dropped before the path.
fn listen(cluster: &str, node: &str) -> Result<(SocketPath, Listener)> {
    let dir = node::socket_dirs(cluster).into_iter().next().context("no configuration directory; set HOME")?;
    lifecycle::create_dirs(&dir)?;
    let path = SocketPath::new(&dir, node).with_context(|| format!("failed to open `{}`", dir.display()))?;
    match Listener::unix(&path.short()) {
        Ok(listener) => {
            std::fs::set_permissions(path.short(), std::fs::Permissions::from_mode(0o660))?;
            Ok((path, listener))
        }
        Err(e) if e.kind() == std::io::ErrorKind::AddrInUse => {
            bail!("an agent for node `{node}` of cluster `{cluster}` is already running on this host")
        }
        Err(e) => Err(e).with_context(|| format!("failed to create `{}`", path.shown.display())),
    }
}

/// Returns `None` if a signal arrives first.
fn find_cluster(at: &ClusterSpec, incarnation: Incarnation, stop: &SignalFlag) -> Result<Option<ClusterInfo>> {
    let (mut last_error, mut watchdog) = (String::new(), notify::Watchdog::from_environment());
    while !stop.is_set() {
        watchdog.tick();
        match find::find(at, ProbeIdentity::with_key(incarnation), Duration::ZERO) {
            Ok(found) if found.needs_auth => return Err(keys::missing_key_error(at.name()?)),
            Ok(found) => return Ok(Some(found)),
            Err(e) if format!("{e:#}") != last_error => {
                last_error = format!("{e:#}");
                tracing::warn!("waiting for the cluster: {last_error}");
            }
            Err(_) => std::thread::sleep(SEARCH_INTERVAL),
        }
    }
    Ok(None)
}

/// Stores the name of the host's first node.
fn store_name(cluster: &str, name: &str) {
    if node::stored_name(cluster).is_none()
        && let Err(e) = node::store_name(cluster, name)
    {
        tracing::warn!("the node's name is not stored, and will follow the host name: {e:#}");
    }
}

fn identity(cluster: &str, name: String, given: &[IpAddr], found: &ClusterInfo) -> Result<NodeIdentity> {
    store_name(cluster, &name);
    // A further node on the same machine must not fence the sessions of the first.
    let is_first = node::stored_name(cluster).is_none_or(|stored| stored == name);
    let host_name = if is_first { session::system_host_name() } else { String::new() };
    let routed = found
        .all_peer_addresses()
        .into_iter()
        .filter(|_| given.is_empty())
        .filter_map(|server| own_address(server).ok());
    let mut addresses: Vec<IpAddr> = Vec::new();
    for address in given.iter().copied().chain(routed) {
        addresses.extend((!addresses.contains(&address) && addresses.len() < ADDRESSES_MAX).then_some(address));
    }
    ensure!(!addresses.is_empty(), "cannot tell this host's address; give it with -a");
    Ok(NodeIdentity { name, host_name, addresses, boot: node::boot_id().unwrap_or(BootId::UNKNOWN) })
}
