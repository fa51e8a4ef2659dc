//! Finds everything that would make `init` or `join` fail on this host, without changing anything.

use super::HostOptions;
use crate::disk::{self, Disk};
use crate::host_config::{DASHBOARD_ADDRESS, HostConfig, HostRole, config_dir};
use crate::service::host::HostService;
use crate::site::Location;
use anyhow::{Context, Result, anyhow, bail, ensure};
use daemon::registry::{self, Kind};
use nix::net::if_::InterfaceFlags;
use session::cluster::{ClusterSpec, client_address, config_dir_override, own_address, read_config};
use session::observer::Observer;
use session::{keys, node};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;
use terminal::units;
use types::plural;

/// 2025-01-01, in seconds since the Unix epoch. An earlier time comes from a clock that was never set.
const EARLIEST_TIME: u64 = 1_735_689_600;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// An address from the range for documentation, which only the default route leads to.
const REMOTE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Collects the problems, so that the user can solve all of them at once.
#[derive(Default)]
pub struct Problems(Vec<String>);

impl Problems {
    pub fn check<T>(&mut self, result: Result<T>) -> Option<T> {
        result.inspect_err(|e| self.0.push(format!("{e:#}"))).ok()
    }

    /// A single problem is the error. Several are listed through the observer.
    pub fn finish(self, observer: &dyn Observer) -> Result<()> {
        match &self.0[..] {
            [] => Ok(()),
            [only] => bail!("{only}; nothing was changed"),
            all => {
                all.iter().for_each(|problem| observer.note(problem));
                bail!("found {}; nothing was changed", plural::count(all.len(), "problem"))
            }
        }
    }
}

/// What has passed the checks.
pub struct Checked {
    pub config: HostConfig,
    pub disks: Vec<Disk>,
}

/// Makes the checks that `init` and `join` share. `servers` is empty for a new cluster. Returns `None` only after a problem.
pub fn host(
    at: &ClusterSpec,
    role: HostRole,
    servers: &[SocketAddr],
    options: &HostOptions,
    problems: &mut Problems,
) -> Option<Checked> {
    let cluster = problems.check(at.name())?;
    problems.check(privileges())?;
    problems.check(clock());
    problems.check(name(at));
    problems.check(default_cluster(cluster));
    problems.check(daemon::site::of_this_host());
    let earlier = problems.check(earlier_config(cluster, role)).flatten();
    let server = if servers.is_empty() { None } else { problems.check(reachable_server(servers)) };
    let is_witness = options.location.clone().or_else(session::location::of_this_host) == Some(Location::Witness);
    let mut disks = match role {
        HostRole::Client if is_witness => {
            problems.check(Err(anyhow!("the token is for a client, which cannot be a witness; use a storage token")))
        }
        _ if is_witness && !options.disks.is_empty() => problems
            .check(Err(anyhow!("this host is a witness, which stores no data; give it a site with --site NAME"))),
        HostRole::Client if !options.disks.is_empty() => problems.check(Err(anyhow!(
            "the token is for a client, which cannot have disks; omit --disk, or use a storage token"
        ))),
        _ => disks(cluster, options, problems),
    };
    // Only `join` can move a host to another address.
    let is_kept = |address: &IpAddr| servers.is_empty() || UdpSocket::bind((*address, 0)).is_ok();
    let given = options.address.or(earlier.as_ref().map(|config| config.address).filter(is_kept));
    let address = match given {
        Some(address) => problems.check(usable_address(address, server)),
        None if servers.is_empty() => problems.check(default_address()),
        None => problems.check(own_address(server?).context("cannot tell this host's address; give it with --address")),
    }?;
    let config = HostConfig::new(
        cluster,
        address,
        earlier.as_ref().map(|c| c.role).filter(|r| *r == HostRole::First).unwrap_or(role),
        options.container,
    );
    match options.encryption_key {
        Some(_) if !config.is_storage_host() => {
            problems.0.push("the token is for a client, which stores nothing; omit --encrypt".into());
        }
        Some(key) => {
            if let Some(size) = problems.check(disk::metadata_image::check(&config.mds_repository()))
                && (size.is_some() || disks.iter().flatten().any(Disk::needs_formatting))
                && problems.check(disk::check_can_encrypt(key)).is_none()
            {
                return None;
            }
            problems.check(disk::encrypt(disks.as_mut()?, key));
        }
        None => {}
    }
    let registered = problems.check(registry::read())?.into_iter().filter(|entry| entry.cluster == cluster);
    let kinds: Vec<Kind> = registered.map(|entry| entry.kind).collect();
    if let Some(earlier) =
        earlier.filter(|earlier| earlier.address != address && !kinds.is_empty() && servers.is_empty())
    {
        problems.0.push(format!(
            "this host's servers have the address {}; omit --address, or change it with `pstorage join`",
            earlier.address
        ));
    }
    if config.is_storage_host() {
        let mds = [config.mds_address(), client_address(config.mds_address())];
        for address in mds.into_iter().filter(|_| !kinds.contains(&Kind::Mds)) {
            problems.check(free_port(address, "metadata server"));
        }
        problems.check(daemon::check_chunk_server_ports(address, options.disks.len().saturating_sub(kinds.len())));
        if config.container.is_none()
            && !is_witness
            && !HostService::Dashboard.has_options(&config)
            && HostService::Dashboard.pid(&config).is_none()
        {
            problems.check(free_port(DASHBOARD_ADDRESS, "dashboard"));
        }
    }
    Some(Checked { config, disks: disks? })
}

