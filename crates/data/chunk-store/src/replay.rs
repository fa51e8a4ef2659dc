//! Replays the journal and the shared ring on top of the state loaded from the leaves.
//!
//! Records up to `covered` are already reflected in the leaves, so only their journal-resident blocks are restored.
//! Later records are verified against their checksums and applied in full. An invalid record truncates its chunk: it
//! and all later records of that chunk are dropped. If the invalid record was known to be durable, the replica is
//! marked corrupt.

use crate::accept::InlineBlocks;
use crate::error::StoreError;
use crate::open::OpenReport;
use crate::record::Ext;
use crate::store::{BatchInfo, ChunkStore, QueuedRecord};
use crate::table::{OverlayContent, OverlayEntry, Replica};
use bytes::Bytes;
use host::disk::Directory;
use journal::{RecordHead, RingEntry, read_at, scan};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, Seq, UNIT};
use wire::WriteKind;

/// The truncated chunks, each with the sequence number of its first dropped record.
type Truncations = BTreeMap<ChunkId, Seq>;

/// Splits a record's checksums into those of its inline blocks and those of each redirected unit.
fn split_crcs(ext: &Ext, crcs: &[u32]) -> (Vec<u32>, Vec<(u64, Vec<u32>)>) {
    let (mut inline, mut units, mut at) = (Vec::new(), Vec::new(), 0);
    for s in ext.spans.iter().filter(|s| s.data) {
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
    crcs.iter().zip(bytes.chunks(BLOCK as usize)).map(|(c, b)| checksum::crc32c(b) != *c).collect()
}

/// Decodes a record's extension and checks that its lengths match its ranges, so that later indexing cannot panic.
fn decode(head: &RecordHead) -> Result<Ext, &'static str> {
    let ext = Ext::decode(&head.header, &head.ext)?;
    let blocks = ext.data_blocks();
    let inline = blocks - ext.redirects.len() as u32 * BLOCKS_PER_UNIT;
    if head.crcs.len() != blocks as usize || head.payload_len != inline * BLOCK {
        return Err("payload length or checksum count");
    }
    Ok(ext)
}

/// A record that has been read and verified in isolation.
struct Item {
    idx: u64,
    head: RecordHead,
    ext: Result<Ext, &'static str>,
    /// The payload, if the record is only in the shared ring.
    ring_payload: Option<Bytes>,
    /// For each inline block, whether it fails its checksum.
    bad: Vec<bool>,
    /// Blocks of redirected units that fail their checksums, because they were never written or a merge has overwritten
    /// them.
    stale: Vec<u32>,
    fault: Option<String>,
}

/// Returns the first record of each chunk that must not be applied, with the reason.
///
/// A stale block is not a fault if a later valid record of the chunk covers it, because merges overwrite units that the
/// journal still refers to with blocks from durable records.
fn find_faults(items: &[Item]) -> BTreeMap<ChunkId, (u64, String)> {
    let mut out: BTreeMap<ChunkId, (u64, String)> = BTreeMap::new();
    let mut by_chunk: BTreeMap<ChunkId, Vec<&Item>> = BTreeMap::new();
    for i in items {
        by_chunk.entry(i.head.header.chunk).or_default().push(i);
    }
    for (chunk, list) in by_chunk {
        let mut end = list.iter().find(|i| i.fault.is_some()).map_or(u64::MAX, |i| i.idx);
        let mut why = list.iter().find_map(|i| i.fault.clone()).unwrap_or_default();
        // Scan backwards: the truncation point only moves to earlier records, and a record is excused only by later
        // ones.
        for (n, i) in list.iter().enumerate().rev() {
            let covered = |b: &u32| {
                let later = list[n + 1..].iter().take_while(|l| l.idx < end).filter_map(|l| l.ext.as_ref().ok());
                later.flat_map(|e| &e.spans).any(|s| s.first <= *b && *b < s.end())
            };
            if i.idx < end && !i.stale.iter().all(covered) {
                end = i.idx;
                why = format!("data of record {} does not match its checksums", i.idx);
            }
        }
        if end < u64::MAX {
            out.insert(chunk, (end, why));
        }
    }
    out
}

