//! The location of every blob, as one sorted array. A hash table would need about twice the memory.

use super::cache::Cache;
use super::damage::Damage;
use super::objects::{Kind, Sizes};
use super::store::Store;
use crate::format::pack::{BlobKind, IndexFile, Pack, PackedBlob};
use crate::monitor::Meter;
use crate::parallel::{self, Shared};
use crate::{Corruption, Error, Id, Monitor, Phase, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// How often the index is loaded again because a prune has changed it.
pub const MAX_RELOADS: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub blob: PackedBlob,
    /// A position in [`Index::packs`].
    pub pack: u32,
}

const _: () = assert!(size_of::<Entry>() == 52);

#[derive(Clone, Default)]
pub struct Index {
    /// Sorted by id and kind. Concurrent backups and interrupted pruning store some blobs more than once.
    pub entries: Vec<Entry>,
    packs: Vec<Id>,
    pack_numbers: BTreeMap<Id, u32>,
    /// The numbers of the packs that each file lists.
    files: BTreeMap<Id, Vec<u32>>,
    /// See [`IndexFile::retired`].
    retired_files: BTreeSet<Id>,
    /// These files were skipped, so that the backups that do not need them stay restorable.
    damaged_files: BTreeMap<Id, Corruption>,
}

/// The entries of one pack, sorted by offset.
pub struct PackEntries {
    pub id: Id,
    pub positions: Vec<usize>,
}

impl Index {
    /// Reads every index file from the target, bypassing the caches.
    pub fn load(store: &Store, monitor: &dyn Monitor) -> Result<Self> {
        let mut index = Arc::default();
        Self::update(&mut index, store, &|_| Cache::default(), monitor)?;
        Ok(Arc::unwrap_or_clone(index))
    }

