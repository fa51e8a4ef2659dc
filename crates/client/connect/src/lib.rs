//! Connects a program to a cluster. It finds the metadata servers, authenticates with this host's key, and opens a session.
//!
//! [`Volume`] is the short way in:
//!
//! ```no_run
//! let volume = connect::Volume::open("mycl", "disk1")?;
//! volume.write_at(0, b"hello".to_vec())?;
//! volume.flush()?;
//! assert_eq!(volume.read_at(0, 5)?, &b"hello"[..]);
//! volume.close()?;
//! # Ok::<(), anyhow::Error>(())
//! ```
//!
//! [`link::Link`] runs any client operation, and [`ClusterStorage`] serves volumes to a protocol server.
//! [`agent::Session`] takes locks and joins service groups. Warnings go to `tracing`.
#![forbid(unsafe_code)]

pub mod agent;
mod blocking;
pub mod cluster;
pub mod error;
pub mod find;
pub mod inventory;
pub mod json_file;
pub mod keys;
pub mod known;
pub mod known_paths;
pub mod leader;
pub mod link;
pub mod local_servers;
pub mod monitor;
pub mod node;
pub mod observer;
pub mod probe;
pub mod quorum;
pub mod replacement;
pub mod snapshots;
mod storage;
pub mod timed_read;
pub mod volumes;

pub use blocking::{Completion, Volume};
pub use storage::ClusterStorage;

/// Returns this host's name.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
