//! Writes a snapshot's content back to its volume. These are ordinary writes, so newer snapshots stay.

use crate::copy::pipeline::{Pipeline, nonzero_runs};
use crate::snapshots::engine::SpaceNeeded;
use crate::snapshots::history::{Changed, History, overlap};
use crate::snapshots::{self, damage, names};
use crate::volumes::rewrite::{self, Rewrite, Untouched};
use crate::volumes::space::{Demand, Ranges, WINDOW, allocated, span, split};
use crate::volumes::{self, VolumeFile};
use crate::{Engines, Identity};
use anyhow::{Context, Result, bail};
use block::{Access, Reply, Request};
use bytes::Bytes;
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::error::ErrorKind;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
use std::ops::Range;
use terminal::units;
use types::snapshots::Snapshot;
use volume_stack::{StoreOption, Volume, VolumeStack};
use wire::volume::SnapshotEvent;

/// A longer discard would delay a cancellation.
const DISCARD_MAX: u64 = 1 << 30;

/// Opens a volume that may be incomplete, over the link that holds its change lock.
pub(crate) fn open_for_rewrite(mut storage: VolumeStack, name: &str) -> Result<Volume> {
    storage.link().check_session()?;
    storage.volumes().open_incomplete();
    Volume::open_in(storage.for_maintenance(), name, Access::ReadWrite)
}

/// Returns an upper bound of the old content that has to be kept: the bytes that the rollback overwrites, and that the newest
/// snapshot still shares with the volume.
fn bytes_to_copy(link: &mut Link, history: &mut History, target: &Snapshot) -> Result<u64> {
    let Some(newest) = history.snapshots.last().filter(|newest| newest.id != target.id).cloned() else { return Ok(0) };
    let mut changed_since = |from: &Snapshot| {
        let mut sum = 0;
        history.each_change(link, (from, None), 0..target.size.min(from.size), |Changed { bytes, .. }| {
            sum += bytes.end - bytes.start;
            Ok(())
        })?;
        anyhow::Ok(sum)
    };
    let preserved = changed_since(&newest)?;
    Ok(changed_since(target)?.saturating_sub(preserved))
}

/// Visits for one window after the other the ranges that have to be written, and those that have to be discarded.
fn each_window(
    source: &Volume,
    changes: &[Changed],
    mut visit: impl FnMut(Ranges, Ranges) -> Result<()>,
) -> Result<()> {
    let (mut rest, mut position) = (changes, 0);
    while let Some(first) = rest.first() {
        let start = position.max(first.bytes.start);
        let window = start..(start + 1).next_multiple_of(WINDOW);
        let within = || rest.iter().take_while(|changed| changed.bytes.start < window.end);
        let clip = |changed: &Changed| overlap(&changed.bytes, &window);
        let unknown = Ranges::from_iter(within().filter(|changed| !changed.was_zero).map(clip));
        let (writes, mut discards) = split(&unknown, &allocated(source, span(&unknown))?);
        discards.extend(within().filter(|changed| changed.was_zero).map(clip));
        discards.sort_unstable_by_key(|range| range.start);
        visit(writes, discards)?;
        (rest, position) = (&rest[rest.partition_point(|changed| changed.bytes.end <= window.end)..], window.end);
    }
    Ok(())
}

/// A rollback that ran out of space would leave the volume out of service.
fn check_space(
    link: &mut Link,
    history: &mut History,
    (target, source): (&Snapshot, &Volume),
    changes: &[Changed],
    observer: &dyn Observer,
) -> Result<()> {
    let copies = bytes_to_copy(link, history, target)?;
    let file = &history.file;
    let SpaceNeeded { total: needed, limit, elsewhere, what } = history.catalog.space_to_keep(link, copies)?;
    ensure_as!(
        NoSpace,
        copies == 0 || needed <= limit,
        "keeping the newer snapshots may take {what} {}, which is above its limit; raise that with `pstorage volume \
         snapshot-limit {}`, or delete them",
        units::bytes(needed),
        file.name
    );
    let mut demand = Demand::new(link, file)?;
    demand.add_elsewhere(elsewhere);
    each_window(source, changes, |writes, discards| demand.add(link, &writes, &discards))?;
    demand.check(link, "rolling back", if copies > 0 { ", or delete the newer snapshots" } else { "" }, observer)
}

