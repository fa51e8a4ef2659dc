//! Finds out how much space the cluster has for a claim.

use crate::plan::condition;
use crate::plan::names::{DIRECTORIES, Storage};
use manage::volumes::Space;
use manage::{Cluster, Result};

/// Returns the space on the servers that could hold the claim's data, or `None` if the claim does not exist.
pub fn of(cluster: &Cluster, storage: Storage) -> Result<Option<Space>> {
    match storage {
        Storage::Volume(name) => cluster.volumes().space(name),
        Storage::Directory(name) => cluster.files().subdirectory_space(DIRECTORIES, name),
    }
}

/// Returns why the claim's writes wait, if the reason is a lack of space or of servers.
pub fn problem(cluster: &Cluster, storage: Storage) -> Result<Option<&'static str>> {
    Ok(of(cluster, storage)?.and_then(|space| condition::space_problem(space.total, space.free)))
}