/// The check of the whole set ends at its first problem, so each disk is checked alone first.
fn disks(cluster: &str, options: &HostOptions, problems: &mut Problems) -> Option<Vec<Disk>> {
    let mut check = |paths| problems.check(disk::check(cluster, paths, options.wipe));
    let refused = options.disks.chunks(1).map(&mut check).filter(Option::is_none).count();
    if refused == 0 { check(&options.disks) } else { None }
}

fn privileges() -> Result<()> {
    let is_allowed = rustix::process::geteuid().is_root() || config_dir_override().is_some();
    ensure!(is_allowed, "setting up a host needs root; use sudo, or try pstorage with `pstorage dev`");
    Ok(())
}

fn clock() -> Result<()> {
    let now = keys::unix_time();
    let shown = units::time(now.cast_signed().saturating_mul(1_000_000_000));
    ensure!(now >= EARLIEST_TIME, "this host's clock shows {shown} UTC; set it, because keys expire by it");
    Ok(())
}

/// The key, the chunk servers and the node must have the same name, by which `host remove` finds them.
fn name(at: &ClusterSpec) -> Result<()> {
    let (host, node) = (session::host_name(), node::name(at)?);
    node::check_name(&host).context("change the host name")?;
    ensure!(
        host != "localhost",
        "the host name is `localhost`; give each host its own, for example with `hostnamectl`"
    );
    ensure!(
        node == host,
        "the node name `{node}` differs from the host name `{host}`; omit --node, or restore the host name"
    );
    Ok(())
}

/// The agent serves the default cluster.
fn default_cluster(cluster: &str) -> Result<()> {
    let (path, mut default) = (config_dir().join("pstorage.conf"), String::new());
    input::config::apply(&read_config(&path).unwrap_or_default(), |name, value| {
        if name == "cluster" {
            default = value.into();
        }
        Ok(())
    });
    ensure!(
        default.is_empty() || default == cluster,
        "`{}` makes `{default}` the default cluster; remove that line",
        path.display()
    );
    Ok(())
}

fn earlier_config(cluster: &str, role: HostRole) -> Result<Option<HostConfig>> {
    let Some(earlier) = HostConfig::read()? else { return Ok(None) };
    let other = &earlier.cluster;
    ensure!(
        other == cluster,
        "this host belongs to cluster `{other}`; remove it with `pstorage host remove` on another host, or run `pstorage service \
         host stop` and delete `{}`",
        config_dir().join("host.json").display()
    );
    ensure!(role != HostRole::First || earlier.role == role, "this host has joined cluster `{cluster}` already");
    ensure!(role != HostRole::Client || earlier.role == role, "this is a storage host, but the token is for a client");
    Ok(Some(earlier))
}

pub fn reachable_server(servers: &[SocketAddr]) -> Result<SocketAddr> {
    let mut errors = Vec::new();
    for server in servers.iter().copied().map(client_address) {
        match TcpStream::connect_timeout(&server, CONNECT_TIMEOUT) {
            Ok(_) => return Ok(server),
            Err(e) => errors.push(format!("{server}: {e}")),
        }
    }
    bail!(
        "no metadata server responds ({}); check that the cluster is running, and that its firewall admits the TCP ports 2510, \
         2511 and 2700 to 2999. If only those hosts are down, add -b with the address of another",
        errors.join("; ")
    )
}

fn usable_address(address: IpAddr, server: Option<SocketAddr>) -> Result<IpAddr> {
    let is_remote = server.is_some_and(|server| !server.ip().is_loopback());
    ensure!(
        !(address.is_unspecified() || address.is_multicast() || address.is_loopback() && is_remote),
        "other hosts cannot connect to {address}; give one of this host's addresses with --address"
    );
    ensure!(
        UdpSocket::bind((address, 0)).is_ok(),
        "this host does not have the address {address}; `ip address` lists its addresses"
    );
    ensure!(
        server.is_none_or(|server| server.is_ipv4() == address.is_ipv4()),
        "the cluster uses another IP version than {address}; choose another --address"
    );
    Ok(address)
}

/// Returns the address of the default route, or else the only one.
fn default_address() -> Result<IpAddr> {
    if let Ok(address) = own_address(REMOTE) {
        return Ok(address);
    }
    let is_used =
        |flags: InterfaceFlags| flags.contains(InterfaceFlags::IFF_UP) && !flags.contains(InterfaceFlags::IFF_LOOPBACK);
    let interfaces = nix::ifaddrs::getifaddrs().context("failed to list this host's addresses")?;
    let ip = |address: nix::sys::socket::SockaddrStorage| {
        let v6 = address.as_sockaddr_in6().map(|a| a.ip()).filter(|ip| !ip.is_unicast_link_local());
        address.as_sockaddr_in().map(|a| IpAddr::from(a.ip())).or(v6.map(IpAddr::from))
    };
    let all: Vec<IpAddr> = interfaces.filter(|i| is_used(i.flags)).filter_map(|i| ip(i.address?)).collect();
    match all[..] {
        [only] => Ok(only),
        [] => bail!(
            "this host has no network address; configure one, or use --address 127.0.0.1 for a cluster on one host"
        ),
        _ => {
            let all = Vec::from_iter(all.iter().map(ToString::to_string)).join(", ");
            bail!("this host has several addresses ({all}); choose the one of the storage network with --address")
        }
    }
}

fn free_port(address: SocketAddr, user: &str) -> Result<()> {
    let hint = |e| anyhow!("the {user} cannot listen on {address}: {e}; `ss -ltnp` shows which process uses the port");
    TcpListener::bind(address).map(drop).map_err(hint)
}
