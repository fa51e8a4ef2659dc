//! Request admission: reserve space, apply the change in memory, then queue its journal record.

use crate::durable::AckLevel;
use crate::error::StoreError;
use crate::growth::{Growth, MAP_FOR_WRITES};
use crate::leaf::{FREE_PART, STATE_MAX, part_of};
use crate::page::SMALL_UNITS;
use crate::page_loads::clears_cold_page;
use crate::record::{BLOCKS_MAX, Ext, Extent, Span, span_of, with_ops};
use crate::store::{ChunkStore, Done, Effects, Pending, QueuedRecord, Ticket};
use crate::table::{OverlayContent, OverlayEntry, Replica, Unit};
use bytes::Bytes;
use host::disk::DiskOp;
use journal::{RecordHead, head_bytes};
use replica::state::{ReplicaState, ServerState};
use types::{BLOCK, BLOCKS_PER_UNIT, ChunkId, UNIT};
use wire::{WriteHeader, WriteKind, flags};

/// A replica's state lists its recent writes.
const STATE_GROWTH_PER_RECORD: usize = 32;

/// A change, in the form in which a journal record stores it.
struct Change {
    header: WriteHeader,
    ext: Ext,
    crcs: Vec<u32>,
    /// The data of each span, or `None` for a span of zeros.
    bytes: Vec<Option<Bytes>>,
}

impl ChunkStore {
    /// Accepts the write `h` (`Data`, `Zero` or `Discard`) with one CRC32C per block of `payload`. The replica must
    /// exist, and `h.seq` must be its `last` + 1. The write is applied and readable immediately.
    ///
    /// The request completes once the write survives a process crash. With `flags::DURABLE`, or if there is no shared
    /// ring, it completes once the write survives a power loss. Completions for one chunk keep that order.
    ///
    /// Errors, after which nothing has been applied: `Busy`, `NoSpace`, `TooLarge`, `NoReplica`, `BadRequest`,
    /// `Stopped`, `Failed`.
    pub fn write(
        &mut self,
        ticket: Ticket,
        h: &WriteHeader,
        crcs: Vec<u32>,
        payload: Bytes,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        let replica = self.replicas.get(&h.chunk).ok_or(StoreError::NoReplica(h.chunk))?;
        if h.seq != replica.state.last.next() {
            return Err(StoreError::BadRequest("sequence number is not the next one for this replica"));
        }
        let data = match h.kind {
            WriteKind::Data => true,
            WriteKind::Zero | WriteKind::Discard => false,
            WriteKind::State | WriteKind::Server => {
                return Err(StoreError::BadRequest("write kind must be Data, Zero or Discard"));
            }
        };
        let span = span_of(h);
        if !h.offset.is_multiple_of(BLOCK)
            || !h.length.is_multiple_of(BLOCK)
            || span.count == 0
            || !is_within_chunk(h.offset, h.length)
        {
            return Err(StoreError::BadRequest("range is empty, not block-aligned or outside the chunk"));
        }
        let want = if data { (h.length as usize, span.count as usize) } else { (0, 0) };
        if (payload.len(), crcs.len()) != want {
            return Err(StoreError::BadRequest("payload length or checksum count does not match the range"));
        }
        let header = WriteHeader { flags: h.flags & !flags::REDIRECTED, ..*h };
        let ext = Ext { spans: vec![span], ..Ext::default() };
        let bytes = vec![data.then_some(payload)];
        self.accept(ticket, Change { header, ext, crcs, bytes }, h.has_flag(flags::DURABLE), fx)
    }

