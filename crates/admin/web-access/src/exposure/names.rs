//! The names and addresses under which other machines reach this host.

use anyhow::{Context, Result};
use nix::net::if_::InterfaceFlags;
use session::ensure_as;
use std::net::IpAddr;

fn is_valid(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    name.parse::<IpAddr>().is_ok() || name.len() <= 253 && name.split('.').all(is_label)
}

/// Returns the `given` names, and then the `others` that are valid, each once.
pub(super) fn combine(given: &[String], others: Vec<String>) -> Result<Vec<String>> {
    let normalise = |name: &String| name.trim().trim_end_matches('.').to_ascii_lowercase();
    for name in given {
        ensure_as!(
            InvalidInput,
            is_valid(&normalise(name)),
            "invalid name `{name}`: use a DNS name such as storage.example.org or an IP address, without a scheme or a port"
        );
    }
    let mut all = Vec::new();
    for name in given.iter().chain(&others).map(normalise) {
        if is_valid(&name) && !all.contains(&name) {
            all.push(name);
        }
    }
    Ok(all)
}

/// Returns this host's names, and the addresses that reach a socket on `listen`.
pub(super) fn of_this_host(listen: IpAddr) -> Result<Vec<String>> {
    let mut names = vec![session::host_name(), session::system_host_name()];
    if !listen.is_unspecified() {
        names.push(listen.to_string());
        return Ok(names);
    }
    let interfaces = nix::ifaddrs::getifaddrs().context("failed to list this host's addresses")?;
    for address in interfaces.filter(|i| i.flags.contains(InterfaceFlags::IFF_UP)).filter_map(|i| i.address) {
        let v6 = address.as_sockaddr_in6().map(|a| a.ip()).filter(|ip| listen.is_ipv6() && !ip.is_unicast_link_local());
        let ip = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip())).or(v6.map(IpAddr::from));
        names.extend(ip.filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string()));
    }
    Ok(names)
}
