//! Snapshots of directories on real mounts.

mod limits;
mod model;
mod scale;

use anyhow::Result;
use testkit::manual_cluster::ManualCluster;

/// Returns `None` if this machine cannot mount.
fn cluster(test: &str, chunk_servers: usize, replicas: &str) -> Result<Option<ManualCluster>> {
    if !testkit::prerequisite::can_mount() {
        return Ok(None);
    }
    let dir = std::env::temp_dir().join(format!("pstorage-test-{test}-{}", std::process::id()));
    let mut c = ManualCluster::new(&dir, crate::fixture::program())?;
    c.create(1, chunk_servers, replicas)?;
    Ok(Some(c))
}
