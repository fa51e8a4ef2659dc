//! Replays the journal and the shared ring on top of the state loaded from the leaves.
//!
//! Records up to `covered` are already reflected in the leaves, so only their journal-resident blocks are restored.
//! Later records are verified against their checksums and applied in full. An invalid record truncates its chunk: it
//! and all later records of that chunk are dropped. If the invalid record was known to be durable, the replica is
//! marked corrupt.

use super::indirect::{crc_of, is_applicable, resolve_deltas};
use super::verify::{Faults, Item, find_faults, read_journal, split_crcs, verify_ring_entry, verify_units};
use super::{OpenReport, mark_corrupt};
use crate::copies::Copies;
use crate::durability::Durability;
use crate::error::StoreError;
use crate::formats::record::Ext;
use crate::journal_writer::JournalWriter;
use crate::reads::Reads;
use crate::replicas::{OverlayContent, OverlayEntry, ReplicaMut};
use crate::rules::StoreRules;
use crate::writes::Applier;
use host::disk::Directory;
use journal::{RecordHead, RingEntry, read_batches, scan};
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, Seq};
use wire::{WriteHeader, WriteKind};

/// What decides whether a record is applied, and what dropping it means.
struct Verdicts {
    /// The records up to this number are known to have been durable.
    durable: u64,
    faults: Faults,
    /// The truncated chunks, each with the sequence number of its first dropped record.
    truncations: BTreeMap<ChunkId, Seq>,
}

pub(crate) struct Replayer<'a> {
    pub applier: Applier<'a>,
    pub copies: &'a mut Copies,
    pub reads: &'a mut Reads,
    pub report: &'a mut OpenReport,
}

