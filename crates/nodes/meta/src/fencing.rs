//! Makes a session fence final while some chunk servers have not received it. The leader commits which servers have:
//! the fence's witnesses. Only they are certain to lack the records that the session sends afterwards, so a takeover
//! keeps the session's unconfirmed records only if it has heard from one. See `docs/internals/protocols/fencing.md`.

use crate::MetaServer;
use crate::leader::Leader;
use crate::propose::OnApply;
use meta_state::{Command, SESSION_RETIREMENT_LEVEL, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos, SessionId};
use wire::share::Sharing;

/// How long the choice of witnesses waits for a running server, which may be unable to store the fence.
const PATIENCE: Nanos = Nanos::from_secs(2);

/// The fences whose witnesses have yet to be proposed.
#[derive(Debug, Default)]
pub(crate) struct FinalFences {
    /// With the time of the first request.
    wanted: BTreeMap<SessionId, Nanos>,
    proposed: BTreeSet<SessionId>,
}

/// Asks for the fence of `session` to be made final, and returns true once it is. The caller has to block the session,
/// and to repeat the call after a leader change.
///
/// The witnesses are chosen once, when every running server has acknowledged the fence or has had time to. They
/// protect the chunks that have a member on one of them.
pub(crate) fn make_final(m: &mut MetaServer, session: SessionId) -> bool {
    let is_settled = m.state.session(session).is_none_or(|s| s.block.is_some_and(|b| b.settled));
    if is_settled || m.state.fence_witnesses(session).is_some() {
        return true;
    }
    if let Some(l) = m.leader.as_mut().filter(|l| !l.final_fences.proposed.contains(&session)) {
        l.final_fences.wanted.entry(session).or_insert(m.now);
    }
    false
}

/// Proposes the witnesses of the fences that have waited long enough.
pub(crate) fn sweep(m: &mut MetaServer) {
    let Some(l) = &mut m.leader else { return };
    let FinalFences { wanted, proposed } = &mut l.final_fences;
    proposed.retain(|s| l.fences.contains_key(s));
    wanted.retain(|s, _| l.fences.contains_key(s) || l.pending_blocks.contains(s));
    if wanted.is_empty() || m.state.feature_level() < SESSION_RETIREMENT_LEVEL {
        return;
    }
    // A running server that was left out would make takeovers wait for the others needlessly.
    let running: BTreeSet<CsId> = m.servers.iter().filter(|(_, s)| !s.is_dead(m.now)).map(|(cs, _)| *cs).collect();
    let choose = |(session, since): (&SessionId, &Nanos)| {
        let fence = l.fences.get(session).filter(|fence| fence.committed)?;
        let is_late = m.now.since(*since) >= PATIENCE && !fence.acked_by.is_empty();
        (is_late || running.is_subset(&fence.acked_by)).then(|| (*session, fence.acked_by.iter().copied().collect()))
    };
    for (session, servers) in wanted.iter().filter_map(choose).collect::<Vec<_>>() {
        if m.propose(&Command::WitnessFence { session, servers }, OnApply::Nothing)
            && let Some(l) = &mut m.leader
        {
            l.final_fences.wanted.remove(&session);
            l.final_fences.proposed.insert(session);
        }
    }
}

/// Returns the sessions that may write for `session`: itself, and the write proxies if it can share files. Returns `None`
/// if this leader does not know the leases of them all.
pub(crate) fn writers_for(state: &State, l: &Leader, session: SessionId) -> Option<Vec<SessionId>> {
    let mut writers = vec![session];
    if l.attached.get(&session)?.sharing != Sharing::No {
        let origins = &state.coordination().origins;
        let may_be_proxy = |other: SessionId| origins.get(other).is_none_or(|origin| origin.name.is_empty());
        let open =
            state.sessions().filter(|(other, row)| may_be_proxy(*other) && !row.block.is_some_and(|b| b.settled));
        writers.extend(open.map(|(other, _)| other));
    }
    let mut known = Vec::new();
    for writer in writers {
        known.extend((l.attached.get(&writer)?.sharing == Sharing::WriteProxy || writer == session).then_some(writer));
    }
    Some(known)
}
