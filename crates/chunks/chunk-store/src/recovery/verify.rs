//! Reads the records of the journal and verifies them against their checksums, without changing the store.

use crate::disk::{Disk, WRONG_RESULT};
use crate::error::StoreError;
use crate::formats::record::Ext;
use bytes::Bytes;
use host::disk::{Directory, DiskDone, DiskOp, FileId};
use journal::{Reader, RecordHead, RingEntry, ScannedBatch, Space};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, UNIT};

/// For each chunk that has one, the first record that must not be applied, with the reason.
pub(super) type Faults = BTreeMap<ChunkId, (u64, String)>;

/// The most runs that are read together.
const READS_MAX: usize = 16;

/// Redirected units that are adjacent on the disk, each with its checksums.
struct Run {
    file: FileId,
    offset: u64,
    units: Vec<(u32, Vec<u32>)>,
}

/// A record that has been read and verified in isolation.
pub(super) struct Item {
    pub number: u64,
    pub head: RecordHead,
    pub ext: Result<Ext, &'static str>,
    /// The payload, if the record is only in the shared ring.
    pub ring_payload: Option<Bytes>,
    /// For each inline block, whether it fails its checksum.
    pub bad: Vec<bool>,
    /// What [`verify_units`] has yet to read.
    runs: Vec<Run>,
    /// Blocks of redirected units that fail their checksums, because they were never written or a merge has overwritten
    /// them.
    stale: Vec<u32>,
    fault: Option<String>,
}

/// Reads the records of `batches` that replay needs, and removes them from `ring`.
pub(super) fn read_journal(
    dir: &mut dyn Directory,
    disk: &Disk,
    space: &Space,
    batches: Vec<ScannedBatch>,
    ring: &mut BTreeMap<u64, RingEntry>,
) -> Result<Vec<Item>, StoreError> {
    let records = batches.into_iter().flat_map(|batch| (batch.header.first..).zip(batch.records));
    let (mut items, mut reader) = (Vec::new(), Reader::new(disk.journal_file(), space.size));
    for (number, record) in records.filter(|(number, _)| *number >= disk.superblock().replay.record) {
        let mut payload = reader.read(dir, record.payload, record.head.payload_len as usize)?;
        if let Some(entry) = ring.remove(&number).filter(|entry| entry.head == record.head && entry.payload != payload)
        {
            // The journal write was in flight when the process died. Complete it from the ring.
            for (mut offset, pieces) in space.split(record.payload, vec![entry.payload.clone()]) {
                for piece in pieces {
                    dir.write(disk.journal_file(), offset, &piece)?;
                    offset += piece.len() as u64;
                }
            }
            payload = entry.payload;
        }
        items.push(verify_record(disk, number, record.head, &payload));
    }
    Ok(items)
}

/// Verifies a record that is only in the shared ring.
pub(super) fn verify_ring_entry(disk: &Disk, entry: RingEntry) -> Item {
    let item = verify_record(disk, entry.record, entry.head, &entry.payload);
    Item { ring_payload: Some(entry.payload), ..item }
}

/// Verifies a record's payload against its checksums, and lists its redirected units.
fn verify_record(disk: &Disk, number: u64, head: RecordHead, payload: &[u8]) -> Item {
    let mut item = Item {
        number,
        ext: decode(&head),
        head,
        ring_payload: None,
        bad: Vec::new(),
        runs: Vec::new(),
        stale: Vec::new(),
        fault: None,
    };
    let ext = match &item.ext {
        Ok(ext) => ext,
        Err(e) => {
            item.fault = Some(format!("record {number} has an invalid {e}"));
            return item;
        }
    };
    let (inline, units) = split_crcs(ext, &item.head.crcs);
    item.bad = bad_blocks(payload, &inline);
    if number <= disk.superblock().covered {
        return item;
    }
    if item.bad.contains(&true) {
        item.fault = Some(format!("payload of record {number} does not match its checksums"));
    }
    let is_valid = |loc: u64| disk.geo().is_valid_extent(loc, BLOCKS_PER_UNIT, disk.segments());
    let valid = ext.redirects.iter().zip(&units).take_while(|(_, (loc, _))| is_valid(*loc));
    let valid = Vec::from_iter(valid.map(|((unit, _), (loc, crcs))| (*unit, disk.block_at(*loc), crcs)));
    if valid.len() < ext.redirects.len().min(units.len()) {
        item.fault = Some(format!("record {number} refers to a location outside the data area"));
    }
    for run in valid.chunk_by(|(_, (file, offset), _), (_, next, _)| *next == (*file, offset + u64::from(UNIT))) {
        let ((file, offset), units) = (run[0].1, run.iter().map(|(unit, _, crcs)| (*unit, crcs.to_vec())).collect());
        item.runs.push(Run { file, offset, units });
    }
    item
}

