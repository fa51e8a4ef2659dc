//! Native snapshots and clones of files, and thus of volumes. See `docs/internals/protocols/native-snapshots.md`.

mod change;
mod damage;
mod query;

pub use change::{Change, Changed, NewSnapshot, Refusal};
pub use damage::{DAMAGE_LEVEL, Damage, EXCEPTIONS_MAX};
pub use query::{FileSummary, Listed, Listing, MAP_INDEXES, MappedChunk, Query, Reply, SnapshotMap};

use crate::volume::READER_BYTE;
use serde::{Deserialize, Serialize};
use types::{BLOCK, CHUNK_LOG2_MAX, InodeId};

/// The feature level from which files can have native snapshots.
pub const SNAPSHOT_LEVEL: u16 = 10;
/// The most snapshots of one file, including deleted ones that clones still need.
pub const SNAPSHOTS_MAX: usize = 4096;
/// The most files whose snapshots are taken at one instant.
pub const GROUP_MAX: usize = 64;
/// The longest chain of clones.
pub const DEPTH_MAX: usize = 64;
pub const SCHEDULES_MAX: usize = 8;
/// The most snapshots that a schedule can keep by age.
pub const KEPT_BY_AGE_MAX: u32 = 1024;
pub const NAME_MAX: usize = 64;
/// The chunks of a clone need space for their bitmap.
pub const CLONE_CHUNK_LOG2_MAX: u8 = CHUNK_LOG2_MAX - 1;

/// Identifies a snapshot. The ids of a file's snapshots rise, and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SnapshotId {
    pub ino: InodeId,
    pub id: u32,
}

impl SnapshotId {
    /// The id that stands for a file's current content.
    pub const CURRENT: u32 = u32::MAX;
    /// The id that stands for the current content of its stripes and its base, without the replicated chunks.
    pub const STRIPES: u32 = u32::MAX - 1;

    pub fn current(ino: InodeId) -> SnapshotId {
        SnapshotId { ino, id: SnapshotId::CURRENT }
    }

    /// The byte of the file on which readers hold a shared lock, so that the snapshot is not deleted.
    pub fn reader_byte(self) -> u64 {
        // Adjacent locks would merge.
        READER_BYTE + (1 << 40) + 2 * u64::from(self.id)
    }
}

/// The snapshot from which a clone reads the blocks that it has not written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Base {
    pub snapshot: SnapshotId,
    /// The bytes that the clone inherits. A truncation lowers it.
    pub size: u64,
}

/// Returns the offset and the length of the bitmap in which each chunk of a clone marks its written blocks. It follows the
/// chunk's data. Block n is bit n % 8 of byte n / 8.
pub fn bitmap_range(chunk_log2: u8) -> (u32, u32) {
    let chunk_bytes = 1u32 << chunk_log2;
    (chunk_bytes, (chunk_bytes / BLOCK / 8).next_multiple_of(BLOCK))
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: u32,
    /// Identifies the content across clusters.
    pub uuid: u128,
    pub name: String,
    pub size: u64,
    /// Seconds since 1970.
    pub created: u64,
    /// [`FullPolicy::DropSnapshot`] deletes the lowest first.
    pub priority: i8,
    /// The interval of the schedule that has taken it.
    pub schedule: Option<u64>,
    /// It has been deleted, and remains only for its clones.
    pub is_deleted: bool,
    /// The loss of one of its chunks has been accepted, or it was taken of damaged content.
    pub is_damaged: bool,
}

impl Snapshot {
    /// Whether it keeps a file's content for the snapshots of a directory. It then has no name, and goes with the last of them.
    pub fn is_for_directory(&self) -> bool {
        self.name.is_empty() && !self.is_deleted
    }
}

pub fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// In seconds.
    pub interval: u64,
    /// For a schedule that keeps by age, the most that its policy can keep.
    pub keep: u32,
    /// When it last took a snapshot, in seconds since 1970.
    pub last: Option<u64>,
}

impl Schedule {
    /// A snapshot is due once in each interval since 1970.
    pub fn is_due(&self, now: u64) -> bool {
        self.last.is_none_or(|last| last / self.interval < now / self.interval)
    }
}

/// Formats an interval in seconds, such as `15m`.
pub fn interval_text(seconds: u64) -> String {
    const UNITS: [(char, u64); 4] = [('w', 604_800), ('d', 86_400), ('h', 3600), ('m', 60)];
    let (unit, size) = UNITS.into_iter().find(|(_, size)| seconds.is_multiple_of(*size)).unwrap_or(('s', 1));
    format!("{}{unit}", seconds / size)
}

/// What happens when a file's snapshots reach their size limit, or the cluster is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum FullPolicy {
    /// Writes that need a copy fail.
    #[default]
    FailWrites,
    /// Snapshots that are not open and have no clones are deleted first.
    DropSnapshot,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    pub schedules: Vec<Schedule>,
    /// The most bytes of old content in one replica of the file.
    pub size_limit: Option<u64>,
    pub when_full: FullPolicy,
}

/// What the holder of a lease must know about the file's snapshots. It changes only while the file has no holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotTerms {
    /// The id that writes must name, or 0. While there is one, a truncation discards the data but keeps the chunks.
    pub newest: u32,
    pub base: Option<Base>,
    /// Writes that need a copy must fail.
    pub is_full: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_once_in_each_interval() {
        let hourly = Schedule { interval: 3600, keep: 2, last: Some(7300) };
        assert_eq!([7300, 10_799, 10_800, 100].map(|now| hourly.is_due(now)), [false, false, true, false]);
        assert!(Schedule { last: None, ..hourly }.is_due(0));
    }

    #[test]
    fn the_bitmap_has_whole_blocks_within_the_largest_chunk() {
        assert_eq!([20, 26, 28].map(bitmap_range), [(1 << 20, 4096), (1 << 26, 4096), (1 << 28, 8192)]);
        let (offset, length) = bitmap_range(CLONE_CHUNK_LOG2_MAX);
        assert!(offset + length <= 1 << CHUNK_LOG2_MAX);
    }
}
