//! Runs metadata servers and chunk servers as processes on a host: their directories, options and metrics.
#![forbid(unsafe_code)]
// Help texts put optional parts in brackets, which rustdoc would mistake for links.
#![allow(rustdoc::broken_intra_doc_links)]

#[macro_use]
extern crate terminal;

mod backups;
mod coders;
mod cs;
pub mod disk_id;
pub mod disk_registry;
pub mod erase;
mod file_limit;
mod file_watch;
pub mod former_members;
mod hardware;
pub mod journal;
mod ledger_file;
mod mds;
pub mod memory;
mod metrics;
mod options;
mod paths;
mod ports;
mod process;
pub mod registry;
pub mod repo;
pub mod site;
mod space;
mod syslog;
pub mod trash;
pub mod trust_setup;
mod user;
mod write_proxy;

pub use cs::csd;
pub use mds::mdsd;
pub use options::{check_chunk_server_ports, chunk_server_ports, file_name as options_file};
pub use process::Daemon;
pub use user::{DASHBOARD_FILES, switch_dashboard};
