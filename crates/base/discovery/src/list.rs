//! Parses bootstrap lists, which come from `clusters/NAME/bs.list` or the `-b` option.

use crate::{MDS_PORT, SERVERS_MAX, distinct};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The maximum number of invalid entries reported. A file that is not a list at all would have thousands.
const MAX_INVALID: usize = 8;

/// An entry that is not a valid address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidEntry {
    /// The line number, starting at 1.
    pub line: usize,
    /// The text of the entry, truncated if it is long.
    pub text: String,
    /// The entry is an IP address without a port.
    pub no_port: bool,
}
impl fmt::Display for InvalidEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InvalidEntry { line, text, no_port } = self;
        if *no_port {
            let ip: Option<IpAddr> = parse_ip(text);
            let whole = ip.map_or(String::new(), |ip| SocketAddr::new(ip, MDS_PORT).to_string());
            return write!(f, "line {line}: `{text}` has no port; write `{whole}`");
        }
        write!(
            f,
            "line {line}: invalid address `{text}`; write MDS_IP:MDS_PORT, such as 192.168.1.1:{MDS_PORT} or \
             [fd00::1]:{MDS_PORT}"
        )
    }
}

/// A parsed bootstrap list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    /// The distinct addresses in order, at most [`SERVERS_MAX`].
    pub addresses: Vec<SocketAddr>,
    /// Invalid entries. They do not affect the rest of the list.
    pub invalid: Vec<InvalidEntry>,
}

/// Parses a list of `MDS_IP:MDS_PORT` entries separated by commas, spaces, tabs, semicolons or newlines. IPv6 addresses
/// are in brackets. Lines that start with `#` are comments.
pub fn parse(text: &str) -> List {
    let mut invalid = Vec::new();
    let mut good = Vec::new();
    for (i, line) in text.lines().enumerate() {
        if line.trim_start().starts_with('#') {
            continue;
        }
        for word in split_entries(line) {
            match word.parse::<SocketAddr>() {
                Ok(a) if a.port() != 0 => good.push(a),
                _ if invalid.len() < MAX_INVALID => {
                    let no_port = parse_ip(word).is_some();
                    invalid.push(InvalidEntry { line: i + 1, text: word.chars().take(80).collect(), no_port });
                }
                _ => {}
            }
        }
    }
    List { addresses: distinct(good, SERVERS_MAX), invalid }
}

/// Splits a line into its entries.
pub fn split_entries(line: &str) -> impl Iterator<Item = &str> {
    line.split([',', ' ', '\t', ';', '\r']).filter(|w| !w.is_empty())
}

/// Parses an IP address without a port. IPv6 may be written with or without brackets.
pub fn parse_ip(word: &str) -> Option<IpAddr> {
    let inner = word.strip_prefix('[').and_then(|w| w.strip_suffix(']'));
    match inner {
        Some(v6) => v6.parse().ok().map(IpAddr::V6),
        None => word.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good(text: &str) -> Vec<String> {
        let list = parse(text);
        assert_eq!(list.invalid, []);
        list.addresses.iter().map(SocketAddr::to_string).collect()
    }

    #[test]
    fn parses_the_example_lists() {
        let printed = "# comment\n192.168.1.1:2510, 192.168.1.2:2510\n192.168.1.3:2510\n";
        assert_eq!(good(printed), ["192.168.1.1:2510", "192.168.1.2:2510", "192.168.1.3:2510"]);
        let all = "10.0.0.1:1,10.0.0.2:2 10.0.0.3:3\t10.0.0.4:4;[fd00::5]:5 ,; 10.0.0.1:1\r\n  # 10.0.0.9:9";
        assert_eq!(good(all), ["10.0.0.1:1", "10.0.0.2:2", "10.0.0.3:3", "10.0.0.4:4", "[fd00::5]:5"]);
    }

    #[test]
    fn invalid_entries_are_reported_and_valid_ones_are_used() {
        let list = parse("10.0.0.1:1\n\n10.0.0.2 10.0.0.3:3 300.1.1.1:4\n1.2.3.4:99999 1.2.3.4:0 [fd00::1]\n");
        let text: Vec<String> = list.addresses.iter().map(SocketAddr::to_string).collect();
        assert_eq!(text, ["10.0.0.1:1", "10.0.0.3:3"]);
        let said: Vec<String> = list.invalid.iter().map(InvalidEntry::to_string).collect();
        assert_eq!(said[0], "line 3: `10.0.0.2` has no port; write `10.0.0.2:2510`");
        assert!(said[1].starts_with("line 3: invalid address `300.1.1.1:4`"), "{}", said[1]);
        assert!(
            said[2].starts_with("line 4: invalid address `1.2.3.4:99999`")
                && said[3].starts_with("line 4: invalid address `1.2.3.4:0`")
        );
        assert_eq!(said[4], "line 4: `[fd00::1]` has no port; write `[fd00::1]:2510`");
        let noise = "x ".repeat(100_000);
        assert_eq!(parse(&noise).invalid.len(), MAX_INVALID);
    }
}
