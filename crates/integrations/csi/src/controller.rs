//! The controller plug-in, which changes the cluster through the management API.

mod backups;
mod creation;
mod restores;
mod snapshots;
mod space;
mod volumes;

use crate::error::Result;
use crate::operations::InProgress;
use crate::plan::names::{DIRECTORIES, Prefix};
use manage::Cluster;
use manage::files::Subdirectory;
use manage::volumes::VolumeState;
use std::sync::Arc;

pub use backups::BackupTargets;
pub use restores::Restores;

pub struct Controller {
    pub cluster: Cluster,
    pub prefix: Prefix,
    /// Whether it provides directories, which a scoped key cannot reach.
    pub has_directories: bool,
    pub in_progress: InProgress,
    pub backup_targets: Arc<BackupTargets>,
    pub restores: Restores,
}

impl Controller {
    fn volume(&self, name: &str) -> Result<VolumeState> {
        self.cluster.volumes().state(name)?.ok_or_else(|| error!(NotFound, "volume `{name}` does not exist"))
    }

    fn check_has_directories(&self) -> Result<()> {
        require!(
            self.has_directories,
            InvalidArgument,
            "ReadWriteMany file systems are disabled; enable them with the chart's value `directories`, or use volumeMode Block"
        );
        Ok(())
    }

    fn directory(&self, name: &str) -> Result<Subdirectory> {
        self.check_has_directories()?;
        let found = self.cluster.files().subdirectory(DIRECTORIES, name)?;
        found.ok_or_else(|| error!(NotFound, "directory `/{DIRECTORIES}/{name}` does not exist"))
    }
}

/// No size exceeds 1 PiB.
fn bytes(size: u64) -> i64 {
    size.try_into().unwrap_or(i64::MAX)
}
