//! Online scrubbing of on-disk metadata: superblocks, file headers, the bitmap, live leaves and the heads of the
//! journal batches that recovery would need. All of it is also in memory, from where corrupt structures are rewritten.

use crate::checkpoint::encode_state;
use crate::error::StoreError;
use crate::journal_file;
use crate::leaf::{self, FREE_PART, Key, UNIT_PARTS};
use crate::read::{Purpose, Source};
use crate::store::{ChunkStore, Done, Effects, Ticket};
use crate::superblock::{FileKind, SLOT, Superblock, file_header};
use bytes::Bytes;
use host::disk::{DiskOp, FileId};
use journal::BatchHeader;
use types::BLOCK;

/// Maximum number of leaves, batches or headers checked by one request.
const MAX_PER_CHECK: usize = 32;

/// The position of a metadata scrub: the structures to check next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Structure {
    /// Both superblock slots and the bitmap.
    Super,
    /// File headers, starting at this index.
    Headers(u32),
    /// Live leaves, starting at this number.
    Leaves(u32),
    /// Heads of journal batches, starting at this sequence number.
    Batches(u64),
}

/// A metadata check whose reads are in flight.
pub(crate) struct StructureCheck {
    ticket: Ticket,
    what: Structure,
    /// The superblock generation at the start of the check. A later checkpoint invalidates the result.
    generation: u64,
    /// For each read, the leaf number, header index or batch sequence number.
    numbers: Vec<u64>,
}
impl StructureCheck {
    pub fn ticket(&self) -> Ticket {
        self.ticket
    }
}

impl ChunkStore {
    /// Compares on-disk metadata with memory, starting at `what`. Completes with [`Done::MetadataScrubbed`]. A corrupt
    /// file header is rewritten immediately; for anything else, a checkpoint is started to rewrite it.
    ///
    /// Errors: `Stopped`, `Failed`.
    pub fn check_structures(&mut self, ticket: Ticket, what: Structure, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        let (numbers, sources) = self.structure_sources(what);
        let check = StructureCheck { ticket, what, generation: self.superblock.generation, numbers };
        if self.checkpoint.is_idle() {
            self.gather(sources, Purpose::MetadataScrub(check), fx);
        } else {
            fx.done.push((ticket, retry_result(what)));
        }
        Ok(())
    }
    fn structure_sources(&self, what: Structure) -> (Vec<u64>, Vec<Source>) {
        let block = |file: FileId, offset: u64| Source::File { file, offset, len: BLOCK };
        match what {
            Structure::Super => {
                let sb = &self.superblock;
                let file = self.files.superblock;
                let slots = (0..2u64).map(|i| Source::File { file, offset: i * SLOT as u64, len: SLOT as u32 });
                let bitmap = Source::File {
                    file: self.files.maps[0],
                    offset: self.geo.bitmap_at(sb.bitmap_slot),
                    len: sb.bitmap_len,
                };
                (vec![0, 1, 2], slots.chain([bitmap]).collect())
            }
            Structure::Headers(from) => {
                let n = self.headers().count() as u64;
                let numbers: Vec<u64> = (u64::from(from)..n).take(MAX_PER_CHECK).collect();
                let files: Vec<_> = self.headers().collect();
                let sources = numbers.iter().map(|i| block(files[*i as usize].0, 0)).collect();
                (numbers, sources)
            }
            Structure::Leaves(from) => {
                let numbers: Vec<u32> = self.leaves.live_from(from).take(MAX_PER_CHECK).collect();
                let at = |n: &u32| {
                    let (map, offset) = self.geo.leaf_at(*n);
                    block(self.files.maps[map], offset)
                };
                (numbers.iter().map(|n| u64::from(*n)).collect(), numbers.iter().map(at).collect())
            }
            Structure::Batches(from) => {
                let needed = self.batches.iter().filter(|b| b.left == 0 && b.pos >= self.superblock.replay.pos);
                let (mut numbers, mut sources) = (Vec::new(), Vec::new());
                for b in needed.filter(|b| b.seq >= from).take(MAX_PER_CHECK) {
                    let Some(first) = b.payloads.first() else { continue };
                    for pos in (b.pos..*first).step_by(BLOCK as usize) {
                        numbers.push(b.seq);
                        sources.push(Source::Journal { pos, count: 1 });
                    }
                }
                (numbers, sources)
            }
        }
    }
    /// Returns every file that has a header, with its kind and number.
    fn headers(&self) -> impl Iterator<Item = (FileId, FileKind, u32)> {
        let maps = self.files.maps.iter().enumerate().map(|(n, f)| (*f, FileKind::Map, n as u32));
        let segs = self.files.segs.iter().enumerate().map(|(n, f)| (*f, FileKind::Segment, n as u32));
        [(self.files.journal, FileKind::Journal, 0)].into_iter().chain(maps).chain(segs)
    }

    /// Verifies the structures of a check once all its reads have finished.
    pub(crate) fn finish_structure_check(&mut self, c: StructureCheck, pieces: Vec<Option<Bytes>>, fx: &mut Effects) {
        if !self.checkpoint.is_idle() || self.superblock.generation != c.generation {
            fx.done.push((c.ticket, retry_result(c.what)));
            return;
        }
        let (bad, next) = match c.what {
            Structure::Super => (self.verify_superblocks(&pieces), Some(Structure::Headers(0))),
            Structure::Headers(_) => (self.verify_headers(&c.numbers, &pieces, fx), {
                let full = c.numbers.len() == MAX_PER_CHECK;
                let after = c.numbers.last().filter(|_| full).map(|n| Structure::Headers(*n as u32 + 1));
                Some(after.unwrap_or(Structure::Leaves(0)))
            }),
            Structure::Leaves(_) => (self.verify_leaves(&c.numbers, &pieces), {
                let after = c.numbers.last().map(|n| Structure::Leaves(*n as u32 + 1));
                Some(after.unwrap_or(Structure::Batches(0)))
            }),
            Structure::Batches(_) => {
                let next = c.numbers.last().map(|n| Structure::Batches(*n + 1));
                (self.verify_batches(&c.numbers, &pieces), next)
            }
        };
        fx.done.push((c.ticket, Done::MetadataScrubbed { bad, next, retry: false }));
        self.pump(fx);
    }

