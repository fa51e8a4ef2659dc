//! The DNS configuration: servers and search domains from `/etc/resolv.conf`, and an optional TSIG key in `tsig-keygen`
//! format.

use domain::base::Name;
use domain::tsig::{Algorithm, Key};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const PORT: u16 = 53;
/// The maximum number of name servers, the same as in the system resolver.
const MAX_SERVERS: usize = 3;

/// The resolver configuration.
#[derive(Clone, Debug, Default)]
pub struct Conf {
    /// The name servers, in query order.
    pub servers: Vec<SocketAddr>,
    /// The domains to search for clusters, without a trailing dot.
    pub domains: Vec<String>,
    /// The TSIG key that authenticates zone transfers.
    pub key: Option<Key>,
}

impl Conf {
    /// Parses the content of `/etc/resolv.conf` (see resolv.conf(5)). Without search domains, the domain part of the
    /// host name `host` is used.
    pub fn parse(text: &str, host: &str) -> Conf {
        let mut c = Conf::default();
        for (_, line) in input::config::lines(text) {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") if c.servers.len() < MAX_SERVERS => {
                    c.servers.extend(words.next().and_then(parse_server));
                }
                // The last `search` or `domain` line wins.
                Some("search" | "domain") => {
                    let names = words.take_while(|w| !w.starts_with(';')).map(|w| w.trim_matches('.').to_owned());
                    c.domains = names.filter(|w| !w.is_empty()).collect();
                }
                _ => {}
            }
        }
        if c.servers.is_empty() {
            c.servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), PORT));
        }
        if c.domains.is_empty() {
            c.domains.extend(host.split_once('.').map(|(_, d)| d.to_owned()).filter(|d| !d.is_empty()));
        }
        c
    }
}

/// Parses a name server address, with a zone suffix if it is link-local.
fn parse_server(word: &str) -> Option<SocketAddr> {
    if let Some((ip, zone)) = word.split_once('%') {
        let scope = zone.parse().ok().or_else(|| rustix::net::netdevice::name_to_index(socket().ok()?, zone).ok())?;
        return Some(std::net::SocketAddrV6::new(ip.parse().ok()?, PORT, 0, scope).into());
    }
    Some(SocketAddr::new(word.parse::<IpAddr>().ok()?, PORT))
}
fn socket() -> std::io::Result<std::net::UdpSocket> {
    std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
}

/// Parses a key in the format of `tsig-keygen` and `named.conf`: `key "NAME" { algorithm A; secret "S"; };`. Returns
/// `None` if it is invalid.
pub fn parse_key(text: &str) -> Option<Key> {
    let apart = |c: char| c.is_whitespace() || matches!(c, '"' | '{' | '}' | ';');
    let words: Vec<&str> = text.split(apart).filter(|w| !w.is_empty()).take(64).collect();
    let after = |what: &str| words.iter().position(|w| *w == what).and_then(|i| words.get(i + 1)).copied();
    let algorithm: Algorithm = after("algorithm")?.parse().ok()?;
    let secret: Vec<u8> = domain::utils::base64::decode(after("secret")?).ok()?;
    let name: Name<Vec<u8>> = Name::vec_from_str(after("key")?).ok()?;
    let name = Name::from_octets(name.as_slice().try_into().ok()?).ok()?;
    Key::new(algorithm, &secret, name, None, None).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf() {
        let text = "# c\ndomain x\nsearch pstorage.test. other.test\nnameserver 10.0.0.1\nnameserver fd00::1\nnameserver x\n\
                    nameserver fe80::1%7\nnameserver 10.0.0.4\noptions ndots:1\n";
        let c = Conf::parse(text, "h.example.org");
        let servers: Vec<String> = c.servers.iter().map(SocketAddr::to_string).collect();
        assert_eq!(servers, ["10.0.0.1:53", "[fd00::1]:53", "[fe80::1%7]:53"]);
        assert_eq!(c.domains, ["pstorage.test", "other.test"]);
        let c = Conf::parse("", "h.example.org");
        assert_eq!((c.servers[0].to_string(), c.domains), ("127.0.0.1:53".into(), vec!["example.org".to_string()]));
        assert!(Conf::parse("", "h").domains.is_empty());
        assert_eq!(Conf::parse("search a b c d e f g # not h", "h").domains, ["a", "b", "c", "d", "e", "f", "g"]);
    }

    #[test]
    fn keys() {
        let text = "key \"tsig-key\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0c2VjcmV0c2VjcmV0\";\n};\n";
        let key = parse_key(text).unwrap();
        assert_eq!(key.name().to_string(), "tsig-key");
        assert_eq!(key.algorithm(), Algorithm::Sha256);
        assert!(parse_key("").is_none() && parse_key("key x { algorithm hmac-md5; secret \"\"; };").is_none());
    }
}
