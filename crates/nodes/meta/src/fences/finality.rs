//! Makes a session fence final while some chunk servers have not received it. The leader commits which servers have:
//! the fence's witnesses. Only they are certain to lack the records that the session sends afterwards, so a takeover
//! keeps the session's unconfirmed records only if it has heard from one. See `docs/internals/protocols/fencing.md`.

use super::Fences;
use crate::context::Context;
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

    /// Proposes the witnesses of the fences that have waited long enough.
    pub fn sweep_witnesses(&mut self, cx: &Context, log: &mut RaftLog, servers: &ChunkServers) {
        let FinalFences { wanted, proposed } = &mut self.final_fences;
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
