//! DNS errors. Each message suggests a remedy.

use super::message::Kind;
use std::fmt;
use std::net::SocketAddr;

/// Why a DNS query failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// NXDOMAIN.
    NoName,
    /// The name exists, but has no records of the requested type.
    NoRecords,
    /// The name is an alias (CNAME) of the given name.
    Alias(String),
    /// REFUSED.
    Refused,
    /// SERVFAIL.
    Failed,
    /// The server is not authoritative for the zone and does not offer recursion.
    Lame,
    /// Any other response code.
    Code(u8),
    /// No response arrived in time.
    Silent,
    /// The response is incomplete or is not a DNS message.
    Garbled,
    /// The response is truncated even over TCP.
    Truncated,
    /// A zone transfer exceeded the given limit.
    Endless(&'static str),
    /// A TSIG signature is missing or invalid.
    Signature(String),
    /// The name is not a valid domain name.
    BadName(String),
    /// A system call failed.
    System(String),
}

impl Fault {
    /// Whether another server would return the same error, so that retrying is pointless.
    pub fn is_final(&self) -> bool {
        matches!(self, Fault::NoName | Fault::NoRecords | Fault::Alias(_) | Fault::BadName(_))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::NoName => f.write_str("no such name (NXDOMAIN); add the records to the zone"),
            Fault::NoRecords => f.write_str("the name has no records of this type; add them to the zone"),
            Fault::Alias(to) => {
                write!(f, "the name is an alias (CNAME) of `{to}`; use that name in the record that refers to it")
            }
            Fault::Refused => {
                f.write_str("query refused (REFUSED); allow this host in the server's allow-query and allow-transfer")
            }
            Fault::Failed => f.write_str(
                "server failure (SERVFAIL); check the server's log, since the cause is often an error in \
                     the zone file",
            ),
            Fault::Lame => f.write_str(
                "the server is not authoritative for the zone and does not recurse; list another server in \
                 /etc/resolv.conf, or enable recursion",
            ),
            Fault::Code(n) => write!(f, "the server returned response code {n}; check its log"),
            Fault::Silent => {
                f.write_str("query timed out; check that the server is running and that no firewall blocks port 53")
            }
            Fault::Garbled => {
                f.write_str("malformed or incomplete DNS response; check that a DNS server listens at this address")
            }
            Fault::Truncated => f.write_str("the response is truncated even over TCP; reduce the number of records"),
            Fault::Endless(limit) => {
                write!(
                    f,
                    "the zone transfer was aborted after {limit}; list the clusters in `pstorage_clusters` \
                     TXT records instead"
                )
            }
            Fault::Signature(why) => {
                write!(f, "TSIG verification failed ({why}); use the server's key and check that the clocks agree")
            }
            Fault::BadName(name) => write!(f, "invalid domain name `{name}`; check `search` in /etc/resolv.conf"),
            Fault::System(why) => write!(f, "{why}; check that this host can reach the server over both UDP and TCP"),
        }
    }
}

/// A DNS error, with the server and the query that caused it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The server that was queried, if any.
    pub server: Option<SocketAddr>,
    /// The queried name.
    pub name: String,
    /// The queried record type.
    pub kind: Kind,
    pub fault: Fault,
}
impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Trouble { name, kind, fault, .. } = self;
        match self.server {
            Some(s) => write!(f, "DNS server {}, {kind} `{name}`: {fault}", s.ip()),
            None => write!(f, "DNS, {kind} `{name}`: {fault}"),
        }
    }
}