/// Returns a volume to its snapshot `VOLUME@NAME`, once the observer has confirmed it.
pub fn rollback(
    engines: Engines,
    at: &ClusterSpec,
    name: &str,
    expected: Identity,
    observer: &dyn Observer,
) -> Result<VolumeFile> {
    let (volume, snapshot_name) = names::parse_name(name)?;
    let confirmed = with_link(at, |link| {
        let file = volumes::get(link, volume)?;
        let snapshot = History::of(engines, link, &file)?.get(snapshot_name)?;
        expected.check_snapshot(&file, &snapshot)?;
        if damage::is_device_damaged(engines, link, name)? {
            observer.warn(&format!("{}. A rollback makes the volume damaged too", damage::describe(name)));
        }
        Ok(Identity::of_snapshot(&file, &snapshot))
    })?;
    observer.confirm(&format!("Discard what volume `{volume}` holds now, and return it to `{name}`?"))?;
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let (mut history, snapshot) = snapshots::get_for_change(engines, &mut link, name)?;
    confirmed.check_snapshot(&history.file, &snapshot)?;
    let mut file = history.file.clone();
    // Once the snapshot is open, this command would be listed among the users.
    let untouched = Untouched::watch(&mut link, &file, "roll back")?;
    let mut changes = history
        .skip_unwritten(at)
        .and_then(|()| history.changes(&mut link, (&snapshot, None), 0))
        .with_context(|| format!("cannot roll back volume `{volume}`"))?;
    let added = history.written.parts(snapshot.size..file.size);
    changes.extend(added.into_iter().map(|bytes| Changed { bytes, was_zero: true }));
    let source = history.open(at, &snapshot)?;
    check_space(&mut link, &mut history, (&snapshot, &source), &changes, observer)
        .with_context(|| format!("cannot roll back volume `{volume}`"))?;
    untouched.begin(&Rewrite::Rollback(snapshot.name.clone()), &mut link, &file, "roll back")?;
    let rewrite = || {
        history.mark_rewrite(&mut link, history.is_damaged(&snapshot))?;
        if file.size < snapshot.size {
            volumes::set_size(&mut link, &mut file, snapshot.size)?;
        }
        write_back(engines, link, |storage| open_for_rewrite(storage, volume), &source, &changes, observer)
    };
    let mut link = rewrite().with_context(|| {
        format!("the rollback is incomplete, and volume `{volume}` cannot be attached until it is run again")
    })?;
    rewrite::finish(&mut link, file.ino)?;
    snapshots::report(&mut link, volume, SnapshotEvent::RolledBack(snapshot.name));
    source.close()?.close()?;
    link.close().map(|()| file)
}

/// Gives the changed ranges of a volume the content of its snapshot `source`.
pub(super) fn write_back(
    engines: Engines,
    link: Link,
    open: impl FnOnce(VolumeStack) -> Result<Volume>,
    source: &Volume,
    changes: &[Changed],
    observer: &dyn Observer,
) -> Result<Link> {
    let mut storage = engines.raw_storage(link);
    storage.set_store_option(StoreOption::KeepSnapshots);
    let target = open(storage)?;
    observer.enable_cancellation()?;
    match copy_ranges(source, &target, changes, observer, write_sparsely) {
        Err(error) if ErrorKind::of(&error) == ErrorKind::NoSpace => {
            copy_ranges(source, &target, changes, observer, write_differences)?
        }
        result => result?,
    }
    target.close()
}

pub(super) fn discard(writes: &mut Pipeline<'_>, bytes: Range<u64>) -> Result<()> {
    let mut offset = bytes.start;
    while offset < bytes.end {
        let end = (offset + 1).next_multiple_of(DISCARD_MAX).min(bytes.end);
        writes.push(Request::Discard { offset, length: end - offset, fua: false })?;
        offset = end;
    }
    Ok(())
}

/// Writes data, and discards its blocks of zeros.
pub fn write_sparsely(writes: &mut Pipeline<'_>, start: u64, data: &Bytes) -> Result<()> {
    let mut position = start;
    for run in nonzero_runs(data) {
        let offset = start + run.start as u64;
        discard(writes, position..offset)?;
        position = start + run.end as u64;
        writes.push(Request::Write { offset, data: data.slice(run), fua: false })?;
    }
    discard(writes, position..start + data.len() as u64)
}

/// Gives these ranges of `target` the content of `source`. The discards come first, because the writes may need their space.
fn copy_ranges(
    source: &Volume,
    target: &Volume,
    changes: &[Changed],
    observer: &dyn Observer,
    write: fn(&mut Pipeline<'_>, u64, &Bytes) -> Result<()>,
) -> Result<()> {
    let mut reads = Pipeline::new(source, observer);
    let mut writes = Pipeline::new(target, observer);
    each_window(source, changes, |_, holes| holes.into_iter().try_for_each(|bytes| discard(&mut writes, bytes)))?;
    while writes.pop()?.is_some() {}
    let mut write = |offset, data| write(&mut writes, offset, &data);
    each_window(source, changes, |data, _| data.into_iter().try_for_each(|bytes| reads.read(bytes, &mut write)))?;
    reads.finish_reads(&mut write)?;
    while writes.pop()?.is_some() {}
    Ok(())
}

/// Like [`write_sparsely`], but leaves out the blocks that are equal already.
///
/// A write that one replica has refused for lack of space is undone on the others, which keep their copy for the snapshot. They
/// list its blocks as changed, and the full replica would refuse them again.
fn write_differences(writes: &mut Pipeline<'_>, offset: u64, data: &Bytes) -> Result<()> {
    let Reply::Data(current) = writes.run(Request::Read { offset, length: data.len() as u32 })? else {
        bail!("unexpected reply from the cluster: expected data");
    };
    let differences = Vec::from_iter(data.iter().zip(&current).map(|(wanted, current)| wanted ^ current));
    let mut runs = nonzero_runs(&differences).into_iter();
    runs.try_for_each(|run| write_sparsely(writes, offset + run.start as u64, &data.slice(run)))
}
