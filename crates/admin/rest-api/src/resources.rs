//! The handlers, with the types of their requests and responses.

pub mod action_result;
pub mod attachments;
pub mod backup_maintenance;
pub mod backup_schedules;
pub mod backup_targets;
pub mod backups;
pub mod cluster_settings;
pub mod deleted_volumes;
pub mod disks;
pub mod encoding;
pub mod ha;
pub mod hosts;
pub mod jobs;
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
pub mod upgrade;
pub mod volumes;
