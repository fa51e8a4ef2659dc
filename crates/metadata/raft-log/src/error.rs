//! Errors in formatting, opening or writing a log. Each message names the file, the cause and the next step.

use host::disk::DiskError;
use std::fmt;
use types::{ClusterId, MdsId};

/// Corruption in a log that a power cut cannot explain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Corruption {
    /// The file name within the log directory.
    pub file: String,
    /// The byte offset in the file.
    pub offset: u64,
    /// Entries from this index on cannot be trusted. It is 0 if not even the log's base is known.
    pub from_index: u64,
    /// A description of the corruption.
    pub what: String,
}
impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`{}` is corrupt at byte {}: {}; entries from index {} on cannot be trusted. Nothing was \
             changed. This metadata server will not start, because it may have lost a vote or acknowledged \
             entries. If the other metadata servers form a majority, rebuild this one from them with `pstorage \
             metadata rebuild -r DIR`. Otherwise, run `pstorage metadata recover` on an intact server, or `pstorage \
             metadata restore` with a file from a `backups` directory",
            self.file, self.offset, self.what, self.from_index
        )
    }
}

/// An error that makes the log unusable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogError {
    /// The directory contains no completely formatted log.
    #[error(
        "the directory contains no complete Raft log ({0}); create the metadata server with `pstorage \
         mds create`"
    )]
    NotFormatted(String),
    /// The directory to format is not empty.
    #[error("the directory already contains `{found}`; choose an empty directory")]
    NotEmpty {
        /// One of the files in the directory.
        found: String,
    },
    /// A parameter is out of range.
    #[error("invalid Raft log parameters: {0}; correct the setting")]
    Config(String),
    /// The log belongs to another cluster.
    #[error("the directory belongs to cluster {:032x}, not {:032x}; check the path of the metadata server",
        .found.0,
        .expected.0)]
    WrongCluster {
        /// The cluster recorded in the superblock.
        found: ClusterId,
        /// The cluster that the caller expected.
        expected: ClusterId,
    },
    /// The log belongs to another metadata server.
    #[error("the directory belongs to metadata server {found}, not {expected}; check the path")]
    WrongOwner {
        /// The owner recorded in the superblock.
        found: MdsId,
        /// The owner that the caller expected.
        expected: MdsId,
    },
    /// A file was written by a newer version.
    #[error("`{file}` has {what}, which this version does not support; upgrade pstorage")]
    Unsupported {
        /// The file name within the log directory.
        file: String,
        /// The unsupported format version or feature bits.
        what: String,
    },
    /// The log has corruption that a power cut cannot explain.
    #[error("{0}")]
    Corrupt(Corruption),
    /// Disk I/O failed.
    #[error("Raft log I/O failed: {0}; repair or replace the disk, then restart this metadata server")]
    Disk(DiskError),
}
impl From<DiskError> for LogError {
    fn from(e: DiskError) -> LogError {
        LogError::Disk(e)
    }
}
