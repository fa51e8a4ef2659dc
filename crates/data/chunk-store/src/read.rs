//! The read path: assembles blocks from the overlay, in-flight units, the cache, the data area and the journal.

use crate::error::StoreError;
use crate::metadata_scrub::StructureCheck;
use crate::record::BLOCKS_MAX;
use crate::scrub::ScrubRequest;
use crate::store::{ChunkStore, Done, Effects, Pending, Ticket};
use crate::table::{OverlayContent, Replica};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{DiskError, DiskOp, FileId};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId};

/// The source of a run of blocks.
pub(crate) enum Source {
    Zero(u32),
    /// A raw byte range of a file, always read from disk.
    File {
        file: FileId,
        offset: u64,
        len: u32,
    },
    Mem(Bytes),
    Disk {
        loc: u32,
        count: u32,
    },
    Journal {
        pos: u64,
        count: u32,
    },
}

/// The operation that consumes the gathered blocks.
pub(crate) enum Purpose {
    Read { ticket: Ticket, chunk: ChunkId, offset: u32, crcs: Vec<u32>, verify: bool },
    Merge { job: u64 },
    Scrub(ScrubRequest),
    MetadataScrub(StructureCheck),
}

/// A set of reads whose results are assembled together. Gathers are numbered in start order, and space that a gather
/// may read is not reused until it finishes.
pub(crate) struct Gather {
    pieces: Vec<Option<Bytes>>,
    /// For each piece, its data-area location if the piece may be cached.
    locs: Vec<Option<u32>>,
    left: u32,
    error: Option<DiskError>,
    purpose: Purpose,
}
impl Gather {
    pub fn ticket(&self) -> Option<Ticket> {
        match &self.purpose {
            Purpose::Read { ticket, .. } => Some(*ticket),
            Purpose::Scrub(i) => Some(i.ticket()),
            Purpose::MetadataScrub(c) => Some(c.ticket()),
            Purpose::Merge { .. } => None,
        }
    }
}

impl ChunkStore {
    /// Reads `len` bytes at `offset` of `chunk`; both must be block-aligned. With `verify`, every block is checked
    /// against its checksum. Completes with [`Done::Read`], or fails with `Corrupt` or `ReadFailed`, neither of which
    /// stops the store.
    ///
    /// Errors: `NoReplica`, `BadRequest`, `Stopped`, `Failed`.
    pub fn read(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        offset: u32,
        len: u32,
        verify: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        let replica = self.replicas.get(&chunk).ok_or(StoreError::NoReplica(chunk))?;
        let end = u64::from(offset) + u64::from(len);
        if !offset.is_multiple_of(BLOCK)
            || !len.is_multiple_of(BLOCK)
            || len == 0
            || end > u64::from(BLOCKS_MAX) * u64::from(BLOCK)
        {
            return Err(StoreError::BadRequest("range is empty, not block-aligned or outside the chunk"));
        }
        let (first, count) = (offset / BLOCK, len / BLOCK);
        let mut crcs = Vec::with_capacity(count as usize);
        let mut sources = Vec::new();
        for u in first / BLOCKS_PER_UNIT..(first + count).div_ceil(BLOCKS_PER_UNIT) {
            let a = first.max(u * BLOCKS_PER_UNIT);
            let b = (first + count).min((u + 1) * BLOCKS_PER_UNIT);
            self.collect_sources(replica, u, (a..b).map(|x| x % BLOCKS_PER_UNIT), &mut sources, &mut crcs);
        }
        self.gather(sources, Purpose::Read { ticket, chunk, offset, crcs, verify }, fx);
        Ok(())
    }