    /// Replaces the state of the replica of `chunk` and overwrites `extents`, atomically with respect to crashes. The
    /// replica is created if it does not exist; a `state` of `None` keeps the current state. The extents must be
    /// ascending and must not overlap.
    ///
    /// Completion and errors are as for [`Self::write`], with `durable` in place of the flag.
    pub fn patch(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        state: Option<ReplicaState>,
        extents: Vec<Extent>,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        if state.is_none() && !self.replicas.contains_key(&chunk) {
            return Err(StoreError::NoReplica(chunk));
        }
        if !chunk.is_some() || state.as_ref().is_some_and(|s| s.chunk != chunk) {
            return Err(StoreError::BadRequest("chunk id is zero or does not match the replica state"));
        }
        let (mut spans, mut crcs, mut bytes, mut end) = (Vec::new(), Vec::new(), Vec::new(), 0u32);
        for e in extents {
            if e.offset % BLOCK != 0 || e.length % BLOCK != 0 || e.length == 0 || !is_within_chunk(e.offset, e.length) {
                return Err(StoreError::BadRequest("extent is empty, not block-aligned or outside the chunk"));
            }
            let s = Span { first: e.offset / BLOCK, count: e.length / BLOCK, data: e.payload.is_some() };
            let want = e.payload.as_ref().map_or(0, |_| s.count as usize);
            if e.payload.as_ref().is_some_and(|p| p.len() != e.length as usize) || e.crcs.len() != want {
                return Err(StoreError::BadRequest("payload length or checksum count does not match the extent"));
            }
            if s.first < end {
                return Err(StoreError::BadRequest("extents are not in ascending order"));
            }
            end = s.end();
            spans.push(s);
            crcs.extend(e.crcs);
            bytes.push(e.payload);
        }
        let header = WriteHeader { kind: WriteKind::State, chunk, ..WriteHeader::default() };
        let ext = Ext { state, spans, ..Ext::default() };
        self.accept(ticket, Change { header, ext, crcs, bytes }, durable, fx)
    }

    /// Removes the replica of `chunk` and frees its space. Completion and errors are as for [`Self::patch`].
    pub fn remove(
        &mut self,
        ticket: Ticket,
        chunk: ChunkId,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        if !self.replicas.contains_key(&chunk) {
            return Err(StoreError::NoReplica(chunk));
        }
        let header = WriteHeader { kind: WriteKind::State, chunk, ..WriteHeader::default() };
        let ext = Ext { remove: true, ..Ext::default() };
        self.accept(ticket, Change { header, ext, crcs: Vec::new(), bytes: Vec::new() }, durable, fx)
    }

    /// Replaces the server-wide state. Completion and errors are as for [`Self::patch`].
    pub fn set_server(
        &mut self,
        ticket: Ticket,
        server: ServerState,
        durable: bool,
        fx: &mut Effects,
    ) -> Result<(), StoreError> {
        self.check_usable()?;
        let header = WriteHeader { kind: WriteKind::Server, ..WriteHeader::default() };
        let ext = Ext { server: Some(server), ..Ext::default() };
        self.accept(ticket, Change { header, ext, crcs: Vec::new(), bytes: Vec::new() }, durable, fx)
    }

    /// Completes when every request accepted before this call is durable, including its data.
    pub fn flush(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        self.ack_throttled(ticket, ChunkId::NONE, self.next_idx - 1, AckLevel::Durable, fx);
        self.pump(fx);
        Ok(())
    }

    /// Merges all journal-resident blocks into the data area and commits a checkpoint. Completes when the checkpoint is
    /// durable.
    pub fn checkpoint(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        self.checkpoint_tickets.push(ticket);
        self.pump(fx);
        Ok(())
    }

    /// Shuts down cleanly: merges, commits a checkpoint and sets the clean flag. Later requests are rejected. Completes
    /// when all of this is durable.
    pub fn stop(&mut self, ticket: Ticket, fx: &mut Effects) -> Result<(), StoreError> {
        self.check_usable()?;
        self.stopping = Some(ticket);
        self.pump(fx);
        Ok(())
    }

