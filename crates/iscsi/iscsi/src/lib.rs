//! An iSCSI target (RFC 7143) that serves the devices of a [`block::Backend`].
//!
//! [`Server`] owns the sockets of one [`config::Target`]. The protocol is in [`Engine`], which has no sockets and reads no
//! clock, and the SCSI commands are in the `scsi` crate. `docs/internals/iscsi.md` describes the design.
#![forbid(unsafe_code)]

pub mod config;
mod connection;
mod engine;
mod login;
mod luns;
mod pdu;
mod policy;
mod sender;
mod server;
mod session;
mod text;

pub use engine::{ConnectionId, Engine, SessionInfo};
pub use policy::Endpoints;
pub use server::{Portals, Server};

use std::net::SocketAddr;

pub const DEFAULT_PORT: u16 = 3260;

/// What a [`Server`] serves, and where.
#[derive(Clone, Debug)]
pub struct Config {
    pub target: config::Target,
    pub portals: Vec<SocketAddr>,
    /// Allows portals beyond loopback for a target that has neither CHAP accounts nor an ACL.
    pub insecure: bool,
    pub max_connections: usize,
    /// The relative target port id, which is also the portal group tag.
    pub port: u16,
    /// Identifies a gateway that shares its LUNs through the lock manager. Without it, the gateway must be the only one.
    pub member: Option<scsi::Gateway>,
}

impl Config {
    pub fn new(target: config::Target, portals: Vec<SocketAddr>) -> Config {
        Config { target, portals, insecure: false, max_connections: 256, port: 1, member: None }
    }
}
