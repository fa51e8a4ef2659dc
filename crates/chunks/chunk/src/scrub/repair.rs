//! Repairs corrupt blocks. Each is requested from other members by checksum, and written back only if the store still
//! expects that checksum.

use super::repair_state::{Repair, Step, Verdict};
use super::{Scrubber, replica_position};
use crate::replicas::Context;
use crate::validation::as_cs;
use crate::work::{ScrubTask, Work};
use bytes::Bytes;
use chunk_store::{Area, BadBlock, Done, Extent};
use host::buffer::AlignedBuf;
use types::plural;
use types::{BLOCK, ChunkId, CsId, MdsId, Member, Nanos, NodeId};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::{IntegrityMsg, RepairReply};

/// Maximum number of chunks in one member lookup sent to the leader.
const LOCATE_MAX: usize = 256;

fn extent((block, data): &(u32, Bytes)) -> Extent {
    Extent { offset: block * BLOCK, length: BLOCK, crcs: vec![checksum::crc32c(data)], payload: Some(data.clone()) }
}

impl Scrubber {
    /// Queues corrupt blocks of one unit of `chunk` for repair.
    pub(super) fn queue_repair(&mut self, cx: &mut Context, chunk: ChunkId, bad: &[BadBlock]) {
        if super::is_shard(cx, chunk) {
            return self.shards.suspect(cx, chunk);
        } else if cx.store().replica(chunk).is_none_or(|c| c.unclean) {
            return; // An unclean replica is not served and will be replaced anyway.
        } else if bad.iter().any(|b| Area::of(b.block) != Area::Current) {
            return self.queue_version_repair(chunk, bad.iter().map(|b| b.block));
        }
        let m = self.repairs.entry(chunk).or_insert_with(|| Repair::new(cx.now));
        let mut new = 0;
        for b in bad {
            new += u64::from(m.add(cx.now, b.block, b.crc));
        }
        self.repairs_due = cx.now;
        self.counts.found += new;
        if new > 0 {
            cx.log(format!(
                "chunk {chunk}: checksum mismatch in {}, starting at block {}",
                plural::count(new, "block"),
                bad[0].block
            ));
        }
    }

    /// Advances all repairs.
    pub(super) fn step_repairs(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        if cx.now < self.repairs_due || cx.store().is_busy() {
            return;
        }
        let mut due = Nanos::NEVER;
        let mut locate = vec![];
        for chunk in self.repairs.keys().copied().collect::<Vec<_>>() {
            self.drop_obsolete_repairs(cx, chunk);
            let id = self.allocate_id();
            let Some(m) = self.repairs.get_mut(&chunk) else { continue };
            match m.step(cx.now, id) {
                Step::Wait(at) => due = due.min(at),
                Step::Locate => {
                    locate.push(chunk);
                    due = due.min(cx.now + Nanos::from_secs(2));
                }
                Step::Request(cs, blocks) => {
                    cx.send(NodeId::Cs(cs), Msg::Integrity(IntegrityMsg::FetchBlocks { chunk, id, blocks }));
                    due = due.min(cx.now + Nanos::from_secs(2));
                }
                Step::Decide(v) => {
                    due = due.min(cx.now + Nanos::from_millis(100));
                    self.apply_repair_verdict(cx, chunk, v);
                }
            }
        }
        self.repairs_due = due;
        if let (Some(leader), false) = (leader, locate.is_empty()) {
            locate.truncate(LOCATE_MAX);
            let ask = IntegrityMsg::GetMembers { cs: cx.cfg.cs, incarnation: cx.cfg.incarnation, chunks: locate };
            cx.send(NodeId::Mds(leader), Msg::Integrity(ask));
        }
    }
    /// Drops blocks that no longer need repair because they were overwritten or their replica is gone.
    fn drop_obsolete_repairs(&mut self, cx: &mut Context, chunk: ChunkId) {
        let Some(m) = self.repairs.get_mut(&chunk) else { return };
        let before = m.blocks.len();
        let counted = cx.store().replica(chunk).is_some_and(|c| !c.unclean);
        m.blocks.retain(|b, crc| counted && cx.store().stored_crc(chunk, *b) == Some(*crc));
        m.lost.retain(|b| m.blocks.contains_key(b));
        self.counts.overtaken += (before - m.blocks.len()) as u64;
        if m.blocks.is_empty() {
            self.repairs.remove(&chunk);
        }
    }
    fn apply_repair_verdict(&mut self, cx: &mut Context, chunk: ChunkId, v: Verdict) {
        let Some(m) = self.repairs.get_mut(&chunk) else { return };
        match v {
            Verdict::Retry => {}
            Verdict::Diverged => {
                let n = m.blocks.len();
                self.abandon_replica(
                    cx,
                    chunk,
                    &format!("{n} corrupt blocks have checksums that match no other replica"),
                );
            }
            Verdict::Lost => {
                let newly_lost: Vec<u32> = m.blocks.keys().copied().filter(|b| !m.lost.contains(b)).collect();
                m.lost.extend(newly_lost.iter().copied());
                if let Some(first) = newly_lost.first() {
                    let text = format!(
                        "LOST: {} of chunk {chunk} starting at offset {} {} corrupt on chunk server \
                         {} and no other replica has them; reads fail until the blocks are rewritten or an \
                         intact replica comes back online",
                        plural::count(newly_lost.len(), "block"),
                        u64::from(*first) * u64::from(BLOCK),
                        plural::select(newly_lost.len(), "is", "are"),
                        cx.cfg.cs
                    );
                    cx.log(text.clone());
                    self.events.push(Kind::Lost, cx.cfg.cs, text);
                }
            }
        }
    }

