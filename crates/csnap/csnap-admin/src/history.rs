//! The snapshots of one volume and the changes between them, with either engine.

use crate::{mapped, native};
use anyhow::{Result, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::error::{ErrorKind, OrError};
use connect::leader::Leader;
use connect::link::{CONNECT_TIMEOUT, Link};
use connect::observer::Observer;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::damage::{self, DamageState};
use connect::snapshots::manage::{self, Found};
use connect::snapshots::native::{each_change, list};
use connect::volumes::VolumeFile;
use connect::{ClusterStorage, Volume};
use csnap::protocol::{Status, bytes_of, overlap};
use csnap_store::Snapshot;
use std::ops::Range;
use wire::file_snapshots::{Change, SnapshotId};

/// A list of changes that reaches this length is made coarser, which bounds its memory.
const CHANGES_MAX: usize = 1 << 22;
/// A query for changes covers this many bytes, so a more precise list of chunks would save none.
const MAPPED_PRECISION: u64 = 1 << 30;

/// Bytes that may have changed since a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Changed {
    pub bytes: Range<u64>,
    /// That snapshot is known to have only zeros there.
    pub was_zero: bool,
}

pub(crate) struct History {
    pub file: VolumeFile,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The ids of those that are damaged.
    damaged: Vec<u32>,
    pub damage: DamageState,
    /// `None` unless the volume has a csnap store.
    pub store: Option<(StoreAdmin, Status)>,
    /// Outside these ranges, the volume is known never to have been written.
    written: Option<Vec<Range<u64>>>,
}

impl History {
    pub fn of(link: &mut Link, file: &VolumeFile) -> Result<History> {
        // It is read first, so that a loss which the snapshots do not show yet makes a later change of the mark fail.
        let damage = DamageState::of(link, file.ino)?;
        let Some(mut admin) = manage::store_of(link, file)? else {
            let all = list(link, file.ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
            let live = Vec::from_iter(all.filter(|snapshot| !snapshot.is_deleted));
            let damaged = live.iter().filter(|snapshot| snapshot.is_damaged).map(|snapshot| snapshot.id).collect();
            let snapshots = live.into_iter().map(native::describe).collect();
            return Ok(History { file: file.clone(), snapshots, damaged, damage, store: None, written: None });
        };
        let status = admin.status(Some(link))?;
        let snapshots = Vec::from_iter(status.catalog.live().cloned());
        let damaged = snapshots.iter().filter(|s| damage.includes_csnap_snapshot(s.uuid)).map(|s| s.id).collect();
        Ok(History { file: file.clone(), snapshots, damaged, damage, store: Some((admin, status)), written: None })
    }

    /// Makes later searches skip the parts of the volume that have no chunks. It must not be written from now on.
    pub fn skip_unwritten(&mut self, at: &ClusterSpec) -> Result<()> {
        let mut ranges = mapped::covering_ranges(&mut Leader::open(at)?, &self.file, MAPPED_PRECISION)?;
        // The content of a tiny file is in the metadata.
        if ranges.first().is_none_or(|first| first.start > 0) {
            ranges.insert(0, 0..self.file.layout.chunk_bytes());
        }
        self.written = Some(ranges);
        Ok(())
    }

    /// Returns the parts of `range` that may ever have been written.
    pub fn written_parts(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let all = self.written.as_deref().unwrap_or(std::slice::from_ref(&range));
        all.iter().map(|written| overlap(written, &range)).filter(|part| !part.is_empty()).collect()
    }

    pub fn get(&self, name: &str) -> Result<Snapshot> {
        let found = self.snapshots.iter().find(|snapshot| snapshot.name == name).cloned();
        found.or_error(ErrorKind::NotFound, || manage::describe_missing(&self.file.name, name))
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
        self.snapshots.iter().filter(|_| self.store.is_some()).map(|snapshot| snapshot.uuid).collect()
    }

    /// Gives the volume the mark of the content that is about to replace its own. The volume must be marked as incomplete, and
    /// the caller holds its change lock. If a chunk is lost during the rewrite, the volume is marked again.
    pub fn mark_rewrite(&self, link: &mut Link, is_damaged: bool) -> Result<()> {
        self.damage.set(link, self.file.ino, is_damaged, &self.csnap_uuids()).map(drop)
    }

    /// Whether the record of the changes between two states of the volume may have been lost with a chunk.
    fn may_lack_changes(&self, link: &mut Link, from: &Snapshot, to: Option<&Snapshot>) -> Result<bool> {
        if self.is_damaged(from) || self.store.is_some() || !self.damage.has_lost_chunks() {
            return Ok(self.is_damaged(from));
        }
        // A chunk that was allocated after `from` leaves a hole. That differs from `from` only if the base is no longer behind it.
        let id = |id| SnapshotId { ino: self.file.ino, id };
        let later = id(to.map_or(SnapshotId::CURRENT, |to| to.id));
        Ok(damage::native_base(link, id(from.id))? != damage::native_base(link, later)?)
    }

    /// Opens a snapshot in a session of its own.
    pub fn open(&self, at: &ClusterSpec, snapshot: &Snapshot) -> Result<Volume> {
        let name = format!("{}@{}", self.file.name, snapshot.name);
        let link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("read {name}"))?;
        let id = match &self.store {
            Some((admin, _)) => csnap::device_id(admin.store, snapshot),
            None => volume::snapshot_device_id(link.cluster, self.file.ino, snapshot.uuid),
        };
        let opened = Volume::open_in(ClusterStorage::raw(link), &name, Access::ReadOnly)?;
        ensure!(opened.info().id == id, "`{name}` was replaced in the meantime");
        Ok(opened)
    }

