//! An IP network in CIDR notation.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The bits of `ip` after the prefix are zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network {
    ip: IpAddr,
    prefix: u8,
}

fn bits(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

impl Network {
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns the same addresses without a prefix of zero, which the servers' parsers do not take for "everything".
    pub(crate) fn with_nonzero_prefixes(self) -> Vec<Network> {
        let upper = match self.ip {
            _ if self.prefix > 0 => return vec![self],
            IpAddr::V4(_) => Ipv4Addr::from_bits(1 << 31).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(1 << 127).into(),
        };
        [self.ip, upper].map(|ip| Network { ip, prefix: 1 }).into()
    }

    /// Returns the form for Samba's `hosts allow`. Samba reads a prefix of three digits as a netmask of zeros, which admits all
    /// hosts, so such a prefix is written as its netmask.
    pub(crate) fn for_samba(self) -> String {
        match self.prefix {
            100..128 => format!("{}/{}", self.ip, Ipv6Addr::from_bits(u128::MAX << (128 - self.prefix))),
            _ => self.to_string(),
        }
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Network, String> {
        let expected = "expected an IP address or a network, such as 192.0.2.0/24";
        let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
        let ip: IpAddr = ip.parse().map_err(|_| expected)?;
        let prefix = prefix.map_or(Some(bits(ip)), |text| text.parse().ok()).filter(|prefix| *prefix <= bits(ip));
        let prefix = prefix.ok_or(expected)?;
        let mask = u128::MAX.checked_shl((bits(ip) - prefix).into()).unwrap_or(0);
        let first = match ip {
            IpAddr::V4(ip) => IpAddr::from(Ipv4Addr::from_bits(ip.to_bits() & mask as u32)),
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & mask).into(),
        };
        if first != ip {
            return Err(format!("write {first}/{prefix} for the whole network, or {ip} for one host"));
        } else if ip.is_unspecified() && prefix == bits(ip) {
            return Err(format!("write {ip}/0 for all hosts"));
        }
        Ok(Network { ip, prefix })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.prefix == bits(self.ip) { self.ip.fmt(f) } else { write!(f, "{}/{}", self.ip, self.prefix) }
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Network, String> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> String {
        network.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_networks_are_accepted() {
        for text in ["192.0.2.0/24", "192.0.2.7", "0.0.0.0/0", "::/0", "2001:db8::/32", "2001:db8::1"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        for text in ["", "*", "host", "0.0.0.0", "192.0.2.7/24", "192.0.2.0/33", "192.0.2.0/", "::1/0", "192.0.2.1;"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }

    #[test]
    fn samba_gets_no_prefix_of_three_digits() {
        let for_samba = |text: &str| text.parse::<Network>().unwrap().for_samba();
        assert_eq!(for_samba("fd00:1::/112"), "fd00:1::/ffff:ffff:ffff:ffff:ffff:ffff:ffff:0");
        assert_eq!(for_samba("fd00:1::/99"), "fd00:1::/99");
        assert_eq!(for_samba("fd00:1::1/128"), "fd00:1::1");
    }
}
