//! What a backup of directories reads from.

use crate::Entry;
use std::io;
use std::ops::Range;

/// Identifies a file or directory to its [`TreeSource`] or [`crate::TreeSink`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle(pub u64);

/// Waits for the data of a read that has been started.
pub type PendingRead<'a> = Box<dyn FnOnce() -> io::Result<Vec<u8>> + Send + 'a>;

/// Directories that do not change during the backup, such as snapshots.
///
/// An error of the kind [`io::ErrorKind::InvalidData`] from `allocated` or `read` concerns only that file, which is then skipped.
/// Any other error ends the backup.
pub trait TreeSource {
    fn list(&self, directory: Handle) -> io::Result<Vec<(Handle, Entry)>>;

    /// Visits the ranges outside which a file contains only zeros.
    fn allocated(&self, file: Handle, size: u64, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()>;

    /// Starts to read a range within a file. Many reads are in flight at once.
    fn read(&self, file: Handle, range: Range<u64>) -> PendingRead<'_>;

    /// The reads of one link of the file have ended.
    fn close(&self, file: Handle);

    /// Returns for each file, which comes with its size, whether it has lost data. The reads of these files have ended.
    fn are_damaged(&self, files: &[(Handle, u64)]) -> io::Result<Vec<bool>>;

    /// Whether the backup leaves out an entry of the directory with this path. That does not make it incomplete.
    fn is_excluded(&self, _directory: &str, _name: &[u8]) -> bool {
        false
    }

    /// The backup lacks a file, or the entries of a directory, and is marked as incomplete.
    fn on_skipped(&self, _path: &str, _cause: &io::Error) {}
}