    /// Deletes a snapshot, and returns its store, if any. The caller holds the change lock.
    pub fn delete(self, link: &mut Link, snapshot: &Snapshot) -> Result<Option<StoreAdmin>> {
        let Some((admin, status)) = self.store else {
            return native::delete(link, &self.file, snapshot).map(|()| None);
        };
        let mut found = Found { admin, status, snapshot: snapshot.clone() };
        manage::delete(link, &mut found, true).map(|()| Some(found.admin))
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
        if self.may_lack_changes(link, from, to)? {
            return if range.is_empty() { Ok(()) } else { visit(Changed { bytes: range, was_zero: false }) };
        }
        let Some((admin, Status { chunk_size, .. })) = &mut self.store else {
            let ino = self.file.ino;
            if to.is_none() {
                native::change(link, &Change::Settle { ino })?;
            }
            let later = SnapshotId { ino, id: to.map_or(SnapshotId::CURRENT, |to| to.id) };
            // A file can be truncated on a mount. What it has lost has changed too.
            let end = to.map_or(self.file.size, |to| to.size).clamp(range.start.min(range.end), range.end);
            for part in self.written_parts(range.start..end) {
                each_change(link, (from.id, later), part, |bytes| visit(Changed { bytes, was_zero: false }))?;
            }
            let is_truncated = end < range.end;
            return if is_truncated { visit(Changed { bytes: end..range.end, was_zero: false }) } else { Ok(()) };
        };
        let mut next = range.start / u64::from(*chunk_size);
        while next < range.end.div_ceil((*chunk_size).into()) {
            let (runs, end) = admin.changes(from.uuid, to.map(|to| to.uuid), next)?;
            for run in runs {
                let bytes = overlap(&bytes_of(&run.chunks, *chunk_size), &range);
                if !bytes.is_empty() {
                    visit(Changed { bytes, was_zero: run.is_zero })?;
                }
            }
            next = end.max(next + 1);
        }
        Ok(())
    }

    /// Like [`Self::each_change`], from `start` to the end of the earlier snapshot. The list may include unchanged bytes.
    pub fn changes(
        &mut self,
        link: &mut Link,
        (from, to): (&Snapshot, Option<&Snapshot>),
        start: u64,
    ) -> Result<Vec<Changed>> {
        let (mut all, mut gap) = (Vec::new(), u64::from(types::BLOCK));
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
