//! Answers the requests for a stripe's content, and those of other servers for a shard.

use super::Blocks;
use super::gathers::{Gathers, Purpose, Wanted};
use super::shards::Shards;
use crate::read_load::ReadLoad;
use crate::replicas::Context;
use crate::work::{ShardRead, StripeWork, Work};
use bytes::Bytes;
use chunk_store::{Done, StoreError, Version};
use stripe::Manifest;
use types::{BLOCK, ChunkId, CsId, NodeId};
use wire::Refusal;
use wire::file_snapshots::SnapshotId;
use wire::stripes::StripeMsg;
use wire::versions::{Query, READ_MAX, TRIMMED_BLOCK, VersionData, VersionMsg};

const BLOCK_BYTES: usize = BLOCK as usize;

/// Returns the stripe and the id of a request.
pub(super) fn id_of(request: &StripeMsg) -> Option<(ChunkId, u64)> {
    match *request {
        StripeMsg::Query { stripe, id, .. }
        | StripeMsg::ReadShard { stripe, id, .. }
        | StripeMsg::ReadManifest { stripe, id } => Some((stripe, id)),
        _ => None,
    }
}

/// Returns false if the request has to be repeated in a later turn.
pub(super) fn serve(
    cx: &mut Context,
    load: &mut ReadLoad,
    shards: &mut Shards,
    gathers: &mut Gathers,
    from: NodeId,
    request: &StripeMsg,
) -> bool {
    let Some((stripe, id)) = id_of(request) else { return true };
    let read = ShardRead { reply: from, stripe, id, blocks: 0, holes: Vec::new() };
    let served = cx.check_available().and_then(|()| {
        let Some((own, manifest)) = shards.get(cx, stripe)? else { return Ok(false) };
        match request {
            StripeMsg::ReadShard { shard, positions, .. } if usize::from(*shard) == own => {
                read_own(cx, load, ShardRead { blocks: positions.len(), ..read.clone() }, positions)
            }
            StripeMsg::ReadShard { .. } => Err(Refusal::NoReplica),
            StripeMsg::Query { servers, is_degraded, query, .. } => {
                let local = LocalShard { own, manifest, servers, is_degraded: *is_degraded };
                local.answer(cx, load, gathers, read.clone(), query)
            }
            _ => {
                let data = Bytes::from(manifest.encode());
                reply(cx, &read, Ok((data.clone(), checksum::crc32c_of_blocks(&data, BLOCK))));
                Ok(true)
            }
        }
    });
    served.unwrap_or_else(|refusal| {
        reply(cx, &read, Err(refusal));
        true
    })
}

struct LocalShard<'a> {
    own: usize,
    manifest: &'a Manifest,
    servers: &'a [CsId],
    is_degraded: bool,
}

impl LocalShard<'_> {
    fn answer(
        &self,
        cx: &mut Context,
        load: &mut ReadLoad,
        gathers: &mut Gathers,
        read: ShardRead,
        query: &Query,
    ) -> Result<bool, Refusal> {
        crate::versions::check_content(cx, read.stripe, query)?;
        let (contents, chunk, id) = (self.manifest.contents(), read.stripe, read.id);
        let runs = |set: stripe::BlockSet| VersionMsg::Runs { chunk, id, runs: set.runs().to_vec() };
        let answer = match query {
            Query::Blocks { snapshot, .. } | Query::Allocated { snapshot, .. } if contents.is_deleted(*snapshot) => {
                VersionMsg::Deleted { chunk, id }
            }
            Query::Changed { snapshots, .. }
                if contents.is_deleted(snapshots.start) || contents.is_deleted(snapshots.end) =>
            {
                VersionMsg::Deleted { chunk, id }
            }
            Query::Blocks { snapshot, blocks } => return self.read(cx, load, gathers, read, *snapshot, blocks),
            Query::Allocated { snapshot, blocks } => runs(contents.allocated(*snapshot, blocks.clone())),
            Query::Changed { snapshots, blocks } => runs(contents.changed(snapshots.clone(), blocks.clone())),
            Query::Usage { live } if live.is_sorted() => VersionMsg::Usage { chunk, id, usage: contents.usage(live) },
            Query::Usage { .. } | Query::Shared { .. } | Query::Read(_) | Query::List { .. } => {
                return Err(Refusal::Failed);
            }
        };
        cx.send(read.reply, answer.into());
        Ok(true)
    }

    fn read(
        &self,
        cx: &mut Context,
        load: &mut ReadLoad,
        gathers: &mut Gathers,
        mut read: ShardRead,
        snapshot: u32,
        blocks: &[u32],
    ) -> Result<bool, Refusal> {
        let geometry = self.manifest.geometry();
        let target = geometry.shard_of(*blocks.first().ok_or(Refusal::Failed)?);
        if blocks.len() > READ_MAX || blocks.iter().any(|block| geometry.shard_of(*block) != target) {
            return Err(Refusal::Failed);
        }
        if !load.admits(read.reply, &cx.cfg.bounds) {
            return Ok(false);
        }
        read.blocks = blocks.len();
        let mut positions = Vec::with_capacity(blocks.len());
        for (number, block) in blocks.iter().enumerate() {
            match self.manifest.position(snapshot, *block) {
                Some(position) => positions.push(position),
                None => read.holes.push(number),
            }
        }
        if positions.is_empty() {
            reply(cx, &read, Ok(Blocks::default()));
        } else if target == self.own && !self.is_degraded {
            return read_own(cx, load, read, &positions);
        } else if gathers.is_full(&cx.cfg.bounds) {
            return Ok(false);
        } else {
            let mut servers = self.servers.to_vec();
            servers.resize(geometry.scheme.shards(), CsId::NONE);
            servers[self.own] = cx.cfg.cs;
            let (stripe, scheme, prefers_target) = (read.stripe, geometry.scheme, !self.is_degraded);
            gathers.start(
                cx,
                Wanted { stripe, scheme, servers, target, positions, prefers_target },
                Purpose::Query(read),
            );
        }
        Ok(true)
    }
}

