//! Finds a cluster's metadata servers, authenticates with this host's key, and opens a session.
//!
//! [`link::Link`] runs any client operation, and [`agent::Session`] takes locks and joins service groups. Warnings go to
//! `tracing`. Programs outside this workspace use these modules through the `connect` crate.
#![forbid(unsafe_code)]

mod addressing;
pub mod agent;
pub mod disks;
pub mod error;
pub mod files;
pub mod link;
mod local;
pub mod locks;
mod metadata;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod observer;
pub mod records;
pub mod unserved_shares;

pub use addressing::{cluster, find, known, known_paths, local_servers, probe, rediscovery};
pub use local::{json_file, keys, location, node, service_user, timed_read};
pub use metadata::{access, cut_off, leader, monitor, placements, quorum};

/// Returns this host's name in its cluster. After `init` or `join`, that is the name in `host.json`, so that a host does not
/// count as a second one when its system name changes.
pub fn host_name() -> String {
    let read = |dir: std::path::PathBuf| {
        let config: serde_json::Value = serde_json::from_slice(&std::fs::read(dir.join("host.json")).ok()?).ok()?;
        config["name"].as_str().map(String::from)
    };
    cluster::config_dirs().into_iter().find_map(read).unwrap_or_else(system_host_name)
}

/// Returns text such as `user root (sudo by ops)` for the user of this process.
pub fn describe_user() -> String {
    let uid = rustix::process::getuid().as_raw();
    let name = service_user::Account::name_of(uid).unwrap_or_else(|| uid.to_string());
    match std::env::var("SUDO_USER") {
        Ok(caller) if caller != name => format!("user {name} (sudo by {caller})"),
        _ => format!("user {name}"),
    }
}

/// Returns the name that `hostname` prints, unless `PSTORAGE_HOST_NAME` replaces it. A pod needs that to go by its node's name.
pub fn system_host_name() -> String {
    let given = std::env::var("PSTORAGE_HOST_NAME").ok().filter(|name| !name.is_empty());
    given.unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned())
}