    fn accept(&mut self, ticket: Ticket, mut c: Change, durable: bool, fx: &mut Effects) -> Result<(), StoreError> {
        let chunk = c.header.chunk;
        let plain = c.header.kind != WriteKind::State && c.header.kind != WriteKind::Server;
        let state = match (&c.ext.state, &c.ext.server) {
            (Some(s), _) => state_size(s),
            (_, Some(s)) => postcard::to_allocvec(s).map_or(usize::MAX, |v| v.len()),
            _ => 0,
        };
        if state > STATE_MAX / 2 {
            return Err(StoreError::BadRequest("state too large to store"));
        }
        let data_blocks = c.ext.data_blocks();
        // Upper bound on the record's journal space: the payload is sized as if no unit were redirected, and the
        // extension as if all were.
        let max_ext_len = 64 + state + 16 * c.ext.spans.len() + 10 * (data_blocks / BLOCKS_PER_UNIT) as usize;
        let max_head_len = journal::RECORD_FIXED_LEN + max_ext_len + 4 * c.crcs.len() + 8;
        let max_bytes = head_bytes(max_head_len) as u64 + u64::from(data_blocks) * u64::from(BLOCK);
        if max_bytes > self.geo.record_limit() {
            return Err(StoreError::TooLarge { bytes: max_bytes, limit: self.geo.record_limit() });
        }
        if self.space.used() + self.journal_reserved + max_bytes > self.space.size {
            self.checkpoint_wanted = true;
            self.pump(fx);
            return Err(StoreError::Busy);
        }
        if !self.may_change_cold_pages()
            && self.replicas.get(&chunk).is_some_and(|replica| clears_cold_page(replica, c.ext.remove, &c.ext.spans))
        {
            return Err(StoreError::Busy);
        }
        if self.disk_exhausted && data_blocks > 0 {
            return Err(StoreError::NoSpace { need: u64::from(data_blocks), free: 0, coming: 0 });
        }
        let growth = (state + 64 + 16 * data_blocks as usize) as u64;
        // Format 2 has few leaves to spare, so it counts what the next checkpoint will add for new replicas and small tables.
        let is_new = self.is_paged() && chunk.is_some() && !self.replicas.contains_key(&chunk);
        if (data_blocks > 0 || is_new) && !self.map_holds(growth, MAP_FOR_WRITES) {
            return Err(self.no_space_error(0, fx));
        }
        let pages = if self.is_paged() { self.reserve_pages(chunk, &c.ext.spans) } else { Ok(()) };
        c.ext.redirects = match pages.and_then(|()| self.reserve_space(chunk, &c.ext.spans)) {
            Ok(r) => r,
            Err(need) => return Err(self.no_space_error(need, fx)),
        };
        if self.is_paged() {
            let small = c
                .ext
                .spans
                .iter()
                .filter(|s| s.data)
                .map(|s| s.end().min(SMALL_UNITS * BLOCKS_PER_UNIT).saturating_sub(s.first));
            let replaced = match (&c.ext.state, self.replicas.get(&chunk)) {
                (Some(_), Some(old)) => state_size(&old.state),
                _ if c.ext.server.is_some() => postcard::to_allocvec(&self.server).map_or(0, |v| v.len()),
                _ => 0,
            };
            let added = state.saturating_sub(replaced) + if is_new { 64 } else { STATE_GROWTH_PER_RECORD };
            self.area.unstored_bytes += 16 * u64::from(small.sum::<u32>()) + added as u64;
        }
        let idx = self.next_idx;
        self.next_idx += 1;
        self.apply_state(chunk, &c.header, &c.ext);

        // Build the record. Its payload holds the blocks that were not redirected to the data area.
        let mut payload = Vec::new();
        let mut payload_len = 0;
        for (s, b) in c.ext.spans.iter().zip(&c.bytes) {
            let Some(b) = b else { continue };
            let mut from = s.first;
            let mut push = |from: u32, to: u32| {
                if from < to {
                    let (x, y) = ((from - s.first) * BLOCK, (to - s.first) * BLOCK);
                    payload.push(b.slice(x as usize..y as usize));
                    payload_len += y - x;
                }
            };
            for u in s.units() {
                if s.covers(u) && c.ext.redirect(u).is_some() {
                    push(from, u * BLOCKS_PER_UNIT);
                    from = (u + 1) * BLOCKS_PER_UNIT;
                }
            }
            push(from, s.end());
        }
        let mems = InlineBlocks::new(&payload);
        self.apply_blocks(chunk, idx, &c.ext, &c.crcs, &mems);
        self.submit_redirected_writes(chunk, idx, &c, fx);
        if !c.ext.redirects.is_empty() {
            c.header.flags |= flags::REDIRECTED;
            self.checkpoint.redirected_units += c.ext.redirects.len() as u64;
        }
        let ext = if plain {
            c.ext.spans.clear();
            if c.ext.redirects.is_empty() { Vec::new() } else { c.ext.encode() }
        } else {
            c.ext.encode()
        };
        let head = RecordHead { header: c.header, ext, crcs: c.crcs, payload_len };
        self.enqueue(QueuedRecord { idx, head, payload, cost: 0 });
        self.ack_throttled(ticket, chunk, idx, if durable { AckLevel::Durable } else { AckLevel::CrashSafe }, fx);
        self.pump(fx);
        Ok(())
    }

