//! Checks and chooses the addresses of a new server.

use anyhow::{Context, Result, bail};
use session::cluster::{client_address, own_address};
use session::probe::ClusterInfo;
use std::net::{IpAddr, SocketAddr};
use types::NodeId;

/// Checks the values of `--extra-address` for a server whose first address is `first`.
pub fn check_extra_addresses(first: SocketAddr, extra: &[IpAddr]) -> Result<()> {
    if let Some(why) = net::check_addresses(&[&[first.ip()], extra].concat()).err().filter(|_| !extra.is_empty()) {
        bail!("invalid --extra-address for a server at {}: {why}; give one address per network", first.ip());
    }
    for ip in extra {
        std::net::UdpSocket::bind((*ip, 0)).with_context(|| {
            format!("invalid --extra-address {ip}: this host cannot listen there; `ip address` lists its addresses")
        })?;
    }
    Ok(())
}

/// Requires `--no-password` before a server exposes a cluster that has no password and has so far been loopback-only.
pub fn check_exposure(
    name: &str,
    secured: bool,
    no_password: bool,
    address: SocketAddr,
    group: &ClusterInfo,
) -> Result<()> {
    if !secured && !no_password && !address.ip().is_loopback() && group.mds.iter().all(|m| m.1.ip().is_loopback()) {
        bail!(
            "cluster `{name}` has no password, so any host that can reach {address} would have full access; \
             choose a loopback address, or use --no-password if the whole network is trusted"
        );
    }
    Ok(())
}

/// Returns the local address that routes to the probed metadata server. If the probe used one of its extra addresses, the
/// network of its first address is preferred.
pub fn default_address(group: &ClusterInfo) -> Result<IpAddr> {
    let probed = client_address(group.probed_address);
    let first = group
        .mds
        .iter()
        .find(|(id, first)| group.address_book.alternatives(NodeId::Mds(*id), *first).contains(&probed));
    Ok(first.and_then(|(_, first)| own_address(*first).ok()).map_or_else(|| own_address(probed), Ok)?)
}