    /// Reads data and checksums synchronously, for tools and tests. Errors: `NoReplica`, `Disk`.
    pub fn read_blocking(
        &self,
        dir: &mut dyn host::disk::Directory,
        chunk: ChunkId,
        offset: u32,
        len: u32,
    ) -> Result<(Bytes, Vec<u32>), StoreError> {
        let replica = self.replicas.get(&chunk).ok_or(StoreError::NoReplica(chunk))?;
        let (mut crcs, mut sources) = (Vec::new(), Vec::new());
        for b in offset / BLOCK..(offset + len) / BLOCK {
            self.collect_sources(
                replica,
                b / BLOCKS_PER_UNIT,
                [b % BLOCKS_PER_UNIT].into_iter(),
                &mut sources,
                &mut crcs,
            );
        }
        let mut out = AlignedBuf::zeroed(len as usize);
        let mut at = 0;
        for s in sources {
            let b = match s {
                Source::Mem(b) => b,
                Source::Zero(n) => {
                    at += (n * BLOCK) as usize;
                    continue;
                }
                Source::Disk { loc, count } => {
                    let (seg, offset) = self.geo.locate(loc);
                    dir.read(self.files.segs[seg], offset, (count * BLOCK) as usize)?
                }
                Source::Journal { pos, count } => {
                    dir.read(self.files.journal, self.space.offset(pos), (count * BLOCK) as usize)?
                }
                Source::File { file, offset, len } => dir.read(file, offset, len as usize)?,
            };
            out[at..at + b.len()].copy_from_slice(&b);
            at += b.len();
        }
        Ok((out.freeze(), crcs))
    }

    /// Appends the sources of `blocks` of `unit` to `out`, and their checksums to `crcs`.
    pub(crate) fn collect_sources(
        &self,
        replica: &Replica,
        unit: u32,
        blocks: impl Iterator<Item = u32>,
        out: &mut Vec<Source>,
        crcs: &mut Vec<u32>,
    ) {
        let u = replica.units.get(&unit);
        let over = replica.unit_overlay(unit).next().is_some();
        let in_flight = replica.in_flight.get(&unit);
        for b in blocks {
            let o = if over { replica.overlay.get(&(unit * BLOCKS_PER_UNIT + b)) } else { None };
            let (src, crc) = match (o.map(|o| (&o.held, o.idx)), u.and_then(|u| u.at(b))) {
                (Some((OverlayContent::Data { crc, mem: Some(m), .. }, _)), _) => (Source::Mem(m.clone()), *crc),
                (Some((OverlayContent::Data { crc, nth, mem: None }, idx)), _) => {
                    let pos = self
                        .journal_pos(idx, *nth)
                        .expect("a block is evicted from memory only after its journal write");
                    (Source::Journal { pos, count: 1 }, *crc)
                }
                (Some((OverlayContent::Zero | OverlayContent::Bad, _)), _) | (None, None) => {
                    (Source::Zero(1), self.zero_crc)
                }
                (None, Some(loc)) => {
                    let crc = u.map_or(0, |u| u.crcs[b as usize]);
                    match in_flight {
                        Some((_, bytes)) => {
                            let at = (b * BLOCK) as usize;
                            (Source::Mem(bytes.slice(at..at + BLOCK as usize)), crc)
                        }
                        None => (Source::Disk { loc, count: 1 }, crc),
                    }
                }
            };
            crcs.push(crc);
            if !out.last_mut().is_some_and(|last| self.try_coalesce(last, &src)) {
                out.push(src);
            }
        }
    }
    /// Extends `last` by the single block `next` if one read can fetch both. Returns true if it did.
    pub(crate) fn try_coalesce(&self, last: &mut Source, next: &Source) -> bool {
        match (last, next) {
            (Source::Zero(n), Source::Zero(_)) => *n += 1,
            (Source::Disk { loc: l, count }, Source::Disk { loc, .. })
                if *l + *count == *loc && self.geo.locate(*l).0 == self.geo.locate(*loc).0 =>
            {
                *count += 1
            }
            (Source::Journal { pos: p, count }, Source::Journal { pos, .. })
                if *p + u64::from(*count * BLOCK) == *pos && *pos % self.space.size != 0 =>
            {
                *count += 1
            }
            _ => return false,
        }
        true
    }

    /// Starts reading the blocks of a merge.
    pub(crate) fn gather_merge(&mut self, job: u64, sources: Vec<Source>, fx: &mut Effects) {
        self.gather(sources, Purpose::Merge { job }, fx);
    }

