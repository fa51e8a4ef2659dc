//! The native engine, in which the chunk servers keep the old blocks.

use super::operations::{self, describe};
use super::{flatten, listing};
use crate::snapshots::clones::lock_unreplaced;
use crate::snapshots::damage::native_base;
use crate::snapshots::engine::{Base, Catalog, SnapshotDevice, SnapshotEngine, SpaceNeeded, Taken};
use crate::snapshots::history::{ChangeQuery, Changed};
use crate::snapshots::listing::{CloneBase, Listing};
use crate::volumes::{self, VolumeFile};
use anyhow::{Context, Result};
use session::link::Link;
use session::observer::Observer;
use types::snapshots::{Schedule, Snapshot};
use types::{ClusterId, InodeId};
use volume::snapshot_device_id;
use volume_stack::Volume;
use wire::file_snapshots::{self, Change, NewSnapshot, Refusal, SnapshotId};

pub(crate) struct NativeEngine;

impl NativeEngine {
    pub fn catalog(&self, link: &mut Link, file: &VolumeFile) -> Result<Box<dyn Catalog>> {
        Ok(Box::new(NativeCatalog { cluster: link.cluster, ino: file.ino, listing: super::list(link, file.ino)? }))
    }
}

impl SnapshotEngine for NativeEngine {
    fn take(&self, link: &mut Link, _: &[VolumeFile], new: &[NewSnapshot]) -> Result<Taken> {
        match operations::change_patiently(link, &Change::Take(new.to_vec()))? {
            Err(refusal @ Refusal::OldClient(_)) => Ok(Taken::UnknownToUser(super::error_of(refusal))),
            result => result.map(Taken::Snapshots).map_err(super::error_of),
        }
    }

    fn set_schedule(&self, link: &mut Link, file: &VolumeFile, interval: u64, keep: Option<u32>) -> Result<bool> {
        match operations::change_patiently(link, &Change::SetSchedule { ino: file.ino, interval, keep })? {
            Err(Refusal::NoSchedule) => Ok(false),
            result => result.map(|_| true).map_err(super::error_of),
        }
    }

    fn find(&self, link: &mut Link, ino: InodeId, _: &str, name: &str) -> Result<Option<SnapshotDevice>> {
        Ok(super::find(link, ino, name)?.map(|found| SnapshotDevice {
            id: snapshot_device_id(link.cluster, ino, found.uuid),
            size: found.size,
            uuid: found.uuid,
            is_damaged: Some(found.is_damaged),
        }))
    }

    fn list(&self, link: &mut Link, ino: InodeId, _: &str) -> Result<Listing> {
        listing::list(link, ino)
    }

    fn base(&self, link: &mut Link, ino: InodeId) -> Result<Option<Box<dyn Base>>> {
        Ok(super::list(link, ino)?.base.map(|base| Box::new(NativeBase(base)) as Box<dyn Base>))
    }
}

struct NativeCatalog {
    cluster: ClusterId,
    ino: InodeId,
    listing: file_snapshots::Listing,
}

impl NativeCatalog {
    fn live(&self) -> impl Iterator<Item = &file_snapshots::Snapshot> {
        self.listing.snapshots.iter().map(|listed| &listed.snapshot).filter(|snapshot| !snapshot.is_deleted)
    }

    fn id(&self, snapshot: Option<&Snapshot>) -> SnapshotId {
        SnapshotId { ino: self.ino, id: snapshot.map_or(SnapshotId::CURRENT, |snapshot| snapshot.id) }
    }
}

impl Catalog for NativeCatalog {
    fn snapshots(&self) -> Vec<Snapshot> {
        self.live().cloned().map(describe).collect()
    }

    fn schedules(&self) -> Vec<Schedule> {
        super::schedules_of(&self.listing.settings)
    }

    fn damaged(&self) -> Option<Vec<u32>> {
        Some(self.live().filter(|snapshot| snapshot.is_damaged).map(|snapshot| snapshot.id).collect())
    }

    fn device_id(&self, snapshot: &Snapshot) -> [u8; 16] {
        snapshot_device_id(self.cluster, self.ino, snapshot.uuid)
    }

    fn each_change(
        &mut self,
        link: &mut Link,
        query: &ChangeQuery<'_>,
        visit: &mut dyn FnMut(Changed) -> Result<()>,
    ) -> Result<()> {
        let ChangeQuery { from, to, range, .. } = query;
        let later = self.id(*to);
        let mut visit = |bytes: std::ops::Range<u64>| {
            if bytes.is_empty() { Ok(()) } else { visit(Changed { bytes, was_zero: false }) }
        };
        // A lost chunk that was allocated after `from` leaves a hole. That differs from `from` only if the base is no longer
        // behind it.
        if query.has_lost_chunks && native_base(link, self.id(Some(from)))? != native_base(link, later)? {
            return visit(range.clone());
        }
        if to.is_none() {
            operations::change(link, &Change::Settle { ino: self.ino })?;
        }
        // A file can be truncated on a mount. What it has lost has changed too.
        let end = query.later_size.clamp(range.start.min(range.end), range.end);
        for part in query.written.parts(range.start..end) {
            super::each_change(link, (from.id, later), part, &mut visit)?;
        }
        visit(end..range.end)
    }

    fn space_to_keep(&self, link: &mut Link, bytes: u64) -> Result<SpaceNeeded> {
        let space = listing::space(link, self.ino)?;
        Ok(SpaceNeeded {
            total: space.used.unwrap_or(0) + bytes,
            limit: space.size_limit,
            elsewhere: 0,
            what: "a snapshot space of",
        })
    }

    fn add_clone(&mut self, link: &mut Link, snapshot: &Snapshot, name: &str, clone: InodeId) -> Result<()> {
        let change = Change::SetBase { ino: clone, base: self.id(Some(snapshot)) };
        operations::change(link, &change).with_context(|| format!("cannot clone `{name}`"))?;
        super::create_first_replicas(link, clone);
        Ok(())
    }

    fn delete(&mut self, link: &mut Link, snapshot: &Snapshot) -> Result<()> {
        operations::delete(link, self.ino, snapshot)
    }

    fn prepare_to_delete_all(&mut self, link: &mut Link, file: &VolumeFile) -> Result<()> {
        volumes::lock_detached(link, file, "delete")
    }
}

struct NativeBase(file_snapshots::Base);

impl Base for NativeBase {
    fn describe(&self, link: &mut Link) -> Result<Option<CloneBase>> {
        listing::base_of(link, self.0.snapshot)
    }

    fn inherited_size(&self, _: &VolumeFile) -> u64 {
        self.0.size
    }

    fn copy_into(&self, clone: &Volume, size: u64, observer: &dyn Observer) -> Result<()> {
        flatten::copy_inherited(clone, 0..size, observer)
    }

    fn remove(&self, link: &mut Link, clone: &VolumeFile) -> Result<()> {
        lock_unreplaced(link, clone)?;
        // The commit also marks the clone as damaged if its base was.
        operations::change(link, &Change::RemoveBase { ino: clone.ino }).map(drop)
    }
}
