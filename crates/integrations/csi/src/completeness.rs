//! Detects a directory claim whose copy from its source has not finished.
//!
//! A copy gets its quota last. A restore of the metadata can return a bound claim to the time when it was being filled.

use crate::error::Result;
use crate::plan::names::DIRECTORIES;
use crate::plan::parameters::Label;
use manage::Cluster;

/// Fails if the directory, which has this quota, may lack files of its source.
pub fn check(cluster: &Cluster, name: &str, quota: u64) -> Result<()> {
    if quota == 0 {
        let Label { source, size, .. } = Label::decode(&cluster.files().subdirectory_label(DIRECTORIES, name)?);
        require!(
            source.is_none(),
            FailedPrecondition,
            "directory `/{DIRECTORIES}/{name}` has no quota, so the copy from its source may be incomplete, as after a restore \
             of the metadata. Create the claim again. To use it as it is, run `pstorage attr set -p /{DIRECTORIES}/{name} \
             quota-bytes={size}`"
        );
    }
    Ok(())
}