/// The checksums go with the data, and the receiver verifies them.
fn read_own(cx: &mut Context, load: &mut ReadLoad, read: ShardRead, positions: &[u32]) -> Result<bool, Refusal> {
    if !load.admits(read.reply, &cx.cfg.bounds) {
        return Ok(false);
    }
    let (stripe, work) = (read.stripe, Work::Stripe(StripeWork::Read(read)));
    let first = *positions.first().ok_or(Refusal::Failed)?;
    if positions.len() > READ_MAX || positions.iter().any(|position| *position >= TRIMMED_BLOCK) {
        return Err(Refusal::Failed);
    }
    let started = if positions.iter().zip(first..).all(|(position, next)| *position == next) {
        let (offset, length) = (first * BLOCK, positions.len() as u32 * BLOCK);
        load.start(cx, work, |store, ticket, fx| store.read(ticket, stripe, offset, length, false, fx)).map(|()| true)
    } else {
        // A shard has no versions, so this reads its scattered blocks.
        let wanted =
            Vec::from_iter(positions.iter().map(|block| Version { block: *block, snapshot: SnapshotId::CURRENT }));
        cx.load_versions(stripe).and_then(|is_loaded| match is_loaded {
            true => load
                .start(cx, work, |store, ticket, fx| store.read_versions(ticket, stripe, &wanted, fx))
                .map(|()| true),
            false => Ok(false),
        })
    };
    started.map_err(|error| cx.on_store_error(&error).unwrap_or(Refusal::Starting))
}

pub(super) fn finish_read(cx: &mut Context, shards: &mut Shards, read: &ShardRead, done: Done) {
    let result = match done {
        Done::Read { data, crcs } => Ok((data, crcs)),
        Done::Failed(StoreError::NoReplica(_)) => Err(Refusal::NoReplica),
        _ => {
            shards.suspect(read.stripe);
            Err(Refusal::BadCrc)
        }
    };
    // The blocks of a shard that is being deleted may already read as zeros.
    let exists = super::shards::local_shard(cx, read.stripe).is_some();
    reply(cx, read, if exists { result } else { Err(Refusal::NoReplica) });
}

pub(super) fn reply(cx: &mut Context, read: &ShardRead, result: Result<Blocks, Refusal>) {
    let ShardRead { stripe: chunk, id, .. } = *read;
    let message = match result.map(|blocks| with_holes(blocks, &read.holes)) {
        Ok((payload, crcs)) => VersionMsg::Data(VersionData { chunk, id, crcs, payload }),
        Err(refusal) => VersionMsg::Refused { chunk, id, refusal },
    };
    cx.send(read.reply, message.into());
}

/// Inserts blocks of zeros so that they get these ascending numbers.
fn with_holes((data, crcs): Blocks, holes: &[usize]) -> Blocks {
    if holes.is_empty() {
        return (data, crcs);
    }
    let (count, zero_crc) = (crcs.len() + holes.len(), checksum::crc32c(&[0; BLOCK_BYTES]));
    let (mut all, mut all_crcs) = (vec![0; count * BLOCK_BYTES], vec![zero_crc; count]);
    let stored = (0..count).filter(|number| holes.binary_search(number).is_err());
    for (number, (block, crc)) in stored.zip(data.chunks(BLOCK_BYTES).zip(crcs)) {
        all[number * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(block);
        all_crcs[number] = crc;
    }
    (all.into(), all_crcs)
}
