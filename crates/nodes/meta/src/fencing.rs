//! Makes a session fence final while some chunk servers have not received it. The leader commits which servers have:
//! the fence's witnesses. Only they are certain to lack the records that the session sends afterwards, so a takeover
//! keeps the session's unconfirmed records only if it has heard from one. See `docs/internals/protocols/fencing.md`.

use crate::MetaServer;
use crate::propose::OnApply;
use meta_state::{Command, SESSION_RETIREMENT_LEVEL};
use std::collections::BTreeSet;
use types::{CsId, SessionId};

/// The fences whose witnesses have yet to be proposed.
#[derive(Debug, Default)]
pub(crate) struct FinalFences {
    wanted: BTreeSet<SessionId>,
    proposed: BTreeSet<SessionId>,
}

/// Asks for the fence of `session` to be made final, and returns true once it is. The caller has to block the session,
/// and to repeat the call after a leader change.
///
/// The witnesses are chosen once, when every running server has acknowledged the fence. They protect the chunks that
/// have a member on one of them.
pub(crate) fn make_final(m: &mut MetaServer, session: SessionId) -> bool {
    let is_settled = m.state.session(session).is_none_or(|s| s.block.is_some_and(|b| b.settled));
    if is_settled || m.state.fence_witnesses(session).is_some() {
        return true;
    }
    if let Some(l) = m.leader.as_mut().filter(|l| !l.final_fences.proposed.contains(&session)) {
        l.final_fences.wanted.insert(session);
    }
    false
}

/// Proposes the witnesses of the fences that every running server has acknowledged.
pub(crate) fn sweep(m: &mut MetaServer) {
    let Some(l) = &mut m.leader else { return };
    let FinalFences { wanted, proposed } = &mut l.final_fences;
    proposed.retain(|s| l.fences.contains_key(s));
    wanted.retain(|s| l.fences.contains_key(s) || l.pending_blocks.contains(s));
    if wanted.is_empty() || m.state.feature_level() < SESSION_RETIREMENT_LEVEL {
        return;
    }
    // A running server that was left out would make takeovers wait for the others needlessly.
    let running: BTreeSet<CsId> = m.servers.iter().filter(|(_, s)| !s.is_dead(m.now)).map(|(cs, _)| *cs).collect();
    let mut commands = Vec::new();
    for (session, fence) in &l.fences {
        if fence.committed && running.is_subset(&fence.acked_by) && wanted.remove(session) {
            proposed.insert(*session);
            commands
                .push(Command::WitnessFence { session: *session, servers: fence.acked_by.iter().copied().collect() });
        }
    }
    for command in commands {
        m.propose(&command, OnApply::Nothing);
    }
}
