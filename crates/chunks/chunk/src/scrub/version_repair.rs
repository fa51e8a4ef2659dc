//! Repairs the versions of blocks. Replicas store them in different places, so each is requested by its block and snapshot.

use super::Scrubber;
use crate::replicas::Context;
use chunk_store::{Area, Removal, StoreError, Version};
use std::collections::BTreeSet;
use types::{BLOCK, ChunkId, MdsId, Member, Nanos, NodeId};
use wire::Msg;
use wire::events::Kind;
use wire::integrity::IntegrityMsg;
use wire::versions::{Query, READ_MAX, VersionData, VersionMsg};

const REPLY_TIMEOUT: Nanos = Nanos::from_secs(2);
const STORE_RETRY_INTERVAL: Nanos = Nanos::from_millis(10);
/// Another replica can answer for any version only if its index is intact.
const PROBE: Version = Version { block: 0, snapshot: 1 };

#[derive(Debug, Default)]
pub(super) struct VersionRepair {
    /// The corrupt blocks of the version area.
    blocks: BTreeSet<u32>,
    has_corrupt_index: bool,
    /// The other members that have yet to be asked, once the leader has named them.
    sources: Option<Vec<Member>>,
    request: Option<(u64, Vec<Version>)>,
    reply: Option<VersionData>,
    removal: Option<Removal>,
    pub due: Nanos,
}

impl VersionRepair {
    /// Returns the number of blocks that are known to be corrupt. It is 0 for the routine search for lost versions.
    pub fn known_blocks(&self) -> u64 {
        (self.blocks.len() as u64).max((self.has_corrupt_index || self.request.is_some()).into())
    }
}

/// What the repairs of a replica's versions have left corrupt. It counts until a later scrub of the replica finds nothing.
#[derive(Debug, Default)]
pub(super) struct Failure {
    /// The blocks that no other replica has.
    pub lost: u64,
    /// The blocks that the store could not replace.
    pub pending: u64,
    pub at: Nanos,
}

impl Scrubber {
    /// Repairs these blocks of a replica's version area, and any versions that it has recorded as lost.
    pub(super) fn queue_version_repair(&mut self, chunk: ChunkId, blocks: impl Iterator<Item = u32>) {
        let repair = self.version_repairs.entry(chunk).or_default();
        for block in blocks {
            repair.has_corrupt_index |= Area::of(block) == Area::VersionIndex;
            self.counts.found += u64::from(repair.blocks.insert(block));
        }
    }

    pub(super) fn on_version_repair_members(&mut self, cx: &Context, chunk: ChunkId, members: &[Member]) {
        if let Some(repair) = self.version_repairs.get_mut(&chunk).filter(|repair| repair.sources.is_none()) {
            repair.sources = Some(members.iter().copied().filter(|member| member.cs != cx.cfg.cs).collect());
            repair.due = cx.now;
        }
    }

    /// Returns the message if it does not answer a repair.
    pub fn on_version_reply(&mut self, now: Nanos, chunk: ChunkId, reply: VersionMsg) -> Option<VersionMsg> {
        let Some(VersionRepair { request: Some((asked, wanted)), reply: data, due, .. }) =
            self.version_repairs.get_mut(&chunk)
        else {
            return Some(reply);
        };
        match reply {
            VersionMsg::Data(reply) if reply.id == *asked && reply.crcs.len() == wanted.len() => *data = Some(reply),
            VersionMsg::Refused { id, .. } if id == *asked => {}
            other => return Some(other),
        }
        *due = now;
        None
    }