    pub(crate) fn gather(&mut self, sources: Vec<Source>, purpose: Purpose, fx: &mut Effects) {
        let id = self.next_gather;
        self.next_gather += 1;
        let user = matches!(purpose, Purpose::Read { .. });
        let mut g = Gather { pieces: Vec::new(), locs: Vec::new(), left: 0, error: None, purpose };
        for s in sources {
            let slot = g.pieces.len();
            let (file, offset, count, loc) = match s {
                Source::Mem(b) => {
                    g.pieces.push(Some(b));
                    g.locs.push(None);
                    continue;
                }
                Source::Zero(n) => {
                    let mut left = (n * BLOCK) as usize;
                    while left > 0 {
                        let k = left.min(self.zeros.len());
                        g.pieces.push(Some(self.zeros.slice(..k)));
                        g.locs.push(None);
                        left -= k;
                    }
                    continue;
                }
                Source::Disk { loc, count } => {
                    if user && let Some(b) = self.cache.get(loc, count) {
                        g.pieces.push(Some(b));
                        g.locs.push(None);
                        continue;
                    }
                    let (seg, offset) = self.geo.locate(loc);
                    (self.files.segs[seg], offset, count, Some(loc))
                }
                Source::Journal { pos, count } => (self.files.journal, self.space.offset(pos), count, None),
                Source::File { file, offset, len } => (file, offset, len / BLOCK, None),
            };
            g.pieces.push(None);
            g.locs.push(loc.filter(|_| user));
            g.left += 1;
            let op = DiskOp::Read { file, offset, len: count * BLOCK };
            self.submit(Pending::Read { gather: id, slot }, op, fx);
        }
        let ready = g.left == 0;
        self.gathers.insert(id, g);
        if ready {
            self.finish_gather(id, fx);
        }
    }

    /// Handles the completion of one read of gather `id`.
    pub(crate) fn gather_part(&mut self, id: u64, slot: usize, r: Result<Bytes, DiskError>, fx: &mut Effects) {
        let Some(g) = self.gathers.get_mut(&id) else { return };
        g.left -= 1;
        match r {
            Ok(b) => {
                if let Some(loc) = g.locs[slot] {
                    self.cache.offer(loc, &b);
                }
                g.pieces[slot] = Some(b);
            }
            Err(e) => g.error = Some(e),
        }
        if g.left == 0 {
            self.finish_gather(id, fx);
        }
    }

    fn finish_gather(&mut self, id: u64, fx: &mut Effects) {
        let g = self.gathers.remove(&id).expect("the caller checked that the gather exists");
        match (g.purpose, g.error) {
            // Merges and scrubs detect read errors by the missing pieces.
            (Purpose::Merge { job }, _) => self.merge_read(job, g.pieces, fx),
            (Purpose::Scrub(i), _) => self.finish_scrub(i, g.pieces, fx),
            (Purpose::MetadataScrub(c), _) => self.finish_structure_check(c, g.pieces, fx),
            (Purpose::Read { ticket, chunk, .. }, Some(e)) => {
                fx.done.push((ticket, Done::Failed(StoreError::ReadFailed { chunk, detail: e.detail })));
            }
            (Purpose::Read { ticket, chunk, offset, crcs, verify }, None) => {
                let mut pieces: Vec<Bytes> = g.pieces.into_iter().flatten().collect();
                let aligned = |b: &Bytes| (b.as_ptr() as usize).is_multiple_of(host::buffer::ALIGN);
                let data = if pieces.len() == 1 && aligned(&pieces[0]) {
                    pieces.swap_remove(0)
                } else {
                    let mut buf = AlignedBuf::unwritten(crcs.len() * BLOCK as usize);
                    let mut at = 0;
                    for p in pieces {
                        buf[at..at + p.len()].copy_from_slice(&p);
                        at += p.len();
                    }
                    buf.freeze()
                };
                if verify {
                    let bad = data.chunks(BLOCK as usize).zip(&crcs).position(|(b, c)| checksum::crc32c(b) != *c);
                    if let Some(i) = bad {
                        let offset = offset + i as u32 * BLOCK;
                        fx.done.push((ticket, Done::Failed(StoreError::Corrupt { chunk, offset })));
                        return;
                    }
                }
                fx.done.push((ticket, Done::Read { data, crcs }));
            }
        }
    }
}
