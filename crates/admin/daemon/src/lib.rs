//! Runs metadata servers and chunk servers as processes on a host: their directories, options, logs and metrics.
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
pub mod logging;
mod mds;
pub mod notify;
pub mod observe;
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
pub mod vitals;
mod write_proxy;

pub use cs::csd;
pub use mds::mdsd;
pub use options::{check_chunk_server_ports, chunk_server_ports, file_name as options_file};
pub use process::{Daemon, stop_with_parent};
pub use user::switch_dashboard;
