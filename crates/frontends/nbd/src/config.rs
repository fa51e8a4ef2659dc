//! What a server exports, and to which clients.

use crate::Tls;
use block::Access;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A client that appends this to an export's name gets read-only access, and does not become the volume's writer.
pub(crate) const READ_ONLY_SUFFIX: &str = ":ro";

/// The port that IANA has assigned to NBD.
pub const DEFAULT_PORT: u16 = 10809;

#[derive(Clone, Debug)]
pub struct Config {
    /// The devices to export. If the set is empty, all are exported. If it has one name, that is the default export.
    pub exports: BTreeSet<String>,
    pub read_only: bool,
    /// If set, every client must use TLS.
    pub tls: Option<Tls>,
    /// Further clients are disconnected at once.
    pub max_connections: usize,
    /// The bytes of requests that all connections share. Each connection may hold 1 MiB beyond that.
    pub shared_bytes: usize,
}

impl Default for Config {
    fn default() -> Config {
        Config { exports: BTreeSet::new(), read_only: false, tls: None, max_connections: 512, shared_bytes: 256 << 20 }
    }
}

/// An address on which a server must not listen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "listening on {0} without TLS would give every host that can reach it access to the volumes; \
     configure TLS, listen on a loopback address, or pass `--insecure`"
)]
pub struct UnprotectedAddress(pub SocketAddr);

impl Config {
    /// Checks that the server may listen on `address`. An address beyond loopback needs TLS or `insecure`.
    pub fn check_listen_address(&self, address: SocketAddr, insecure: bool) -> Result<(), UnprotectedAddress> {
        let allowed = address.ip().to_canonical().is_loopback() || self.tls.is_some() || insecure;
        if allowed { Ok(()) } else { Err(UnprotectedAddress(address)) }
    }

    pub(crate) fn access(&self) -> Access {
        if self.read_only { Access::ReadOnly } else { Access::ReadWrite }
    }

    pub(crate) fn is_exported(&self, name: &str) -> bool {
        self.exports.is_empty() || self.exports.contains(name)
    }

    /// Returns the device that a client's export name selects.
    pub(crate) fn resolve<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        let name = name.strip_suffix(READ_ONLY_SUFFIX).unwrap_or(name);
        match name {
            "" => self.exports.first().filter(|_| self.exports.len() == 1).map(String::as_str),
            _ => self.is_exported(name).then_some(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_allowed_without_tls() {
        let allowed = |address: &str, insecure| {
            Config::default().check_listen_address(address.parse().unwrap(), insecure).is_ok()
        };
        for address in ["127.0.0.1:1", "127.3.2.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert!(allowed(address, false), "{address}");
        }
        for address in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "[::ffff:192.0.2.1]:1"] {
            assert!(!allowed(address, false) && allowed(address, true), "{address}");
        }
    }
}
