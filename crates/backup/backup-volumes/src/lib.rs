//! Connects volumes with backup repositories. The `manage` crate presents these operations, and nothing here prints.
//!
//! Only [`create`] and [`VolumeBackup::restore`] need a cluster. Everything else needs just a [`Target`].
#![forbid(unsafe_code)]

mod catalog;
mod create;
mod error;
mod location;
mod progress;
mod restore;
mod serve;
mod settings;
mod source;
mod targets;

pub use backup_repository::{Backup, Depth, PruneReport, Retention, VerifyReport};
pub use backup_target::Secret;
pub use catalog::{cluster_of, short_id};
pub use create::{Created, create};
pub use restore::VolumeBackup;
pub use settings::VolumeSettings;
pub use targets::{NewTarget, Target, TargetSummary, add_target, list_targets, remove_target};
