//! Makes a session fence final while some chunk servers have not received it. The leader commits which servers have:
//! the fence's witnesses. Only they are certain to lack the records that the session sends afterwards, so a takeover
//! keeps the session's unconfirmed records only if it has heard from one. See `docs/internals/protocols/fencing.md`.

use super::Fences;
use crate::context::Context;
use crate::limits::RETRY_INTERVAL;
use crate::log::{OnApply, RaftLog};
use crate::servers::ChunkServers;
use meta_state::{Command, SESSION_RETIREMENT_LEVEL};
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos, SessionId};

/// How long the choice of witnesses waits for a running server, which may be unable to store the fence.
const PATIENCE: Nanos = Nanos::from_secs(2);

/// The fences whose witnesses have yet to be proposed.
#[derive(Debug, Default)]
pub(super) struct FinalFences {
    /// With the time of the first request.
    wanted: BTreeMap<SessionId, Nanos>,
    proposed: BTreeSet<SessionId>,
    /// When to look for fences that a server has missed.
    next_check: Nanos,
}

impl Fences {
    /// Asks for the fence of `session` to be made final, and returns true once it is. The caller has to block the session,
    /// and to repeat the call after a leader change.
    ///
    /// The witnesses are chosen once, when every running server has acknowledged the fence or has had time to. They
    /// protect the chunks that have a member on one of them.
    pub fn make_final(&mut self, cx: &Context, session: SessionId) -> bool {
        let is_settled = cx.state.session(session).is_none_or(|s| s.block.is_some_and(|b| b.settled));
        if is_settled || cx.state.fence_witnesses(session).is_some() {
            return true;
        }
        if !self.final_fences.proposed.contains(&session) {
            self.final_fences.wanted.entry(session).or_insert(cx.now);
        }
        false
    }

    /// Whether `earlier` stored the session's fence while `later` may still have accepted its records for some time.
    pub fn was_stored_before(&self, cx: &Context, session: SessionId, earlier: CsId, later: CsId) -> bool {
        let witnesses = cx.state.fence_witnesses(session).unwrap_or_default();
        // The times are those of this term, in which the fence may have been repeated.
        if witnesses.contains(&later) && !witnesses.contains(&earlier) {
            return false;
        }
        let acked_at = |cs: CsId| self.get(session).and_then(|fence| fence.acked_at.get(&cs).copied());
        let lead = acked_at(later).unwrap_or(cx.now).since(acked_at(earlier).unwrap_or(cx.now));
        lead >= PATIENCE && cx.rules.earlier_fences_are_awaited
    }

    /// Makes the fences final that a server has missed, once every chunk has a member that has not. The witnesses are
    /// chosen only once, so an earlier choice would leave chunks without one.
    fn request_for_missed_fences(&mut self, cx: &Context) {
        let FinalFences { wanted, proposed, next_check } = &mut self.final_fences;
        if cx.now < *next_check || !cx.rules.all_fences_have_witnesses {
            return;
        }
        *next_check = cx.now + RETRY_INTERVAL;
        for (session, fence) in &self.fences {
            let is_open = !proposed.contains(session) && cx.state.fence_witnesses(*session).is_none();
            let Some(first) = fence.acked_at.values().min().filter(|_| is_open && fence.attempts > 1) else { continue };
            let missing = fence.servers_without(&cx.state);
            if !missing.is_empty() && !cx.state.replicas().may_have_chunks_within(&missing) {
                wanted.entry(*session).or_insert(*first);
            }
        }
    }

    /// Proposes the witnesses of the fences that have waited long enough.
    pub fn sweep_witnesses(&mut self, cx: &Context, log: &mut RaftLog, servers: &ChunkServers) {
        if cx.state.feature_level() >= SESSION_RETIREMENT_LEVEL {
            self.request_for_missed_fences(cx);
        }
        let FinalFences { wanted, proposed, .. } = &mut self.final_fences;
        proposed.retain(|s| self.fences.contains_key(s));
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
            if log.propose(cx, &Command::WitnessFence { session, servers }, OnApply::Nothing) {
                self.final_fences.wanted.remove(&session);
                self.final_fences.proposed.insert(session);
            }
        }
    }
}
