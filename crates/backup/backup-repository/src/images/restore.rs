//! Restores an image in the order of its packs, so that one request fetches many blobs.

use super::layout::{self, StoredImage};
use crate::format::pack::BlobKind;
use crate::monitor::Meter;
use crate::storage::blobs::Blobs;
use crate::storage::index::Entry;
use crate::{Error, Id, Monitor, Phase, Result, parallel};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Up to this many unneeded bytes are downloaded to save a request.
const MAX_GAP: usize = 2 << 20;
/// The smallest run of zeros that becomes a hole.
const HOLE_SIZE: usize = 4096;

/// The destination of a restore. It must have the size of the image and contain only zeros, like a new thin volume.
pub trait Sink: Sync {
    /// Writes come from several threads and in any order, but never overlap.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
}

struct NewFile<'a>(&'a File);

impl Sink for NewFile<'_> {
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }
}

pub struct Piece<'a> {
    entry: &'a Entry,
    pub slot: usize,
}

/// Creates a sparse file, which appears only once `fill` has succeeded and it is durable. An existing file is never replaced.
pub fn create_image_file(path: &Path, size: u64, fill: impl FnOnce(&dyn Sink) -> Result<()>) -> Result<()> {
    let failed = |error: io::Error| Error::Sink(io::Error::new(error.kind(), format!("{}: {error}", path.display())));
    if path.symlink_metadata().is_ok() {
        return Err(failed(io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists")));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let file = tempfile::NamedTempFile::with_prefix_in("pstorage-restore-", directory).map_err(failed)?;
    file.as_file().set_len(size).map_err(failed)?;
    fill(&NewFile(file.as_file()))?;
    file.as_file().sync_all().map_err(failed)?;
    file.persist_noclobber(path).map_err(|failure| failed(failure.error))?;
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed)
}

pub struct Restore<'a> {
    image: &'a StoredImage,
    sink: &'a dyn Sink,
    meter: Meter<'a>,
    /// For each slot.
    is_done: Vec<AtomicBool>,
}

impl<'a> Restore<'a> {
    pub fn start(image: &'a StoredImage, sink: &'a dyn Sink, monitor: &'a dyn Monitor) -> Result<Self> {
        let zeros = layout::id_of_zeros(image.geometry.blob_size);
        let with_data = (0..image.slots.len()).filter(|&slot| image.slots[slot] != zeros);
        let meter = Meter::start(monitor, Phase::Restore, with_data.map(|slot| image.geometry.length(slot)).sum())?;
        Ok(Self { image, sink, meter, is_done: image.slots.iter().map(|id| (*id == zeros).into()).collect() })
    }

    /// Writes the slots that earlier calls have not written.
    pub fn resume(&self, blobs: Blobs) -> Result<()> {
        let geometry = self.image.geometry;
        let pending =
            self.image.slots.iter().copied().enumerate().filter(|(slot, _)| !self.is_done[*slot].load(Relaxed));
        fetch_all(blobs, pending, |piece, data| {
            if data.len() != geometry.length(piece.slot) {
                return Err(blobs.report_malformed(BlobKind::Data, piece.entry.blob.id));
            }
            write_sparse(|offset, data| self.sink.write_at(offset, data), geometry.offset(piece.slot), data)
                .map_err(Error::Sink)?;
            self.is_done[piece.slot].store(true, Relaxed);
            self.meter.advance(data.len())
        })
    }
}

/// Delivers the data blob of each slot, from several threads.
pub fn fetch_all(
    blobs: Blobs,
    slots: impl Iterator<Item = (usize, Id)>,
    deliver: impl Fn(&Piece, &[u8]) -> Result<()> + Sync,
) -> Result<()> {
    let mut pieces = Vec::new();
    for (slot, id) in slots {
        let copies = &blobs.index.entries[blobs.index.find(BlobKind::Data, id)?];
        pieces.extend(copies.iter().min_by_key(|entry| entry.pack).map(|entry| Piece { entry, slot }));
    }
    pieces.sort_unstable_by_key(|piece| (piece.entry.pack, piece.entry.blob.offset, piece.slot));

    let is_near = |a: &Entry, b: &Entry| a.pack == b.pack && b.blob.range().start <= a.blob.range().end + MAX_GAP;
    let batches = pieces.chunk_by(|a, b| is_near(a.entry, b.entry));
    parallel::for_each(blobs.store.options.threads, batches, |batch| fetch(blobs, batch, &deliver))
}

/// Reads neighbouring blobs with one request. A damaged blob is read again on its own, which also tries its other copies.
fn fetch(blobs: Blobs, batch: &[Piece], deliver: impl Fn(&Piece, &[u8]) -> Result<()>) -> Result<()> {
    let (first, last) = (batch[0].entry, batch[batch.len() - 1].entry);
    let start = first.blob.range().start;
    let sealed = match blobs.store.objects.read_pack_range(blobs.index.pack_id(first), start..last.blob.range().end) {
        Err(error) if error.is_damage() => Vec::new(),
        result => result?,
    };
    for equal in batch.chunk_by(|a, b| a.entry == b.entry) {
        let entry = equal[0].entry;
        let data = blobs.extract(entry, &sealed, start).or_else(|_| blobs.read(BlobKind::Data, entry.blob.id))?;
        equal.iter().try_for_each(|piece| deliver(piece, &data))?;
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
