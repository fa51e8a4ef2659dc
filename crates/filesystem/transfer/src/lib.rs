//! Works with the files of a cluster without mounting it: [`put()`], [`get()`], [`copy()`], [`rename()`], [`remove`], [`snapshots`] and
//! disk [`usage`]. Every function takes an open [`Link`](session::link::Link).
//!
//! ```no_run
//! use session::{cluster::ClusterSpec, link::Link, observer::Unattended};
//! use std::time::Duration;
//! use transfer::{GetOptions, PutOptions};
//!
//! let mut link = Link::open(&ClusterSpec::named("mycl"), Duration::from_secs(20))?;
//! let options = PutOptions { recursive: true, resume: true, ..PutOptions::default() };
//! let summary = transfer::put(&mut link, "/usr/share/doc".as_ref(), "/doc", &options, &Unattended)?;
//! println!("uploaded {} files", summary.files);
//! transfer::get(&mut link, "/doc/bash/README", "/tmp".as_ref(), &GetOptions::default(), &Unattended)?;
//! link.close()?;
//! # Ok::<(), anyhow::Error>(())
//! ```
//!
//! A file gets its final name only once it is complete, so an interrupted transfer leaves the previous file or none.
//! Implement [`Observer`](session::observer::Observer) to receive progress and notes on skipped files.
#![forbid(unsafe_code)]

mod acl;
mod copy;
mod damage_checks;
pub mod directory_snapshots;
pub mod endangered;
mod entries;
mod get;
mod list_partial;
mod partial_download;
mod partial_upload;
pub mod path;
mod progress;
mod put;
mod rename;
pub mod snapshots;
mod source;
mod target;
pub mod tree;
mod uploader;
pub mod usage;

pub use copy::{CopyOptions, copy};
pub use entries::{list, mkdir, refresh, remove, remove_contents};
pub use get::{GetOptions, get, read};
pub use list_partial::{PartialUpload, partial_uploads};
pub use partial_upload::{Identity, Record};
pub use progress::Summary;
pub use put::{PutOptions, put};
pub use rename::{RenameOptions, Renamed, rename};

/// Whether the error is a lost lease, session or write, after which the same transfer can succeed.
pub fn is_resumable(e: &anyhow::Error) -> bool {
    use client::ClientError::{LeaseLost, SessionLost, WritesLost};
    e.chain().any(|c| matches!(c.downcast_ref(), Some(LeaseLost | SessionLost | WritesLost)))
}
