//! Allocates unused loopback addresses: a block of six for the hosts of one test, or a single port.

use crate::rng::Rng;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, getsockname, setsockopt, socket, sockopt};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::os::fd::AsRawFd;
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of addresses in a block: a /29 without its first and last address.
pub const BLOCK_SIZE: usize = 6;
/// A block is reserved by listening on this port of its first address. Servers do not use the port. If the kernel has
/// assigned it as an ephemeral port, another block is tried.
const CLAIM_PORT: u16 = 65_111;
const MAX_ATTEMPTS: usize = 2000;

/// A reserved block of addresses, which is released when dropped.
#[derive(Debug)]
pub struct AddressBlock {
    addresses: [Ipv4Addr; BLOCK_SIZE],
    _claim: TcpListener,
}
impl AddressBlock {
    /// Returns the addresses in ascending order.
    pub fn addresses(&self) -> &[Ipv4Addr; BLOCK_SIZE] {
        &self.addresses
    }
}

/// Reserves a block in 127.0.0.0/8 in which all `ports` are currently free on every address.
pub fn free_block(ports: &[u16]) -> io::Result<AddressBlock> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as u64);
    let rng = Rng::from_parts(&[now, u64::from(std::process::id())]);
    for _ in 0..MAX_ATTEMPTS {
        // Avoid 127.0.0.0/16 and 127.255.0.0/16, where manually assigned addresses usually are.
        let net = [127, 1 + rng.below(254) as u8, rng.below(256) as u8, (rng.below(32) * 8) as u8];
        let addresses = std::array::from_fn(|i| Ipv4Addr::new(net[0], net[1], net[2], net[3] + 1 + i as u8));
        let Ok(claim) = TcpListener::bind((addresses[0], CLAIM_PORT)) else { continue };
        let free = |a: &Ipv4Addr| ports.iter().all(|p| bind_without_listening(SocketAddrV4::new(*a, *p)).is_ok());
        if addresses.iter().all(free) {
            return Ok(AddressBlock { addresses, _claim: claim });
        }
    }
    let why = format!(
        "no free block of {BLOCK_SIZE} addresses with ports {ports:?} in 127.0.0.0/8 after {MAX_ATTEMPTS} tries"
    );
    Err(io::Error::new(io::ErrorKind::AddrInUse, why))
}

/// Returns a port that is currently free on `address`. It is not reserved, so bind it promptly.
pub fn free_port(address: Ipv4Addr) -> io::Result<SocketAddr> {
    bind_without_listening(SocketAddrV4::new(address, 0))
}

/// A process that another thread forks at this moment keeps a copy of the socket until it executes its program. If the
/// socket were listening, that copy would make the caller's own bind fail.
fn bind_without_listening(address: SocketAddrV4) -> io::Result<SocketAddr> {
    let probe = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&probe, sockopt::ReuseAddr, &true)?;
    bind(probe.as_raw_fd(), &SockaddrIn::from(address))?;
    Ok(SocketAddrV4::from(getsockname::<SockaddrIn>(probe.as_raw_fd())?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_disjoint_and_usable() {
        let blocks: Vec<AddressBlock> = (0..8).map(|_| free_block(&[2598, 2599]).unwrap()).collect();
        let mut all: Vec<Ipv4Addr> = blocks.iter().flat_map(|b| *b.addresses()).collect();
        let _bound: Vec<TcpListener> = all.iter().map(|a| TcpListener::bind((*a, 2598)).unwrap()).collect();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 8 * BLOCK_SIZE);
    }

    #[test]
    fn a_free_port_can_be_bound() {
        let at = free_port(Ipv4Addr::LOCALHOST).unwrap();
        TcpListener::bind(at).unwrap();
    }
}
