//! Reads many tree blobs with few requests. A backup of a directory has one for each subdirectory, and they lie next to each
//! other in their packs.

use super::blobs::Blobs;
use super::index::{Entry, Index};
use crate::format::pack::BlobKind;
use crate::{Id, Result};
use std::collections::{HashMap, VecDeque};

/// A window has the blobs that start in one such part of a pack, unless they are larger than [`OVERLAP`].
const WINDOW: usize = 1 << 20;
const OVERLAP: usize = 64 << 10;
const MAX_WINDOWS: usize = 32;
/// The blobs of a pack with fewer trees are read one by one.
const MIN_TREES: usize = 16;

pub struct TreeReader {
    /// The end of the last tree in each pack that has many.
    ends: HashMap<Id, usize>,
    /// Each with its pack and offset. The most recently used comes last.
    windows: VecDeque<((Id, usize), Vec<u8>)>,
}

impl TreeReader {
    pub fn new(index: &Index) -> Self {
        let mut packs = HashMap::<Id, (usize, usize)>::new();
        for entry in index.entries.iter().filter(|entry| entry.blob.kind == BlobKind::Tree) {
            let (count, end) = packs.entry(index.pack_id(entry)).or_default();
            (*count, *end) = (*count + 1, entry.blob.range().end.max(*end));
        }
        let ends = packs.into_iter().filter(|(_, (count, _))| *count >= MIN_TREES).map(|(pack, (_, end))| (pack, end));
        Self { ends: ends.collect(), windows: VecDeque::new() }
    }

    pub fn read(&mut self, blobs: Blobs, id: Id) -> Result<Vec<u8>> {
        let first = &blobs.index.entries[blobs.index.find(BlobKind::Tree, id)?.start];
        match self.read_from_window(blobs, first) {
            Ok(Some(tree)) => Ok(tree),
            Err(error) if !error.is_damage() => Err(error),
            // This also tries the other copies.
            _ => blobs.read(BlobKind::Tree, id),
        }
    }

    fn read_from_window(&mut self, blobs: Blobs, entry: &Entry) -> Result<Option<Vec<u8>>> {
        let (pack, start) = (blobs.index.pack_id(entry), entry.blob.range().start / WINDOW * WINDOW);
        let end = self.ends.get(&pack).map(|end| (start + WINDOW + OVERLAP).min(*end));
        let Some(end) = end.filter(|end| entry.blob.range().end <= *end) else { return Ok(None) };
        let position = self.windows.iter().rposition(|(key, _)| *key == (pack, start));
        let data = match position.and_then(|position| self.windows.remove(position)) {
            Some((_, data)) => data,
            None => blobs.store.objects.read_pack_range(pack, start..end)?,
        };
        let tree = blobs.extract(entry, &data, start);
        self.windows.push_back(((pack, start), data));
        self.windows.drain(..self.windows.len().saturating_sub(MAX_WINDOWS));
        tree.map(Some)
    }
}
