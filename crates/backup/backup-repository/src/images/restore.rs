//! Restores an image in the order of its packs, so that one request fetches many blobs.

use super::layout::{self, StoredImage};
use crate::format::pack::BlobKind;
use crate::monitor::Meter;
use crate::storage::blobs::Blobs;
use crate::storage::index::Entry;
use crate::{Error, Id, Monitor, Phase, Result, parallel};
use std::io;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Up to this many unneeded bytes are downloaded to save a request.
const MAX_GAP: usize = 2 << 20;
/// The smallest run of zeros that becomes a hole.
const HOLE_SIZE: usize = 4096;

/// The destination of a restore. It must have the size of the image and contain only zeros, like a new thin volume, or
/// come with an [`EarlierAttempt`].
pub trait Sink: Sync {
    /// Writes come from several threads and in any order, but never overlap without a [`Self::drain`] between them.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Waits for the writes that are in flight.
    fn drain(&self) -> io::Result<()> {
        Ok(())
    }
}

/// What an interrupted restore has left in a [`Sink`]. It is compared with the backup, so it may come from any backup, or be torn.
pub trait EarlierAttempt: Sync {
    /// Visits the ranges outside which the sink contains only zeros.
    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()>;

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

/// What a restore does about data that is damaged or missing in the repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnDamage {
    #[default]
    Fail,
    /// It leaves zeros there, and reports the place.
    Continue,
}

impl OnDamage {
    /// Returns `None` in place of damage that is to be passed over.
    pub(crate) fn tolerate<T>(self, result: Result<T>) -> Result<Option<T>> {
        match result {
            Err(error) if self == OnDamage::Continue && error.is_damage() => Ok(None),
            result => result.map(Some),
        }
    }
}

pub struct Piece<'a> {
    entry: &'a Entry,
    pub slot: usize,
}

pub struct Restore<'a> {
    image: &'a StoredImage,
    sink: &'a dyn Sink,
    meter: Meter<'a>,
    /// For each slot.
    is_done: Vec<AtomicBool>,
}

impl<'a> Restore<'a> {
    pub fn start(
        image: &'a StoredImage,
        sink: &'a dyn Sink,
        earlier: Option<&dyn EarlierAttempt>,
        threads: usize,
        monitor: &'a dyn Monitor,
    ) -> Result<Self> {
        let zeros = layout::id_of_zeros(image.geometry.blob_size);
        let is_done = Vec::from_iter(image.slots.iter().map(|id| AtomicBool::new(*id == zeros)));
        if let Some(earlier) = earlier {
            compare(image, sink, earlier, &is_done, threads, monitor)?;
        }
        let pending = (0..image.slots.len()).filter(|&slot| !is_done[slot].load(Relaxed));
        let meter = Meter::start(monitor, Phase::Restore, pending.map(|slot| image.geometry.length(slot)).sum())?;
        Ok(Self { image, sink, meter, is_done })
    }

    fn pending(&self) -> impl Iterator<Item = (usize, Id)> {
        self.image.slots.iter().copied().enumerate().filter(|(slot, _)| !self.is_done[*slot].load(Relaxed))
    }

    /// Writes the slots that earlier calls have not written.
    pub fn resume(&self, blobs: Blobs, on_damage: OnDamage) -> Result<()> {
        let geometry = self.image.geometry;
        fetch_all(blobs, self.pending(), on_damage, |piece, data| {
            if data.len() != geometry.length(piece.slot) {
                return Err(blobs.report_malformed(BlobKind::Data, piece.entry.blob.id));
            }
            write_sparse(|offset, data| self.sink.write_at(offset, data), geometry.offset(piece.slot), data)
                .map_err(Error::Sink)?;
            self.is_done[piece.slot].store(true, Relaxed);
            self.meter.advance(data.len())
        })
    }

    /// Returns the ranges that have not been written, in ascending order.
    pub fn missing(&self) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for (slot, _) in self.pending() {
            let start = self.image.geometry.offset(slot);
            let end = start + self.image.geometry.length(slot) as u64;
            match ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => ranges.push(start..end),
            }
        }
        ranges
    }
}