    fn verify_superblocks(&mut self, pieces: &[Option<Bytes>]) -> Vec<String> {
        let mut bad = Vec::new();
        for slot in 0..2u64 {
            let newest = self.superblock.generation % 2 == slot;
            let found = pieces.get(slot as usize).and_then(|p| p.as_ref()).map(|b| Superblock::decode(b));
            let valid = match found {
                Some(Ok(s)) if newest => s == self.superblock,
                Some(Ok(s)) => s.generation < self.superblock.generation && s.cluster == self.superblock.cluster,
                _ => false,
            };
            if !valid {
                bad.push(format!("superblock slot {slot}"));
            }
        }
        let bitmap = pieces.get(2).and_then(|p| p.as_ref());
        if bitmap.is_none_or(|b| checksum::crc32c(b) != self.superblock.bitmap_crc) {
            bad.push("bitmap of live leaves".into());
        }
        // The slots are written alternately, so it takes two checkpoints to rewrite both.
        self.checkpoint_wanted |= !bad.is_empty();
        bad
    }

    fn verify_headers(&mut self, numbers: &[u64], pieces: &[Option<Bytes>], fx: &mut Effects) -> Vec<String> {
        let files: Vec<_> = self.headers().collect();
        let (cluster, cs) = (self.superblock.cluster, self.superblock.cs);
        let mut bad = Vec::new();
        for (n, piece) in numbers.iter().zip(pieces) {
            let Some((file, kind, number)) = files.get(*n as usize).copied() else { continue };
            let want = match kind {
                FileKind::Journal => journal_file::header(&self.superblock),
                _ => file_header(kind, number, cluster, cs),
            };
            if piece.as_ref().is_none_or(|p| **p != want[..]) {
                bad.push(format!("header of {kind:?} {number}"));
                // The header never changes while the store is open, so rewriting it in place is safe.
                let data = vec![host::buffer::AlignedBuf::from_slice(&want).freeze()];
                self.submit(crate::store::Pending::Rewrite, DiskOp::Write { file, offset: 0, data }, fx);
            }
        }
        bad
    }

    fn verify_leaves(&mut self, numbers: &[u64], pieces: &[Option<Bytes>]) -> Vec<String> {
        let mut bad = Vec::new();
        for (n, piece) in numbers.iter().zip(pieces) {
            let n = *n as u32;
            let found = piece.as_ref().and_then(|p| leaf::decode(n, p).ok());
            let keys = self.leaves.keys_of(n);
            let valid = found.is_some_and(|(generation, items)| {
                generation <= self.superblock.generation
                    && items.iter().map(|(k, v)| (*k, v.len() as u16)).eq(keys.iter().copied())
                    && items.iter().all(|(k, v)| self.is_leaf_item_valid(*k, v))
            });
            if !valid {
                bad.push(format!("map leaf {n}"));
                self.dirty_parts.extend(keys.iter().map(|k| k.0));
                self.checkpoint_wanted = true;
            }
        }
        bad
    }
    /// Returns true if the item matches memory. Items that changed since the last checkpoint are not compared.
    fn is_leaf_item_valid(&self, key: Key, bytes: &[u8]) -> bool {
        let (chunk, part) = key;
        if part == FREE_PART {
            return self.dirty_parts.contains(&key) || self.unmapped.encode(chunk.0).is_some_and(|now| now == bytes);
        }
        let changed = self.dirty_states.contains(&chunk)
            || self.dirty_parts.range((chunk, 0)..=(chunk, u16::MAX)).next().is_some();
        if changed || chunk.is_some() && !self.replicas.contains_key(&chunk) {
            return true;
        }
        if part < UNIT_PARTS {
            let now = encode_state(&self.replicas, (&self.server, &self.lineage), chunk);
            return now.get(usize::from(part)).is_some_and(|v| v == bytes);
        }
        let Some(c) = self.replicas.get(&chunk) else { return true };
        leaf::encode_units(c.units_in(part)) == bytes
    }

    fn verify_batches(&mut self, numbers: &[u64], pieces: &[Option<Bytes>]) -> Vec<String> {
        let mut bad = Vec::new();
        let mut at = 0;
        while at < numbers.len() {
            let seq = numbers[at];
            let n = numbers[at..].iter().take_while(|s| **s == seq).count();
            let head: Option<Vec<u8>> = pieces[at..at + n].iter().try_fold(Vec::new(), |mut v, p| {
                v.extend_from_slice(p.as_ref()?);
                Some(v)
            });
            let valid = head.and_then(|h| BatchHeader::decode(&h).ok()).is_some_and(|(h, _)| h.seq == seq);
            if !valid {
                bad.push(format!("journal batch {seq}"));
                self.checkpoint_wanted = true;
            }
            at += n;
        }
        bad
    }
}

fn retry_result(what: Structure) -> Done {
    Done::MetadataScrubbed { bad: Vec::new(), next: Some(what), retry: true }
}
