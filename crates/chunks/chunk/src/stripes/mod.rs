//! Serves and builds the shards of erasure-coded chunks. See `docs/internals/protocols/erasure-coding.md`.
//!
//! [`Shards`] knows the local ones. [`Gathers`] gets blocks from other servers' shards, for [`queries`] and for [`Builds`].
//! Requests for local data are messages too, which the server sends to itself.

mod builds;
mod coder;
mod gathers;
mod queries;
mod shards;

pub use coder::{Coded, Coding};

use crate::read_load::ReadLoad;
use crate::replicas::Context;
use crate::resync::Resync;
use crate::work::StripeWork;
use builds::Builds;
use bytes::Bytes;
use chunk_store::Done;
use gathers::{Gathers, Purpose};
use queries::id_of;
use shards::Shards;
use std::collections::VecDeque;
use types::{ChunkId, CsId, Incarnation, MdsId, Nanos, NodeId, Term};
use wire::stripes::StripeMsg;
use wire::versions::{VersionData, VersionMsg};

/// The most requests that wait for a manifest, or for their turn to read or decode. Further ones are dropped, like lost ones.
const WAITING_MAX: usize = 1024;
/// The interval at which the timeouts of requests are checked.
const POLL_INTERVAL: Nanos = Nanos::from_millis(20);
/// Set in the ids of this component's requests, whose replies are the same messages as those of others.
const OWN_ID: u64 = 1 << 63;

/// Whole blocks with their checksums.
type Blocks = (Bytes, Vec<u32>);

/// Gives each request a range of ids: one for each shard that it may go to.
struct Ids(u64);

impl Ids {
    const STEP: u64 = wire::stripes::REPLICA_ID_STEP as u64;

    /// Replies to an earlier incarnation must not match.
    fn new(incarnation: Incarnation) -> Ids {
        Ids(OWN_ID | ((types::rng::mix(incarnation.0) >> 2) / Ids::STEP * Ids::STEP))
    }

    fn next(&mut self) -> u64 {
        self.0 += Ids::STEP;
        self.0
    }
}

/// A shard that has been rebuilt.
pub(crate) struct Rebuilt {
    pub stripe: ChunkId,
    /// The blocks that were repaired in place.
    pub repaired: u32,
    /// The blocks that could not be decoded.
    pub lost: u32,
}

pub(crate) struct Stripes {
    shards: Shards,
    waiting: VecDeque<(NodeId, StripeMsg)>,
    gathers: Gathers,
    builds: Builds,
    /// The store has completed something after the last step.
    is_due: bool,
}

impl Stripes {
    pub fn new(incarnation: Incarnation) -> Stripes {
        let (shards, waiting, builds) = Default::default();
        Stripes { shards, waiting, gathers: Gathers::new(Ids::new(incarnation)), builds, is_due: false }
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.gathers.is_empty() && self.builds.is_idle()
    }

    pub fn deadline(&self, now: Nanos, resync: &Resync) -> Nanos {
        let next_request = resync.rate_limit().blocked_until(now).filter(|_| !self.builds.is_idle());
        match self.is_idle() {
            true => Nanos::NEVER,
            false if self.is_due => now + Nanos(1),
            false => (now + POLL_INTERVAL).min(next_request.unwrap_or(Nanos::NEVER)),
        }
    }

