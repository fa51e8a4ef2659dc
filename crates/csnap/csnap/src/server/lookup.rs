//! The requests that only consult or extend the tree.

use super::{Shared, Step, Stop, failed};
use crate::protocol::{RANGE_MAX, Refusal, Reply, Run, Source};
use csnap_store::{CloneRecord, CloneState, Exception, Party, Role, Scan, Snapshot, Store};
use std::ops::Range;

/// The most exceptions that one request reads from each snapshot.
const SCAN_LIMIT: usize = 2048;

fn check_range(range: &Range<u64>) -> Result<(), Stop> {
    let is_valid = range.start <= range.end && range.end - range.start <= RANGE_MAX && range.end < 1 << 57;
    if is_valid { Ok(()) } else { Err(failed("invalid range of chunks")) }
}

pub(super) fn check_generation(shared: &Shared, generation: u32) -> Result<(), Refusal> {
    let is_current = generation == shared.store.catalog().generation;
    if is_current || !shared.rules.generations_are_checked { Ok(()) } else { Err(Refusal::Stale) }
}

/// Returns the id and size of the newest snapshot, which gets all new exceptions.
pub(super) fn newest(store: &Store) -> (u32, u64) {
    store.catalog().live().next_back().map_or((u32::MAX, 0), |snapshot| (snapshot.id, snapshot.size))
}

pub(super) fn origin_map(shared: &mut Shared, generation: u32, words: &Range<u64>) -> Step {
    check_range(words)?;
    check_generation(shared, generation)?;
    let (id, size) = newest(&shared.store);
    let (chunks, covered) =
        (words.start * 64..words.end * 64, size.div_ceil(shared.store.superblock().chunk_size.into()));
    let preserved = shared.store.scan(id..u32::MAX, chunks.clone(), usize::MAX)?.exceptions.into_keys();
    let mut map = vec![0; words.clone().count()];
    for chunk in preserved.chain(covered.max(chunks.start)..chunks.end) {
        map[(chunk / 64 - words.start) as usize] |= 1 << (chunk % 64);
    }
    Ok(Reply::Map { words: map, size })
}

fn source(store: &Store, snapshot: Option<&Snapshot>) -> Step {
    let (snapshot, superblock) = (snapshot.ok_or(Refusal::NoSnapshot)?.clone(), store.superblock());
    Ok(Reply::Opened(Source { snapshot, chunk_size: superblock.chunk_size, origin: superblock.origin }))
}

pub(super) fn open(store: &Store, name: &str) -> Step {
    source(store, store.catalog().live().find(|snapshot| snapshot.name == name))
}

/// Returns `None` for a clone that has all its chunks.
fn linked_clone(store: &Store, id: u32) -> Result<Option<&CloneRecord>, Stop> {
    if id > store.catalog().last_id {
        return Err(failed("the snapshot store does not know this clone"));
    }
    Ok(store.catalog().clones.iter().find(|clone| clone.id == id && clone.state == CloneState::Linked))
}

pub(super) fn open_clone(store: &Store, id: u32) -> Step {
    linked_clone(store, id)?.map_or(Ok(Reply::Done), |clone| source(store, store.catalog().snapshot(clone.base)))
}

pub(super) fn clone_map(store: &mut Store, id: u32, words: &Range<u64>) -> Step {
    check_range(words)?;
    let words = match linked_clone(store, id)? {
        Some(_) => store.clone_map(id, words.clone())?,
        None => words.clone().map(|_| u64::MAX).collect(),
    };
    Ok(Reply::Map { words, size: 0 })
}

pub(super) fn mark(store: &mut Store, party: Party, id: u32, chunks: &Range<u64>) -> Step {
    check_range(chunks)?;
    if !store.catalog().writers.iter().any(|writer| (writer.party, writer.role) == (party, Role::Copier(id))) {
        return Err(Refusal::Stale.into());
    }
    if linked_clone(store, id)?.is_some() {
        for word in chunks.start / 64..chunks.end.div_ceil(64) {
            store.mark_clone(id, word, bits_of(chunks, word))?;
        }
    }
    Ok(Reply::Done)
}

fn bits_of(chunks: &Range<u64>, word: u64) -> u64 {
    (0..64).filter(|bit| chunks.contains(&(word * 64 + bit))).fold(0, |bits, bit| bits | 1 << bit)
}

pub(super) fn change_map(store: &mut Store, id: u32, chunks: &Range<u64>, is_own: bool) -> Step {
    let words = chunks.start / 64..chunks.end.div_ceil(64);
    check_range(&words)?;
    linked_clone(store, id)?.ok_or_else(|| failed("the volume is no longer a clone"))?;
    for (word, old) in words.clone().zip(store.clone_map(id, words)?) {
        match bits_of(chunks, word) {
            bits if is_own && old & bits != bits => store.mark_clone(id, word, bits)?,
            bits if !is_own && old & bits != 0 => store.unmark_clone(id, word, bits)?,
            _ => {}
        }
    }
    Ok(Reply::Done)
}

pub(super) fn locate(store: &mut Store, snapshot: u32, chunks: &Range<u64>) -> Step {
    store.catalog().snapshot(snapshot).ok_or(Refusal::NoSnapshot)?;
    runs(store, snapshot..u32::MAX, chunks.clone())
}

/// Returns the chunks for which snapshots with ids in a range have exceptions.
pub(super) fn runs(store: &mut Store, snapshots: Range<u32>, chunks: Range<u64>) -> Step {
    let Scan { exceptions, end } = store.scan(snapshots, chunks, SCAN_LIMIT)?;
    let mut runs: Vec<Run> = Vec::new();
    for (chunk, exception) in exceptions {
        let (is_zero, count) = (exception == Exception::Zeros, runs.len());
        match runs.last_mut() {
            Some(run) if (run.chunks.end, run.is_zero) == (chunk, is_zero) => run.chunks.end += 1,
            _ if count == SCAN_LIMIT => return Ok(Reply::Runs { runs, end: chunk }),
            _ => runs.push(Run { chunks: chunk..chunk + 1, is_zero }),
        }
    }
    Ok(Reply::Runs { runs, end })
}
