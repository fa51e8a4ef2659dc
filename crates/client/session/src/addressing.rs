//! Finds a cluster's metadata servers, and caches their addresses.

pub mod cluster;
pub mod find;
pub(crate) mod introductions;
pub mod known;
pub mod known_paths;
pub mod local_servers;
pub mod probe;
pub mod rediscovery;
