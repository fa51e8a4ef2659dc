//! The bases of clones: the redundancy that clones require of them, their listing, and the pruning of retained files. A *retained*
//! file has been deleted, and remains for the clones of its snapshots. See `docs/internals/protocols/bases.md`.

use crate::file_snapshots::SnapshotId;
use crate::hello::Features;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use types::{InodeId, Layout};

/// The feature level from which bases get the redundancy of their clones, and retained files are pruned.
pub const BASES_LEVEL: u16 = 16;
/// The most clones that a [`BaseSummary`] lists.
pub const LISTED_CLONES_MAX: usize = 16_384;

impl Features {
    /// The listing of bases, and the messages that prune retained files.
    pub const BASES: Features = Features((BASES_LEVEL as u64) << 32);
}

impl SnapshotId {
    /// The inverse of [`Self::reader_byte`].
    pub fn of_reader_byte(ino: InodeId, byte: u64) -> Option<SnapshotId> {
        let id = u32::try_from(byte.checked_sub(SnapshotId { ino, id: 0 }.reader_byte())? / 2).ok()?;
        Some(SnapshotId { ino, id }).filter(|snapshot| snapshot.reader_byte() == byte)
    }
}

/// The redundancy that a clone requires of the files from which it reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Requirement {
    /// The replicas of a replicated chunk.
    pub replicas: u8,
    /// The parity shards of a stripe.
    pub parity: u8,
    /// As in [`Layout::domain`].
    pub domain: u8,
}

impl Requirement {
    /// Returns what a clone with this layout requires. An encoded clone survives only what both its forms survive.
    pub fn of(clone: &Layout) -> Requirement {
        let spare = clone.norm.saturating_sub(1);
        let parity = clone.encoding().map_or(spare, |encoding| encoding.scheme.parity.min(spare));
        Requirement { replicas: clone.norm, parity, domain: if spare > 0 { clone.domain } else { 0 } }
    }

    /// Returns the least requirement that satisfies both.
    pub fn union(self, other: Requirement) -> Requirement {
        Requirement {
            replicas: self.replicas.max(other.replicas),
            parity: self.parity.max(other.parity),
            domain: self.domain.max(other.domain),
        }
    }

    /// Returns the layout with at least the required replicas and failure domain.
    pub fn raise(self, base: Layout) -> Layout {
        Layout { norm: base.norm.max(self.replicas), domain: base.domain.max(self.domain), ..base }
    }

    /// Whether the stripes of a base with this layout would survive less than is required.
    pub fn exceeds_encoding(self, base: &Layout) -> bool {
        base.encoding().is_some_and(|encoding| encoding.scheme.parity < self.parity || base.domain < self.domain)
    }
}

/// Describes a retained file, or a live one whose layout is less redundant than its clones require.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BaseSummary {
    pub ino: InodeId,
    pub is_retained: bool,
    /// For a retained file, the path that it had. That is unknown if it was deleted below [`BASES_LEVEL`].
    pub path: Option<String>,
    /// When a retained file was deleted, in nanoseconds since 1970. It is known together with the path.
    pub deleted: Option<i64>,
    pub size: u64,
    /// Its own layout.
    pub layout: Layout,
    /// What its clones require now.
    pub required: Requirement,
    /// The requirement that its chunks follow.
    pub applied: Requirement,
    /// The names of the snapshots that have clones, oldest first.
    pub snapshots: Vec<String>,
    /// The first [`LISTED_CLONES_MAX`] of the live files that read from it, at any depth.
    pub clones: Vec<(InodeId, Layout)>,
    pub clone_count: u64,
    /// The bytes in one replica of a retained file and in its stripes, unless some have not been measured.
    pub used: Option<u64>,
    /// A retained file may have data that no clone needs.
    pub is_pruning: bool,
}

impl BaseSummary {
    /// Returns the layout that the chunks which clones need are given.
    pub fn effective_layout(&self) -> Layout {
        self.applied.raise(self.layout)
    }

