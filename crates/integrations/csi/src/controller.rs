//! The controller plug-in, which changes the cluster through the management API.

mod backups;
mod claims;
mod creation;
mod directories;
mod restored_claims;
mod restores;
mod snapshots;
mod space;
mod stale_attachments;
mod volumes;

use crate::error::Result;
use crate::operations::InProgress;
use crate::plan::driver::DriverName;
use crate::plan::names::{DIRECTORIES, Prefix};
use kube_api::Api;
use manage::Cluster;
use manage::files::Subdirectory;
use manage::volumes::VolumeState;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub use backups::BackupTargets;
pub use claims::claim_of;
pub use restored_claims::RestoreState;
pub use restores::Restores;

pub struct Controller {
    pub cluster: Cluster,
    pub prefix: Prefix,
    pub driver: DriverName,
    /// Where to look up VolumeAttachments. Without it, a volume is never taken from a node.
    pub attachments: Option<Api>,
    /// Kubernetes is about to create a PersistentVolume, which has more to record than the request had.
    pub has_new_claim: AtomicBool,
    pub has_directories: bool,
    pub in_progress: InProgress,
    pub backup_targets: Arc<BackupTargets>,
    pub restores: Restores,
    /// Set if the storage pods may be restoring the claims of an earlier cluster.
    pub restore: Option<RestoreState>,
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

    fn complete_directory(&self, name: &str) -> Result<Subdirectory> {
        let directory = self.directory(name)?;
        crate::completeness::check(&self.cluster, name, directory.quota).map(|()| directory)
    }
}

/// No size exceeds 1 PiB.
fn bytes(size: u64) -> i64 {
    size.try_into().unwrap_or(i64::MAX)
}
