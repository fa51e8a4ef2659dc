//! Writes a snapshot's content back to its volume. These are ordinary writes, so newer snapshots stay.

use crate::snapshots;
use anyhow::{Context, Result, ensure};
use block::{Access, Request};
use connect::cluster::ClusterSpec;
use connect::link::{CONNECT_TIMEOUT, Link, with_link};
use connect::observer::Observer;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::manage::{self, Found};
use connect::snapshots::rewrite::{self, Rewrite, Untouched};
use connect::volumes::VolumeFile;
use connect::{ClusterStorage, Volume};
use connect::{bail_as, ensure_as};
use csnap::protocol::{bytes_of, overlap};
use csnap_store::Snapshot;
use std::ops::Range;
use terminal::units;
use volume_copy::pipeline::Pipeline;
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::SnapshotEvent;

/// Opens a snapshot in a session of its own.
pub(crate) fn open_snapshot(at: &ClusterSpec, volume: &str, snapshot: &Snapshot, admin: &StoreAdmin) -> Result<Volume> {
    let name = format!("{volume}@{}", snapshot.name);
    let link = Link::open_gateway(at, CONNECT_TIMEOUT, &format!("read {name}"))?;
    let opened = Volume::open_in(ClusterStorage::new(link), &name, Access::ReadOnly)?;
    ensure!(opened.info().id == csnap::device_id(admin.store, snapshot), "`{name}` was replaced in the meantime");
    Ok(opened)
}

/// Opens a volume that may be incomplete, over the link that holds its change lock.
pub(crate) fn open_for_rewrite(mut storage: ClusterStorage, name: &str) -> Result<Volume> {
    storage.volumes().open_incomplete();
    Volume::open_in(storage.for_maintenance(), name, Access::ReadWrite)
}

/// Visits the ranges of `found`'s snapshot that were written before `to` was taken, or without it until now. The flag says
/// that the snapshot has only zeros there.
pub(crate) fn each_change(
    found: &mut Found,
    to: Option<u128>,
    start: u64,
    visit: impl FnMut(Range<u64>, bool) -> Result<()>,
) -> Result<()> {
    each_change_since(found.snapshot.uuid, found, to, start, visit)
}

/// Like [`each_change`], for another snapshot of the same store, within the size of `found`'s.
fn each_change_since(
    from: u128,
    found: &mut Found,
    to: Option<u128>,
    start: u64,
    mut visit: impl FnMut(Range<u64>, bool) -> Result<()>,
) -> Result<()> {
    let (chunk_size, size) = (found.status.chunk_size, found.snapshot.size);
    let mut next = start / u64::from(chunk_size);
    while next < size.div_ceil(chunk_size.into()) {
        let (runs, end) = found.admin.changes(from, to, next)?;
        let bytes = |chunks| overlap(&bytes_of(chunks, chunk_size), &(start..size));
        runs.iter()
            .filter(|run| !bytes(&run.chunks).is_empty())
            .try_for_each(|run| visit(bytes(&run.chunks), run.is_zero))?;
        next = end.max(next + 1);
    }
    Ok(())
}

/// Returns an upper bound of what the store has to copy: the bytes that the rollback overwrites, and that the newest snapshot
/// still shares with the volume.
fn bytes_to_copy(found: &mut Found) -> Result<u64> {
    let newest = found.status.catalog.live().next_back().filter(|newest| newest.id != found.snapshot.id);
    let (Some(newest), target) = (newest.map(|newest| newest.uuid), found.snapshot.uuid) else { return Ok(0) };
    let mut changed_since = |from| {
        let mut sum = 0;
        each_change_since(from, found, None, 0, |bytes, _| {
            sum += bytes.end - bytes.start;
            Ok(())
        })?;
        anyhow::Ok(sum)
    };
    let preserved = changed_since(newest)?;
    Ok(changed_since(target)?.saturating_sub(preserved))
}

