//! TCP socket setup: nonblocking, with TCP_NODELAY, and with timeouts that quickly detect a dead peer host.

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// A connection fails if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT).
const USER_TIMEOUT_MS: u32 = 10_000;
const KEEP_IDLE: Duration = Duration::from_secs(5);
const KEEP_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_COUNT: u32 = 3;
const BACKLOG: i32 = 1024;
/// How many free ports are tried in the search for one that is free on all addresses.
const PORT_ATTEMPTS: u32 = 20;

const FLAGS: SocketFlags = SocketFlags::NONBLOCK.union(SocketFlags::CLOEXEC);

fn new(addr: &SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    net::socket_with(family, SocketType::STREAM, FLAGS, None)
}

/// Listens on `addr`, and on the same port of the `extra` addresses.
pub(crate) fn listen_on_all(addr: SocketAddr, extra: &[IpAddr]) -> io::Result<Vec<(OwnedFd, SocketAddr)>> {
    let attempt = || -> io::Result<Vec<(OwnedFd, SocketAddr)>> {
        let first = listen(addr, !extra.is_empty())?;
        let port = first.1.port();
        [Ok(first)].into_iter().chain(extra.iter().map(|ip| listen(SocketAddr::new(*ip, port), true))).collect()
    };
    let retries = if addr.port() == 0 { PORT_ATTEMPTS } else { 0 };
    (0..retries).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}

/// Returns a socket listening on `addr`, and its actual address, which differs if `addr` has port 0. The address of a
/// multihomed server `may_be_absent`, because some hosts remove the addresses of a link while it is down.
fn listen(addr: SocketAddr, may_be_absent: bool) -> io::Result<(OwnedFd, SocketAddr)> {
    let run = || -> Result<(OwnedFd, SocketAddr), Errno> {
        let fd = new(&addr)?;
        sockopt::set_socket_reuseaddr(&fd, true)?;
        if addr.is_ipv6() {
            // Otherwise binding [::] would also occupy the port on 0.0.0.0.
            sockopt::set_ipv6_v6only(&fd, true)?;
        }
        match addr {
            SocketAddr::V4(_) if may_be_absent => sockopt::set_ip_freebind(&fd, true)?,
            SocketAddr::V6(_) if may_be_absent => sockopt::set_ipv6_freebind(&fd, true)?,
            _ => {}
        }
        net::bind(&fd, &addr)?;
        net::listen(&fd, BACKLOG)?;
        let local = net::getsockname(&fd)?.try_into()?;
        Ok((fd, local))
    };
    run().map_err(|e| {
        let hint = match e {
            Errno::ADDRINUSE => "; another process is listening there: stop it or choose another port",
            Errno::ADDRNOTAVAIL => "; no interface of this host has that address",
            Errno::ACCESS | Errno::PERM => "; ports below 1024 need privileges",
            _ => "",
        };
        io::Error::new(e.kind(), format!("failed to listen on {addr}: {e}{hint}"))
    })
}

/// Accepts the next pending connection.
pub(crate) fn accept(listener: impl AsFd) -> Result<(OwnedFd, Option<SocketAddr>), Errno> {
    let (fd, addr) = net::acceptfrom_with(listener, FLAGS)?;
    tune(&fd)?;
    Ok((fd, addr.and_then(|a| a.try_into().ok())))
}

/// Starts connecting to `addr`. The socket becomes writable when the attempt has finished; see [`check_connected`].
pub(crate) fn dial(addr: SocketAddr) -> Result<OwnedFd, Errno> {
    let fd = new(&addr)?;
    tune(&fd)?;
    match net::connect(&fd, &addr) {
        Ok(()) | Err(Errno::INPROGRESS | Errno::INTR) => Ok(fd),
        Err(e) => Err(e),
    }
}

/// Returns the result of a connection attempt, once its socket is writable.
pub(crate) fn check_connected(fd: impl AsFd) -> Result<(), Errno> {
    sockopt::socket_error(fd)?
}

/// Returns whether a connection to `remote` stays on this host, although that is a network address. A cluster on loopback
/// addresses has no other hosts to tell apart.
pub(crate) fn is_own_address(fd: impl AsFd, remote: IpAddr) -> bool {
    !remote.is_loopback() && local_address(fd).is_some_and(|local| local.ip() == remote)
}

pub(crate) fn local_address(fd: impl AsFd) -> Option<SocketAddr> {
    net::getsockname(fd).ok()?.try_into().ok()
}

/// Makes closing the socket discard its unacknowledged data, which would otherwise arrive whenever the path recovers.
pub(crate) fn discard_unsent(fd: impl AsFd) {
    // On failure the data may arrive late, which peers tolerate.
    let _ = sockopt::set_socket_linger(fd, Some(Duration::ZERO));
}

/// Sets the socket options. Buffer sizes are left to the kernel, which autotunes them up to tcp_rmem and tcp_wmem. A
/// fixed size would waste memory and, with default sysctls, have a lower limit.
fn tune(fd: &OwnedFd) -> Result<(), Errno> {
    sockopt::set_tcp_nodelay(fd, true)?;
    sockopt::set_socket_keepalive(fd, true)?;
    sockopt::set_tcp_keepidle(fd, KEEP_IDLE)?;
    sockopt::set_tcp_keepintvl(fd, KEEP_INTERVAL)?;
    sockopt::set_tcp_keepcnt(fd, KEEP_COUNT)?;
    sockopt::set_tcp_user_timeout(fd, USER_TIMEOUT_MS)
}
