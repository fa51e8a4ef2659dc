//! The source side of a repair: serves blocks that another server requests by checksum.

use super::repair_state::BLOCKS_PER_REQUEST_MAX;
use super::{Scrubber, replica_position};
use crate::replicas::Context;
use crate::work::{ScrubTask, Work};
use bytes::Bytes;
use chunk_store::Done;
use host::buffer::AlignedBuf;
use host::node::Effects;
use std::collections::BTreeMap;
use types::{BLOCK, BLOCKS_PER_UNIT, CHUNK_LOG2_MAX, ChunkId, NodeId};
use wire::Msg;
use wire::integrity::{RepairReply, ReplicaPosition};

/// Maximum number of replies being assembled at once. Further requests are ignored, and their senders retry.
const REPAIR_REPLIES_MAX: usize = 64;

/// A reply whose blocks are still being read.
#[derive(Debug)]
pub(super) struct PendingRepairReply {
    to: NodeId,
    chunk: ChunkId,
    id: u64,
    position: Option<ReplicaPosition>,
    pending_reads: usize,
    blocks: BTreeMap<u32, Bytes>,
    corrupt: Vec<u32>,
}

impl Scrubber {
    /// Serves the blocks (block, checksum) that `to` requests. A local block with that checksum is correct for the
    /// requester regardless of this replica's state, because the checksum identifies the lost content.
    pub(super) fn serve_repair_request(
        &mut self,
        cx: &mut Context,
        to: NodeId,
        chunk: ChunkId,
        id: u64,
        blocks: &[(u32, u32)],
    ) {
        if blocks.len() > BLOCKS_PER_REQUEST_MAX || self.repair_replies.len() >= REPAIR_REPLIES_MAX {
            return;
        }
        let block_count_max = 1 << (CHUNK_LOG2_MAX - BLOCK.trailing_zeros() as u8);
        let any = !cx.cfg.rules.repairs_are_verified;
        let fits = |found: u32, crc: u32| found == crc || any;
        let here = |(block, crc): &&(u32, u32)| {
            *block < block_count_max && cx.store().stored_crc(chunk, *block).is_some_and(|found| fits(found, *crc))
        };
        let wanted: Vec<u32> = blocks.iter().filter(here).map(|b| b.0).collect();
        let number = self.allocate_id();
        let position = replica_position(cx, chunk);
        let mut reply =
            PendingRepairReply { to, chunk, id, position, pending_reads: 0, blocks: BTreeMap::new(), corrupt: vec![] };
        for block in wanted {
            let work = Work::Scrub(ScrubTask::ReadForRepair { id: number, block });
            if cx.storage.start(work, |store, t, fx| store.read(t, chunk, block * BLOCK, BLOCK, true, fx)).is_ok() {
                reply.pending_reads += 1;
            }
        }
        if reply.pending_reads == 0 {
            send(reply, cx.fx);
        } else {
            self.repair_replies.insert(number, reply);
        }
    }
    pub(super) fn on_repair_block_read(&mut self, cx: &mut Context, id: u64, block: u32, done: Done) {
        let Some(mut g) = self.repair_replies.remove(&id) else { return };
        g.pending_reads -= 1;
        match done {
            Done::Read { data, .. } => drop(g.blocks.insert(block, data)),
            _ => {
                g.corrupt.push(block);
                g.corrupt.sort_unstable();
                self.suspect_unit(g.chunk, block / BLOCKS_PER_UNIT, true);
            }
        }
        if g.pending_reads == 0 {
            send(g, cx.fx);
        } else {
            self.repair_replies.insert(id, g);
        }
    }
}

fn send(g: PendingRepairReply, fx: &mut Effects) {
    let mut buf = AlignedBuf::zeroed(g.blocks.len() * BLOCK as usize);
    for (place, data) in buf.chunks_mut(BLOCK as usize).zip(g.blocks.values()) {
        place.copy_from_slice(data);
    }
    let m = RepairReply {
        chunk: g.chunk,
        id: g.id,
        position: g.position,
        blocks: g.blocks.keys().copied().collect(),
        corrupt: g.corrupt,
        payload: buf.freeze(),
    };
    fx.send.push((g.to, Msg::Repair(m)));
}
