//! iSCSI targets in a cluster: their stored configuration, the sessions of their gateways, and the records of their LUNs.
#![forbid(unsafe_code)]

pub mod lockspace;
pub mod portals;
pub mod sessions;
pub mod store;
