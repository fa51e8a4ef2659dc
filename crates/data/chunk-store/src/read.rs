//! The read path: assembles blocks from the overlay, in-flight units, the cache, the data area and the journal.

use crate::error::StoreError;
use crate::leaf::part_of;
use crate::metadata_scrub::StructureCheck;
use crate::page::{self, Page};
use crate::page_loads::Waiter;
use crate::record::BLOCKS_MAX;
use crate::scrub::ScrubRequest;
use crate::store::{ChunkStore, Done, Effects, Pending, Ticket};
use crate::table::{OverlayContent, Replica, Unit};
use bytes::Bytes;
use host::buffer::AlignedBuf;
use host::disk::{Directory, DiskError, DiskOp, FileId};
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
        loc: u64,
        count: u32,
    },
    Journal {
        pos: u64,
        count: u32,
    },
    /// One block of a cold unit. It is block `nth` of the request, whose checksum is not known yet.
    Cold {
        unit: u32,
        block: u32,
        nth: usize,
    },
}

impl Source {
    fn cold_unit(&self) -> Option<u32> {
        if let Source::Cold { unit, .. } = self { Some(*unit) } else { None }
    }
}

/// Returns the source and the checksum of a block that `unit` has.
pub(crate) fn stored_block(unit: &Unit, block: u32) -> (Source, u32) {
    let loc = unit.at(block).filter(|_| !unit.is_lost());
    (loc.map_or(Source::Zero(1), |loc| Source::Disk { loc, count: 1 }), unit.crcs[block as usize])
}

/// The operation that consumes the gathered blocks.
pub(crate) enum Purpose {
    Read {
        ticket: Ticket,
        chunk: ChunkId,
        offset: u32,
        crcs: Vec<u32>,
        verify: bool,
    },
    Merge {
        job: u64,
    },
    Scrub(ScrubRequest),
    MetadataScrub(StructureCheck),
    /// The location of a page.
    Page(u64),
}

