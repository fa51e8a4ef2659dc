//! Adds this host to a cluster with a token.

use super::checks::{self, Problems};
use super::{HostOptions, Ready, finish};
use crate::host_config::{HostConfig, HostRole};
use crate::service::host;
use crate::{disk, manager};
use anyhow::{Context, Result, ensure};
use connect::cluster::ClusterSpec;
use connect::keys;
use connect::observer::Observer;
use manage::Cluster;
use manage::hosts::Topology;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;

/// What a token says about its cluster, and how it is exchanged for a key.
pub struct Invitation<'a> {
    pub cluster: &'a str,
    /// The peer addresses of the metadata servers.
    pub servers: &'a [SocketAddr],
    pub is_for_storage: bool,
    /// Stores the key for this host name, and the cluster's addresses. It can be repeated.
    pub redeem: &'a dyn Fn(&str) -> Result<()>,
}

/// `at` supplies only the discovery methods. `program` is the `pstorage` executable.
pub fn join(
    at: &ClusterSpec,
    invitation: &Invitation<'_>,
    options: &HostOptions,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Ready> {
    let (name, mut problems) = (invitation.cluster, Problems::default());
    let at = &ClusterSpec { name: Some(name.into()), ..at.clone() };
    let role = if invitation.is_for_storage { HostRole::Storage } else { HostRole::Client };
    let checked = checks::host(at, role, invitation.servers, options, &mut problems);
    problems.finish(observer)?;
    let checked = checked.context("the checks have failed")?;
    disk::confirm(&checked.disks, options.assumes_yes)?;
    let (config, old_key) = (&checked.config, keys::find(name).ok().flatten());
    observer.status(&format!("joining cluster `{name}` as `{}` at {}", config.name, config.address));
    (invitation.redeem)(&config.name)?;
    let topology = Cluster::new(at.clone()).hosts().watch()?.poll()?;
    check_name_is_free(config, &topology)?;
    if let Some(earlier) = HostConfig::read()? {
        // A host that was removed while it was down still has its services and its disks.
        let facts = |key: trust::Key| (key.facts.number, key.facts.role);
        if earlier.role != config.role || old_key.map(facts) != keys::find(name)?.map(facts) {
            host::HostService::all(&earlier).into_iter().try_for_each(|service| service.stop(&earlier))?;
        }
        if topology.host(&config.name).is_none() && !topology.is_restoring() {
            let kept: Vec<_> = topology.report.cs.iter().map(|cs| cs.id).collect();
            manager::release_removed_disks(name, &kept, program, observer)?;
        }
    }
    config.write()?;
    finish(at, checked, program, observer)
}

/// A host that is down may be replaced under its name.
fn check_name_is_free(config: &HostConfig, topology: &Topology) -> Result<()> {
    let Some(other) = topology.host(&config.name).filter(|host| host.is_running()) else { return Ok(()) };
    let is_own = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    ensure!(
        other.addresses.iter().any(is_own),
        "another running host is named `{}`; change this host's name, delete `{}`, and repeat this command",
        config.name,
        keys::key_path(&config.cluster)?.display()
    );
    Ok(())
}