    /// Handles the leader's list of the members of `chunk`.
    pub(super) fn on_repair_members(&mut self, cx: &mut Context, chunk: ChunkId, members: &[Member]) {
        let me = cx.cfg.cs;
        let Some(replica) = cx.store().replica(chunk).map(|c| c.replica) else { return };
        let Some(m) = self.repairs.get_mut(&chunk) else { return };
        if !members.contains(&Member::new(me, replica)) {
            // This replica is not in the view. Abandon the repair unless the replica is joining.
            if cx.store().replica(chunk).is_none_or(|c| c.joining.is_none()) {
                self.counts.overtaken += m.blocks.len() as u64;
                self.repairs.remove(&chunk);
                return;
            }
        }
        m.set_members(members.iter().copied().filter(|x| x.cs != me).collect());
        self.repairs_due = cx.now;
    }

    /// Handles another server's reply to a repair request.
    pub fn on_repair_reply(&mut self, cx: &mut Context, from: NodeId, msg: RepairReply) {
        let Some(cs) = as_cs(from) else { return };
        let chunk = msg.chunk;
        let ours = replica_position(cx, chunk);
        let Some(m) = self.repairs.get(&chunk).filter(|m| m.is_waiting_for(cs, msg.id)) else { return };
        let mut got: Vec<(u32, Bytes)> = vec![];
        for (i, block) in msg.blocks.iter().enumerate() {
            let at = i * BLOCK as usize;
            let Some(data) = msg.payload.get(at..at + BLOCK as usize) else { break };
            let last = got.last().map(|g| g.0);
            let any = !cx.cfg.rules.repairs_are_verified && m.blocks.contains_key(block);
            if (any || m.blocks.get(block) == Some(&checksum::crc32c(data))) && last.is_none_or(|l| l < *block) {
                got.push((*block, msg.payload.slice(at..at + BLOCK as usize)));
            }
        }
        if !self.write_repaired_blocks(cx, chunk, cs, &got) {
            return; // The store has no space at the moment. The request is retried.
        }
        if let Some(m) = self.repairs.get_mut(&chunk) {
            m.on_reply(cs, ours, msg.position, &msg.corrupt);
        }
        self.repairs_due = cx.now;
    }
    fn write_repaired_blocks(&mut self, cx: &mut Context, chunk: ChunkId, from: CsId, got: &[(u32, Bytes)]) -> bool {
        if got.is_empty() {
            return true;
        }
        let Some(m) = self.repairs.get(&chunk) else { return true };
        // Relocating a unit requires reading all of it, so it is possible only if every corrupt block has been
        // received.
        let fresh = m.blocks.len() == got.len();
        let is_verified = cx.cfg.rules.repairs_are_verified;
        let done = cx.storage.submit(|store, ticket, fx| match is_verified {
            true => store.repair(ticket, chunk, got, fresh, fx),
            false => {
                // With the rule switched off, write whatever was received without checking it.
                let put = got.iter().map(extent).collect();
                store.patch(ticket, chunk, None, put, false, fx).map(|()| got.len())
            }
        });
        match done {
            Ok((ticket, n)) => {
                if n > 0 {
                    let first = got.first().map_or(0, |(block, _)| *block);
                    cx.storage.track(ticket, Work::Scrub(ScrubTask::WriteRepair { chunk, first, blocks: n as u32 }));
                }
                self.counts.overtaken += (got.len() - n) as u64;
                let Some(m) = self.repairs.get_mut(&chunk) else { return true };
                for (b, _) in got {
                    m.blocks.remove(b);
                    m.lost.remove(b);
                }
                m.from = Some(from);
                true
            }
            Err(e) => {
                cx.on_store_error(&e);
                false
            }
        }
    }
    /// Repairs locally the blocks whose expected content is all zeros.
    pub(super) fn repair_zero_blocks(&mut self, cx: &mut Context, chunk: ChunkId) {
        let zeros = AlignedBuf::zeroed(BLOCK as usize).freeze();
        let crc = checksum::crc32c(&zeros);
        let Some(m) = self.repairs.get(&chunk) else { return };
        let got: Vec<(u32, Bytes)> = m.blocks.iter().filter(|b| *b.1 == crc).map(|b| (*b.0, zeros.clone())).collect();
        self.write_repaired_blocks(cx, chunk, cx.cfg.cs, &got);
    }
    pub(super) fn on_repair_written(&mut self, now: Nanos, chunk: ChunkId, first: u32, blocks: u32, done: &Done) {
        if *done == Done::Ok {
            self.counts.mended += u64::from(blocks);
            self.events.record_repair(now, chunk, first, u64::from(blocks));
        }
    }
    pub fn on_reset(&mut self, now: Nanos, cs: CsId) {
        self.repairs.values_mut().for_each(|m| m.reset(cs, now));
        self.light.reset(cs);
        if !self.repairs.is_empty() {
            self.repairs_due = now;
        }
    }
}
