//! What a backup reads from.

use std::io;
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changes {
    Known,
    /// The source cannot compare itself with that version, so the backup reads all allocated ranges.
    Unknown,
}

/// An image that does not change during the backup, such as a snapshot of a volume.
///
/// Ranges are in bytes. They may overlap, come in any order, and cover more than necessary.
pub trait Source: Sync {
    fn size(&self) -> u64;

    /// Identifies this content in at most 256 bytes. The backup records it, and passes it to the next backup's
    /// [`changed_since`](Self::changed_since). It must never be used for other content, not even in another cluster.
    fn version(&self) -> String;

    /// Visits the ranges outside which the image contains only zeros.
    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()>;

    /// Visits the ranges that may differ from an earlier version. That includes discarded ranges, and those that were cut
    /// off before the image grew again.
    fn changed_since(&self, version: &str, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes>;

    /// Fills the whole buffer. The range may include unallocated parts.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}
