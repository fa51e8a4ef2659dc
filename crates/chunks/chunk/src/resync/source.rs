//! The source side of a resync: serves a replica's allocated ranges, data and digests to another server.

use super::digests::page_digests;
use crate::read_load::ReadLoad;
use crate::replicas::{Content, Context};
use crate::validation::is_valid_range;
use crate::work::{PullKind, Read, Requester, Work};
use replica::member::Access;
use replica::regions::Regions;
use replica::state::UNKNOWN_VERSION;
use types::{NodeId, ReplicaId, ViewVer};
use wire::versions::FETCHES_VERSIONS;
use wire::{DataCtl, DataMsg, Msg, Refusal, ReplicaReply, ReplicaRequest};

/// Splits the id in a source's reply into the requesting replica and its piece number.
pub(super) fn split_request_id(id: u64) -> (ReplicaId, u32) {
    (ReplicaId((id >> 32) as u32), id as u32)
}

/// Lists the allocated ranges, and those that have changed since the view version `since`.
pub(crate) fn list_extents(
    cx: &mut Context,
    from: NodeId,
    request: &ReplicaRequest,
    to: ReplicaId,
    since: Option<ViewVer>,
) {
    let (refusal, extents) = match cx.accept(request, Access::PeerRead) {
        Ok(_) => (None, cx.store().allocated(request.chunk)),
        Err(None) => return,
        Err(refusal) => (refusal, Vec::new()),
    };
    let requester = Requester::new(from, request);
    let mut ans = cx.build_reply(&requester, refusal, false);
    include_unstored_records(cx, &requester, &mut ans);
    let since = if cx.cfg.rules.missed_since_member { since } else { since.map(|_| UNKNOWN_VERSION) };
    let changed = since.zip(cx.store().replica(request.chunk)).and_then(|(ver, stored)| stored.changed_since(ver));
    let changed = changed.map(Regions::ranges);
    cx.send(from, Msg::Data(DataCtl::Extents { ans, to, extents, changed }));
}

/// Starts to read data or digests for the replica `to`.
pub(crate) fn start_read(
    cx: &mut Context,
    load: &mut ReadLoad,
    request: &ReplicaRequest,
    to: ReplicaId,
    read: Read,
    wanted: PullKind,
) {
    let would_lose_versions = read.id & FETCHES_VERSIONS == 0 && cx.has_versions(request.chunk);
    let read = Read { id: u64::from(to.0) << 32 | read.id & u64::from(u32::MAX), ..read };
    let Read { offset, length, .. } = read;
    if !is_valid_range(offset, length) {
        let from = read.requester.node;
        return cx
            .log(format!("{from}: invalid peer read of {length} bytes at offset {offset}: unaligned or out of range"));
    }
    if would_lose_versions {
        return finish_read(cx, &read, wanted, Err(Refusal::StaleView));
    }
    let started = cx.accept(request, Access::PeerRead).and_then(|_| {
        let work = Work::PeerRead { read, wanted };
        load.start(cx, work, |store, ticket, fx| store.read(ticket, request.chunk, offset, length, true, fx))
            .map_err(|error| cx.on_store_error(&error))
    });
    if let Err(Some(refusal)) = started {
        finish_read(cx, &read, wanted, Err(refusal));
    }
}

pub(crate) fn finish_read(cx: &mut Context, read: &Read, wanted: PullKind, content: Content) {
    let Read { id, offset, .. } = *read;
    // The next lease holder may have written during the read. A join that copied its record could not continue under it.
    let is_fenced = cx.requested_replica(&read.requester).is_some_and(|stored| stored.promised > read.requester.epoch);
    let content = if is_fenced && cx.cfg.rules.epochs { Err(Refusal::Fenced) } else { content };
    let (mut ans, payload, crcs) = cx.build_read_reply(&read.requester, content, false);
    include_unstored_records(cx, &read.requester, &mut ans);
    let reply = match wanted {
        PullKind::Bytes => Msg::ReplicaData(DataMsg { ans, id, offset, crcs, payload }),
        PullKind::Digests => Msg::Data(DataCtl::Digests { ans, id, pages: page_digests(&cx.cfg.rules, &payload) }),
    };
    cx.send(read.requester.node, reply);
}

/// What a source sends includes the records that it has accepted and not yet stored, so its reply has to name them.
fn include_unstored_records(cx: &Context, requester: &Requester, reply: &mut ReplicaReply) {
    if let Some(stored) = cx.requested_replica(requester) {
        reply.last = stored.last;
    }
}
