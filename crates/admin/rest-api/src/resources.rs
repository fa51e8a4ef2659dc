//! The handlers, with the types of their requests and responses.

pub mod attachments;
pub mod backup_maintenance;
pub mod backup_schedules;
pub mod backup_targets;
pub mod backups;
pub mod deleted_volumes;
pub mod encoding;
pub mod mirror_peers;
pub mod mirrors;
pub mod notification_channels;
pub mod operations;
pub mod policies;
pub mod retained;
pub mod settings;
pub mod snapshots;
pub mod target_state;
pub mod targets;
pub mod transfers;
pub mod volumes;
