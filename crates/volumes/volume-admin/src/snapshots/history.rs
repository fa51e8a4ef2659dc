//! The snapshots of one volume and the changes between them, with either engine.

use super::damage::{self, DamageState};
use super::engine::Catalog;
use super::names::describe_missing;
use crate::Engines;
use crate::volumes::{VolumeFile, mapped};
use anyhow::{Result, ensure};
use block::Access;
use session::cluster::ClusterSpec;
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link};
use session::observer::Observer;
use std::ops::Range;
use types::snapshots::Snapshot;
use volume_stack::Volume;

/// A list of changes that reaches this length is made coarser, which bounds its memory.
const CHANGES_MAX: usize = 1 << 22;
/// A query for changes covers this many bytes, so a more precise list of chunks would save none.
const MAPPED_PRECISION: u64 = 1 << 30;

/// Bytes that may have changed since a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    pub bytes: Range<u64>,
    /// The earlier snapshot is known to have only zeros there.
    pub was_zero: bool,
}

/// The parts of a volume that may ever have been written.
#[derive(Default)]
pub struct Written(Option<Vec<Range<u64>>>);

impl Written {
    /// Returns those parts within `range`.
    pub fn parts(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let all = self.0.as_deref().unwrap_or(std::slice::from_ref(&range));
        all.iter().map(|written| overlap(written, &range)).filter(|part| !part.is_empty()).collect()
    }
}

/// Asks an engine for the changes between two states of a volume. See [`History::each_change`].
pub struct ChangeQuery<'a> {
    pub from: &'a Snapshot,
    pub to: Option<&'a Snapshot>,
    pub range: Range<u64>,
    /// The size of `to`, or else of the volume.
    pub later_size: u64,
    pub written: &'a Written,
    /// Whether the loss of one of the volume's chunks was ever accepted.
    pub has_lost_chunks: bool,
}

pub struct History {
    pub engines: Engines,
    pub file: VolumeFile,
    pub catalog: Box<dyn Catalog>,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The ids of the damaged snapshots.
    pub(super) damaged: Vec<u32>,
    pub damage: DamageState,
    pub written: Written,
}

/// Returns the bytes that two ranges share, which may be none.
pub(crate) fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    let start = a.start.max(b.start);
    start..a.end.min(b.end).max(start)
}

impl History {
    pub fn of(engines: Engines, link: &mut Link, file: &VolumeFile) -> Result<History> {
        // The damage is read first, so that a loss which the snapshots do not show yet makes a later change of the mark fail.
        let damage = DamageState::of(engines, link, file.ino)?;
        let catalog = engines.catalog(link, file)?;
        let snapshots = catalog.snapshots();
        let marked_by_volume =
            || snapshots.iter().filter(|s| damage.includes_csnap_snapshot(s.uuid)).map(|s| s.id).collect();
        let damaged = catalog.damaged().unwrap_or_else(marked_by_volume);
        Ok(History { engines, file: file.clone(), catalog, snapshots, damaged, damage, written: Written::default() })
    }

    /// Makes later searches skip the parts of the volume that have no chunks. It must not be written from now on.
    pub fn skip_unwritten(&mut self, at: &ClusterSpec) -> Result<()> {
        let mut ranges = mapped::covering_ranges(&mut Leader::open(at)?, &self.file, MAPPED_PRECISION)?;
        // The content of a tiny file is in the metadata.
        if ranges.first().is_none_or(|first| first.start > 0) {
            ranges.insert(0, 0..self.file.layout.chunk_bytes());
        }
        self.written = Written(Some(ranges));
        Ok(())
    }

    pub fn get(&self, name: &str) -> Result<Snapshot> {
        let found = self.snapshots.iter().find(|snapshot| snapshot.name == name).cloned();
        found.or_error(ErrorKind::NotFound, || describe_missing(&self.file.name, name))
    }

    pub fn is_damaged(&self, snapshot: &Snapshot) -> bool {
        self.damaged.contains(&snapshot.id)
    }