impl ChunkStore {
    /// Replays the journal and the shared ring. All writes of records up to `written` are known to have completed, and
    /// the host has not rebooted since. Fails only on disk errors.
    pub(crate) fn replay(
        &mut self,
        dir: &mut dyn Directory,
        entries: Vec<RingEntry>,
        written: u64,
        report: &mut OpenReport,
    ) -> Result<(), StoreError> {
        let start = self.superblock.replay;
        let found = scan(dir, self.files.journal, self.geo.journal_bytes, start)?;
        let durable = found.durable.max(self.superblock.covered).max(written);
        if found.generation >= self.superblock.generation {
            // Nothing has been journaled since this open, so a superblock of that generation must have existed and been
            // lost.
            report.events.push(format!(
                "the journal refers to superblock generation {}, which is lost; marking all replicas unclean",
                found.generation
            ));
            report.replicas_lost = true;
        }
        (self.space.head, self.head_at_open) = (found.end.pos, found.end.pos);
        self.next_seq = found.end.seq;
        for b in &found.batches {
            self.batches.push_back(BatchInfo {
                pos: b.pos,
                seq: b.header.seq,
                first: b.header.first,
                payloads: b.records.iter().map(|r| r.payload).collect(),
                left: 0,
            });
        }
        let mut ring: BTreeMap<u64, RingEntry> = entries.into_iter().map(|e| (e.record, e)).collect();
        let mut items = Vec::new();
        for b in found.batches {
            for (i, r) in b.records.into_iter().enumerate() {
                let idx = b.header.first + i as u64;
                if idx < start.record {
                    continue;
                }
                let in_ring = ring.remove(&idx).filter(|e| e.head == r.head);
                let mut payload =
                    read_at(dir, self.files.journal, &self.space, r.payload, r.head.payload_len as usize)?;
                if let Some(e) = in_ring.filter(|e| e.payload != payload) {
                    // The journal write was in flight when the process died. Complete it from the ring.
                    for (offset, data) in self.space.split(r.payload, vec![e.payload.clone()]) {
                        let mut at = offset;
                        for d in data {
                            dir.write(self.files.journal, at, &d)?;
                            at += d.len() as u64;
                        }
                    }
                    payload = e.payload;
                }
                items.push(self.verify_record(dir, idx, r.head, payload, false)?);
            }
        }
        let mut last = (found.end.record - 1).max(self.superblock.covered);
        (self.journaled, self.next_idx, self.durable) = (last, last + 1, last);
        if found.end.record > self.superblock.covered {
            while let Some(e) = ring.remove(&(last + 1)) {
                last += 1;
                items.push(self.verify_record(dir, last, e.head, e.payload, true)?);
                report.from_ring += 1;
            }
        }
        self.next_idx = last + 1;
        report.replayed = items.len() as u64;
        let faults = find_faults(&items);
        self.durable_limit = faults.values().map(|f| f.0 - 1).min().unwrap_or(u64::MAX).max(durable);
        let mut truncations = Truncations::new();
        for i in items {
            self.replay_record(i, durable, &faults, &mut truncations, report);
        }
        if found.end.record <= self.superblock.covered && start.record <= self.superblock.covered || last < durable {
            report.events.push(format!(
                "the journal ends at record {} ({}), but records up to {durable} were durable; marking all \
                 replicas unclean",
                found.end.record - 1,
                found.stop
            ));
            report.replicas_lost = true;
            self.next_idx = self.next_idx.max(durable + 1);
            (self.journaled, self.durable) = (self.next_idx - 1, self.next_idx - 1);
        } else if ring.range(last + 1..).next().is_some() {
            report.events.push(
                "records are missing between the journal and the shared ring; marking all replicas unclean".into(),
            );
            report.replicas_lost = true;
        }
        self.drop_corrupt_blocks(report);
        Ok(())
    }

    /// Drops blocks that are corrupt in the journal and marks their replicas corrupt. Reads of such a block return
    /// whatever the data area holds.
    fn drop_corrupt_blocks(&mut self, report: &mut OpenReport) {
        let mut bad: Vec<(ChunkId, u32)> = Vec::new();
        for (chunk, c) in &self.replicas {
            bad.extend(
                c.overlay.iter().filter(|(_, o)| matches!(o.held, OverlayContent::Bad)).map(|(b, _)| (*chunk, *b)),
            );
        }
        for (chunk, block) in bad {
            if let Some(mut c) = self.replicas.remove(&chunk) {
                self.over.drop(&mut c, block);
                self.replicas.insert(chunk, c);
            }
            let at = u64::from(block) * u64::from(BLOCK);
            self.mark_corrupt(chunk, format!("the block at offset {at} is corrupt in the journal"), report);
        }
    }