/// Returns the space for a volume's new data, if the cluster reports it for that tier.
fn free_space(link: &mut Link, file: &VolumeFile) -> Result<Option<u64>> {
    Ok(match (link.meta(MetaOp::Statfs)??, link.meta(MetaOp::Getattr { ino: volume::ROOT })??) {
        (MetaOutcome::Statfs { free, .. }, MetaOutcome::Attr { layout, .. }) if layout.tier == file.layout.tier => {
            free.saturating_mul(layout.norm.into()).checked_div(file.layout.norm.into())
        }
        _ => None,
    })
}

/// A rollback that ran out of space would leave the volume out of service.
fn check_space(link: &mut Link, file: &VolumeFile, found: &mut Found) -> Result<()> {
    let (copies, status) = (bytes_to_copy(found)?, &found.status);
    // The tree and the journal need some space too.
    let needed = status.used + copies + (status.used + copies) / 16 + (5 << 20);
    ensure_as!(
        NoSpace,
        copies == 0 || needed <= status.catalog.size_limit,
        "keeping the newer snapshots may take a store of {}, which is above its limit; raise that with `pstorage csnap resize \
         {}`, or delete them",
        units::bytes(needed),
        file.name
    );
    if let Some(free) = free_space(link, file)?.filter(|free| *free <= copies) {
        bail_as!(
            NoSpace,
            "the cluster has only {} free, which may be too little; add space, or delete newer snapshots",
            units::bytes(free)
        );
    }
    Ok(())
}

/// Returns a volume to its snapshot `VOLUME@NAME`, once the observer has confirmed it.
pub fn rollback(at: &ClusterSpec, name: &str, observer: &dyn Observer) -> Result<VolumeFile> {
    let volume = manage::parse_name(name)?.0;
    with_link(at, |link| manage::get_device(link, name))?;
    observer.confirm(&format!("Discard what volume `{volume}` holds now, and return it to `{name}`?"))?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let (file, mut found) = snapshots::get_for_change(&mut link, name)?;
    check_space(&mut link, &file, &mut found).with_context(|| format!("cannot roll back volume `{volume}`"))?;
    // Once the snapshot is open, this command would be listed among the users.
    let untouched = Untouched::watch(&mut link, &file, "roll back")?;
    let source = open_snapshot(at, volume, &found.snapshot, &found.admin)?;
    untouched.begin(&Rewrite::Rollback(found.snapshot.name.clone()), &mut link, &file, "roll back")?;
    let mut link = write_back(link, &source, &mut found, &file, observer).with_context(|| {
        format!("the rollback is incomplete, and volume `{volume}` cannot be attached until it is run again")
    })?;
    rewrite::finish(&mut link, file.ino)?;
    manage::report(&mut link, volume, SnapshotEvent::RolledBack(found.snapshot.name));
    source.close()?.close()?;
    link.close().map(|()| file)
}

fn write_back(
    link: Link,
    source: &Volume,
    found: &mut Found,
    file: &VolumeFile,
    observer: &dyn Observer,
) -> Result<Link> {
    let mut storage = ClusterStorage::new(link);
    storage.keep_snapshots();
    let (target, size) = (open_for_rewrite(storage, &file.name)?, file.size);
    observer.enable_cancellation()?;
    let (mut reads, mut writes) = (Pipeline::new(source, observer), Pipeline::new(&target, observer));
    let discard =
        |bytes: Range<u64>| Request::Discard { offset: bytes.start, length: bytes.end - bytes.start, fua: false };
    each_change(found, None, 0, |bytes, is_zero| match is_zero {
        true => writes.push(discard(bytes)).map(drop),
        false => {
            reads.read(bytes, &mut |offset, data| writes.push(Request::Write { offset, data, fua: false }).map(drop))
        }
    })?;
    reads.finish_reads(&mut |offset, data| writes.push(Request::Write { offset, data, fua: false }).map(drop))?;
    if size > found.snapshot.size {
        writes.push(discard(found.snapshot.size..size))?;
    }
    while writes.pop()?.is_some() {}
    target.close()
}
