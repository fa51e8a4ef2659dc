//! Adds this host to a cluster with a token.

use super::checks::{self, Problems};
use super::renumber::renumber;
use super::{HostOptions, Ready, finish, prepare_metadata_directory};
use crate::host_config::{HostConfig, HostRole, set_default_umask};
use crate::service::host;
use crate::{auth, disk, manager, memory, reachability, site, token};
use anyhow::{Context, Result, bail};
use manage::hosts::{Host, Intent, Topology};
use manage::{Cluster, ErrorKind};
use session::cluster::ClusterSpec;
use session::observer::Observer;
use session::probe::ProbeIdentity;
use session::{find, keys};
use std::cell::LazyCell;
use std::path::Path;
use std::time::{Duration, Instant};
use trust::{Key, Role, Token};
use types::Incarnation;
use wire::coordination::SessionDenial;
use wire::coordination::query::NodeState;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the command waits for the fence of a node that has only just failed.
const FENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// The token names the cluster, whatever `at` does. `program` is the `pstorage` executable.
pub fn join(
    at: &ClusterSpec,
    token: &Token,
    options: &HostOptions,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Ready> {
    set_default_umask();
    let name = &token.cluster_name;
    let at = &ClusterSpec { name: Some(name.clone()), ..at.clone() };
    let token = &with_current_address(at, token);
    let role = if token.role == Role::Server { HostRole::Storage } else { HostRole::Client };
    let check = || {
        let mut problems = Problems::default();
        let checked = checks::host(at, role, &token.addresses, options, &mut problems);
        problems.finish(observer)?;
        checked.context("the checks have failed")
    };
    let mut checked = check()?;
    disk::warn_of_plain_disks(name, &checked.disks, observer);
    let budget = memory::confirm_host(&checked.config, &checked.disks, options, observer)?;
    disk::confirm(&checked.disks, options.assumes_yes, observer)?;
    let config = checked.config.clone();
    observer.status(&format!("joining cluster `{name}` as `{}` at {}", config.name, config.address));
    match HostConfig::read()? {
        Some(earlier) => {
            // A device that was this host's disk until now has to be formatted.
            if rejoin(at, token, &earlier, program, observer)? {
                checked.disks = check()?.disks;
                disk::confirm(&checked.disks, options.assumes_yes, observer)?;
            }
            if earlier.address != config.address {
                renumber(&earlier, &config, program, observer)?;
            }
        }
        None => {
            redeem(token)?;
            lift_automatic_fence(at, &config, program, observer)?;
        }
    }
    if options.location.is_some() || config.is_storage_host() {
        // A repeated call may be what brings the quorum back.
        topology(at).iter().try_for_each(|now| {
            site::check(now, options.location.as_ref(), config.is_storage_host(), options.assumes_yes, observer)?;
            confirm_space(now, &config, &checked.disks, options, observer)
        })?;
    }
    check_network(at, &config, options, observer)?;
    prepare_metadata_directory(&config, options, observer)?;
    options.location.iter().try_for_each(|new| site::apply(name, new, program, observer))?;
    let metadata_bytes = LazyCell::new(|| memory::metadata_bytes(at));
    budget.fit_to_cluster(|| *metadata_bytes, observer).store()?;
    config.write()?;
    finish(at, checked, options.location.as_ref(), || *metadata_bytes, program, observer)
}

/// Admits a host whose node has failed and was fenced. Its agent would do that by joining, but the steps before its start need
/// sessions. The processes that the fence has evicted stay out.
fn lift_automatic_fence(at: &ClusterSpec, config: &HostConfig, program: &Path, observer: &dyn Observer) -> Result<()> {
    let (cluster, started) = (Cluster::new(at.clone()), Instant::now());
    loop {
        // A repeated call may be what brings the quorum back.
        let nodes = cluster.nodes().list().map(|overview| overview.nodes).unwrap_or_default();
        let Some(node) = nodes.into_iter().find(|node| node.name == config.name) else { return Ok(()) };
        if node.fenced_by_operator {
            return Err(SessionDenial::Fenced(node.name).into());
        }
        if !matches!(node.state, NodeState::Fencing | NodeState::Fenced) {
            return Ok(());
        }
        if !config.is_storage_host() {
            // A client's key cannot unfence a node, but its services need none of the other steps.
            config.write()?;
            return host::start(config, program);
        }
        match cluster.nodes().unfence(&node.name) {
            Ok(()) => {
                observer.note(&format!("node `{}` had failed and was fenced; it is admitted again", node.name));
                return Ok(());
            }
            Err(_) if started.elapsed() < FENCE_TIMEOUT => std::thread::sleep(super::POLL_INTERVAL),
            Err(e) => return Err(e.into()),
        }
    }
}

/// A further host can raise the replicas of all data.
fn confirm_space(
    now: &Topology,
    config: &HostConfig,
    disks: &[disk::Disk],
    options: &HostOptions,
    observer: &dyn Observer,
) -> Result<()> {
    let sizes = Vec::from_iter(disks.iter().filter(|disk| disk.is_new()).map(disk::usable_bytes));
    if sizes.is_empty() {
        return Ok(());
    }
    let mut own = daemon::site::of_this_host()?;
    if let Some(name) = options.location.as_ref().and_then(site::Location::site) {
        own.location[0] = name.into();
    }
    let need = now.need_of(Intent::Join { host: &config.name, site: &own, disks: &sizes });
    need.map_or(Ok(()), |need| site::confirm_space(&need, options.assumes_yes, observer))
}

fn check_network(at: &ClusterSpec, config: &HostConfig, options: &HostOptions, observer: &dyn Observer) -> Result<()> {
    let untested = |e: &anyhow::Error| observer.note(&format!("the network was not tested: {e:#}"));
    let problems = reachability::check(at, config, observer).inspect_err(untested).unwrap_or_default();
    if problems.is_empty() {
        return Ok(());
    }
    observer.warn(&format!(
        "{}. Writes can hang until that is corrected: let every storage host's firewall admit the TCP ports 2510, 2511 and 2700 \
         to 2999, and give all hosts and switches the same MTU",
        problems.join(", and ")
    ));
    if options.assumes_yes { Ok(()) } else { observer.confirm("Join anyway?") }
}

/// The servers that the token names may have stopped since its creation. Any other address is as safe, because the token
/// verifies the cluster.
fn with_current_address(at: &ClusterSpec, token: &Token) -> Token {
    let mut token = token.clone();
    if checks::reachable_server(&token.addresses).is_err()
        && let Ok(id) = ::host::random::nonzero_u64()
        && let Ok(found) = find::find(at, ProbeIdentity::without_key(Incarnation(id)), SEARCH_TIMEOUT)
    {
        token.addresses = vec![found.probed_address];
    }
    token
}

/// The cluster's clock is known only from a key that it has just issued.
fn redeem(token: &Token) -> Result<()> {
    let key = || keys::find(&token.cluster_name).ok().flatten();
    let old_expiry = key().map(|key| key.facts.until);
    let redeemed = token::redeem(token, &session::host_name());
    let new = key().filter(|key| Some(key.facts.until) != old_expiry);
    match new.zip(token.addresses.first()).and_then(|(key, server)| auth::clock_difference(&key, *server)) {
        Some(difference) => bail!("{difference}, and repeat this command"),
        None => redeemed,
    }
}

fn topology(at: &ClusterSpec) -> manage::Result<Topology> {
    Cluster::new(at.clone()).hosts().watch()?.poll()
}

/// Redeems the token on a host that is set up already. One that was removed while it was down still has its old key, its
/// services and its disks. Returns whether disks were released.
fn rejoin(
    at: &ClusterSpec,
    token: &Token,
    earlier: &HostConfig,
    program: &Path,
    observer: &dyn Observer,
) -> Result<bool> {
    // Its own metadata server would accept a revoked key.
    if topology(at).is_err_and(|e| e.kind() == ErrorKind::PermissionDenied) {
        host::stop(earlier, program)?;
    }
    let identity = || anyhow::Ok(keys::find(&earlier.cluster)?.map(|key: Key| (key.facts.number, key.facts.role)));
    let old = identity()?;
    redeem(token)?;
    if identity()? != old {
        host::stop_services(earlier)?;
    }
    lift_automatic_fence(at, earlier, program, observer)?;
    let now = topology(at)?;
    // Its old agent may have joined with the new key already.
    if now.host(&earlier.name).is_some_and(Host::is_storage_host) || now.is_restoring() {
        return Ok(false);
    }
    let kept: Vec<_> = now.report.cs.iter().map(|cs| cs.id).collect();
    manager::release_removed_disks(&earlier.cluster, &kept, program, observer)
}
