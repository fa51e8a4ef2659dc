//! Discovery through DNS. The SRV records `_pstorage._tcp.NAME` locate the metadata servers of a cluster. The TXT
//! records `pstorage_clusters` and zone transfers list the clusters.
//!
//! [`message`] parses responses, [`transfer`] parses zone transfers, and [`conf`] parses the configuration files.
//! [`resolver`] does the socket I/O, and [`search`] decides which queries to send.

pub mod conf;
mod error;
pub mod message;
pub mod resolver;
pub mod search;
pub mod transfer;

pub use conf::Conf;
pub use error::{DnsError, QueryError};
