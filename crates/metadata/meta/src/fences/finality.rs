//! Makes a session fence final while some chunk servers have not received it. The leader commits which servers have:
//! the fence's witnesses. Only they are certain to lack the records that the session sends afterwards, so a takeover
//! keeps the session's unconfirmed records only if it has heard from one. See `docs/internals/protocols/fencing.md`.

use super::{Fences, SessionFence};
use crate::context::Context;
use crate::limits::RETRY_INTERVAL;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use meta_state::{Command, SESSION_RETIREMENT_LEVEL, Witnesses};
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Member, Nanos, SessionId};
use wire::coordination::query::PARTIAL_FENCES_LEVEL;

/// How long the choice of witnesses waits for a running server, which may be unable to store the fence.
const PATIENCE: Nanos = Nanos::from_secs(2);

/// The fences whose witnesses have yet to be proposed.
#[derive(Debug, Default)]
pub(super) struct FinalFences {
    /// With the time of the first request.
    wanted: BTreeMap<SessionId, Nanos>,
    /// The round that is in the log.
    proposed: BTreeMap<SessionId, u32>,
    /// When to look for fences that a server has missed.
    next_check: Nanos,
}

fn committed_rounds(cx: &Context, session: SessionId) -> u32 {
    cx.state.fence_witnesses(session).map_or(0, |witnesses| witnesses.rounds())
}

/// Whether a chunk may have a member that has acknowledged the fence, but none that is a witness.
fn needs_another_round(cx: &Context, fence: &SessionFence, witnesses: &Witnesses) -> bool {
    if cx.state.feature_level() < PARTIAL_FENCES_LEVEL || !cx.rules.witnesses_are_added {
        return false;
    }
    let replicas = cx.state.replicas();
    let others = BTreeSet::from_iter(replicas.servers().filter(|cs| !witnesses.contains(*cs)));
    !others.is_disjoint(&fence.acked_by) && replicas.may_have_chunks_within(&others)
}

impl Fences {
    /// Whether takeovers know which servers rejected the session in time, for every chunk that the fence has reached.
    pub fn is_final(&self, cx: &Context, session: SessionId) -> bool {
        let is_settled = cx.state.session(session).is_none_or(|s| s.block.is_some_and(|b| b.settled));
        let are_enough = |witnesses| !self.get(session).is_some_and(|fence| needs_another_round(cx, fence, &witnesses));
        is_settled || cx.state.fence_witnesses(session).is_some_and(are_enough)
    }

    /// Asks for the fence of `session` to be made final, and returns true once it is. The caller has to block the session,
    /// and to repeat the call after a leader change.
    ///
    /// The witnesses are chosen when every running server has acknowledged the fence or has had time to. They protect the
    /// chunks that have a member on one of them. The other chunks get theirs in later rounds.
    pub fn make_final(&mut self, cx: &Context, session: SessionId) -> bool {
        let is_final = self.is_final(cx, session);
        if !is_final && !self.final_fences.proposed.contains_key(&session) {
            self.final_fences.wanted.entry(session).or_insert(cx.now);
        }
        is_final
    }

    /// Whether `earlier` stored the session's fence while `later` may still have accepted its records for some time.
    pub fn was_stored_before(&self, cx: &Context, session: SessionId, earlier: CsId, later: CsId) -> bool {
        // The times are those of this term, in which the fence may have been repeated.
        if cx.state.fence_witnesses(session).is_some_and(|witnesses| witnesses.precedes(later, earlier)) {
            return false;
        }
        let acked_at = |cs: CsId| self.get(session).and_then(|fence| fence.acked_at.get(&cs).copied());
        let lead = acked_at(later).unwrap_or(cx.now).since(acked_at(earlier).unwrap_or(cx.now));
        lead >= PATIENCE && cx.rules.earlier_fences_are_awaited
    }

    /// Makes the fences final that a server has missed, once every chunk has a member that has not. An earlier choice would
    /// make takeovers wait for fewer witnesses. Also asks for the later rounds of fences that are final already.
    fn request_for_missed_fences(&mut self, cx: &Context) {
        let FinalFences { wanted, proposed, next_check } = &mut self.final_fences;
        if cx.now < *next_check {
            return;
        }
        *next_check = cx.now + RETRY_INTERVAL;
        for (session, fence) in self.fences.iter_mut().filter(|(session, _)| !proposed.contains_key(session)) {
            if fence.witnessed_acknowledgements == fence.acked_by.len() {
                continue;
            }
            if let Some(witnesses) = cx.state.fence_witnesses(*session) {
                match needs_another_round(cx, fence, &witnesses) {
                    true => _ = wanted.entry(*session).or_insert(cx.now),
                    false => fence.witnessed_acknowledgements = fence.acked_by.len(),
                }
                continue;
            }
            let is_due = fence.attempts > 1 && cx.rules.all_fences_have_witnesses;
            let Some(first) = fence.acked_at.values().min().filter(|_| is_due) else { continue };
            let missing = fence.servers_without(&cx.state);
            if !missing.is_empty() && !cx.state.replicas().may_have_chunks_within(&missing) {
                wanted.entry(*session).or_insert(*first);
            }
        }
    }

    /// Proposes the witnesses of the fences that have waited long enough.
    pub fn sweep_witnesses(&mut self, cx: &Context, log: &mut RaftLog, servers: &ChunkServers) {
        let is_in_log = |session: &SessionId, round: &mut u32| {
            self.fences.contains_key(session) && committed_rounds(cx, *session) == *round
        };
        self.final_fences.proposed.retain(is_in_log);
        if cx.state.feature_level() >= SESSION_RETIREMENT_LEVEL {
            self.request_for_missed_fences(cx);
        }
        let wanted = &mut self.final_fences.wanted;
        wanted.retain(|s, _| self.fences.contains_key(s) || self.pending_blocks.contains(s));
        if wanted.is_empty() || cx.state.feature_level() < SESSION_RETIREMENT_LEVEL {
            return;
        }
        // A running server that was left out would make takeovers wait for the others needlessly.
        let running: BTreeSet<CsId> = servers.iter().filter(|(_, s)| !s.is_dead(cx.now)).map(|(cs, _)| *cs).collect();
        let choose = |(session, since): (&SessionId, &Nanos)| {
            let fence = self.fences.get(session).filter(|fence| fence.committed)?;
            let is_late = cx.now.since(*since) >= PATIENCE && !fence.acked_by.is_empty();
            (is_late || running.is_subset(&fence.acked_by))
                .then(|| (*session, fence.acked_by.iter().copied().collect()))
        };
        for (session, servers) in wanted.iter().filter_map(choose).collect::<Vec<_>>() {
            if self.is_final(cx, session) {
                self.final_fences.wanted.remove(&session);
                continue;
            }
            let round = committed_rounds(cx, session);
            let command = match round {
                0 => Command::WitnessFence { session, servers },
                _ => Command::AddWitnesses { session, servers },
            };
            if log.propose(cx, &command, OnApply::Nothing) {
                self.final_fences.wanted.remove(&session);
                self.final_fences.proposed.insert(session, round);
            }
        }
    }
}

/// Whether the session's fence is final, and `cs` is not among the first witnesses of the chunk that has these `members`.
pub(crate) fn has_missed_fence(cx: &Context, session: SessionId, cs: CsId, members: &[Member]) -> bool {
    cx.state.fence_witnesses(session).is_some_and(|witnesses| {
        let is_preceded = members.iter().any(|member| witnesses.precedes(member.cs, cs));
        !witnesses.contains(cs) || is_preceded && cx.rules.first_witnesses_decide
    })
}