    /// Verifies a record's payload and redirected units against its checksums without changing the store.
    fn verify_record(
        &mut self,
        dir: &mut dyn Directory,
        idx: u64,
        head: RecordHead,
        payload: Bytes,
        from_ring: bool,
    ) -> Result<Item, StoreError> {
        let mut item =
            Item { idx, ext: decode(&head), head, ring_payload: None, bad: Vec::new(), stale: Vec::new(), fault: None };
        let ext = match &item.ext {
            Ok(ext) => ext,
            Err(e) => {
                item.fault = Some(format!("record {idx} has an invalid {e}"));
                return Ok(item);
            }
        };
        let (inline, units) = split_crcs(ext, &item.head.crcs);
        item.bad = bad_blocks(&payload, &inline);
        if idx > self.superblock.covered && item.bad.contains(&true) {
            item.fault = Some(format!("payload of record {idx} does not match its checksums"));
        }
        if from_ring {
            item.ring_payload = Some(payload);
        }
        if idx > self.superblock.covered {
            for ((unit, _), (loc, crcs)) in ext.redirects.iter().zip(&units) {
                if !self.geo.is_valid_extent(*loc, BLOCKS_PER_UNIT, self.area.segments) {
                    item.fault = Some(format!("record {idx} refers to a location outside the data area"));
                    break;
                }
                let (seg, offset) = self.geo.locate(*loc);
                let b = dir.read(self.files.segs[seg], offset, UNIT as usize)?;
                let bad = bad_blocks(&b, crcs).into_iter().enumerate().filter(|x| x.1);
                item.stale.extend(bad.map(|(i, _)| unit * BLOCKS_PER_UNIT + i as u32));
            }
        }
        Ok(item)
    }

    fn replay_record(
        &mut self,
        item: Item,
        durable: u64,
        faults: &BTreeMap<ChunkId, (u64, String)>,
        truncations: &mut Truncations,
        report: &mut OpenReport,
    ) {
        let Item { idx, head, ext: decoded, ring_payload, bad, .. } = item;
        let from_ring = ring_payload.is_some();
        let chunk = head.header.chunk;
        if idx <= self.superblock.covered {
            if let Ok(ext) = decoded {
                self.replay_overlay(chunk, idx, &ext, &head, &bad);
            } else {
                self.mark_corrupt(chunk, "a journal record is malformed".into(), report);
            }
            return;
        }
        let payload = ring_payload.unwrap_or_default();
        let verdict = match (&decoded, faults.get(&chunk)) {
            _ if truncations.contains_key(&chunk) => Err("an earlier record is missing".into()),
            (_, Some((at, why))) if *at == idx => Err(why.clone()),
            (Err(e), _) => Err(format!("record {idx} has an invalid {e}")),
            (Ok(ext), _) => self.admit(idx, &head, ext),
        };
        let ext = match (verdict, decoded) {
            (Ok(()), Ok(ext)) => {
                let pieces = [payload.clone()];
                let mem = InlineBlocks::new(if from_ring { &pieces } else { &[] });
                self.apply_state(chunk, &head.header, &ext);
                self.apply_blocks(chunk, idx, &ext, &head.crcs, &mem);
                ext
            }
            (Err(why), decoded) => {
                let fresh = !truncations.contains_key(&chunk);
                let seq = head.header.seq;
                let cut = *truncations.entry(chunk).or_insert(seq);
                if fresh {
                    report.truncated.push(chunk);
                    report.events.push(format!("chunk {chunk}: dropping journal records from {idx} on ({why})"));
                }
                if idx <= durable && !self.replicas.contains_key(&chunk) && chunk.is_some() {
                    // The replica's creation was durable, so it must exist. Recreate it; it is marked corrupt below.
                    if let Some(s) = decoded.ok().and_then(|e| e.state).filter(|s| s.chunk == chunk) {
                        self.replicas.insert(chunk, Replica::new(s));
                        self.dirty_states.insert(chunk);
                    } else {
                        report.replicas_lost = true;
                    }
                }
                let below = |f: Seq| cut.is_some() && f >= cut;
                let flushed = self.replicas.get(&chunk).map_or(Seq(0), |c| c.state.flushed).max(head.header.flushed);
                if idx <= durable || below(flushed) {
                    self.mark_corrupt(chunk, format!("record {idx} was durable but is corrupt"), report);
                }
                Ext::default()
            }
            (Ok(()), Err(_)) => Ext::default(),
        };
        // Write records that are only in the ring to the journal. A dropped record is written as an empty one, so that
        // record numbers stay contiguous.
        if from_ring {
            let mut head = head;
            let mut pieces = vec![payload];
            if truncations.contains_key(&chunk) {
                head = RecordHead {
                    header: wire::WriteHeader { kind: WriteKind::State, chunk, ..wire::WriteHeader::default() },
                    ext: Vec::new(),
                    crcs: Vec::new(),
                    payload_len: 0,
                };
                pieces.clear();
            }
            debug_assert!(ext.redirects.len() <= head.crcs.len(), "an applied record has checksums for its redirects");
            self.enqueue(QueuedRecord { idx, head, payload: pieces, cost: 0 });
        }
    }