    fn update<'a>(
        index: &mut Arc<Self>,
        store: &Store,
        open_cache: &dyn Fn(&Sizes) -> Cache<'a>,
        monitor: &dyn Monitor,
    ) -> Result<()> {
        for _ in 0..MAX_RELOADS {
            let listed = store.objects.list(Kind::Index)?;
            if !index.files.keys().eq(listed.keys()) || !index.damaged_files.is_empty() {
                // Pruning deletes index files before packs, so the entries are valid if all of their files still exist.
                let base = Some(std::mem::take(index))
                    .filter(|index| index.files.keys().all(|id| listed.contains_key(id)))
                    .map_or_else(Self::default, Arc::unwrap_or_clone);
                *index = Arc::new(base.extend(store, &listed, &open_cache(&listed), monitor)?);
            }
            // A prune has replaced a file that was listed but is missing.
            if !index.damaged_files.values().any(|cause| *cause == Corruption::Missing) {
                break;
            }
        }
        Ok(())
    }

    fn extend(mut self, store: &Store, listed: &Sizes, cache: &Cache, monitor: &dyn Monitor) -> Result<Self> {
        let new = Vec::from_iter(listed.keys().copied().filter(|id| !self.files.contains_key(id)));
        let meter = Meter::start(monitor, Phase::LoadIndex, new.len())?;
        self.damaged_files.clear();
        let shared = Shared::new(&mut self);
        parallel::for_each(store.options.threads, new.into_iter(), |id| {
            match store.load_cached(Kind::Index, id, cache) {
                Err(Error::Damaged { cause, .. }) => _ = shared.lock().damaged_files.insert(id, cause),
                file => shared.lock().add(id, file?, store.options.max_index_blobs)?,
            }
            meter.advance(1)
        })?;
        self.entries.sort_unstable();
        self.entries.dedup();
        self.entries.shrink_to_fit();
        Ok(self)
    }

    fn add(&mut self, id: Id, file: IndexFile, limit: usize) -> Result<()> {
        let mut numbers = Vec::new();
        for pack in file.packs.into_iter().filter(|pack| !pack.blobs.is_empty()) {
            if self.entries.len() + pack.blobs.len() > limit {
                return Err(Error::IndexTooLarge(limit));
            }
            let number = *self.pack_numbers.entry(pack.id).or_insert_with(|| {
                self.packs.push(pack.id);
                self.packs.len() as u32 - 1
            });
            self.entries.extend(pack.blobs.into_iter().map(|blob| Entry { blob, pack: number }));
            numbers.push(number);
        }
        self.files.insert(id, numbers);
        self.retired_files.extend(file.retired);
        Ok(())
    }

    /// Includes the damaged files.
    pub fn file_ids(&self) -> Vec<Id> {
        self.files.keys().chain(self.damaged_files.keys()).copied().collect()
    }

    pub fn damaged_file_ids(&self) -> BTreeSet<Id> {
        self.damaged_files.keys().copied().collect()
    }

    /// Whether a prune was interrupted while it replaced the index.
    pub fn has_retired_files(&self) -> bool {
        !self.retired_files.is_empty()
    }

    /// Returns for each pack whether a new backup may refer to its blobs.
    pub fn reusable_packs(&self, known: &Damage) -> Vec<bool> {
        let mut is_reusable = vec![false; self.packs.len()];
        let is_reliable = |id: &Id| !self.retired_files.contains(id) && !known.index_files.contains(id);
        for (_, numbers) in self.files.iter().filter(|(id, _)| is_reliable(id)) {
            numbers
                .iter()
                .for_each(|&number| is_reusable[number as usize] = !known.packs.contains(&self.packs[number as usize]));
        }
        is_reusable
    }

    /// The positions of the blob's copies.
    pub fn copies(&self, kind: BlobKind, id: Id) -> Range<usize> {
        let key = |entry: &Entry| (entry.blob.id, entry.blob.kind);
        let start = self.entries.partition_point(|entry| key(entry) < (id, kind));
        start..start + self.entries[start..].iter().take_while(|entry| key(entry) == (id, kind)).count()
    }

    /// Like [`Self::copies`], but fails if there is none.
    pub fn find(&self, kind: BlobKind, id: Id) -> Result<Range<usize>> {
        let copies = Some(self.copies(kind, id)).filter(|copies| !copies.is_empty());
        copies.ok_or_else(|| self.damage().next().unwrap_or(Error::MissingBlob(id)))
    }

    pub fn damage(&self) -> impl Iterator<Item = Error> {
        self.damaged_files.iter().map(|(id, cause)| cause.at(Kind::Index.name(*id)))
    }

    pub fn has_pack(&self, id: Id) -> bool {
        self.pack_numbers.contains_key(&id)
    }

    pub fn pack_number(&self, id: Id) -> Option<usize> {
        self.pack_numbers.get(&id).map(|&number| number as usize)
    }

    pub fn pack_id(&self, entry: &Entry) -> Id {
        self.packs[entry.pack as usize]
    }

    pub fn group_by_pack(&self) -> Vec<PackEntries> {
        let mut packs = Vec::from_iter(self.packs.iter().map(|&id| PackEntries { id, positions: Vec::new() }));
        for (position, entry) in self.entries.iter().enumerate() {
            packs[entry.pack as usize].positions.push(position);
        }
        for pack in &mut packs {
            pack.positions.sort_unstable_by_key(|&position| self.entries[position].blob.offset);
        }
        packs
    }

    pub fn describe(&self, pack: &PackEntries) -> Pack {
        Pack { id: pack.id, blobs: pack.positions.iter().map(|&position| self.entries[position].blob).collect() }
    }

    pub fn check_size(&self, pack: &PackEntries, listed: &Sizes) -> Result<()> {
        match listed.get(&pack.id) {
            Some(&size) if size == self.describe(pack).size() => Ok(()),
            Some(_) => Err(Corruption::Size.at(Kind::Pack.name(pack.id))),
            None => Err(Corruption::Missing.at(Kind::Pack.name(pack.id))),
        }
    }
}

/// Keeps the index between operations, so that each of them reads only the new index files.
#[derive(Default)]
pub struct RetainedIndex(Shared<Arc<Index>>);

impl RetainedIndex {
    /// The result stays valid for as long as the caller holds a lock on the repository.
    pub fn refresh(&self, store: &Store, monitor: &dyn Monitor) -> Result<Arc<Index>> {
        let mut retained = self.0.lock();
        Index::update(&mut retained, store, &|listed| store.open_cache(Kind::Index, listed), monitor)?;
        Ok(retained.clone())
    }

    pub fn clear(&self) {
        *self.0.lock() = Arc::default();
    }
}