impl Replayer<'_> {
    /// Replays the journal and the shared ring. All writes of records up to `written` are known to have completed, and
    /// the host has not rebooted since. Fails only on disk errors.
    pub fn replay(
        &mut self,
        dir: &mut dyn Directory,
        ring: Vec<RingEntry>,
        written: u64,
        rules: StoreRules,
    ) -> Result<(JournalWriter, Durability), StoreError> {
        let (disk, sb) = (self.applier.disk, self.applier.disk.superblock());
        // Both slots lose the flag before anything is journaled, so there can be no later batch to search for.
        let read = if sb.clean { read_batches } else { scan };
        let found = read(dir, disk.journal_file(), sb.geometry.journal_bytes, sb.replay)?;
        let durable = found.durable.max(sb.covered).max(written);
        if found.generation >= sb.generation {
            // Nothing has been journaled since this open, so a superblock of that generation must have existed and been
            // lost.
            self.report_loss(&format!(
                "the journal refers to superblock generation {}, which is lost",
                found.generation
            ));
        }
        let mut journal = JournalWriter::new(sb, &found);
        let mut ring: BTreeMap<u64, RingEntry> = ring.into_iter().map(|entry| (entry.record, entry)).collect();
        let mut items = read_journal(dir, disk, journal.space(), found.batches, &mut ring)?;
        let (reaches_covered, mut last) = (found.end.record > sb.covered, journal.last_record());
        while reaches_covered && let Some(entry) = ring.remove(&(last + 1)) {
            last += 1;
            items.push(verify_ring_entry(disk, entry));
            self.report.from_ring += 1;
        }
        verify_units(dir, &mut items)?;
        self.report.replayed = items.len() as u64;

        let mut verdicts = Verdicts { durable, faults: find_faults(&items), truncations: BTreeMap::new() };
        let report_limit = verdicts.faults.values().map(|(record, _)| (record - 1).max(durable)).min();
        for mut item in items {
            if let (Ok(ext), Some(replica)) = (&mut item.ext, self.applier.replicas.get(item.head.header.chunk)) {
                resolve_deltas(dir, (disk, &journal), replica, ext, &item.head.crcs)?;
            }
            if item.number <= sb.covered {
                self.restore_covered(item);
            } else {
                self.replay_record(item, &mut verdicts, &mut journal);
            }
        }
        let is_complete_in_itself = last >= found.durable.max(sb.covered).max(sb.copied);
        self.report.is_behind_ring =
            is_complete_in_itself && (last < written || ring.range(last + 1..).next().is_some());
        let durable = durable.max(sb.copied);
        if !reaches_covered && sb.replay.record <= sb.covered || last < durable {
            let (end, why) = (found.end.record - 1, found.stop);
            self.report_loss(&format!(
                "the journal ends at record {end} ({why}), but records up to {durable} were durable"
            ));
            journal.skip_to(last.max(durable));
        } else if ring.range(last + 1..).next().is_some() {
            self.report_loss("records are missing between the journal and the shared ring");
        }
        self.drop_corrupt_blocks();
        let durability = Durability::new(journal.journaled(), report_limit, rules);
        Ok((journal, durability))
    }

    fn report_loss(&mut self, why: &str) {
        self.report.events.push(format!("{why}; marking all replicas unclean"));
        self.report.replicas_lost = true;
    }

    fn mark_corrupt(&mut self, chunk: ChunkId, why: &str) {
        mark_corrupt(chunk, why, self.applier.replicas, self.report);
    }

    /// Drops blocks that are corrupt in the journal and marks their replicas corrupt. Reads of such a block return
    /// whatever the data area holds.
    fn drop_corrupt_blocks(&mut self) {
        for (chunk, block) in self.applier.replicas.bad_overlay_blocks() {
            if let Some(mut replica) = self.applier.replicas.edit(chunk) {
                replica.remove_overlay(block);
            }
            let at = u64::from(block) * u64::from(BLOCK);
            self.mark_corrupt(chunk, &format!("the block at offset {at} is corrupt in the journal"));
        }
    }

    fn restore_covered(&mut self, item: Item) {
        let chunk = item.head.header.chunk;
        let Ok(ext) = &item.ext else { return self.mark_corrupt(chunk, "a journal record is malformed") };
        if let Some(mut replica) = self.applier.replicas.edit(chunk) {
            restore_overlay(&mut replica, &item, ext);
        }
    }

    fn replay_record(&mut self, item: Item, verdicts: &mut Verdicts, journal: &mut JournalWriter) {
        let (number, chunk) = (item.number, item.head.header.chunk);
        let admitted = match (&item.ext, verdicts.faults.get(&chunk)) {
            _ if verdicts.truncations.contains_key(&chunk) => Err("an earlier record is missing".into()),
            (_, Some((at, why))) if *at == number => Err(why.clone()),
            (Err(e), _) => Err(format!("record {number} has an invalid {e}")),
            (Ok(ext), _) => self.admit(number, &item.head.header, ext, journal).map(|()| ext),
        };
        match &admitted {
            Ok(ext) => {
                let RecordHead { header, crcs, .. } = &item.head;
                self.applier.apply(number, header, ext, crcs, item.ring_payload.as_slice(), journal.journaled());
                if number > self.applier.disk.superblock().copied {
                    self.copies.add(number, chunk, &ext.indirect.copies, self.reads);
                }
            }
            Err(why) => self.drop_record(&item, why, verdicts),
        }
        // Write records that are only in the ring to the journal. A dropped record is written as an empty one, so that
        // record numbers stay contiguous.
        match (admitted.is_ok(), item.ring_payload) {
            (_, None) => {}
            (true, Some(payload)) => journal.enqueue(item.head, vec![payload]),
            (false, Some(_)) => {
                let header = WriteHeader { kind: WriteKind::State, chunk, ..WriteHeader::default() };
                journal.enqueue(RecordHead { header, ext: Vec::new(), crcs: Vec::new(), payload_len: 0 }, Vec::new());
            }
        }
    }

    /// Truncates the chunk of a record that cannot be applied, and marks its replica corrupt if the record was durable.
    fn drop_record(&mut self, item: &Item, why: &str, verdicts: &mut Verdicts) {
        let (number, header, replicas) = (item.number, &item.head.header, &mut *self.applier.replicas);
        let (chunk, was_durable) = (header.chunk, number <= verdicts.durable);
        let first_dropped = *verdicts.truncations.entry(chunk).or_insert_with(|| {
            self.report.truncated.push(chunk);
            self.report.events.push(format!("chunk {chunk}: dropping journal records from {number} on ({why})"));
            header.seq
        });
        if was_durable && !replicas.contains(chunk) && chunk.is_some() {
            // The replica's creation was durable, so it must exist. Recreate it; it is marked corrupt below.
            match item.ext.as_ref().ok().and_then(|ext| ext.state.as_ref()).filter(|state| state.chunk == chunk) {
                Some(state) => replicas.set_state(state.clone()),
                None => self.report.replicas_lost = true,
            }
        }
        let flushed = replicas.get(chunk).map_or(Seq(0), |replica| replica.state().flushed).max(header.flushed);
        if was_durable || (first_dropped.is_some() && flushed >= first_dropped) {
            self.mark_corrupt(chunk, &format!("record {number} was durable but is corrupt"));
        }
    }

    /// Checks that the record is consistent with the current state, and allocates the space of its redirected units and copies.
    fn admit(&mut self, number: u64, header: &WriteHeader, ext: &Ext, journal: &JournalWriter) -> Result<(), String> {
        let last = self.applier.replicas.get(header.chunk).map(|replica| replica.state().last);
        match (header.kind, last) {
            (WriteKind::Server, _) => return Ok(()),
            (WriteKind::State, _) if !header.chunk.is_some() => return Ok(()),
            // This is the empty placeholder for a record that an earlier recovery dropped.
            (WriteKind::State, _) if ext.state.is_none() && ext.spans.is_empty() && !ext.remove => {}
            (WriteKind::State, _) if ext.state.as_ref().is_some_and(|state| state.chunk != header.chunk) => {
                return Err(format!("record {number} has different chunk ids in its header and state"));
            }
            (WriteKind::State, None) if ext.state.is_none() => {
                return Err(format!("record {number} patches a replica that does not exist"));
            }
            (WriteKind::State, _) => {}
            (_, None) => return Err(format!("record {number} writes to a replica that does not exist")),
            (_, Some(last)) if last.next() != header.seq => {
                return Err(format!(
                    "record {number} has sequence number {}, which does not follow {last}",
                    header.seq
                ));
            }
            (_, Some(_)) => {}
        }
        let Applier { replicas, space, disk, .. } = &mut self.applier;
        let replica = replicas.get(header.chunk);
        if ext.indirect.adds_versions()
            && !replica.is_some_and(|replica| is_applicable(&ext.indirect, replica, disk, journal))
        {
            return Err(format!("record {number} refers to old content that the replica does not have"));
        }
        let redirects = ext.redirects.iter().map(|(_, loc)| (*loc, BLOCKS_PER_UNIT));
        let extents = Vec::from_iter(redirects.chain(ext.indirect.copies.iter().map(|copy| (copy.loc, 1))));
        let allocated = extents.iter().take_while(|(loc, len)| space.allocate_at(*loc, *len)).count();
        if allocated < extents.len() {
            extents[..allocated].iter().for_each(|(loc, len)| space.release(*loc, *len));
            return Err(format!("record {number} refers to space that is already allocated"));
        }
        Ok(())
    }
}

