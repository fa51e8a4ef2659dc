//! Ranges of chunk ids that were skipped. A chunk server that has a chunk in such a range got it from metadata that has
//! since been lost, so the chunk must neither be deleted nor be confused with a new one.

use crate::kv::Kv;
use crate::table::{self, CHUNK_GAP, COUNTER_END, KeyBuf, KeyReader, Row, RowError, system};
use serde::{Deserialize, Serialize};
use types::ChunkId;

#[derive(Serialize, Deserialize)]
struct Gap {
    /// The first id after the gap.
    end: u64,
}
impl Row for Gap {}

/// Returns the last gap that starts at or before `id`.
fn last_up_to<K: Kv>(kv: &K, id: u64) -> Option<std::ops::Range<u64>> {
    let until = KeyBuf::table(CHUNK_GAP).u64(id.saturating_add(1));
    let (key, value) = kv.range(&[CHUNK_GAP], Some(&until)).next_back()?;
    Some(KeyReader::new(&key).u64()?..table::decode::<Gap>(&key, &value).ok()?.end)
}

/// Returns true if the id was skipped.
pub(super) fn is_skipped<K: Kv>(kv: &K, chunk: ChunkId) -> bool {
    last_up_to(kv, chunk.0).is_some_and(|gap| gap.contains(&chunk.0))
}

/// Returns the newest id below `next` that was not skipped.
pub fn newest_before<K: Kv>(kv: &K, next: ChunkId) -> ChunkId {
    let gap = last_up_to(kv, next.0.saturating_sub(1)).filter(|gap| gap.end >= next.0);
    ChunkId(gap.map_or(next.0, |gap| gap.start).saturating_sub(1))
}

/// Returns the ids that were skipped last, which is an empty range if none were.
pub fn last_skipped<K: Kv>(kv: &K) -> std::ops::Range<u64> {
    last_up_to(kv, u64::MAX).unwrap_or(u64::MAX..u64::MAX)
}

/// Makes `next` the next chunk id, unless that would lower it or leave too few ids.
pub fn skip_ids<K: Kv>(kv: &mut K, next: ChunkId) {
    let current = table::counter(kv, system::NEXT_CHUNK, 1);
    if next.0 <= current || next.0 > COUNTER_END - COUNTER_END / 4 {
        return;
    }
    let start = last_up_to(kv, current).filter(|gap| gap.end == current).map_or(current, |gap| gap.start);
    table::put(kv, &KeyBuf::table(CHUNK_GAP).u64(start), &Gap { end: next.0 });
    table::set_counter(kv, system::NEXT_CHUNK, next.0);
}

/// Validates every gap.
pub(super) fn open_gaps<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Gap, K>(kv, CHUNK_GAP, |mut k, gap| {
        (k.u64()? < gap.end).then_some(())?;
        k.end(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    #[test]
    fn adjacent_gaps_are_merged_and_allocated_ids_stay_outside() {
        let mut kv = MemoryKv::default();
        table::set_counter(&mut kv, system::NEXT_CHUNK, 3);
        [10, 20, 15, u64::MAX].into_iter().for_each(|next| skip_ids(&mut kv, ChunkId(next)));
        assert_eq!(table::counter(&kv, system::NEXT_CHUNK, 1), 20);
        table::set_counter(&mut kv, system::NEXT_CHUNK, 22);
        skip_ids(&mut kv, ChunkId(24));
        let allocated: Vec<u64> = (1..26).filter(|id| !is_skipped(&kv, ChunkId(*id))).collect();
        assert_eq!(allocated, [1, 2, 20, 21, 24, 25]);
        assert_eq!(table::scan::<Gap, _>(&kv, &[CHUNK_GAP]).count(), 2);
    }
}
