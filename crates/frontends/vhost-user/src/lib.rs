//! A vhost-user-blk server for one device of a [`block::Backend`].
//!
//! The front end, such as QEMU, connects to a Unix socket and shares the guest's memory and virtqueues. The server takes
//! requests from those queues, and records them in memory that the front end keeps, so that a restarted server can finish
//! them. Guest memory is only accessed from the server's thread, and never by the backend.
#![deny(unsafe_code)]

mod blk;
mod chain;
mod channel;
mod config_space;
mod dirty_log;
mod disk;
mod handover;
mod inflight;
mod mapping;
mod memory;
mod notifier;
mod queues;
mod ring;
mod server;
mod session;

pub use blk::serial_number;
pub use handover::MarkCall;
pub use server::VhostUserServer;

/// The most queues of a device. The protocol has eight bits for their index.
pub const QUEUES_MAX: u16 = 256;
/// The most descriptors in a queue, which is also QEMU's limit.
pub const QUEUE_SIZE_MAX: u16 = 1024;

/// What a server exports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The device's name in the backend.
    pub name: String,
    pub read_only: bool,
}

/// Why a front end's connection ends.
#[derive(Debug, thiserror::Error)]
enum Ending {
    #[error("it has disconnected")]
    Disconnected,
    /// The front end has broken the protocol or exceeded a limit.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    Io(#[from] std::io::Error),
}

fn reject<T>(reason: impl Into<String>) -> Result<T, Ending> {
    Err(Ending::Rejected(reason.into()))
}
