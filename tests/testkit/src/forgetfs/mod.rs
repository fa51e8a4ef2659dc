//! A FUSE file system that simulates power loss for real processes by discarding unsynced changes on demand.
//!
//! `undo` records unsynced data and `namespace` unsynced directory changes. `tree` holds the open files, `serve`
//! handles kernel requests, `faults` injects delays and errors, and `mount` is the public handle.
//!
//! Writes go straight to a backing directory, and reads are served from it. The *previous* content of each 4 KiB block
//! written since the file's last sync is held in memory. A sync drops that content, and a power cut restores it for a
//! seeded random subset of the blocks. A large sequential write to a new file therefore needs memory only for its
//! index.

mod faults;
mod mount;
mod namespace;
mod serve;
mod tree;
mod undo;

pub use faults::DiskFaults;
pub use mount::{ForgetFs, MountError, Options};
pub use tree::PowerCutReport;
pub use undo::{BLOCK, Loss, LossStats, SECTOR};
