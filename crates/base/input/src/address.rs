//! Network addresses: `HOST[:PORT]`, where the host is an IP address or a name, and ranges of ports.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// An address that has not been resolved yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Numeric(SocketAddr),
    Named(String, u16),
}

impl Address {
    /// Parses `HOST[:PORT]` without any I/O. An IPv6 address with a port must be in brackets.
    pub fn parse(text: &str, default_port: u16) -> Result<Address, String> {
        let text = text.trim();
        if let Some(address) = text.parse().ok().or_else(|| Some(SocketAddr::new(parse_ip(text)?, default_port))) {
            return Ok(Address::Numeric(address));
        }
        let (name, port) = text.rsplit_once(':').map_or((text, Some(default_port)), |(n, p)| (n, p.parse().ok()));
        port.filter(|_| is_host_name(name)).map(|port| Address::Named(name.into(), port)).ok_or_else(|| {
            format!(
                "invalid address `{text}`; write HOST or HOST:PORT, such as 192.168.1.1, host1:2510 or [fd00::1]:2510"
            )
        })
    }

    pub fn port(&self) -> u16 {
        match self {
            Address::Numeric(address) => address.port(),
            Address::Named(_, port) => *port,
        }
    }

    /// Returns at least one address. IPv4 comes first, so that `localhost` means the same on every host.
    pub fn resolve(&self) -> Result<Vec<SocketAddr>, String> {
        let (name, port) = match self {
            Address::Numeric(address) => return Ok(vec![*address]),
            Address::Named(name, port) => (name.as_str(), *port),
        };
        let failed = |why: &dyn fmt::Display| format!("failed to resolve `{name}`: {why}");
        let mut all: Vec<SocketAddr> = (name, port).to_socket_addrs().map_err(|e| failed(&e))?.collect();
        all.sort_by_key(SocketAddr::is_ipv6);
        all.dedup();
        if all.is_empty() { Err(failed(&"no addresses found")) } else { Ok(all) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Numeric(address) => address.fmt(f),
            Address::Named(name, port) => write!(f, "{name}:{port}"),
        }
    }
}

/// A last label of digits is a mistyped IP address, which must not be sent to a name server.
fn is_host_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    let is_numeric = name.rsplit('.').next().is_some_and(|last| last.bytes().all(|b| b.is_ascii_digit()));
    name.len() <= 253 && name.split('.').all(is_label) && !is_numeric
}

/// IPv6 may be written with or without brackets.
fn parse_ip(text: &str) -> Option<IpAddr> {
    match text.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')) {
        Some(inner) => inner.parse().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

/// Parses and resolves `HOST[:PORT]` to one address.
pub fn socket(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    Ok(Address::parse(text, default_port)?.resolve()?[0])
}

/// Like [`socket`], for a server. `:PORT` and `*:PORT` mean all IPv4 addresses, and a bare port means loopback.
pub fn listen(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    socket(&with_listen_host(text), default_port)
}

fn with_listen_host(text: &str) -> String {
    let text = text.trim();
    let is_ports = |ports: &str| ports.parse::<PortRange>().is_ok();
    match text.strip_prefix("*:").or_else(|| text.strip_prefix(':')) {
        Some(ports) if is_ports(ports) => format!("0.0.0.0:{ports}"),
        _ if is_ports(text) => format!("127.0.0.1:{text}"),
        _ => text.into(),
    }
}

/// Parses and resolves a host without a port.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    match Address::parse(text, 0) {
        Ok(address) if address.port() == 0 => Ok(address.resolve()?[0].ip()),
        _ => Err("expected an IP address or a host name, without a port".into()),
    }
}

/// Splits a list of addresses at commas, semicolons and white space.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';'));
    words.map(crate::config::unquote).filter(|word| !word.is_empty())
}

/// `FIRST-LAST`, or a single port. It is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl PortRange {
    pub const fn new(first: u16, last: u16) -> PortRange {
        assert!(first <= last);
        PortRange { first, last }
    }

    pub fn ports(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<PortRange, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.trim().parse(), last.trim().parse()) {
            (Ok(first), Ok(last)) if first <= last => Ok(PortRange { first, last }),
            _ => Err(format!("invalid ports `{text}`: expected FIRST-LAST, for example 2700-2799")),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { write!(f, "{}", self.first) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// Parses and resolves `HOST:PORT` or `HOST:FIRST-LAST`, with the short forms of [`listen`]. The address has the first port.
pub fn with_ports(text: &str) -> Result<(SocketAddr, PortRange), String> {
    let parse = || {
        let full = with_listen_host(text);
        let (host, ports) = full.rsplit_once(':')?;
        let ports: PortRange = ports.parse().ok()?;
        Some((Address::parse(&format!("{host}:{}", ports.first), 0).ok().filter(|a| a.port() == ports.first)?, ports))
    };
    let (address, ports) = parse().ok_or_else(|| {
        format!("invalid address `{text}`: expected ADDR:PORT or ADDR:FIRST-LAST, for example 127.0.0.1:2530-2549")
    })?;
    Ok((address.resolve()?[0], ports))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed() {
        for (text, expected) in [
            (" 10.0.0.1 ", "10.0.0.1:7"),
            ("10.0.0.1:9", "10.0.0.1:9"),
            ("::2", "[::2]:7"),
            ("[::2]", "[::2]:7"),
            ("[fe80::1%3]:9", "[fe80::1%3]:9"),
            ("localhost", "127.0.0.1:7"),
            ("localhost:9", "127.0.0.1:9"),
        ] {
            assert_eq!(socket(text, 7).unwrap().to_string(), expected);
        }
        assert_eq!(Address::parse("a-1.example.:9", 7), Ok(Address::Named("a-1.example.".into(), 9)));
        for wrong in ["", ":9", "2510", "300.1.2.3", "1.2.3:4", "1.2.3.4:99999", "a:", "a b", "a..b", "http://a", "ä"]
        {
            assert!(Address::parse(wrong, 7).is_err(), "{wrong}");
        }
        assert!(ip("localhost").unwrap().is_loopback() && ip("[::1]").is_ok() && ip("10.0.0.1:9").is_err());
    }

    #[test]
    fn a_listen_address_may_omit_its_host() {
        let shown = [":9", "*:9", "9", "::1", "localhost"].map(|text| listen(text, 7).unwrap().to_string());
        assert_eq!(shown, ["0.0.0.0:9", "0.0.0.0:9", "127.0.0.1:9", "[::1]:7", "127.0.0.1:7"]);
        assert!(listen(":", 7).is_err() && listen("8-9", 7).is_err());
    }

    #[test]
    fn port_ranges_are_parsed() {
        let shown = |text| with_ports(text).map(|(address, ports)| format!("{} {ports}", address.ip()));
        assert_eq!(shown("localhost:2530").unwrap(), "127.0.0.1 2530");
        assert_eq!(shown("[::1]:2530 - 2549").unwrap(), "::1 2530-2549");
        assert_eq!(shown("2530-2549").unwrap(), "127.0.0.1 2530-2549");
        for wrong in ["", "localhost", "::1", "127.0.0.1:9-8", "127.0.0.1:1-2-3"] {
            assert!(shown(wrong).is_err(), "{wrong}");
        }
    }
}
