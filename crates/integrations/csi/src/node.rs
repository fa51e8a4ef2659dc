//! The node plug-in, which makes devices and mounts. Its state is the kernel's mount table and the records of the mappings and
//! directories.

mod daemons;
mod devices;
mod directories;
mod file_systems;
mod freezing;
mod full_cluster;
mod mounts;
mod publishing;
mod staging;
mod usage;

pub use daemons::Daemons;
pub use mounts::unmount_here;

use crate::error::{Result, required};
use crate::operations::InProgress;
use crate::plan::names::Prefix;
use manage::Cluster;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// For queries without which a call can go on.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Node {
    pub cluster: Cluster,
    pub prefix: Prefix,
    /// The id that Kubernetes knows, which is also the owner's name.
    pub id: String,
    pub topology: Option<bpfman_csi::v1::Topology>,
    pub driver: Option<blockdev::Driver>,
    pub daemons: Daemons,
    pub in_progress: InProgress,
}

impl Node {
    /// Returns the path of a file that describes a volume or directory until this node reboots.
    fn file_of(&self, name: &str, suffix: &str) -> anyhow::Result<PathBuf> {
        Ok(self.daemons.runtime_dir()?.join(format!("{name}{suffix}")))
    }

    fn impatient_cluster(&self) -> Cluster {
        self.cluster.clone().with_timeout(QUERY_TIMEOUT)
    }
}

/// Returns a path as the mount table shows it. Its last component is not accessed, because a mount there may not respond.
fn resolve(path: &str, field: &str) -> Result<PathBuf> {
    let path = Path::new(required(path, field)?);
    let resolved =
        path.parent().zip(path.file_name()).and_then(|(dir, name)| Some(dir.canonicalize().ok()?.join(name)));
    Ok(resolved.unwrap_or(path.into()))
}