/// Marks the slots that an earlier attempt has completed, and erases its other data.
fn compare(
    image: &StoredImage,
    sink: &dyn Sink,
    earlier: &dyn EarlierAttempt,
    is_done: &[AtomicBool],
    threads: usize,
    monitor: &dyn Monitor,
) -> Result<()> {
    let geometry = image.geometry;
    let mut has_data = vec![false; geometry.slot_count()];
    earlier.allocated(&mut |range| has_data[geometry.slots(range)].fill(true)).map_err(Error::Sink)?;
    let slots = || (0..has_data.len()).filter(|slot| has_data[*slot]);
    if slots().next().is_none() {
        return Ok(());
    }
    let meter = Meter::start(monitor, Phase::CompareRestored, slots().map(|slot| geometry.length(slot)).sum())?;
    parallel::for_each(threads, slots(), |slot| {
        let (offset, mut data) = (geometry.offset(slot), vec![0; geometry.length(slot)]);
        earlier.read_at(offset, &mut data).map_err(Error::Sink)?;
        if Id::of(&data) == image.slots[slot] {
            is_done[slot].store(true, Relaxed);
        } else {
            let erase = |offset, old: &[u8]| sink.write_at(offset, &vec![0; old.len()]);
            write_sparse(erase, offset, &data).map_err(Error::Sink)?;
        }
        meter.advance(data.len())
    })?;
    sink.drain().map_err(Error::Sink)
}

/// Delivers the data blob of each slot, from several threads. With [`OnDamage::Continue`], it returns the first damage only after
/// it has delivered all intact blobs.
pub fn fetch_all(
    blobs: Blobs,
    slots: impl Iterator<Item = (usize, Id)>,
    on_damage: OnDamage,
    deliver: impl Fn(&Piece, &[u8]) -> Result<()> + Sync,
) -> Result<()> {
    let damage = OnceLock::new();
    let defer = |result: Result<()>| match result {
        Err(error) if on_damage == OnDamage::Continue && error.is_damage() => {
            _ = damage.set(error);
            Ok(())
        }
        result => result,
    };
    let mut pieces = Vec::new();
    for (slot, id) in slots {
        defer(blobs.index.find(BlobKind::Data, id).map(|copies| {
            let first = blobs.index.entries[copies].iter().min_by_key(|entry| entry.pack);
            pieces.extend(first.map(|entry| Piece { entry, slot }));
        }))?;
    }
    pieces.sort_unstable_by_key(|piece| (piece.entry.pack, piece.entry.blob.offset, piece.slot));

    let is_near = |a: &Entry, b: &Entry| a.pack == b.pack && b.blob.range().start <= a.blob.range().end + MAX_GAP;
    let batches = pieces.chunk_by(|a, b| is_near(a.entry, b.entry));
    parallel::for_each(blobs.store.options.threads, batches, |batch| fetch(blobs, batch, &deliver, defer))?;
    damage.into_inner().map_or(Ok(()), Err)
}

/// Reads neighbouring blobs with one request. A damaged blob is read again on its own, which also tries its other copies.
fn fetch(
    blobs: Blobs,
    batch: &[Piece],
    deliver: impl Fn(&Piece, &[u8]) -> Result<()>,
    check: impl Fn(Result<()>) -> Result<()>,
) -> Result<()> {
    let (first, last) = (batch[0].entry, batch[batch.len() - 1].entry);
    let start = first.blob.range().start;
    let sealed = match blobs.store.objects.read_pack_range(blobs.index.pack_id(first), start..last.blob.range().end) {
        Err(error) if error.is_damage() => Vec::new(),
        result => result?,
    };
    for equal in batch.chunk_by(|a, b| a.entry == b.entry) {
        let entry = equal[0].entry;
        let data = blobs.extract(entry, &sealed, start).or_else(|_| blobs.read(BlobKind::Data, entry.blob.id));
        check(data.and_then(|data| equal.iter().try_for_each(|piece| deliver(piece, &data))))?;
    }
    Ok(())
}

pub fn write_sparse(write: impl Fn(u64, &[u8]) -> io::Result<()>, offset: u64, data: &[u8]) -> io::Result<()> {
    let is_hole = Vec::from_iter(data.chunks(HOLE_SIZE).map(|block| *block == [0; HOLE_SIZE][..block.len()]));
    let mut start = 0;
    for run in is_hole.chunk_by(|a, b| a == b) {
        let end = data.len().min(start + run.len() * HOLE_SIZE);
        if !run[0] {
            write(offset + start as u64, &data[start..end])?;
        }
        start = end;
    }
    Ok(())
}