/// Reads the redirected units of all records, and notes their stale blocks.
pub(super) fn verify_units(dir: &mut dyn Directory, items: &mut [Item]) -> Result<(), StoreError> {
    let runs = items.iter_mut().enumerate().flat_map(|(n, item)| item.runs.drain(..).map(move |run| (n, run)));
    for batch in Vec::from_iter(runs).chunks(READS_MAX) {
        let read = |(_, run): &(_, Run)| DiskOp::Read {
            file: run.file,
            offset: run.offset,
            len: run.units.len() as u32 * UNIT,
        };
        for ((n, run), done) in batch.iter().zip(dir.run_all(batch.iter().map(read).collect())) {
            let data = match done {
                DiskDone::Data(data) => data,
                DiskDone::Failed(error) => return Err(error.into()),
                DiskDone::Ok | DiskDone::Created(_) => unreachable!("{WRONG_RESULT}"),
            };
            for ((unit, crcs), data) in run.units.iter().zip(data.chunks(UNIT as usize)) {
                let blocks = (unit * BLOCKS_PER_UNIT..).zip(bad_blocks(data, crcs));
                items[*n].stale.extend(blocks.filter_map(|(block, is_bad)| is_bad.then_some(block)));
            }
        }
    }
    Ok(())
}

/// Returns the first record of each chunk that must not be applied, with the reason.
///
/// A stale block is not a fault if a later valid record of the chunk covers it, because merges overwrite units that the
/// journal still refers to with blocks from durable records.
pub(super) fn find_faults(items: &[Item]) -> Faults {
    let mut out = Faults::new();
    let mut by_chunk: BTreeMap<ChunkId, Vec<&Item>> = BTreeMap::new();
    for item in items {
        by_chunk.entry(item.head.header.chunk).or_default().push(item);
    }
    for (chunk, list) in by_chunk {
        let mut end = list.iter().find(|item| item.fault.is_some()).map_or(u64::MAX, |item| item.number);
        let mut why = list.iter().find_map(|item| item.fault.clone()).unwrap_or_default();
        // Scan backwards: the truncation point only moves to earlier records, and a record is excused only by later
        // ones.
        for (n, item) in list.iter().enumerate().rev() {
            let covered = |b: &u32| {
                let later = list[n + 1..].iter().take_while(|l| l.number < end).filter_map(|l| l.ext.as_ref().ok());
                later.flat_map(|e| &e.spans).any(|s| s.first <= *b && *b < s.end())
            };
            if item.number < end && !item.stale.iter().all(covered) {
                end = item.number;
                why = format!("data of record {} does not match its checksums", item.number);
            }
        }
        if end < u64::MAX {
            out.insert(chunk, (end, why));
        }
    }
    out
}

/// Splits a record's checksums into those of its inline blocks and those of each redirected unit.
pub(super) fn split_crcs(ext: &Ext, crcs: &[u32]) -> (Vec<u32>, Vec<(u64, Vec<u32>)>) {
    let (mut inline, mut units, mut at) = (Vec::new(), Vec::new(), 0);
    for s in ext.spans.iter().filter(|s| s.data) {
        if ext.indirect.delta(s.first).is_some() {
            at += 1;
            continue;
        }
        for u in s.units() {
            let (a, b) = s.within(u);
            let part = &crcs[at..at + (b - a) as usize];
            at += part.len();
            match ext.redirect(u).filter(|_| s.covers(u)) {
                Some(loc) => units.push((loc, part.to_vec())),
                None => inline.extend_from_slice(part),
            }
        }
    }
    (inline, units)
}

fn bad_blocks(bytes: &[u8], crcs: &[u32]) -> Vec<bool> {
    checksum::check_blocks(bytes, BLOCK, crcs).map(|is_intact| !is_intact).collect()
}

/// Decodes a record's extension and checks that its lengths match its ranges, so that later indexing cannot panic.
fn decode(head: &RecordHead) -> Result<Ext, &'static str> {
    let ext = Ext::decode(&head.header, &head.ext)?;
    let blocks = ext.data_blocks();
    let inline = blocks - ext.redirects.len() as u32 * BLOCKS_PER_UNIT - ext.indirect.deltas.len() as u32;
    if head.crcs.len() != blocks as usize || head.payload_len != inline * BLOCK {
        return Err("payload length or checksum count");
    }
    Ok(ext)
}
