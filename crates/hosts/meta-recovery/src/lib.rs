//! Backs up the metadata, and recovers from disasters. Which function applies depends on what is left:
//!
//! | What is left | Function |
//! |---|---|
//! | a quorum of the other metadata servers | [`rebuild()`] |
//! | one metadata server | [`recover`] |
//! | a file from [`backup()`] | [`restore()`] |
//!
//! The caller then registers the server with [`host_setup::service::register`]. [`files`] lists what was affected.
#![forbid(unsafe_code)]

mod backup;
mod backup_schedules;
pub mod clones;
pub mod files;
pub mod power_loss;
mod rebuild;
mod restore;

pub use backup::{Backup, Verified, backup, verify};
pub use rebuild::{Rebuilt, rebuild};
pub use restore::{Restored, recover, restore};

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};

/// Renames a directory to an unused name that consists of `prefix` and the time, and returns its new path.
fn set_aside(dir: &Path, prefix: &str) -> Result<PathBuf> {
    let mut names = (session::keys::unix_time()..).map(|time| dir.with_file_name(format!("{prefix}-{time}")));
    let kept = names.find(|path| !path.exists()).unwrap_or_default();
    std::fs::rename(dir, &kept).with_context(|| format!("failed to move `{}` aside", dir.display()))?;
    Ok(kept)
}
