//! Collects blobs into packs. The thread that fills a pack uploads it, while the other threads fill the next one.

use super::damage::Damage;
use super::index::Index;
use super::index_writer::IndexWriter;
use super::lock::Lock;
use super::objects::Kind;
use super::store::Store;
use crate::format::envelope;
use crate::format::pack::{BlobKind, Pack, PackBuilder, PackedBlob};
use crate::parallel::Shared;
use crate::{Error, Id, Result};
use std::collections::BTreeSet;
use std::mem::take;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// After any call has failed, no snapshot may refer to the blobs of this packer, because a pack may have been lost.
pub struct Packer<'a> {
    store: &'a Store,
    lock: &'a Lock,
    index: &'a Index,
    /// For each pack of the index.
    is_reusable: Vec<AtomicBool>,
    added: Shared<BTreeSet<(BlobKind, Id)>>,
    /// One for each [`BlobKind`].
    builders: [Shared<PackBuilder>; 2],
    index_writer: Shared<IndexWriter<'a>>,
    bytes_uploaded: AtomicU64,
}

impl<'a> Packer<'a> {
    pub fn new(store: &'a Store, lock: &'a Lock, index: &'a Index, known: &Damage) -> Self {
        let (added, builders, bytes_uploaded) = Default::default();
        let index_writer = Shared::new(IndexWriter::new(store, lock));
        let is_reusable = index.reusable_packs(known).into_iter().map(AtomicBool::new).collect();
        Self { store, lock, index, is_reusable, added, builders, index_writer, bytes_uploaded }
    }

    /// Whether the repository has a copy of the blob that a new backup may refer to.
    pub fn can_reuse(&self, kind: BlobKind, id: Id) -> bool {
        let copies = &self.index.entries[self.index.copies(kind, id)];
        copies.iter().any(|entry| self.is_reusable[entry.pack as usize].load(Relaxed))
    }

    /// Whether [`Self::add`] would find the blob stored already.
    pub fn contains(&self, kind: BlobKind, id: Id) -> bool {
        self.can_reuse(kind, id) || self.added.lock().contains(&(kind, id))
    }

    /// From now on, the blobs of these packs are stored again when they are needed.
    pub fn avoid(&self, packs: &BTreeSet<Id>) {
        for number in packs.iter().filter_map(|&pack| self.index.pack_number(pack)) {
            self.is_reusable[number].store(false, Relaxed);
        }
    }

    /// Stores a blob unless the repository has it already.
    pub fn add(&self, kind: BlobKind, plain: &[u8]) -> Result<Id> {
        let id = Id::of(plain);
        if !self.can_reuse(kind, id) && self.claim(kind, id)? {
            let (blob, sealed) = envelope::seal_blob(&self.store.key, kind, id, plain);
            self.add_sealed(blob, &sealed)?;
        }
        // The next pack may be hours away if the following blobs are all known.
        self.index_writer.lock().flush_if_due()?;
        Ok(id)
    }

    /// Returns whether the blob is new. A backup must not make the index too large to be loaded for a restore.
    fn claim(&self, kind: BlobKind, id: Id) -> Result<bool> {
        let mut added = self.added.lock();
        let is_new = added.insert((kind, id));
        let limit = self.store.options.max_index_blobs;
        if self.index.entries.len() + added.len() > limit { Err(Error::IndexTooLarge(limit)) } else { Ok(is_new) }
    }

    pub fn add_sealed(&self, blob: PackedBlob, sealed: &[u8]) -> Result<()> {
        let full = {
            let mut builder = self.builders[blob.kind as usize].lock();
            builder.push(blob, sealed);
            builder.is_full(self.store.options.pack_size).then(|| take(&mut *builder))
        };
        full.map_or(Ok(()), |builder| self.upload(builder))
    }

    /// Lists a pack that exists in the target in the new index files.
    pub fn add_to_index(&self, pack: Pack) -> Result<()> {
        self.index_writer.lock().add(pack)
    }

    fn upload(&self, builder: PackBuilder) -> Result<()> {
        self.lock.check()?;
        let (blobs, data) = builder.finish(&self.store.key);
        let id = self.store.objects.create(Kind::Pack, &data)?;
        self.bytes_uploaded.fetch_add(data.len() as u64, Relaxed);
        self.index_writer.lock().add_new(Pack { id, blobs })
    }

    /// Indexes the packs that have been uploaded.
    pub fn flush_index(&self) -> Result<()> {
        self.index_writer.lock().flush()
    }

    /// Makes all blobs durable and indexed, and returns the size of the uploaded packs.
    pub fn finish(mut self) -> Result<u64> {
        for builder in take(&mut self.builders).map(Shared::into_inner) {
            if !builder.is_empty() {
                self.upload(builder)?;
            }
        }
        self.flush_index()?;
        Ok(self.bytes_uploaded.into_inner())
    }
}