    fn no_space_error(&mut self, need: u64, fx: &mut Effects) -> StoreError {
        let lacks_map = need == 0 && self.is_paged();
        let can_grow = if lacks_map { self.can_add_map() } else { self.can_add_segment() };
        let growing =
            can_grow && (self.area.growth != Growth::Blocked || !self.area.to_return.is_empty()) && !self.withheld;
        // The estimate for the leaves may be too high until the next checkpoint.
        let freed = self.quarantined + u64::from(lacks_map && self.area.unstored_bytes > 0);
        let coming = freed + if growing { u64::from(self.geo.data_blocks()) } else { 0 };
        if freed > 0 {
            self.checkpoint_wanted = true;
        } else if growing && self.area.growth == Growth::Idle {
            self.area.is_requested = true;
        }
        self.pump(fx);
        StoreError::NoSpace { need, free: self.alloc.free_blocks(), coming }
    }

    /// Reserves space for `spans`: a new location for each whole unit, which is redirected there, and space for the
    /// later merge of each partial unit. Returns the redirects as (unit, location). On failure, undoes all reservations
    /// and returns the number of blocks that could not be allocated.
    fn reserve_space(&mut self, chunk: ChunkId, spans: &[Span]) -> Result<Vec<(u32, u64)>, u64> {
        let mut redirects: Vec<(u32, u64)> = Vec::new();
        let mut undo: Vec<(u32, Option<(u64, u32)>)> = Vec::new();
        let may_change_cold = self.may_change_cold_pages();
        let mut shortfall = None;
        let mut empty = Replica::new(ReplicaState::new(chunk, types::ReplicaId::NONE));
        let replica = self.replicas.get_mut(&chunk).unwrap_or(&mut empty);
        let mut at = 0;
        'spans: while at < spans.len() {
            let s = spans[at];
            at += 1;
            if !s.data {
                continue;
            }
            for u in s.units() {
                if s.covers(u) && !self.withheld && (may_change_cold || replica.cold_page(u).is_none()) {
                    if let Some(loc) = self.alloc.allocate(BLOCKS_PER_UNIT) {
                        redirects.push((u, loc));
                        continue;
                    }
                    self.area.is_starved = true;
                }
                // All spans that touch this unit are counted together, so visiting a unit twice is harmless.
                let touched = spans.iter().filter(|x| x.data).fold(0u16, |m, x| {
                    let (a, b) = x.within(u);
                    (a..b.max(a)).fold(m, |m, k| m | 1 << (k % BLOCKS_PER_UNIT))
                });
                let base = replica.base_mask(u);
                let want = replica.needed_mask(u) | touched;
                if want == base {
                    continue;
                }
                let need = want.count_ones();
                let old = replica.reserved.get(&u).copied();
                if old.is_some_and(|r| r.1 >= need) {
                    continue;
                }
                if let Some((l, n)) = old {
                    self.alloc.release(l, n);
                }
                match if self.withheld { None } else { self.alloc.allocate(need) } {
                    Some(l) => {
                        replica.reserved.insert(u, (l, need));
                        undo.push((u, old));
                    }
                    None => {
                        if let Some((l, n)) = old {
                            assert!(
                                self.alloc.allocate_at(l, n),
                                "the previous reservation was just freed and must be available"
                            );
                        }
                        shortfall = Some(u64::from(need));
                        break 'spans;
                    }
                }
            }
        }
        let Some(need) = shortfall else {
            // If the replica does not exist, this record creates it. Insert the placeholder now to keep its
            // reservations.
            if !self.replicas.contains_key(&chunk) && !empty.reserved.is_empty() {
                self.totals.add(&empty.state);
                self.replicas.insert(chunk, empty);
            }
            redirects.sort_unstable();
            for (_, l) in &redirects {
                self.cache.invalidate(*l, BLOCKS_PER_UNIT);
            }
            return Ok(redirects);
        };
        // Free the redirects first: they may occupy the space of a reservation that is restored below.
        for (_, l) in redirects {
            self.alloc.release(l, BLOCKS_PER_UNIT);
        }
        for (u, old) in undo.into_iter().rev() {
            let (l, n) = replica.reserved.remove(&u).expect("every unit in the undo list has a reservation");
            self.alloc.release(l, n);
            if let Some((l, n)) = old {
                assert!(
                    self.alloc.allocate_at(l, n),
                    "undoing in reverse order frees the previous reservation's space"
                );
                replica.reserved.insert(u, (l, n));
            }
        }
        Err(need)
    }

    /// Applies the replica or server state changes of a record. Also used by replay.
    pub(crate) fn apply_state(&mut self, chunk: ChunkId, h: &WriteHeader, ext: &Ext) {
        if let Some(s) = &ext.server {
            self.server = s.clone();
            self.dirty_states.insert(ChunkId::NONE);
            return;
        }
        self.dirty_states.insert(chunk);
        if ext.remove {
            self.drop_replica(chunk);
        } else if let Some(s) = &ext.state {
            self.totals.add(s);
            match self.replicas.get_mut(&chunk) {
                Some(c) => self.totals.remove(&std::mem::replace(&mut c.state, s.clone())),
                None => {
                    self.replicas.insert(chunk, Replica::new(s.clone()));
                }
            }
        } else if h.kind != WriteKind::State {
            let c = self.replicas.get_mut(&chunk).expect("the caller checked that the replica exists");
            c.state.apply_write(h);
        }
    }

    fn drop_replica(&mut self, chunk: ChunkId) {
        let Some(mut c) = self.replicas.remove(&chunk) else { return };
        self.totals.remove(&c.state);
        self.dirty_parts.extend(self.leaves.keys(chunk, 0..=FREE_PART - 1));
        self.page_cache.remove_chunk(chunk);
        std::mem::take(&mut c.units).values().for_each(|unit| self.unmap_unit(unit));
        for page in std::mem::take(&mut c.pages) {
            if page.is_cold() {
                self.quarantined += self.page_loads.replace(chunk, &page, page.cold_units());
            }
            page.blocks.into_iter().for_each(|block| self.unmap_extent(block, 1));
        }
        for (_, (l, n)) in std::mem::take(&mut c.reserved) {
            self.alloc.release(l, n);
        }
        while let Some((&b, _)) = c.overlay.first_key_value() {
            self.over.drop(&mut c, b);
        }
    }

    /// Applies the block changes of a record. Also used by replay. `mem` holds the inline blocks that are in memory.
    pub(crate) fn apply_blocks(&mut self, chunk: ChunkId, idx: u64, ext: &Ext, crcs: &[u32], mem: &InlineBlocks) {
        let mut replica = self.replicas.remove(&chunk);
        let Some(c) = replica.as_mut() else { return };
        let (mut crc_at, mut nth) = (0usize, 0u32);
        for s in &ext.spans {
            for u in s.units() {
                let (a, b) = s.within(u);
                if !s.data && s.covers(u) {
                    self.clear_unit(c, u);
                    continue;
                }
                let redirect = if s.data && s.covers(u) { ext.redirect(u) } else { None };
                if let Some(loc) = redirect {
                    self.clear_unit(c, u);
                    let mut unit = Unit { loc, mask: u16::MAX, crcs: [0; BLOCKS_PER_UNIT as usize] };
                    unit.crcs.copy_from_slice(&crcs[crc_at..crc_at + BLOCKS_PER_UNIT as usize]);
                    crc_at += BLOCKS_PER_UNIT as usize;
                    c.units.insert(u, unit);
                    self.map_extent(loc, BLOCKS_PER_UNIT);
                    self.mark_unit_changed(c, u);
                    continue;
                }
                for block in a..b {
                    if s.data {
                        let held = OverlayContent::Data { crc: crcs[crc_at], nth, mem: mem.get(nth) };
                        (crc_at, nth) = (crc_at + 1, nth + 1);
                        self.over.put(c, block, OverlayEntry { idx, held });
                    } else if (c.base_mask(u) | c.allocated_mask(u)) >> (block % BLOCKS_PER_UNIT) & 1 == 1 {
                        self.over.put(c, block, OverlayEntry { idx, held: OverlayContent::Zero });
                    } else {
                        self.over.drop(c, block);
                    }
                }
            }
        }
        // Release reservations last, because a later span of this record may need one that an earlier span left unused.
        for s in ext.spans.iter().filter(|s| !s.data) {
            for u in s.units() {
                self.release_unused_reservation(c, u);
            }
        }
        if let Some(c) = replica {
            self.replicas.insert(chunk, c);
        }
        self.trim_resident();
    }

    /// Clears a unit: quarantines its extent, drops its overlay entries and frees its reservation.
    fn clear_unit(&mut self, c: &mut Replica, unit: u32) {
        self.over.drop_unit(c, unit);
        c.in_flight.remove(&unit);
        c.moving.remove(&unit);
        if let Some((l, n)) = c.reserved.remove(&unit) {
            self.alloc.release(l, n);
        }
        let (chunk, cold_mask) = (c.state.chunk, c.cold_mask(unit));
        if let Some(u) = c.units.remove(&unit) {
            self.unmap_unit(&u);
        } else if let Some(page) = c.page_mut(part_of(unit)).filter(|_| cold_mask != 0) {
            self.quarantined += self.page_loads.replace(chunk, page, [(unit, cold_mask)].into_iter());
            page.cold = page.cold.with([(unit, 0)]);
        } else {
            return;
        }
        self.mark_unit_changed(c, unit);
    }

    /// Frees the reservation of `unit` if no overlay block needs it any more.
    pub(crate) fn release_unused_reservation(&mut self, c: &mut Replica, unit: u32) {
        if c.reserved.contains_key(&unit)
            && c.needed_mask(unit) == c.base_mask(unit)
            && let Some((l, n)) = c.reserved.remove(&unit)
        {
            self.alloc.release(l, n);
        }
    }

    /// Submits the data-area writes for redirected units. Units that are adjacent both in the chunk and on disk share
    /// one write.
    fn submit_redirected_writes(&mut self, chunk: ChunkId, idx: u64, c: &Change, fx: &mut Effects) {
        let mut left = 0;
        for (s, b) in c.ext.spans.iter().zip(&c.bytes) {
            let Some(b) = b else { continue };
            let units: Vec<(u32, u64)> = c.ext.redirects.iter().copied().filter(|r| s.covers(r.0)).collect();
            let mut i = 0;
            while i < units.len() {
                let (u0, l0) = units[i];
                let mut n = 1;
                while units.get(i + n) == Some(&(u0 + n as u32, l0 + u64::from(n as u32 * BLOCKS_PER_UNIT))) {
                    n += 1;
                }
                let from = ((u0 * BLOCKS_PER_UNIT - s.first) * BLOCK) as usize;
                let data = b.slice(from..from + n * UNIT as usize);
                let replica = self.replicas.get_mut(&chunk).expect("applying the change created the replica");
                for k in 0..n {
                    let bytes = data.slice(k * UNIT as usize..(k + 1) * UNIT as usize);
                    replica.in_flight.insert(u0 + k as u32, (idx, bytes));
                }
                let (seg, offset) = self.geo.locate(l0);
                let units = (u0..u0 + n as u32).collect();
                let op = DiskOp::Write { file: self.files.segs[seg], offset, data: vec![data] };
                self.submit(Pending::Data { chunk, idx, seg, units }, op, fx);
                left += 1;
                i += n;
            }
        }
        if left > 0 {
            self.unit_writes.insert((chunk, idx), left);
            self.unit_write_records.insert(idx);
        }
    }

    /// Returns the total length of [`Self::allocated`].
    pub fn allocated_bytes(&self, chunk: ChunkId) -> u64 {
        let Some(c) = self.replicas.get(&chunk) else { return 0 };
        let mut blocks: u64 = c.masks_from(0).map(|(_, mask)| u64::from(mask.count_ones())).sum();
        for (block, overlay) in &c.overlay {
            blocks += u64::from(!matches!(overlay.held, OverlayContent::Zero));
            blocks -= u64::from(c.allocated_mask(block / BLOCKS_PER_UNIT) >> (block % BLOCKS_PER_UNIT) & 1);
        }
        blocks * u64::from(BLOCK)
    }
    /// Returns the ranges of `chunk` that hold data as (offset, length) in bytes, ascending, with adjacent ranges
    /// coalesced.
    pub fn allocated(&self, chunk: ChunkId) -> Vec<(u32, u32)> {
        let Some(c) = self.replicas.get(&chunk) else { return Vec::new() };
        let mut out: Vec<(u32, u32)> = Vec::new();
        let mut units: Vec<u32> = c.masks_from(0).map(|(unit, _)| unit).collect();
        units.extend(c.overlay.keys().map(|b| b / BLOCKS_PER_UNIT));
        units.sort_unstable();
        units.dedup();
        for u in units {
            let mut m = c.allocated_mask(u);
            for (b, o) in c.unit_overlay(u) {
                if matches!(o.held, OverlayContent::Zero) { m &= !(1 << b) } else { m |= 1 << b }
            }
            for b in (0..BLOCKS_PER_UNIT).filter(|b| m >> b & 1 == 1) {
                let at = (u * BLOCKS_PER_UNIT + b) * BLOCK;
                match out.last_mut() {
                    Some(l) if l.0 + l.1 == at => l.1 += BLOCK,
                    _ => out.push((at, BLOCK)),
                }
            }
        }
        out
    }

    pub(crate) fn acknowledge(&self, ticket: Ticket, fx: &mut Effects) {
        fx.done.push((ticket, Done::Ok));
    }
}

fn state_size(state: &ReplicaState) -> usize {
    postcard::to_allocvec(state).map_or(usize::MAX, |v| with_ops(v, state).len())
}

fn is_within_chunk(offset: u32, length: u32) -> bool {
    u64::from(offset) + u64::from(length) <= u64::from(BLOCKS_MAX) * u64::from(BLOCK)
}

/// Indexed access to the inline blocks of a record, whose payload may be split over several buffers.
pub(crate) struct InlineBlocks<'a> {
    pieces: &'a [Bytes],
}
impl<'a> InlineBlocks<'a> {
    pub fn new(pieces: &'a [Bytes]) -> InlineBlocks<'a> {
        InlineBlocks { pieces }
    }
    /// Returns block `nth` if it is in memory.
    pub fn get(&self, nth: u32) -> Option<Bytes> {
        let mut at = nth as usize * BLOCK as usize;
        for p in self.pieces {
            if at < p.len() {
                return Some(p.slice(at..at + BLOCK as usize));
            }
            at -= p.len();
        }
        None
    }
}
