//! Stores the pieces of data that a source sends.

use super::pull::Purpose;
use super::source::split_request_id;
use super::{Resync, note_fetched, reserve_use};
use crate::replicas::Context;
use crate::validation::{as_cs, matches_crcs};
use crate::work::{AfterPatch, ResyncStep};
use bytes::Bytes;
use chunk_store::Extent;
use marks::coverage_point;
use types::{BLOCK, NodeId};
use wire::DataMsg;

impl Resync {
    pub fn on_source_data(&mut self, cx: &mut Context, from: NodeId, piece: DataMsg) {
        let pull = self.pulls.get(&piece.ans.chunk).zip(as_cs(from));
        let is_expected = pull.is_some_and(|(pull, cs)| pull.piece(piece.id as u32, cs, piece.ans.epoch).is_some());
        if is_expected && piece.ans.refusal.is_none() {
            self.fetched += piece.payload.len() as u64;
        }
        if let Some(piece) = self.store_piece(cx, from, piece) {
            self.held_pieces.push_back((from, piece));
        }
    }
    /// Retries pieces that arrived while the store had no space.
    pub(super) fn retry_pieces(&mut self, cx: &mut Context) {
        while !cx.store().is_busy()
            && let Some((from, piece)) = self.held_pieces.pop_front()
        {
            if let Some(piece) = self.store_piece(cx, from, piece) {
                return self.held_pieces.push_front((from, piece));
            }
        }
    }
    /// Returns the piece if the store has no space at the moment. Holding it in memory is safe because few are in flight.
    fn store_piece(&mut self, cx: &mut Context, from: NodeId, piece: DataMsg) -> Option<DataMsg> {
        let (chunk, epoch, (to, id)) = (piece.ans.chunk, piece.ans.epoch, split_request_id(piece.id));
        let pull = self.pulls.get_mut(&chunk).filter(|pull| pull.to == to)?;
        let (offset, length) = pull.piece(id, as_cs(from)?, epoch)?;
        if pull.repeats(id, &piece.ans, cx.now) {
            return None;
        }
        let is_whole = piece.ans.refusal.is_none() && piece.offset == offset && piece.payload.len() == length as usize;
        if !is_whole || !matches_crcs(&piece.payload, &piece.crcs) {
            if let Err(reason) = pull.failed(id) {
                self.fail(cx, chunk, reason);
            }
            return None;
        }
        if let Purpose::Merge { staged, .. } = &mut pull.purpose {
            let extents = sparse_extents(offset, &piece.crcs, &piece.payload);
            staged.extend(extents.iter().cloned());
            pull.stored(id);
            if !cx.cfg.rules.merge_in_one_record
                && let Err(error) = cx.patch(chunk, None, extents, false, None, AfterPatch::Nothing)
            {
                cx.on_store_error(&error);
            }
            return None;
        }
        if !cx.member(chunk).accepts_resync_data(to, pull.epoch) {
            self.cancel(chunk);
            return None;
        }
        note_fetched(cx, pull, &piece.ans);
        let extents = missing_extents(cx, &piece);
        if extents.is_empty() {
            pull.stored(id);
            return None;
        }
        let (reserve, then) = (reserve_use(cx, pull), AfterPatch::Resync(ResyncStep::Piece(id)));
        let stored = cx.with_reserve(reserve, |cx| cx.patch(chunk, None, extents, false, None, then));
        match stored.map_err(|error| cx.on_store_error(&error)) {
            Ok(()) => {
                pull.storing(id);
                if let Some(progress) = cx.volatile(chunk).and_then(|volatile| volatile.resync_mut()) {
                    progress.insert_range(offset, length);
                }
            }
            Err(Some(_)) => self.fail(cx, chunk, "no space left in the store"),
            Err(None) => {
                coverage_point!("pull.no-space");
                pull.hold(id);
                return Some(piece);
            }
        }
        None
    }
}

/// Returns the runs of blocks that the replica does not have yet. A block that it has was either fetched or written by a
/// record of this join, which may be newer than the source's data.
fn missing_extents(cx: &Context, piece: &DataMsg) -> Vec<Extent> {
    let present = cx.replicas.get(piece.ans.chunk).and_then(|volatile| volatile.resync());
    let is_missing = |i: usize| {
        !cx.cfg.rules.resync_only_missing || present.is_some_and(|p| !p.has(piece.offset / BLOCK + i as u32))
    };
    let mut extents = extents_by(piece.offset, &piece.crcs, &piece.payload, is_missing);
    extents.retain(|extent| extent.payload.is_some());
    extents
}

/// Splits fetched data into extents in which zero blocks carry no payload. A merge must fit into one journal record,
/// and zero extents can cover far more than the journal accepts as data.
fn sparse_extents(offset: u32, crcs: &[u32], payload: &Bytes) -> Vec<Extent> {
    let block = BLOCK as usize;
    extents_by(offset, crcs, payload, |i| payload[i * block..(i + 1) * block].iter().any(|byte| *byte != 0))
}

/// Splits data into runs of blocks. Only those for whose index `has_payload` is true carry their data.
fn extents_by(offset: u32, crcs: &[u32], payload: &Bytes, has_payload: impl Fn(usize) -> bool) -> Vec<Extent> {
    let mut extents = Vec::new();
    let mut i = 0;
    while i < crcs.len() {
        let (first, is_data) = (i, has_payload(i));
        while i < crcs.len() && has_payload(i) == is_data {
            i += 1;
        }
        let (start, end) = (first * BLOCK as usize, i * BLOCK as usize);
        extents.push(Extent {
            offset: offset + start as u32,
            length: (end - start) as u32,
            crcs: if is_data { crcs[first..i].to_vec() } else { Vec::new() },
            payload: is_data.then(|| payload.slice(start..end)),
        });
    }
    extents
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_blocks_of_a_merge_carry_no_payload() {
        let mut data = vec![0u8; 6 * BLOCK as usize];
        data[2 * BLOCK as usize] = 1;
        data[4 * BLOCK as usize - 1] = 1;
        let crcs = checksum::crc32c_of_blocks(&data, BLOCK);
        let parts = sparse_extents(3 * BLOCK, &crcs, &Bytes::from(data));
        let shape: Vec<_> = parts.iter().map(|e| (e.offset / BLOCK, e.length / BLOCK, e.payload.is_some())).collect();
        assert_eq!(shape, [(3, 2, false), (5, 2, true), (7, 2, false)]);
        assert_eq!(parts[1].crcs, crcs[2..4]);
        assert!(parts[0].crcs.is_empty());
    }
}
