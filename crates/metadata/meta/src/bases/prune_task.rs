//! Takes one chunk of a retained file through the [`PruneStep`]s, or asks one stripe for its unneeded blocks.

use crate::context::Context;
use crate::servers::ChunkServers;
use crate::takeovers::Takeovers;
use host::node::Effects;
use meta_state::{BaseChange, ChunkRecord, StripeRecord};
use std::ops::Range;
use types::{ChunkId, CsId, Member, Nanos, NodeId, ViewVer};
use wire::bases::{PruneFindings, PruneStep, intersect_runs};
use wire::file_snapshots::SnapshotId;
use wire::stripes::StripeMsg;
use wire::versions::{Query, TRIMMED_BLOCK, VersionMsg};

const RESEND_INTERVAL: Nanos = Nanos::from_secs(1);
/// A step is given up after so many messages.
const SENDS_MAX: usize = 10;

/// Numbers the steps of all tasks, so that a late reply is not taken for that of a later step.
#[derive(Default)]
pub(super) struct RequestIds(u64);

impl RequestIds {
    /// A reply may reach the same server in a later term.
    fn next(&mut self, cx: &Context) -> u64 {
        self.0 += 1;
        cx.term().0 << 40 | self.0
    }
}

/// How a task has ended.
pub(super) struct Ended {
    /// Nothing is left to prune.
    pub is_complete: bool,
    /// The size of one replica, or `None` if no member has answered. A stripe has 0, because its record has its size.
    pub bytes: Option<u64>,
    pub change: Option<BaseChange>,
}

enum Target {
    Chunk {
        ver: ViewVer,
        members: Vec<Member>,
        step: PruneStep,
        awaited: Vec<Member>,
        /// What all the members that have answered agree on.
        findings: Option<PruneFindings>,
        /// Only the survey is done, because not every member takes part.
        only_measures: bool,
    },
    Stripe {
        servers: Vec<CsId>,
        unneeded_blocks: Option<u32>,
    },
}

pub(super) struct Task {
    chunk: ChunkId,
    /// The file's newest snapshot.
    snapshot: u32,
    target: Target,
    /// The id of the current step, or 0 until it is sent.
    id: u64,
    sends: usize,
    due: Nanos,
}

impl Task {
    fn new(chunk: ChunkId, snapshot: u32, target: Target) -> Task {
        Task { chunk, snapshot, target, id: 0, sends: 0, due: Nanos::ZERO }
    }

    /// Without `may_prune`, the chunk is only measured.
    pub fn for_chunk(
        cx: &Context,
        servers: &ChunkServers,
        (chunk, record): (ChunkId, ChunkRecord),
        snapshot: u32,
        may_prune: bool,
    ) -> Task {
        let (ver, members) = (record.view.ver, record.view.members);
        let awaited = Vec::from_iter(members.iter().copied().filter(|member| servers.is_running(cx, member.cs)));
        let only_measures = !may_prune || awaited.len() < members.len();
        let target = Target::Chunk { ver, members, step: PruneStep::Survey, awaited, findings: None, only_measures };
        Task::new(chunk, snapshot, target)
    }

    pub fn for_stripe(cx: &Context, all: &ChunkServers, stripe: ChunkId, record: &StripeRecord, snapshot: u32) -> Task {
        let servers = record.servers().filter(|cs| all.is_running(cx, *cs)).collect();
        Task::new(stripe, snapshot, Target::Stripe { servers, unneeded_blocks: None })
    }

    /// Returns false if the reply is not for the current step.
    pub fn on_reply(&mut self, cs: CsId, reply: VersionMsg) -> bool {
        match (reply, &mut self.target) {
            (VersionMsg::Pruned { id, findings: found, .. }, Target::Chunk { awaited, findings, .. })
                if id == self.id =>
            {
                if awaited.extract_if(.., |member| member.cs == cs).count() > 0
                    && let Some(found) = found
                {
                    *findings = Some(match findings.take() {
                        Some(known) => merge(known, found),
                        None => found,
                    });
                }
            }
            (VersionMsg::Runs { id, runs, .. }, Target::Stripe { unneeded_blocks, .. }) if id == self.id => {
                *unneeded_blocks = Some(runs.iter().map(Range::len).sum::<usize>().try_into().unwrap_or(u32::MAX));
            }
            _ => return false,
        }
        true
    }