    /// Whether a clone is meant to survive a failure that this base is not meant to survive.
    pub fn is_less_redundant(&self) -> bool {
        let layout = self.effective_layout();
        self.required.raise(layout) != layout || self.required.exceeds_encoding(&self.layout)
    }
}

/// Says that a replica or shard no longer has the current content of its file, but only that of snapshots.
///
/// It takes the place of the file's size in the replica's state. Resyncs, conversions and the trash all carry that size along,
/// and the survey of a restore lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PruneMark {
    /// The members may differ in blocks that no snapshot shows.
    Pruning,
    Pruned,
}

impl PruneMark {
    /// No file has this size.
    pub const fn file_end(self) -> u64 {
        match self {
            PruneMark::Pruning => u64::MAX - 1,
            PruneMark::Pruned => u64::MAX,
        }
    }

    pub fn of(file_end: u64) -> Option<PruneMark> {
        [PruneMark::Pruning, PruneMark::Pruned].into_iter().find(|mark| mark.file_end() == file_end)
    }
}

/// A restore gives this truncation generation to a file that is not deleted in the backup, but has been pruned since. The leader
/// grants no lease on such a file.
pub const PRUNED_TRUNCATE_GEN: u32 = u32::MAX;

/// The steps of pruning one chunk, in their order. All members complete a step before any begins the next.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PruneStep {
    /// Changes nothing. The reply has [`PruneFindings`].
    Survey,
    /// Stores [`PruneMark::Pruning`].
    Begin,
    /// Discards the current content of these ascending ranges of blocks, which every member has listed.
    Discard(Vec<Range<u32>>),
    /// Stores [`PruneMark::Pruned`].
    End,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PruneFindings {
    /// The ascending ranges of blocks whose current content no remaining snapshot shows.
    pub unneeded: Vec<Range<u32>>,
    /// Some of them take space, or an earlier attempt has not ended.
    pub has_work: bool,
    /// The replica's current and old content.
    pub bytes: u64,
}

/// Returns the blocks that are in both lists of ascending ranges.
pub fn intersect_runs(first: &[Range<u32>], second: &[Range<u32>]) -> Vec<Range<u32>> {
    let (mut common, mut i, mut j) = (Vec::new(), 0, 0);
    while let Some((a, b)) = first.get(i).zip(second.get(j)) {
        common.extend(Some(a.start.max(b.start)..a.end.min(b.end)).filter(|run| !run.is_empty()));
        *(if a.end <= b.end { &mut i } else { &mut j }) += 1;
    }
    common
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Encoding, Scheme};

    fn layout(norm: u8, parity: Option<u8>) -> Layout {
        let encoding = parity.map(|parity| Encoding { scheme: Scheme { data: 4, parity }, after: 0 });
        Layout { norm, ..Layout::default() }.with_encoding(encoding)
    }

    #[test]
    fn stripes_must_survive_what_the_weaker_form_of_the_clone_survives() {
        for (clone, base_parity, is_exceeded) in [
            (layout(3, None), 1, true),
            (layout(3, None), 2, false),
            (layout(3, Some(1)), 1, false),
            (layout(2, Some(3)), 1, false),
            (Layout { domain: 2, ..layout(2, None) }, 2, true),
            (Layout { domain: 2, ..layout(1, None) }, 2, false),
        ] {
            assert_eq!(
                Requirement::of(&clone).exceeds_encoding(&layout(3, Some(base_parity))),
                is_exceeded,
                "{clone:?}"
            );
        }
    }

    #[test]
    fn runs_are_intersected() {
        assert_eq!(intersect_runs(&[0..4, 6..9, 20..21], &[2..7, 8..20]), [2..4, 6..7, 8..9]);
        assert_eq!(intersect_runs(&[0..4, 6..9], &[]), []);
    }
}
