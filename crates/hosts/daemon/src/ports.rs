//! Chooses the ports of a chunk server and its write proxy from the host's range, which a firewall can admit.

use anyhow::{Context, Result, bail};
use input::address::PortRange;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::{self, net::UnixDatagram};

/// It avoids 2601 to 2699, which the manual suggests for fixed ports.
pub const DEFAULT_RANGE: PortRange = PortRange::new(2700, 2999);

pub fn parse_range(text: &str) -> Result<PortRange, String> {
    let range: PortRange = text.parse()?;
    if range.ports().contains(&0) { Err(format!("invalid ports `{text}`: the lowest port is 1")) } else { Ok(range) }
}

/// Keeps other servers from choosing the same ports until this one listens on them.
pub struct Reservations {
    range: PortRange,
    /// The server's address. A port other than 0 is its fixed one.
    own: SocketAddr,
    /// The server needs each port on its other addresses too.
    is_multihomed: bool,
    locks: Vec<UnixDatagram>,
}

impl Reservations {
    pub fn new(range: PortRange, own: SocketAddr, is_multihomed: bool) -> Reservations {
        Reservations { range, own, is_multihomed, locks: Vec::new() }
    }

    /// Reserves a free port, and returns the address to listen on.
    pub fn take(&mut self) -> Result<SocketAddr> {
        let any: IpAddr = if self.own.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (ip, ports) = (if self.is_multihomed { any } else { self.own.ip() }, self.range.ports());
        // With a fixed order, the servers of a host would swap their ports at most reboots.
        let start = (host::random::nonzero_u64()? % ports.len() as u64) as usize;
        for port in ports.clone().cycle().skip(start).take(ports.len()).filter(|port| *port != self.own.port()) {
            match reserve(SocketAddr::new(ip, port)) {
                Ok(lock) => self.locks.push(lock),
                Err(e) if e.kind() == ErrorKind::AddrInUse => continue,
                // Listening fails too, with a better message.
                Err(e) if e.kind() == ErrorKind::AddrNotAvailable => {}
                Err(e) => return Err(e).with_context(|| format!("failed to bind port {port} of {ip}")),
            }
            return Ok(SocketAddr::new(self.own.ip(), port));
        }
        bail!("no port of {} is free on {ip}; each chunk server needs two, so widen `ports` in cs.config", self.range)
    }
}

/// Returns a lock on the port: a Unix socket in the abstract namespace, which is per network namespace like the port itself.
/// A bound TCP socket would not do, because it cannot exclude other servers while tolerating connections in TIME_WAIT.
fn reserve(address: SocketAddr) -> io::Result<UnixDatagram> {
    let name = unix::net::SocketAddr::from_abstract_name(format!("pstorage-port-{}", address.port()))?;
    let lock = UnixDatagram::bind_addr(&name)?;
    TcpListener::bind(address).map(|_| lock)
}
