//! Changes that affect too many chunks for one command. The inode or the server changes at once, and [`crate::Command::Reap`]
//! takes the change to the chunks in steps.

use super::index::Chunks;
use super::record::{ChunkRecord, file_chunks, get};
use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, Row, RowError, TOMBSTONE, UNFINISHED, prefix_end};
use serde::{Deserialize, Serialize};
use types::{CsId, InodeId, Layout};
use wire::hello::LARGE_FILES_LEVEL;

/// The most chunks that such a change handles in its own command.
pub const CHANGED_CHUNKS_MAX: usize = 1024;

/// Truncations sort first, because their files wait for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Truncation(InodeId),
    Layout(InodeId),
    /// The tombstones of a server that has been dropped are removed.
    DroppedServer(CsId),
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The first index that may not have changed.
    next: u32,
    /// For a layout change, the lowest `min` that the file has had since its chunks last agreed with it.
    lowest_min: u8,
}
impl Row for Progress {}

fn key(change: Change) -> KeyBuf {
    let (kind, id) = match change {
        Change::Truncation(ino) => (0, ino.0),
        Change::Layout(ino) => (1, ino.0),
        Change::DroppedServer(cs) => (2, cs.0.into()),
    };
    KeyBuf::table(UNFINISHED).u8(kind).u64(id)
}

fn parse_key(key: &mut KeyReader) -> Option<Change> {
    match (key.u8()?, key.u64()?) {
        (0, ino) => Some(Change::Truncation(InodeId(ino))),
        (1, ino) => Some(Change::Layout(InodeId(ino))),
        (2, cs) => Some(Change::DroppedServer(CsId(cs.try_into().ok()?))),
        _ => None,
    }
}

fn progress<K: Kv>(kv: &K, change: Change) -> Option<Progress> {
    table::get(kv, &key(change))
}

/// Validates every row when the state is opened.
pub(super) fn open_unfinished<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Progress, K>(kv, UNFINISHED, |mut key, _| parse_key(&mut key).and_then(|_| key.end(())))
}

pub fn unfinished<K: Kv>(kv: &K) -> impl Iterator<Item = Change> {
    table::scan::<Progress, K>(kv, &[UNFINISHED]).filter_map(|(key, _)| parse_key(&mut KeyReader::new(&key)))
}

/// Whether a file still has chunks that a truncation has cut off.
pub fn is_truncating<K: Kv>(kv: &K, ino: InodeId) -> bool {
    progress(kv, Change::Truncation(ino)).is_some()
}

/// Returns a lower bound on the `min` of a file's chunks, while some may have that of an earlier layout.
pub fn lowest_min<K: Kv>(kv: &K, ino: InodeId) -> Option<u8> {
    progress(kv, Change::Layout(ino)).map(|progress| progress.lowest_min)
}

fn first_step<K: Kv>(kv: &K) -> usize {
    if table::feature_level(kv) >= LARGE_FILES_LEVEL { CHANGED_CHUNKS_MAX } else { usize::MAX }
}

/// Starts to remove the tombstones of a server that has been dropped.
pub fn remove_all_tombstones<K: Kv>(kv: &mut K, cs: CsId) {
    remove_tombstones(kv, cs, first_step(kv));
}

pub fn remove_tombstones<K: Kv>(kv: &mut K, cs: CsId, count: usize) {
    let prefix = KeyBuf::table(TOMBSTONE).u32(cs.0);
    let keys =
        Vec::from_iter(kv.range(&prefix, prefix_end(&prefix).as_deref()).take(count).map(|(key, _)| key.to_vec()));
    keys.iter().for_each(|key| _ = kv.delete(key));
    match keys.len() < count {
        true => _ = kv.delete(&key(Change::DroppedServer(cs))),
        false => table::put(kv, &key(Change::DroppedServer(cs)), &Progress::default()),
    }
}

impl Chunks {
    /// Removes a file's chunks from chunk index `first` on, and adds tombstones for their replicas at log index `index`.
    pub fn truncate<K: Kv>(&mut self, kv: &mut K, ino: InodeId, first: u32, index: u64) {
        let count = first_step(kv);
        if self.free_some(kv, ino, first, count, index) == count {
            table::put(kv, &key(Change::Truncation(ino)), &Progress { next: first, lowest_min: 0 });
        }
    }

    /// Removes at most `count` of the chunks that a truncation has left. A command that depends on a file's chunks first removes
    /// them all; the leader holds such commands back, so that only happens in a race.
    pub fn continue_truncation<K: Kv>(&mut self, kv: &mut K, ino: InodeId, count: usize, index: u64) {
        if let Some(Progress { next, .. }) = progress(kv, Change::Truncation(ino))
            && self.free_some(kv, ino, next, count, index) < count
        {
            kv.delete(&key(Change::Truncation(ino)));
        }
    }

    /// Applies the replica counts of `layout` to the chunks of a file whose `min` was `old_min`. No client may hold a lease on the
    /// file, because reads and fences rely on the `min` that they started with.
    pub fn apply_layout<K: Kv>(&mut self, kv: &mut K, ino: InodeId, layout: &Layout, old_min: u8) {
        let lowest_min = lowest_min(kv, ino).unwrap_or(old_min).min(layout.min);
        self.apply_layout_from(kv, ino, layout, Progress { next: 0, lowest_min }, first_step(kv));
    }

    /// Takes an unfinished layout change to at most `count` further chunks.
    pub fn continue_layout<K: Kv>(&mut self, kv: &mut K, ino: InodeId, layout: &Layout, count: usize) {
        if let Some(progress) = progress(kv, Change::Layout(ino)) {
            self.apply_layout_from(kv, ino, layout, progress, count);
        }
    }

    fn apply_layout_from<K: Kv>(&mut self, kv: &mut K, ino: InodeId, layout: &Layout, from: Progress, count: usize) {
        let mut chunks = Vec::from_iter(file_chunks(kv, ino, from.next).take(count.saturating_add(1)));
        match chunks.drain(count.min(chunks.len())..).next() {
            Some((next, _)) => table::put(kv, &key(Change::Layout(ino)), &Progress { next, ..from }),
            None => _ = kv.delete(&key(Change::Layout(ino))),
        }
        let protection = crate::bases::protection(kv, ino);
        for (_, chunk) in chunks {
            let Some(before) = get(kv, chunk) else { continue };
            let norm = protection.layout_of(chunk, *layout).norm;
            let after = ChunkRecord { norm, min: before.effective_min(layout.min), ..before.clone() };
            if after != before {
                self.write(kv, chunk, Some(&before), &after);
            }
        }
    }
}
