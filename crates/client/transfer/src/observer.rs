//! What a transfer reports: progress and warnings while it runs, and totals at its end.

use std::fmt;
use std::time::Duration;
use wire::names::FileKind;

/// Receives the progress and the warnings of a transfer.
pub trait Observer {
    /// The transfer has found `bytes` more to do.
    fn add_total(&self, bytes: u64);
    /// `bytes` more have been transferred, or were already present.
    fn advance(&self, bytes: u64);
    fn warn(&self, warning: Warning);
}

/// An observer that ignores everything.
pub struct Silent;

impl Observer for Silent {
    fn add_total(&self, _: u64) {}
    fn advance(&self, _: u64) {}
    fn warn(&self, _: Warning) {}
}

/// A condition that does not stop the transfer. Each variant names the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Warning {
    /// A local device, FIFO or socket is not uploaded.
    NotUploaded(String),
    /// A device, FIFO or socket in the cluster is not downloaded.
    NotDownloaded(String, FileKind),
    /// The source has changed, so its partial upload is discarded.
    UploadRestarted(String),
    /// The source has changed, so its partial download is discarded.
    DownloadRestarted(String),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::NotUploaded(path) => write!(f, "skipping special file `{path}`"),
            Warning::NotDownloaded(path, kind) => write!(f, "skipping `{path}`: unsupported file type {kind:?}"),
            Warning::UploadRestarted(path) => {
                write!(f, "`{path}` has changed since the partial upload; restarting from the beginning")
            }
            Warning::DownloadRestarted(path) => {
                write!(f, "`{path}` has changed since the partial download; restarting from the beginning")
            }
        }
    }
}

/// The totals of a completed transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// Files, symlinks and hard links created.
    pub files: u64,
    /// Directories created or reused.
    pub directories: u64,
    pub bytes: u64,
    /// Files that a resumed transfer found complete.
    pub skipped_files: u64,
    /// Bytes that a resumed transfer found present, in complete and in partial files.
    pub skipped_bytes: u64,
    pub elapsed: Duration,
}