/// Restores the journal-resident blocks of a record whose other effects are already in the leaves.
fn restore_overlay(replica: &mut ReplicaMut, item: &Item, ext: &Ext) {
    if ext.remove {
        replica.clear_overlay();
    }
    ext.indirect.new_units().for_each(|unit| replica.clear_unit_overlay(unit));
    let ((crcs, _), mut next_inline) = (split_crcs(ext, &item.head.crcs), 0);
    for span in &ext.spans {
        if let Some(delta) = ext.indirect.delta(span.first) {
            // If the replay has started after the previous content, then the block has been merged or replaced since.
            if replica.overlay_entry(delta.block).is_some() {
                replica.put_delta(
                    delta.block,
                    item.number,
                    crc_of(ext, &item.head.crcs, delta.block),
                    delta.content.clone(),
                );
            }
            continue;
        }
        for unit in span.units() {
            if span.covers(unit) && (!span.data || ext.redirect(unit).is_some()) {
                replica.clear_unit_overlay(unit);
                continue;
            }
            let (first, end) = span.within(unit);
            for block in first..end {
                let content = if span.data {
                    let nth = next_inline;
                    next_inline += 1;
                    match item.bad[nth] {
                        true => OverlayContent::Bad,
                        false => OverlayContent::Data { crc: crcs[nth], nth: nth as u32, mem: None },
                    }
                } else if replica.base_mask(unit) >> (block % BLOCKS_PER_UNIT) & 1 == 1 {
                    OverlayContent::Zero
                } else {
                    replica.remove_overlay(block);
                    continue;
                };
                replica.put_overlay(block, OverlayEntry { record: item.number, content });
            }
        }
    }
}
