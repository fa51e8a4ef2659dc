//! What operators see: the status and health reports, lists of affected files, and the monitor's events. Nothing here
//! affects the cluster's behaviour.

mod disks;
mod event_history;
mod files;
mod health;
mod metadata;
mod monitor;
mod paths;
mod records;
mod space;
mod status;
mod waiting;

pub(crate) use disks::log_failing_disk;
pub(crate) use files::{reported_files, unreadable_files};
pub(crate) use metadata::MetadataReporter;
pub(crate) use monitor::Monitor;
pub(crate) use records::admin_records;
pub(crate) use status::send_events;
pub(crate) use waiting::waiting_chunks;

use crate::context::Context;
use crate::fences::Fences;
use crate::leases::Leases;
use crate::log::RaftLog;
use crate::members::Members;
use crate::recovery::Recovery;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;

/// The components that reports describe. On a follower, those that only a leader fills are empty.
#[derive(Clone, Copy)]
pub(crate) struct Reporter<'a> {
    pub cx: &'a Context,
    pub log: &'a RaftLog,
    pub members: &'a Members,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a Leases,
    pub fences: &'a Fences,
    pub recovery: &'a Recovery,
}
