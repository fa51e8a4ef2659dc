//! The last record of each chunk, where it is known to be on all members. A holder needs it to continue the chunk.

use crate::chunk_set::all_of;
use std::collections::BTreeMap;
use types::{ChunkId, InodeId, Seq};

#[derive(Debug, Default)]
pub(super) struct LastRecords(BTreeMap<(InodeId, ChunkId), Seq>);

impl LastRecords {
    pub fn get(&self, ino: InodeId, chunk: ChunkId) -> Option<Seq> {
        self.0.get(&(ino, chunk)).copied()
    }

    pub fn is_known(&self, ino: InodeId, chunk: ChunkId) -> bool {
        self.0.contains_key(&(ino, chunk))
    }

    pub fn insert(&mut self, ino: InodeId, chunk: ChunkId, last: Seq) {
        self.0.insert((ino, chunk), last);
    }

    pub fn remove(&mut self, ino: InodeId, chunk: ChunkId) {
        self.0.remove(&(ino, chunk));
    }

    pub fn remove_file(&mut self, ino: InodeId) {
        self.0.extract_if(all_of(ino), |_, _| true).for_each(drop);
    }

    /// Returns the entries, so that they can be freed gradually.
    pub fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.0.into_iter().map(drop)
    }
}