    /// Begins the next step once all members have answered, and sends what is due.
    pub fn step(
        &mut self,
        cx: &Context,
        takeovers: &Takeovers,
        ids: &mut RequestIds,
        fx: &mut Effects,
    ) -> Option<Ended> {
        let (chunk, snapshot, has_timed_out) =
            (self.chunk, self.snapshot, self.sends == SENDS_MAX && self.due <= cx.now);
        match &mut self.target {
            Target::Stripe { unneeded_blocks: Some(blocks), .. } => {
                let change = (*blocks > 0).then_some(BaseChange::PruneStripe { stripe: chunk, blocks: *blocks });
                return Some(Ended { is_complete: true, bytes: Some(0), change });
            }
            Target::Stripe { servers, .. } if has_timed_out || servers.is_empty() => {
                return Some(Ended { is_complete: false, bytes: Some(0), change: None });
            }
            Target::Stripe { .. } => {}
            Target::Chunk { ver, members, step, awaited, findings, only_measures } => {
                let ended =
                    |is_complete| Some(Ended { is_complete, bytes: findings.as_ref().map(|f| f.bytes), change: None });
                // A replica that is being copied could get its state from before the mark, and its blocks from after the discard.
                let is_stable = || {
                    !takeovers.contains(chunk)
                        && cx
                            .state
                            .chunk(chunk)
                            .is_some_and(|record| record.view.ver == *ver && record.view.joiner.is_none())
                };
                if awaited.is_empty() {
                    *step = match (&*step, &*findings) {
                        _ if *only_measures || !is_stable() => return ended(false),
                        (PruneStep::Survey, Some(found)) if found.has_work => PruneStep::Begin,
                        (PruneStep::Begin, Some(found)) => PruneStep::Discard(found.unneeded.clone()),
                        (PruneStep::Discard(_), _) => PruneStep::End,
                        _ => return ended(true),
                    };
                    if *step == PruneStep::End {
                        // The replies to this step have the size that remains.
                        *findings = None;
                    }
                    (*awaited, self.id, self.sends, self.due) = (members.clone(), 0, 0, cx.now);
                } else if has_timed_out {
                    return ended(false);
                }
            }
        }
        if self.due > cx.now {
            return None;
        } else if self.id == 0 {
            self.id = ids.next(cx);
        }
        let id = self.id;
        match &self.target {
            Target::Chunk { step, awaited, .. } => fx.send.extend(awaited.iter().map(|member| {
                let prune = VersionMsg::Prune { chunk, replica: member.replica(), id, snapshot, step: step.clone() };
                (NodeId::Cs(member.cs), prune.into())
            })),
            Target::Stripe { servers, .. } => {
                let query = Query::Changed { snapshots: snapshot..SnapshotId::CURRENT, blocks: 0..TRIMMED_BLOCK };
                let query = StripeMsg::Query { stripe: chunk, servers: Vec::new(), is_degraded: false, id, query };
                fx.send.push((NodeId::Cs(servers[self.sends % servers.len()]), query.into()));
            }
        }
        (self.sends, self.due) = (self.sends + 1, cx.now + RESEND_INTERVAL);
        None
    }
}

/// A member may have a version that equals its current block, and that the others lack. A resync can take the blocks from one
/// member and the versions from another, so only the blocks that have a version on every member are discarded.
fn merge(first: PruneFindings, second: PruneFindings) -> PruneFindings {
    PruneFindings {
        unneeded: intersect_runs(&first.unneeded, &second.unneeded),
        has_work: first.has_work || second.has_work,
        bytes: first.bytes.max(second.bytes),
    }
}
