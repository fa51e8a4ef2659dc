//! Presents the state of a cluster: as a verdict, tables, JSON, metrics and a web page. The commands and the
//! dashboard all use it, so they agree. Only [`top`] writes to the terminal.
#![forbid(unsafe_code)]

pub mod access;
mod advice;
mod affected;
pub mod backups;
mod blocked_writes;
pub mod breakdown;
pub mod causes;
pub mod changes;
mod damage;
pub mod deleted_volumes;
pub mod disks;
pub mod encryption;
pub mod file_snapshots;
pub mod hosts;
pub mod jobs;
pub mod metadata;
pub mod metrics;
pub mod mirrors;
pub mod native_snapshots;
pub mod nodes;
pub mod page;
mod paths;
pub mod pods;
pub mod power_loss;
pub mod preference;
mod racks;
#[cfg(test)]
mod released_keys;
pub mod replicas;
pub mod resources;
pub mod restore;
pub mod retained;
pub mod risks;
pub mod servers;
mod settings;
mod shares;
pub mod sites;
pub mod snapshots;
pub mod space;
pub mod stat;
pub mod status;
mod step;
pub mod stores;
pub mod stripes;
pub mod targets;
pub mod top;
mod verdict;
pub mod view;
pub mod volume_status;
pub mod volumes;
mod warning;

pub use step::Step;
pub use verdict::{Answer, Availability, Level, Safety, Verdict};
pub use warning::Warning;
