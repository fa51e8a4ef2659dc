//! Online scrubbing of on-disk metadata: superblocks, file headers, the bitmap, live leaves and the heads of the
//! journal batches that recovery would need. All of it is also in memory, from where corrupt structures are rewritten.

use super::Scrubs;
use crate::checkpoint::Checkpoints;
use crate::disk::Pending;
use crate::formats::leaf::{self, FREE_PART, Key, UNIT_PARTS};
use crate::formats::superblock::{SLOT, Superblock};
use crate::leaves::Leaves;
use crate::reads::{Consumer, Pieces, Reader, Source};
use crate::replicas::ReplicaTable;
use crate::request::{Done, Effects, Structure, Ticket};
use crate::space::FreeSpace;
use bytes::Bytes;
use journal::BatchHeader;
use types::BLOCK;

/// Maximum number of leaves, batches or headers checked by one request.
const MAX_PER_CHECK: usize = 32;

/// A metadata check whose reads are in flight.
pub(super) struct Check {
    ticket: Ticket,
    what: Structure,
    /// The superblock generation at the start of the check. A later checkpoint invalidates the result.
    generation: u64,
    /// For each read, the leaf number, header index or batch sequence number.
    numbers: Vec<u64>,
}

pub(crate) struct MetadataScrub<'a> {
    pub scrubs: &'a mut Scrubs,
    pub checkpoints: &'a mut Checkpoints,
    pub replicas: &'a mut ReplicaTable,
    pub space: &'a mut FreeSpace,
    pub leaves: &'a Leaves,
    pub reader: Reader<'a>,
}

