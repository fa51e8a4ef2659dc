//! The requests of one build, and their retries.

use super::pieces::{Origin, Piece};
use crate::replicas::Context;
use crate::stripes::gathers::{Gathers, Purpose, Wanted};
use crate::validation::matches_crcs;
use std::collections::BTreeMap;
use std::ops::Range;
use stripe::Holder;
use types::{BLOCK, ChunkId, CsId, Nanos, NodeId, Scheme};
use wire::bases::PruneMark;
use wire::integrity::IntegrityMsg;
use wire::stripes::{Build, Source, StripeMsg, Task, shard_number};
use wire::versions::{Query, VersionData, VersionMsg};
use wire::{Msg, Refusal};

/// The time that the first attempt gets. Each further one gets as much more.
const TIMEOUT: Nanos = Nanos::from_secs(1);
/// The pause after a failed attempt, in which a corrupt block may be repaired.
const RETRY_DELAY: Nanos = Nanos::from_millis(200);
const ATTEMPTS_MAX: u64 = 6;

#[derive(Debug)]
pub(super) enum Need {
    Survey(Holder, Query),
    Manifest,
    Piece(Piece),
}

struct Request {
    need: Need,
    attempts: u64,
    due: Nanos,
    /// What was wrong with the last attempt.
    problem: String,
}

#[derive(Default)]
pub(super) struct Fetches(BTreeMap<u64, Request>);

/// Returns the server for an attempt, going round from the shard `first`.
fn in_turn(servers: &[CsId], first: usize, attempt: u64) -> Option<CsId> {
    let known =
        Vec::from_iter(servers.iter().cycle().skip(first).take(servers.len()).copied().filter(|cs| cs.is_some()));
    known.get(attempt as usize % known.len().max(1)).copied()
}

fn query_source(source: &Source, holder: Holder, query: Query, id: u64, attempt: u64) -> Option<(CsId, Msg)> {
    if holder == Holder::Chunk {
        let (chunk, member) = source.chunk?;
        return Some((member.cs, VersionMsg::Query { chunk, replica: member.replica(), id, query }.into()));
    }
    let location = source.stripe.as_ref()?;
    let first =
        if let Query::Blocks { blocks, .. } = &query { location.geometry.shard_of(*blocks.first()?) } else { 0 };
    // Without decoding, only one server has the blocks.
    let attempt = if source.is_salvage() && matches!(query, Query::Blocks { .. }) { 0 } else { attempt };
    let (stripe, servers) = (location.stripe, location.servers.clone());
    let to = in_turn(&servers, first, attempt)?;
    Some((to, StripeMsg::Query { stripe, servers, is_degraded: attempt % 2 == 1, id, query }.into()))
}

/// In a conversion of pruned content, the newest snapshot takes the place of the current content, which then needs no space.
fn without_pruned(order: &Build, source: &Source, mut query: Query) -> Query {
    if let Some(newest) = source.snapshots.last().filter(|_| PruneMark::of(order.write.file_end).is_some())
        && let Query::Blocks { snapshot, .. }
        | Query::Allocated { snapshot, .. }
        | Query::Changed { snapshots: Range { end: snapshot, .. }, .. } = &mut query
    {
        *snapshot = (*snapshot).min(*newest);
    }
    query
}

impl Need {
    fn query(&self) -> Option<(Holder, Query)> {
        match self {
            Need::Survey(holder, query) => Some((*holder, query.clone())),
            Need::Piece(Piece { origin: Origin::Source { holder, snapshot, blocks }, .. }) => {
                Some((*holder, Query::Blocks { snapshot: *snapshot, blocks: blocks.clone() }))
            }
            Need::Piece(_) | Need::Manifest => None,
        }
    }
}

impl Fetches {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn contains(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }

    pub fn add(&mut self, id: u64, need: Need) {
        self.0.insert(id, Request { need, attempts: 0, due: Nanos::ZERO, problem: String::new() });
    }