    /// A [`StripeMsg::Build`] must be from the current term.
    pub fn on_message(&mut self, cx: &mut Context, load: &mut ReadLoad, from: NodeId, message: StripeMsg) {
        match (message, from) {
            (StripeMsg::Inspect { id, replicas }, NodeId::Mds(_)) if cx.replicas.is_ready(cx.storage) => {
                let replicas =
                    replicas.into_iter().map(|(chunk, replica)| shards::inspect(cx, chunk, replica)).collect();
                cx.send(from, StripeMsg::Inspected { id, replicas }.into());
            }
            (StripeMsg::Build(order), NodeId::Mds(_)) if cx.replicas.is_ready(cx.storage) => {
                self.builds.on_order(cx, from, *order)
            }
            (request @ StripeMsg::Query { .. }, _)
            | (request @ (StripeMsg::ReadShard { .. } | StripeMsg::ReadManifest { .. }), NodeId::Cs(_)) => {
                let is_repeated =
                    self.waiting.iter().any(|(other, same)| *other == from && id_of(same) == id_of(&request));
                if !is_repeated {
                    self.serve(cx, load, from, request);
                }
            }
            _ => {}
        }
    }

    fn serve(&mut self, cx: &mut Context, load: &mut ReadLoad, from: NodeId, request: StripeMsg) {
        let is_served = queries::serve(cx, load, &mut self.shards, &mut self.gathers, from, &request);
        if !is_served && self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((from, request));
        }
    }

    /// Takes the reply to one of its requests, and returns any other message.
    pub fn on_reply(&mut self, cx: &mut Context, from: CsId, reply: VersionMsg) -> Option<VersionMsg> {
        match reply {
            VersionMsg::Data(VersionData { chunk, id, .. })
            | VersionMsg::Runs { chunk, id, .. }
            | VersionMsg::Deleted { chunk, id }
            | VersionMsg::Refused { chunk, id, .. }
                if id >= OWN_ID =>
            {
                if let Some(reply) = self.gathers.on_reply(cx, from, (chunk, id), reply) {
                    self.builds.on_reply(cx, from, id, reply);
                }
                None
            }
            other => Some(other),
        }
    }

    /// The inventory for a new leader would miss what the builds for an earlier one create later.
    pub fn on_registered(&mut self, term: Term) {
        self.builds.cancel_before(term);
    }

    pub fn on_reset(&mut self, cx: &mut Context, cs: CsId) {
        self.gathers.on_reset(cx, cs);
    }

    pub fn on_done(&mut self, cx: &mut Context, work: StripeWork, done: Done) {
        self.is_due |= !matches!(work, StripeWork::Read(_));
        match work {
            StripeWork::LoadManifest(stripe) => self.shards.on_loaded(cx, stripe, done),
            StripeWork::Read(read) => queries::finish_read(cx, &mut self.shards, &read, done),
            StripeWork::Build(chunk, epoch) => self.builds.on_stored(cx, chunk, epoch, done),
        }
    }

    /// Has the leader asked to check and repair the local shard of a stripe.
    pub fn suspect(&mut self, stripe: ChunkId) {
        self.shards.suspect(stripe);
    }

    /// Returns whether the local shard has the blocks that its manifest lists and is not suspect, or `None` until that is known.
    pub fn check_manifest(&mut self, cx: &mut Context, stripe: ChunkId) -> Option<bool> {
        self.shards.check(cx, stripe)
    }

    pub fn step(
        &mut self,
        cx: &mut Context,
        load: &mut ReadLoad,
        leader: Option<MdsId>,
        resync: &mut Resync,
    ) -> Vec<Rebuilt> {
        self.is_due = false;
        self.shards.report_damage(cx, leader);
        if self.is_idle() && !self.builds.has_results() {
            return Vec::new();
        }
        for (stripe, purpose, result) in self.gathers.step(cx) {
            match purpose {
                Purpose::Query(read) => queries::reply(cx, &read, result),
                Purpose::Build(id) => self.builds.on_gathered(cx, stripe, id, result),
            }
        }
        for (from, request) in std::mem::take(&mut self.waiting) {
            self.serve(cx, load, from, request);
        }
        let rebuilt = self.builds.step(cx, &mut self.gathers, resync);
        rebuilt.iter().for_each(|shard| self.shards.on_rebuilt(shard.stripe));
        rebuilt
    }

    pub fn coder(&mut self) -> &mut coder::Coder {
        &mut self.gathers.coder
    }
}
