//! Random access to an image in a backup.

use super::catalog;
use super::layout::{self, StoredImage};
use super::partial_file::create_image_file;
use super::restore::{EarlierAttempt, OnDamage, Restore, Sink};
use super::session::ReadSession;
use crate::format::pack::BlobKind;
use crate::integrity::check::{check_backup, load_image};
use crate::integrity::lineage::Lineage;
use crate::options::require;
use crate::parallel::Shared;
use crate::storage::damage::Records;
use crate::storage::index::RetainedIndex;
use crate::storage::store::Store;
use crate::{Backup, Error, Id, Monitor, Result, Unmonitored};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

const CACHE_BYTES: usize = 64 << 20;
const MAX_CACHED_BLOBS: usize = 256;

/// An open image, which several threads may read at once. It holds a shared lock, so no prune can start.
pub struct ImageReader {
    session: ReadSession,
    image: StoredImage,
    zeros: Id,
    doubt: Option<Error>,
    /// The most recently used blob comes first.
    cache: Shared<VecDeque<(Id, Arc<Vec<u8>>)>>,
}

impl ImageReader {
    pub(crate) fn open(
        store: &Arc<Store>,
        index: &Arc<RetainedIndex>,
        backup: Id,
        name: &str,
        monitor: &dyn Monitor,
    ) -> Result<Self> {
        let session = ReadSession::open(store, index, backup, monitor)?;
        let image = session.read(monitor, |blobs| load_image(blobs, &session.backup, name))?;
        let doubt = find_altered_ancestor(store, &session, monitor)?.map(Error::AlteredParent);
        let zeros = layout::id_of_zeros(image.geometry.blob_size);
        Ok(Self { session, image, zeros, doubt, cache: Shared::default() })
    }

    /// Why the image may differ from what was backed up, although it can be read.
    pub fn doubt(&self) -> Option<&Error> {
        self.doubt.as_ref()
    }

    pub fn size(&self) -> u64 {
        self.image.geometry.size
    }

    pub fn settings(&self) -> &[u8] {
        &self.image.settings
    }

    /// The parts of `within` that may contain other bytes than zeros, in ascending order. This needs no request.
    pub fn data_ranges(&self, within: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let geometry = self.image.geometry;
        let slots = geometry.slots(within.clone());
        let mut end = slots.start;
        self.image.slots[slots].chunk_by(|a, b| (*a == self.zeros) == (*b == self.zeros)).filter_map(move |run| {
            let start = geometry.offset(end).max(within.start);
            end += run.len();
            (run[0] != self.zeros).then(|| start..geometry.offset(end).min(within.end).min(geometry.size))
        })
    }

    pub fn read_at(&self, offset: u64, mut buffer: &mut [u8]) -> Result<()> {
        let geometry = self.image.geometry;
        let end = offset.saturating_add(buffer.len() as u64);
        require(end <= geometry.size, "the read extends beyond the end of the image")?;
        for slot in geometry.slots(offset..end) {
            let start = offset.saturating_sub(geometry.offset(slot)) as usize;
            let (part, rest) = buffer.split_at_mut(buffer.len().min(geometry.length(slot) - start));
            let id = self.image.slots[slot];
            if id == self.zeros {
                part.fill(0);
            } else {
                let blob = self.read_blob(id)?;
                if blob.len() != geometry.length(slot) {
                    return self.session.read(&Unmonitored, |blobs| Err(blobs.report_malformed(BlobKind::Data, id)));
                }
                part.copy_from_slice(&blob[start..start + part.len()]);
            }
            buffer = rest;
        }
        Ok(())
    }

    /// Writes the image's data, and skips its zeros. After an error, the sink holds a part of the image.
    pub fn restore(&self, sink: &dyn Sink, monitor: &dyn Monitor) -> Result<()> {
        self.restore_with(sink, None, OnDamage::Fail, monitor).map(drop)
    }

    /// Like [`Self::restore`], but downloads only what an earlier attempt has not written. Returns the ranges that are zeros
    /// because of damage.
    pub fn restore_with(
        &self,
        sink: &dyn Sink,
        earlier: Option<&dyn EarlierAttempt>,
        on_damage: OnDamage,
        monitor: &dyn Monitor,
    ) -> Result<Vec<Range<u64>>> {
        let threads = self.session.read(monitor, |blobs| Ok(blobs.store.options.threads))?;
        let restore = Restore::start(&self.image, sink, earlier, threads, monitor)?;
        on_damage.tolerate(self.session.read(monitor, |blobs| restore.resume(blobs, on_damage)))?;
        Ok(restore.missing())
    }

    /// See [`crate::create_image_file`].
    pub fn restore_to_file(&self, path: &Path, monitor: &dyn Monitor) -> Result<()> {
        create_image_file(path, self.size(), |file| self.restore(file, monitor))
    }

    fn read_blob(&self, id: Id) -> Result<Arc<Vec<u8>>> {
        let cached = self.cache.lock().iter().find(|(cached, _)| *cached == id).map(|(_, blob)| blob.clone());
        let blob = match cached {
            Some(blob) => blob,
            None => Arc::new(self.session.read(&Unmonitored, |blobs| blobs.read(BlobKind::Data, id))?),
        };
        let mut cache = self.cache.lock();
        cache.retain(|(cached, _)| *cached != id);
        cache.push_front((id, blob.clone()));
        cache.truncate(MAX_CACHED_BLOBS.min(CACHE_BYTES / self.image.geometry.blob_size));
        Ok(blob)
    }
}

fn find_altered_ancestor(store: &Store, session: &ReadSession, monitor: &dyn Monitor) -> Result<Option<Id>> {
    if !session.backup.may_inherit_damage() {
        return Ok(None);
    }
    if let Some(ancestor) = Records::list(store)?.damage.altered_ancestors.get(&session.backup.id) {
        return Ok(Some(*ancestor));
    }
    let all = catalog::list(store, monitor)?.backups;
    let is_altered = |ancestor: &Backup| {
        session.read(monitor, |blobs| match ancestor.is_rewritten.then(|| check_backup(blobs, ancestor)) {
            Some(Err(error)) if !error.is_damage() => Err(error),
            result => Ok(matches!(result, Some(Err(Error::Altered(_))))),
        })
    };
    Lineage::new(&all).altered_ancestor(&session.backup, is_altered)
}