    /// Sends the requests that are due. `scheme` is known once the manifest is. The error says why the build must fail.
    pub fn send_due(
        &mut self,
        cx: &mut Context,
        gathers: &mut Gathers,
        order: &Build,
        scheme: Option<Scheme>,
    ) -> Result<(), String> {
        let now = cx.now;
        for (&id, request) in self.0.iter_mut().filter(|(_, request)| request.due <= now) {
            let (stripe, attempt) = (order.chunk, request.attempts);
            if attempt == ATTEMPTS_MAX {
                return Err(std::mem::take(&mut request.problem));
            }
            (request.attempts, request.due) = (attempt + 1, now + Nanos(TIMEOUT.0 * (attempt + 1)));
            let message = match (&order.task, &request.need, scheme) {
                (Task::Rebuild { servers }, Need::Piece(piece), Some(scheme)) => {
                    let (servers, target, positions) =
                        (servers.clone(), shard_number(order.replica), piece.positions.clone());
                    let prefers_target = servers.get(target) != Some(&cx.cfg.cs);
                    gathers.start(
                        cx,
                        Wanted { stripe, scheme, servers, target, positions, prefers_target },
                        Purpose::Build(id),
                    );
                    // A gather always ends.
                    request.due = Nanos::NEVER;
                    continue;
                }
                (Task::Rebuild { servers }, ..) => {
                    let first = shard_number(order.replica) + 1;
                    let servers = if attempt == 0 { gathers.responsive(now, servers) } else { servers.clone() };
                    in_turn(&servers, first, attempt).map(|cs| (cs, StripeMsg::ReadManifest { stripe, id }.into()))
                }
                (Task::Encode { source, .. } | Task::Decode { source, .. }, need, _) => {
                    let query = need.query().map(|(holder, query)| (holder, without_pruned(order, source, query)));
                    query.and_then(|(holder, query)| query_source(source, holder, query, id, attempt))
                }
            };
            let (to, message) = message.ok_or("no server has its data")?;
            request.problem = format!("chunk server {to} did not answer");
            cx.send(NodeId::Cs(to), message);
        }
        Ok(())
    }

    pub fn take(&mut self, id: u64) -> Option<Need> {
        self.0.remove(&id).map(|request| request.need)
    }

    /// Takes a piece that cannot be decoded, unless it is a single block that deserves another attempt.
    pub fn take_corrupt(&mut self, id: u64) -> Option<Piece> {
        let Request { need: Need::Piece(piece), attempts, .. } = self.0.get(&id)? else { return None };
        let piece = (piece.positions.len() > 1 || *attempts >= ATTEMPTS_MAX / 2).then(|| piece.clone())?;
        self.0.remove(&id).map(|_| piece)
    }

    /// Returns the piece that a request reads from a stripe, and whether it has no attempt left.
    pub fn stripe_piece(&self, id: u64) -> Option<(&Piece, bool)> {
        let Request { need: Need::Piece(piece), attempts, .. } = self.0.get(&id)? else { return None };
        matches!(piece.origin, Origin::Source { holder: Holder::Stripe, .. })
            .then_some((piece, *attempts == ATTEMPTS_MAX))
    }

    pub fn retry(&mut self, now: Nanos, id: u64, problem: String) {
        self.0.entry(id).and_modify(|request| (request.due, request.problem) = (now + RETRY_DELAY, problem));
    }

    /// Repeats a request once the server has tried again to open its shard.
    pub fn retry_slowly(&mut self, now: Nanos, id: u64) {
        self.retry(now + TIMEOUT, id, "a shard cannot be read".into());
    }

    /// Returns the need that a reply satisfies. Otherwise the request is repeated.
    pub fn on_reply(&mut self, cx: &mut Context, from: CsId, id: u64, reply: &VersionMsg) -> Option<Need> {
        let query = self.0.get(&id)?.need.query().map(|(_, query)| query);
        let problem = match (reply, query) {
            (VersionMsg::Runs { .. }, Some(Query::Allocated { .. } | Query::Changed { .. })) => return self.take(id),
            (VersionMsg::Data(VersionData { crcs, payload, .. }), None) if matches_crcs(payload, crcs) => {
                return self.take(id);
            }
            (VersionMsg::Data(VersionData { chunk, crcs, payload, .. }), Some(Query::Blocks { blocks, .. })) => {
                if blocks.len() == crcs.len() && matches_crcs(payload, crcs) {
                    return self.take(id);
                }
                report_corruption(cx, from, *chunk, &blocks, (payload, crcs));
                format!("its data on chunk server {from} is corrupt")
            }
            (VersionMsg::Deleted { .. }, _) => {
                self.0.entry(id).and_modify(|request| request.attempts = ATTEMPTS_MAX);
                "one of its snapshots was deleted meanwhile".into()
            }
            (VersionMsg::Refused { refusal: Refusal::BadCrc, .. }, _) => {
                format!("its data on chunk server {from} is corrupt")
            }
            _ => format!("chunk server {from} cannot serve its data"),
        };
        self.retry(cx.now, id, problem);
        None
    }
}

fn report_corruption(cx: &mut Context, cs: CsId, chunk: ChunkId, blocks: &[u32], (payload, crcs): (&[u8], &[u32])) {
    let mut all = blocks.iter().zip(payload.chunks(BLOCK as usize).zip(crcs));
    if let Some((block, _)) = all.find(|(_, (data, crc))| checksum::crc32c(data) != **crc) {
        cx.send(
            NodeId::Cs(cs),
            Msg::Integrity(IntegrityMsg::SuspectedCorruption { chunk, offset: block * BLOCK, length: BLOCK }),
        );
    }
}
