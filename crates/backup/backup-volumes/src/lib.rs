//! Connects volumes and directories with backup repositories. The `manage` crate presents these operations, and nothing here prints.
//!
//! Only [`create()`], [`create_metadata`] and the restores of [`VolumeBackup`] and [`PathBackup`] need a cluster. Everything else needs just
//! a [`Target`].
#![forbid(unsafe_code)]

mod bases;
mod catalog;
mod claims;
mod create;
mod directories;
mod error;
#[cfg(test)]
mod fixtures;
mod identity;
mod location;
mod metadata;
mod progress;
mod proofs;
mod recovery;
mod restore;
mod retention;
mod selection;
mod serve;
mod settings;
mod source;
mod targets;
mod unfinished;

pub use backup_repository::OnDamage;
pub use backup_repository::{
    Backup, Depth, DirectorySummary, Id, LockInfo, PruneReport, Restored, UnlockReport, VerifyReport,
};
pub use backup_schedule::Exclusions;
pub use backup_target::Secret;
pub use catalog::{
    PrunedSpace, Series, cluster_id_of, cluster_of, contains, is_damaged, is_incomplete, schedule_of, short_id,
};
pub use create::{Created, Origin, VolumeSource, create};
pub use directories::omissions::Skipped;
pub use directories::paths;
pub use directories::restore::PathBackup;
pub use error::{DirectoryDenied, TargetUnavailable, may_be_full};
pub use identity::{Labels, names_in, source_id};
pub use metadata::{METADATA, SaveMetadata, create_metadata};
pub use proofs::{Newest, newest_by_source};
pub use recovery::RestoreOptions;
pub use restore::{Losses, Resumption, VolumeBackup, restored_from};
pub use retention::{Policy, Scope, expired};
pub use selection::Filter;
pub use selection::several::{Chosen, Wanted};
pub use settings::VolumeSettings;
pub use targets::{Added, NewTarget, Placement, Target, TargetSummary, Targets, serve_directories};
pub use unfinished::discard_restore;