impl MetadataScrub<'_> {
    /// Starts a check. If it has nothing to read, it is finished at once, and the result is that of [`Self::finish`].
    pub fn start(&mut self, ticket: Ticket, what: Structure, fx: &mut Effects) -> bool {
        if !self.checkpoints.is_idle() {
            fx.done.push((ticket, retry_result(what)));
            return false;
        }
        let (numbers, sources) = self.sources(what);
        let (gather, generation) = (self.reader.reads.next_gather(), self.reader.disk.superblock().generation);
        self.scrubs.metadata_checks.insert(gather, Check { ticket, what, generation, numbers });
        let pieces = self.reader.gather(sources, Consumer::MetadataScrub(ticket), fx);
        pieces.is_some_and(|pieces| self.finish(gather, pieces, fx))
    }

    fn sources(&self, what: Structure) -> (Vec<u64>, Vec<Source>) {
        let disk = &*self.reader.disk;
        let block = |(file, offset)| Source::File { file, offset, len: BLOCK };
        match what {
            Structure::Super => {
                let slot = |n: u64| Source::File { file: disk.super_file(), offset: n * SLOT as u64, len: SLOT as u32 };
                let (file, offset, len) = disk.bitmap_range();
                (vec![0, 1, 2], vec![slot(0), slot(1), Source::File { file, offset, len }])
            }
            Structure::Headers(from) => {
                let files = (0u64..).zip(disk.files_with_headers()).skip(from as usize).take(MAX_PER_CHECK);
                files.map(|(n, (file, ..))| (n, block((file, 0)))).unzip()
            }
            Structure::Leaves(from) => {
                self.leaves.live_from(from).take(MAX_PER_CHECK).map(|n| (u64::from(n), block(disk.leaf_at(n)))).unzip()
            }
            Structure::Batches(from) => {
                let heads = self.reader.journal.written_heads();
                let needed = heads.filter(|(seq, head)| head.start >= disk.superblock().replay.pos && *seq >= from);
                let blocks = needed
                    .take(MAX_PER_CHECK)
                    .flat_map(|(seq, head)| head.step_by(BLOCK as usize).map(move |pos| (seq, pos)));
                blocks.map(|(seq, pos)| (seq, Source::Journal { pos, count: 1 })).unzip()
            }
        }
    }

    /// Verifies the structures of a check once all its reads have finished. Returns false if a checkpoint has interfered.
    pub fn finish(&mut self, gather: u64, pieces: Pieces, fx: &mut Effects) -> bool {
        let Some(Check { ticket, what, generation, numbers }) = self.scrubs.metadata_checks.remove(&gather) else {
            return false;
        };
        if !self.checkpoints.is_idle() || self.reader.disk.superblock().generation != generation {
            fx.done.push((ticket, retry_result(what)));
            return false;
        }
        let after = numbers.last().map(|last| last + 1);
        let (bad, next) = match what {
            Structure::Super => (self.verify_superblocks(&pieces), Some(Structure::Headers(0))),
            Structure::Headers(_) => {
                let more = after.filter(|_| numbers.len() == MAX_PER_CHECK).map(|n| Structure::Headers(n as u32));
                (self.verify_headers(&numbers, &pieces, fx), more.or(Some(Structure::Leaves(0))))
            }
            Structure::Leaves(_) => {
                let more = after.map(|n| Structure::Leaves(n as u32));
                (self.verify_leaves(&numbers, &pieces), more.or(Some(Structure::Batches(0))))
            }
            Structure::Batches(_) => (verify_batches(&numbers, &pieces), after.map(Structure::Batches)),
        };
        // Headers have just been rewritten. Before format 5, both superblock slots take two checkpoints.
        if !bad.is_empty() && !matches!(what, Structure::Headers(_)) {
            self.checkpoints.request();
        }
        fx.done.push((ticket, Done::MetadataScrubbed { bad, next, retry: false }));
        true
    }

    fn verify_superblocks(&self, pieces: &[Option<Bytes>]) -> Vec<String> {
        let (current, mut bad) = (self.reader.disk.superblock(), Vec::new());
        for slot in 0..2u64 {
            let is_valid = match pieces[slot as usize].as_deref().map(Superblock::decode) {
                Some(Ok(found)) if current.generation % 2 == slot => found == *current,
                Some(Ok(found)) if current.is_chained() => found.twin() == *current,
                Some(Ok(found)) => found.generation < current.generation && found.cluster == current.cluster,
                _ => false,
            };
            if !is_valid {
                bad.push(format!("superblock slot {slot}"));
            }
        }
        if pieces[2].as_ref().is_none_or(|bitmap| checksum::crc32c(bitmap) != current.bitmap_crc) {
            bad.push("bitmap of live leaves".into());
        }
        bad
    }

    fn verify_headers(&mut self, numbers: &[u64], pieces: &[Option<Bytes>], fx: &mut Effects) -> Vec<String> {
        let (files, mut bad): (Vec<_>, _) = (self.reader.disk.files_with_headers().collect(), Vec::new());
        for (n, piece) in numbers.iter().zip(pieces) {
            let Some((file, kind, number)) = files.get(*n as usize).copied() else { continue };
            let header = self.reader.disk.header(kind, number);
            if piece.as_deref() != Some(&header[..]) {
                bad.push(format!("header of {kind:?} {number}"));
                // The header never changes while the store is open, so rewriting it in place is safe.
                self.reader.disk.write_header(Pending::Rewrite, file, &header, fx);
            }
        }
        bad
    }

    fn verify_leaves(&mut self, numbers: &[u64], pieces: &[Option<Bytes>]) -> Vec<String> {
        let mut bad = Vec::new();
        for (n, piece) in numbers.iter().map(|n| *n as u32).zip(pieces) {
            let keys = self.leaves.keys_of(n);
            let block = piece.as_ref().filter(|block| self.leaves.crc_of(n) == Some(leaf::crc_of(block)));
            let is_valid = block.and_then(|block| leaf::decode(n, block).ok()).is_some_and(|(_, items)| {
                items.iter().map(|(key, bytes)| (*key, bytes.len() as u16)).eq(keys.iter().copied())
                    && items.iter().all(|(key, bytes)| self.is_item_valid(*key, bytes))
            });
            if !is_valid {
                bad.push(format!("map leaf {n}"));
                keys.into_iter().for_each(|(key, _)| self.mark_changed(key));
            }
        }
        bad
    }

    fn mark_changed(&mut self, key: Key) {
        match key {
            (region, FREE_PART) => self.space.mark_region_changed(region.0),
            _ => self.replicas.mark_parts_changed([key]),
        }
    }

    /// Returns true if the item matches memory. Items that changed since the last checkpoint are not compared.
    fn is_item_valid(&self, (chunk, part): Key, bytes: &[u8]) -> bool {
        if part == FREE_PART {
            return self.space.is_region_changed(chunk.0)
                || self.space.unmapped().encode(chunk.0).is_some_and(|now| now == bytes);
        }
        if self.replicas.is_chunk_changed(chunk) || chunk.is_some() && !self.replicas.contains(chunk) {
            return true;
        }
        if part < UNIT_PARTS {
            return self.replicas.encode_state(chunk).get(usize::from(part)).is_some_and(|now| now == bytes);
        }
        self.replicas.get(chunk).is_none_or(|replica| match leaf::has_units(part) {
            true => leaf::encode_units(replica.units_in(part)) == bytes,
            false => replica.encode_page_list(part) == bytes,
        })
    }
}

/// Checks the heads of batches, given the sequence number to which each block belongs.
fn verify_batches(numbers: &[u64], mut pieces: &[Option<Bytes>]) -> Vec<String> {
    let mut bad = Vec::new();
    for batch in numbers.chunk_by(|a, b| a == b) {
        let (seq, blocks);
        (seq, (blocks, pieces)) = (batch[0], pieces.split_at(batch.len()));
        let head = blocks.iter().map(Option::as_deref).collect::<Option<Vec<_>>>().map(|blocks| blocks.concat());
        if head.and_then(|head| BatchHeader::decode(&head).ok()).is_none_or(|(header, _)| header.seq != seq) {
            bad.push(format!("journal batch {seq}"));
        }
    }
    bad
}

fn retry_result(what: Structure) -> Done {
    Done::MetadataScrubbed { bad: Vec::new(), next: Some(what), retry: true }
}
