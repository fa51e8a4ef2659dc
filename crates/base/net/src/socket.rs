//! TCP socket setup: nonblocking, with TCP_NODELAY, and with timeouts that quickly detect a dead peer host.

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// A connection fails if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT).
const USER_TIMEOUT_MS: u32 = 10_000;
const KEEP_IDLE: Duration = Duration::from_secs(5);
const KEEP_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_COUNT: u32 = 3;
const BACKLOG: i32 = 1024;

const FLAGS: SocketFlags = SocketFlags::NONBLOCK.union(SocketFlags::CLOEXEC);

fn new(addr: &SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    net::socket_with(family, SocketType::STREAM, FLAGS, None)
}

/// Returns a socket listening on `addr`, and its actual address, which differs if `addr` has port 0.
pub(crate) fn listen(addr: SocketAddr) -> io::Result<(OwnedFd, SocketAddr)> {
    let run = || -> Result<(OwnedFd, SocketAddr), Errno> {
        let fd = new(&addr)?;
        sockopt::set_socket_reuseaddr(&fd, true)?;
        if addr.is_ipv6() {
            // Otherwise binding [::] would also occupy the port on 0.0.0.0.
            sockopt::set_ipv6_v6only(&fd, true)?;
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
