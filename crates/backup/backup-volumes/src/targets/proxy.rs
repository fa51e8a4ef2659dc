//! Lets the dashboard use a target in a directory, although it runs as the service user with a read-only file system.
//!
//! The host's backup scheduler runs as root, and reads and writes the objects for the dashboard over a Unix socket. The dashboard
//! names only a target of the cluster. Its server key could forge that target's record, so the scheduler does not trust the
//! path: it confines itself to the directory, and serves it only if it holds the repository that the record's password opens.

mod client;
mod messages;
mod server;

pub(super) use client::Proxy;
pub use server::serve_directories;

use std::path::{Path, PathBuf};

const SOCKET_DIRECTORY: &str = "/run/pstorage-backups";

/// `None` with a private configuration, whose processes never switch to the service user.
fn socket_path(cluster: &str) -> Option<PathBuf> {
    input::config::config_dir_override().is_none().then(|| Path::new(SOCKET_DIRECTORY).join(format!("{cluster}.sock")))
}
