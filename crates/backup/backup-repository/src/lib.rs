//! Backs up and restores disk images and directories in restic's repository format, version 2.
//!
//! [`Repository`] is the entry point. `docs/internals/backup-repository.md` describes the layout and the ordering rules.
//!
//! | Module | Job |
//! |---|---|
//! | `format` | Encodes and decodes restic's files, without I/O. |
//! | `storage` | Moves objects and blobs to and from a target, and keeps the index and the locks. |
//! | `images` | Backs up, lists, reads and restores images. |
//! | `directories` | Backs up and restores directories. |
//! | `integrity` | Notices what other programs have done to a backup. |
//! | `maintenance` | Verifies, forgets and prunes. It also handles the snapshots of other programs. |

mod directories;
mod error;
mod format;
mod images;
mod integrity;
mod maintenance;
mod monitor;
mod options;
mod parallel;
mod repository;
mod storage;

pub use directories::backup::{DirectoryRequest, SourceDirectory};
pub use directories::restore::{PathReader, Restored, TreeSink};
pub use directories::source::{Handle, PendingRead, TreeSource};
pub use directories::summary::{DirectorySummary, incomplete_tag};
pub use error::{Corruption, Error, Result};
pub use format::id::{Id, InvalidId};
pub use format::node::{Entry, EntryKind};
pub use images::backup::{BackupReport, BackupRequest, Image};
pub use images::catalog::{Backup, ImageSummary, Listing};
pub use images::partial_file::{PartialFile, create_image_file};
pub use images::reader::ImageReader;
pub use images::restore::{EarlierAttempt, OnDamage, Sink};
pub use images::source::{Changes, Source};
pub use maintenance::prune::PruneReport;
pub use maintenance::verify::{Depth, VerifyReport};
pub use monitor::{Monitor, Phase, Progress, Unmonitored};
pub use options::Options;
pub use repository::Repository;
pub use storage::lock::{LockInfo, UnlockReport};
pub use storage::read_log::ReadLog;
