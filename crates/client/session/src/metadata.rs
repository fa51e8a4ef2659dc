//! Requests to the metadata servers that need no session.

pub mod access;
mod backup_schedules;
mod bases;
pub mod cut_off;
mod deleted_volumes;
mod holders;
pub mod leader;
mod mirrors;
pub mod monitor;
pub mod placements;
pub mod quorum;
mod stripes;
mod volume_status;
