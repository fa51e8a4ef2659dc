//! DNS errors. Each message suggests a remedy.

use super::message::RecordType;
use std::fmt;
use std::net::SocketAddr;

/// Why a DNS query failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsError {
    /// NXDOMAIN.
    NoName,
    /// The name exists, but has no records of the requested type.
    NoRecords,
    /// The name is an alias (CNAME) of the given name.
    Alias(String),
    /// REFUSED.
    Refused,
    /// SERVFAIL.
    ServerFailure,
    /// The server is not authoritative for the zone and does not offer recursion.
    NotAuthoritative,
    /// Any other response code.
    Code(u8),
    /// No response arrived in time.
    Timeout,
    /// The response is incomplete or is not a DNS message.
    Malformed,
    /// The response is truncated even over TCP.
    Truncated,
    /// A zone transfer exceeded the given limit.
    TransferTooLarge(&'static str),
    /// A TSIG signature is missing or invalid.
    Signature(String),
    /// The name is not a valid domain name.
    BadName(String),
    /// A system call failed.
    System(String),
}

impl DnsError {
    /// Whether another server would return the same error, so that retrying is pointless.
    pub fn is_final(&self) -> bool {
        matches!(self, DnsError::NoName | DnsError::NoRecords | DnsError::Alias(_) | DnsError::BadName(_))
    }
}

impl fmt::Display for DnsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DnsError::NoName => f.write_str("no such name (NXDOMAIN); add the records to the zone"),
            DnsError::NoRecords => f.write_str("the name has no records of this type; add them to the zone"),
            DnsError::Alias(to) => {
                write!(f, "the name is an alias (CNAME) of `{to}`; use that name in the record that refers to it")
            }
            DnsError::Refused => {
                f.write_str("query refused (REFUSED); allow this host in the server's allow-query and allow-transfer")
            }
            DnsError::ServerFailure => f.write_str(
                "server failure (SERVFAIL); check the server's log, since the cause is often an error in \
                     the zone file",
            ),
            DnsError::NotAuthoritative => f.write_str(
                "the server is not authoritative for the zone and does not recurse; list another server in \
                 /etc/resolv.conf, or enable recursion",
            ),
            DnsError::Code(n) => write!(f, "the server returned response code {n}; check its log"),
            DnsError::Timeout => {
                f.write_str("query timed out; check that the server is running and that no firewall blocks port 53")
            }
            DnsError::Malformed => {
                f.write_str("malformed or incomplete DNS response; check that a DNS server listens at this address")
            }
            DnsError::Truncated => f.write_str("the response is truncated even over TCP; reduce the number of records"),
            DnsError::TransferTooLarge(limit) => {
                write!(
                    f,
                    "the zone transfer was aborted after {limit}; list the clusters in `pstorage_clusters` \
                     TXT records instead"
                )
            }
            DnsError::Signature(why) => {
                write!(f, "TSIG verification failed ({why}); use the server's key and check that the clocks agree")
            }
            DnsError::BadName(name) => write!(f, "invalid domain name `{name}`; check `search` in /etc/resolv.conf"),
            DnsError::System(why) => {
                write!(f, "{why}; check that this host can reach the server over both UDP and TCP")
            }
        }
    }
}

/// A DNS error, with the server and the query that caused it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryError {
    /// The server that was queried, if any.
    pub server: Option<SocketAddr>,
    /// The queried name.
    pub name: String,
    /// The queried record type.
    pub kind: RecordType,
    pub error: DnsError,
}
impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QueryError { name, kind, error, .. } = self;
        match self.server {
            Some(s) => write!(f, "DNS server {}, {kind} `{name}`: {error}", s.ip()),
            None => write!(f, "DNS, {kind} `{name}`: {error}"),
        }
    }
}
