//! Commands for volumes, their snapshots and their gateways.

pub mod backup;
pub mod csnap;
pub mod iscsi;
pub mod libvirt_hook;
pub mod map;
pub mod mirror;
pub mod nbd;
pub mod serve;
pub mod vhost_user;
pub mod volume;
