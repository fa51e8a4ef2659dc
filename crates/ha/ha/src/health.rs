//! The parameters of the health checks of the built-in process agent.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A monitor fails when this many checks in a row have failed, with [`CHECK_PAUSE`] between them.
pub const CHECK_ATTEMPTS: u32 = 3;
pub const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The default of the parameter `check_timeout`.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// `HOST:PORT`, `[IPV6]:PORT`, or a port of this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub host: String,
    pub port: u16,
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Endpoint, Self::Err> {
        let (host, port) = text.rsplit_once(':').unwrap_or(("localhost", text));
        let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let ipv6 = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let host = ipv6.filter(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok()).or(is_name.then_some(host));
        let parts = host.zip(port.parse().ok().filter(|port| *port != 0));
        let (host, port) = parts.ok_or("expected a port or HOST:PORT, such as 5432 or 10.0.0.50:5432")?;
        Ok(Endpoint { host: host.into(), port })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// An `http://` URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Url {
    pub server: Endpoint,
    /// With the query. It consists of printable ASCII characters.
    pub path: String,
}

impl FromStr for Url {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Url, Self::Err> {
        let expected = "expected a URL such as http://localhost:8080/health; for HTTPS or a login, check with a command such as curl";
        let rest = text.strip_prefix("http://").filter(|rest| rest.chars().all(|c| c.is_ascii_graphic()));
        let rest = rest.and_then(|rest| rest.split('#').next()).ok_or(expected)?;
        let (server, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let has_port = server.contains(':') && !server.ends_with(']');
        let server = if has_port { server.parse() } else { format!("{server}:80").parse() };
        Ok(Url { server: server.map_err(|_| expected)?, path: format!("/{}", path.strip_prefix('/').unwrap_or(path)) })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.server, self.path)
    }
}