    /// Checks that the record is consistent with the current state, and allocates the space of its redirected units.
    fn admit(&mut self, idx: u64, head: &RecordHead, ext: &Ext) -> Result<(), String> {
        let h = &head.header;
        let replica = self.replicas.get(&h.chunk);
        match h.kind {
            WriteKind::Server => return Ok(()),
            WriteKind::State if !h.chunk.is_some() => return Ok(()),
            // This is the empty placeholder for a record that an earlier recovery dropped.
            WriteKind::State if ext.state.is_none() && ext.spans.is_empty() && !ext.remove => {}
            WriteKind::State if ext.state.as_ref().is_some_and(|s| s.chunk != h.chunk) => {
                return Err(format!("record {idx} has different chunk ids in its header and state"));
            }
            WriteKind::State if replica.is_none() && ext.state.is_none() => {
                return Err(format!("record {idx} patches a replica that does not exist"));
            }
            WriteKind::State => {}
            _ => match replica {
                None => return Err(format!("record {idx} writes to a replica that does not exist")),
                Some(c) if c.state.last.next() != h.seq => {
                    return Err(format!(
                        "record {idx} has sequence number {}, which does not follow {}",
                        h.seq, c.state.last
                    ));
                }
                Some(_) => {}
            },
        }
        for (i, (_, loc)) in ext.redirects.iter().enumerate() {
            if !self.alloc.allocate_at(*loc, BLOCKS_PER_UNIT) {
                for (_, loc) in &ext.redirects[..i] {
                    self.alloc.release(*loc, BLOCKS_PER_UNIT);
                }
                return Err(format!("record {idx} refers to space that is already allocated"));
            }
        }
        Ok(())
    }

    /// Restores the journal-resident blocks of a record whose other effects are already in the leaves.
    fn replay_overlay(&mut self, chunk: ChunkId, idx: u64, ext: &Ext, head: &RecordHead, bad: &[bool]) {
        let Some(mut c) = self.replicas.remove(&chunk) else { return };
        if ext.remove {
            while let Some((&b, _)) = c.overlay.first_key_value() {
                self.over.drop(&mut c, b);
            }
        }
        let (inline, _) = split_crcs(ext, &head.crcs);
        let mut nth = 0u32;
        for s in &ext.spans {
            for u in s.units() {
                if s.covers(u) && (!s.data || ext.redirect(u).is_some()) {
                    self.over.drop_unit(&mut c, u);
                    continue;
                }
                let (a, b) = s.within(u);
                for block in a..b {
                    let held = if s.data {
                        let i = nth as usize;
                        nth += 1;
                        if bad[i] {
                            OverlayContent::Bad
                        } else {
                            OverlayContent::Data { crc: inline[i], nth: nth - 1, mem: None }
                        }
                    } else if c.base_mask(u) >> (block % BLOCKS_PER_UNIT) & 1 == 1 {
                        OverlayContent::Zero
                    } else {
                        self.over.drop(&mut c, block);
                        continue;
                    };
                    self.over.put(&mut c, block, OverlayEntry { idx, held });
                }
            }
        }
        self.replicas.insert(chunk, c);
    }
}
