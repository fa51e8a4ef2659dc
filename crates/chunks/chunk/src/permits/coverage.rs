//! What a request needs a permit for, and the reply to one that has none.

use crate::config::ChunkConfig;
use types::{ChunkId, ReplicaId};
use wire::access::{LeasePermit, Permit, Readable};
use wire::integrity::IntegrityMsg;
use wire::reach::{Forwarded, ReachMsg};
use wire::stripes::StripeMsg;
use wire::versions::{Query, VersionMsg};
use wire::volume::VolumeMsg;
use wire::{DataCtl, DataMsg, Msg, Refusal, ReplicaReply, ReplicaRequest, WriteHeader};

/// The part of a request that concerns one chunk.
#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    Lease(&'a ReplicaRequest),
    Join(&'a ReplicaRequest),
    Write(&'a WriteHeader),
    Snapshot(ChunkId, u32),
    /// Anything about the chunk of a volume in the scope that changes nothing.
    Volume(ChunkId),
    /// Any permit.
    Chunk(ChunkId),
}

impl Need<'_> {
    pub fn subject(self) -> (ChunkId, Option<u32>) {
        match self {
            Need::Lease(request) | Need::Join(request) => (request.chunk, None),
            Need::Write(header) => (header.chunk, None),
            Need::Snapshot(chunk, snapshot) => (chunk, Some(snapshot)),
            Need::Volume(chunk) | Need::Chunk(chunk) => (chunk, None),
        }
    }

    #[inline]
    pub fn is_covered_by(self, permit: &Permit) -> bool {
        let lease = |session, epoch, ver| {
            permit.lease.as_ref().filter(|lease| lease.session == session && epoch <= lease.epoch && ver <= lease.ver)
        };
        let of = |request: &ReplicaRequest| lease(request.session, request.epoch, request.ver);
        match (self, &permit.readable) {
            (Need::Lease(request), _) => of(request).is_some(),
            (Need::Join(request), _) => of(request).is_some_and(|lease| lease.joiner == Some(request.replica)),
            (Need::Write(header), _) => {
                lease(header.session, header.epoch, header.ver).is_some_and(|l| may_write(l, header))
            }
            (Need::Chunk(_), _) | (Need::Snapshot(..) | Need::Volume(_), Readable::All) => true,
            (Need::Snapshot(_, snapshot), Readable::Bases(bases)) => bases.contains(&snapshot),
            (Need::Volume(_), Readable::Bases(_)) => false,
        }
    }
}

fn may_write(lease: &LeasePermit, header: &WriteHeader) -> bool {
    lease.may_write
        && header.file == lease.file
        && header.file_end <= lease.size
        && lease.snapshots.contains(&header.snapshot)
        && (!header.op.session.is_some() || header.op.session == lease.session)
}

fn need_of(chunk: ChunkId, query: &Query) -> Need<'static> {
    match query {
        Query::Blocks { snapshot, .. } | Query::Allocated { snapshot, .. } => Need::Snapshot(chunk, *snapshot),
        _ => Need::Volume(chunk),
    }
}

/// Whether `is_met` holds for all needs of a message. Returns `None` if no permit allows such a message.
#[inline]
pub(super) fn all_needs(message: &Msg, mut is_met: impl FnMut(Need) -> bool) -> Option<bool> {
    let message = if let Msg::Forwarded(forwarded) = message { &forwarded.message } else { message };
    let need = match message {
        Msg::Write(write) => Need::Write(&write.header),
        Msg::Relay(relayed) => Need::Write(&relayed.write.header),
        Msg::Data(DataCtl::Read { req, .. } | DataCtl::Allocation { req, .. })
        | Msg::Data(DataCtl::ReadLease(req) | DataCtl::Stable(req) | DataCtl::ChunkState(req))
        | Msg::Data(DataCtl::Pull { req, .. }) => Need::Lease(req),
        Msg::Data(DataCtl::JoinStart { req, .. }) => Need::Join(req),
        Msg::Data(DataCtl::Flush { reqs, .. }) => return Some(reqs.iter().all(|req| is_met(Need::Lease(req)))),
        Msg::Version(message) => match &**message {
            VersionMsg::Query { chunk, query, .. } => need_of(*chunk, query),
            _ => return None,
        },
        Msg::Stripe(message) => match &**message {
            StripeMsg::Query { stripe, query, .. } => need_of(*stripe, query),
            _ => return None,
        },
        Msg::Volume(message) => match &**message {
            VolumeMsg::QueryUsage(chunks) => return Some(chunks.iter().all(|chunk| is_met(Need::Volume(*chunk)))),
            _ => return None,
        },
        Msg::Integrity(IntegrityMsg::SuspectedCorruption { chunk, .. }) => Need::Chunk(*chunk),
        Msg::Reach(ReachMsg::Ping { .. }) => return Some(true),
        _ => return None,
    };
    Some(is_met(need))
}

/// Returns the reply to a request that is not permitted. It is the same whether or not the chunk exists.
pub(super) fn refusal(cfg: &ChunkConfig, message: &Msg, is_met: impl Fn(Need) -> bool) -> Option<Msg> {
    let reply = |chunk, replica: ReplicaId, epoch, stamp| ReplicaReply {
        chunk,
        replica,
        epoch,
        stamp,
        incarnation: cfg.incarnation,
        boot: cfg.boot,
        refusal: Some(Refusal::Fenced),
        credit: cfg.credit,
        ..ReplicaReply::default()
    };
    let to = |request: &ReplicaRequest| reply(request.chunk, request.replica, request.epoch, request.stamp);
    let to_write = |h: &WriteHeader| Msg::Data(DataCtl::Ack(reply(h.chunk, h.replica, h.epoch, h.stamp)));
    Some(match message {
        Msg::Write(write) => to_write(&write.header),
        Msg::Relay(relayed) => to_write(&relayed.write.header),
        &Msg::Data(DataCtl::Read { ref req, id, offset, .. }) => {
            Msg::Read(DataMsg { ans: to(req), id, offset, crcs: Vec::new(), payload: Default::default() })
        }
        Msg::Data(control) => Msg::Data(match control {
            DataCtl::Allocation { req, id, .. } => DataCtl::Allocated { ans: to(req), id: *id, runs: Vec::new() },
            DataCtl::ReadLease(req) | DataCtl::Stable(req) => DataCtl::Ack(to(req)),
            DataCtl::ChunkState(req) => DataCtl::State { ans: to(req), report: None },
            DataCtl::Flush { reqs, id } => {
                // The client repeats the parts that are permitted.
                let answer = |req| match is_met(Need::Lease(req)) {
                    true => ReplicaReply { refusal: Some(Refusal::Starting), ..to(req) },
                    false => to(req),
                };
                DataCtl::FlushAck { answers: reqs.iter().map(answer).collect(), id: *id }
            }
            _ => return None,
        }),
        Msg::Version(query) => match **query {
            VersionMsg::Query { chunk, id, .. } => VersionMsg::Refused { chunk, id, refusal: Refusal::Fenced }.into(),
            _ => return None,
        },
        Msg::Stripe(query) => match **query {
            StripeMsg::Query { stripe: chunk, id, .. } => {
                VersionMsg::Refused { chunk, id, refusal: Refusal::Fenced }.into()
            }
            _ => return None,
        },
        Msg::Volume(_) => VolumeMsg::NotLeader.into(),
        Msg::Forwarded(forwarded) => {
            Forwarded { message: refusal(cfg, &forwarded.message, is_met)?, ..**forwarded }.into()
        }
        _ => return None,
    })
}