    pub(super) fn step_version_repairs(&mut self, cx: &mut Context, leader: Option<MdsId>) {
        let due: Vec<_> = self.version_repairs.extract_if(.., |_, repair| repair.due <= cx.now).collect();
        for (chunk, mut repair) in due {
            let replica = cx.store().replica(chunk).map(|stored| stored.replica);
            if replica.is_none_or(|replica| cx.member(chunk).admit_version_query(replica).is_err()) {
                continue;
            }
            match self.step_version_repair(cx, leader, chunk, &mut repair) {
                Ok(None) => continue,
                Ok(Some(pause)) => repair.due = cx.now + pause,
                Err(StoreError::CorruptVersions(_)) => (repair.has_corrupt_index, repair.reply) = (true, None),
                // The next scrub finds the corruption again.
                Err(_) => {
                    let failure = self.failed_version_repairs.entry(chunk).or_default();
                    (failure.pending, failure.at) = (failure.pending.max(repair.known_blocks()).max(1), cx.now);
                    continue;
                }
            }
            self.version_repairs.insert(chunk, repair);
        }
    }

    /// Returns when to continue, or `None` at the end.
    fn step_version_repair(
        &mut self,
        cx: &mut Context,
        leader: Option<MdsId>,
        chunk: ChunkId,
        repair: &mut VersionRepair,
    ) -> Result<Option<Nanos>, StoreError> {
        if let Some(((_, wanted), VersionData { crcs, payload, .. })) =
            repair.request.as_ref().zip(repair.reply.as_ref())
        {
            if repair.has_corrupt_index {
                self.abandon_replica(cx, chunk, "the index of the blocks that snapshots need is corrupt");
                return Ok(None);
            } else if !cx.add_versions(chunk, wanted, (payload, crcs))? {
                return Ok(Some(STORE_RETRY_INTERVAL));
            }
            let intact = payload
                .chunks(BLOCK as usize)
                .zip(crcs)
                .filter(|(block, crc)| checksum::crc32c(block) == **crc)
                .count();
            if intact > 0 {
                self.counts.mended += intact as u64;
                self.events.record_repair(cx.now, chunk, wanted[0].block, intact as u64);
                repair.sources = None;
            }
        }
        (repair.request, repair.reply) = (None, None);
        let mut wanted = vec![PROBE];
        if !repair.has_corrupt_index {
            cx.load_versions(chunk)?;
            let Some(index) = cx.store().versions(chunk) else { return Ok(Some(STORE_RETRY_INTERVAL)) };
            let all: BTreeSet<Version> = index.lost().chain(index.stored_in(&repair.blocks)).collect();
            wanted = all.into_iter().take(READ_MAX).collect();
        }
        if wanted.is_empty() {
            // This frees the blocks whose versions have been replaced.
            let removal = repair.removal.get_or_insert_with(|| Removal::from_iter([]));
            let is_complete = repair.blocks.is_empty() || cx.remove_versions(chunk, removal)?;
            return Ok((!is_complete).then_some(STORE_RETRY_INTERVAL));
        }
        match repair.sources.as_mut().map(Vec::pop) {
            None => {
                let ask =
                    IntegrityMsg::GetMembers { cs: cx.cfg.cs, incarnation: cx.cfg.incarnation, chunks: vec![chunk] };
                leader.into_iter().for_each(|leader| cx.send(NodeId::Mds(leader), Msg::Integrity(ask.clone())));
            }
            Some(Some(source)) => {
                // Resyncs use the ids below 2^32.
                let (id, query) = (1 << 32 | self.allocate_id(), Query::Read(wanted.clone()));
                cx.send(
                    NodeId::Cs(source.cs),
                    VersionMsg::Query { chunk, replica: source.replica(), id, query }.into(),
                );
                repair.request = Some((id, wanted));
            }
            Some(None) => {
                let text = format!(
                    "LOST: blocks of chunk {chunk} that snapshots need are corrupt on chunk server {} and no other replica has them; \
                     reading them fails until an intact replica comes back online",
                    cx.cfg.cs
                );
                cx.log(text.clone());
                self.events.push(Kind::Lost, cx.cfg.cs, text);
                let failure = self.failed_version_repairs.entry(chunk).or_default();
                (failure.lost, failure.at) = (failure.lost.max(wanted.len() as u64), cx.now);
                return Ok(None);
            }
        }
        Ok(Some(REPLY_TIMEOUT))
    }
}