    pub fn warn_if_damaged(&self, snapshot: &Snapshot, observer: &dyn Observer) {
        if self.is_damaged(snapshot) {
            observer.warn(&damage::describe(&format!("{}@{}", self.file.name, snapshot.name)));
        }
    }

    /// Returns the UUIDs of the snapshots, if they are in a csnap store.
    pub fn csnap_uuids(&self) -> Vec<u128> {
        let has_own_marks = self.catalog.damaged().is_some();
        self.snapshots.iter().filter(|_| !has_own_marks).map(|snapshot| snapshot.uuid).collect()
    }

    /// Gives the volume the mark of the content that is about to replace its own. The volume must be marked as incomplete, and
    /// the caller holds its change lock. If a chunk is lost during the rewrite, the volume is marked again.
    pub fn mark_rewrite(&self, link: &mut Link, is_damaged: bool) -> Result<()> {
        self.damage.set(link, self.file.ino, is_damaged, &self.csnap_uuids()).map(drop)
    }

    /// Opens a snapshot in a session of its own.
    pub fn open(&self, at: &ClusterSpec, snapshot: &Snapshot) -> Result<Volume> {
        let name = format!("{}@{}", self.file.name, snapshot.name);
        let link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("read {name}"))?;
        let opened = Volume::open_in(self.engines.raw_storage(link), &name, Access::ReadOnly)?;
        ensure!(opened.info().id == self.catalog.device_id(snapshot), "`{name}` was replaced in the meantime");
        Ok(opened)
    }

    /// Visits in order the parts of `range` that were written after `from` was taken and before `to` was. Without `to` that is
    /// until now, and the volume must have no writer. The range must lie within `from`.
    pub fn each_change(
        &mut self,
        link: &mut Link,
        (from, to): (&Snapshot, Option<&Snapshot>),
        range: Range<u64>,
        mut visit: impl FnMut(Changed) -> Result<()>,
    ) -> Result<()> {
        if self.is_damaged(from) {
            // The record of the changes may have been lost with a chunk.
            return if range.is_empty() { Ok(()) } else { visit(Changed { bytes: range, was_zero: false }) };
        }
        let later_size = to.map_or(self.file.size, |to| to.size);
        let has_lost_chunks = self.damage.has_lost_chunks();
        let query = ChangeQuery { from, to, range, later_size, written: &self.written, has_lost_chunks };
        self.catalog.each_change(link, &query, &mut visit)
    }

    /// Like [`Self::each_change`], from `start` to the end of the earlier snapshot. The list may include unchanged bytes.
    pub fn changes(
        &mut self,
        link: &mut Link,
        (from, to): (&Snapshot, Option<&Snapshot>),
        start: u64,
    ) -> Result<Vec<Changed>> {
        let mut all = Vec::new();
        let mut gap = u64::from(types::BLOCK);
        self.each_change(link, (from, to), start..from.size, |changed| {
            all.push(changed);
            if all.len() >= CHANGES_MAX {
                while all.len() > CHANGES_MAX / 2 {
                    join_close_ranges(&mut all, gap);
                    gap *= 2;
                }
            }
            Ok(())
        })?;
        Ok(all)
    }
}

fn join_close_ranges(all: &mut Vec<Changed>, gap: u64) {
    all.dedup_by(|next, previous| {
        let is_close = next.bytes.start - previous.bytes.end <= gap;
        if is_close {
            *previous = Changed { bytes: previous.bytes.start..next.bytes.end, was_zero: false };
        }
        is_close
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joined_range_is_not_known_to_have_been_zero() {
        let mut all = Vec::from([0..2, 3..4, 9..10].map(|bytes| Changed { bytes, was_zero: true }));
        join_close_ranges(&mut all, 1);
        assert_eq!(all, [Changed { bytes: 0..4, was_zero: false }, Changed { bytes: 9..10, was_zero: true }]);
    }
}