/// A set of reads whose results are assembled together. Gathers are numbered in start order, and space that a gather
/// may read is not reused until it finishes.
pub(crate) struct Gather {
    pieces: Vec<Option<Bytes>>,
    /// For each piece, its data-area location if the piece may be cached.
    locs: Vec<Option<u64>>,
    /// The sources of a read that waits for pages. It returns what the chunk held when it was requested.
    waiting: Vec<Source>,
    left: u32,
    error: Option<DiskError>,
    purpose: Purpose,
}
impl Gather {
    fn new(purpose: Purpose) -> Gather {
        Gather { pieces: Vec::new(), locs: Vec::new(), waiting: Vec::new(), left: 0, error: None, purpose }
    }
    pub fn ticket(&self) -> Option<Ticket> {
        match &self.purpose {
            Purpose::Read { ticket, .. } => Some(*ticket),
            Purpose::Scrub(i) => Some(i.ticket()),
            Purpose::MetadataScrub(c) => Some(c.ticket()),
            Purpose::Merge { .. } | Purpose::Page(_) => None,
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
        let units = first / BLOCKS_PER_UNIT..(first + count).div_ceil(BLOCKS_PER_UNIT);
        self.page_cache.touch(chunk, units.clone());
        for u in units {
            let a = first.max(u * BLOCKS_PER_UNIT);
            let b = (first + count).min((u + 1) * BLOCKS_PER_UNIT);
            self.collect_sources(replica, u, (a..b).map(|x| x % BLOCKS_PER_UNIT), &mut sources, &mut crcs);
        }
        let mut cold: Vec<u32> = sources.iter().filter_map(Source::cold_unit).collect();
        cold.dedup_by_key(|unit| part_of(*unit));
        let purpose = Purpose::Read { ticket, chunk, offset, crcs, verify };
        if cold.is_empty() {
            self.gather(sources, purpose, fx);
        } else {
            let id = self.next_gather;
            self.next_gather += 1;
            self.gathers.insert(id, Gather { waiting: sources, ..Gather::new(purpose) });
            cold.into_iter().for_each(|unit| self.wait_for_page(chunk, unit, Waiter::Read(id), fx));
        }
        Ok(())
    }

    /// Gives a waiting read the units of one page, and starts it if that was the last.
    pub(crate) fn resolve_cold_sources(
        &mut self,
        id: u64,
        part: u16,
        find: &dyn Fn(u32) -> Option<Unit>,
        fx: &mut Effects,
    ) {
        let Some(mut g) = self.gathers.remove(&id) else { return };
        if let Purpose::Read { crcs, .. } = &mut g.purpose {
            g.waiting = self.resolve(std::mem::take(&mut g.waiting), crcs, part, find);
        }
        if g.waiting.iter().any(|source| source.cold_unit().is_some()) {
            self.gathers.insert(id, g);
        } else {
            self.start_gather(id, g.waiting, g.purpose, fx);
        }
    }

    /// Replaces the cold sources in one part, and fills in their checksums.
    fn resolve(
        &self,
        sources: Vec<Source>,
        crcs: &mut [u32],
        part: u16,
        find: &dyn Fn(u32) -> Option<Unit>,
    ) -> Vec<Source> {
        let mut out: Vec<Source> = Vec::new();
        for source in sources {
            match source {
                Source::Cold { unit, block, nth } if part_of(unit) == part => {
                    let stored = find(unit).filter(|u| u.at(block).is_some());
                    let (source, crc) = stored_block(&stored.unwrap_or(Unit::lost(u16::MAX, self.zero_crc)), block);
                    crcs[nth] = crc;
                    if !out.last_mut().is_some_and(|last| self.try_coalesce(last, &source)) {
                        out.push(source);
                    }
                }
                other => out.push(other),
            }
        }
        out
    }

    /// Reads the units of a page synchronously. Returns `None` if it is unreadable or corrupt.
    pub(crate) fn read_page_blocking(
        &self,
        dir: &mut dyn Directory,
        chunk: ChunkId,
        page: &Page,
    ) -> Option<Vec<(u32, Unit)>> {
        let (file, offset) = self.geo.locate(page.blocks[0]);
        let bytes = (0..3).find_map(|_| dir.read(self.files.segs[file], offset, BLOCK as usize).ok())?;
        page::decode((chunk, page.part), page.crc, &bytes, &self.geo, self.area.segments)
    }

    /// Reads data and checksums synchronously, for tools and tests. Errors: `NoReplica`, `Disk`.
    pub fn read_blocking(
        &self,
        dir: &mut dyn Directory,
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
        while let Some(page) = sources.iter().find_map(Source::cold_unit).and_then(|unit| replica.page(part_of(unit))) {
            let units = self.read_page_blocking(dir, chunk, page).unwrap_or_default();
            let find = |unit| units.iter().find(|entry| entry.0 == unit).map(|entry| entry.1);
            sources = self.resolve(sources, &mut crcs, page.part, &find);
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
                Source::Cold { .. } => unreachable!("the pages have been read"),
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
        let cold_mask = if u.is_none() { replica.cold_mask(unit) } else { 0 };
        for b in blocks {
            let o = if over { replica.overlay.get(&(unit * BLOCKS_PER_UNIT + b)) } else { None };
            let (src, crc) = match (o.map(|o| (&o.held, o.idx)), u.filter(|u| u.at(b).is_some())) {
                (Some((OverlayContent::Data { crc, mem: Some(m), .. }, _)), _) => (Source::Mem(m.clone()), *crc),
                (Some((OverlayContent::Data { crc, nth, mem: None }, idx)), _) => {
                    let pos = self
                        .journal_pos(idx, *nth)
                        .expect("a block is evicted from memory only after its journal write");
                    (Source::Journal { pos, count: 1 }, *crc)
                }
                (None, None) if cold_mask >> b & 1 == 1 => (Source::Cold { unit, block: b, nth: crcs.len() }, 0),
                (Some((OverlayContent::Zero | OverlayContent::Bad, _)), _) | (None, None) => {
                    (Source::Zero(1), self.zero_crc)
                }
                (None, Some(u)) => match in_flight {
                    Some((_, bytes)) => {
                        let at = (b * BLOCK) as usize;
                        (Source::Mem(bytes.slice(at..at + BLOCK as usize)), u.crcs[b as usize])
                    }
                    None => stored_block(u, b),
                },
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
                if *l + u64::from(*count) == *loc && self.geo.locate(*l).0 == self.geo.locate(*loc).0 =>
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
        self.start_gather(id, sources, purpose, fx);
    }

    fn start_gather(&mut self, id: u64, sources: Vec<Source>, purpose: Purpose, fx: &mut Effects) {
        let user = matches!(purpose, Purpose::Read { .. });
        let mut g = Gather::new(purpose);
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
                Source::Cold { .. } => unreachable!("a gather starts after its pages have been read"),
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
            (Purpose::Page(block), _) => self.on_page_read(block, g.pieces.into_iter().flatten().next(), fx),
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
