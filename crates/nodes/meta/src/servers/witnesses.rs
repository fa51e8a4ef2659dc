//! Evaluates a lease holder's complaint that a member does not reply although its server appears healthy. The cause may
//! be the server, its disk or the holder's own network. The member is dropped promptly if a second source confirms the
//! complaint. On one holder's complaint alone, it is dropped only after a delay and within a budget.

use super::ChunkServers;
use crate::context::Context;
use crate::limits::{
    COMPLAINT_DURATION, COMPLAINT_TTL, DISK_STALL_TIMEOUT, DROP_BUDGET, DROP_BUDGET_WINDOW, PROBE_TIMEOUT,
};
use host::node::Effects;
use marks::mark;
use types::{CsId, Nanos, NodeId, SessionId, View};
use wire::{MdsToCs, Msg};

/// Evidence that a server is unresponsive.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspicion {
    /// How long a disk request has been stalled, as reported by the server.
    stalled: Nanos,
    /// When the server last reported a stall.
    stalled_at: Option<Nanos>,
    probed: Nanos,
    /// The session that complained last, and when.
    last_complaint: (SessionId, Nanos),
    /// Until this time, the server counts as having complaints from two sessions.
    corroborated_until: Nanos,
    /// Number of replicas dropped on a single holder's complaint, and the start of that budget window.
    spent: (u64, Nanos),
}

impl Suspicion {
    /// Records for how long the server's oldest disk request has been outstanding.
    pub fn record_stall(&mut self, now: Nanos, stalled: Nanos) {
        self.stalled = stalled;
        if stalled >= PROBE_TIMEOUT {
            self.stalled_at = Some(now);
        }
    }
}

impl ChunkServers {
    /// Returns true if the member on `cs` should be treated as unresponsive. Session `by` has been complaining since
    /// `first`.
    pub fn confirm_complaint(
        &mut self,
        cx: &Context,
        view: &View,
        cs: CsId,
        by: SessionId,
        first: Nanos,
        fx: &mut Effects,
    ) -> bool {
        let (now, rules) = (cx.now, cx.rules);
        let silent = self.probe(cx, view, first, fx);
        // If other members are unresponsive too, the leader itself may be partitioned, or this may be the last good
        // replica.
        if silent == [cs] && now.since(first) >= PROBE_TIMEOUT && view.members.len() > 1 && rules.suspects_are_probed {
            mark!("views.probe-failed");
            return true;
        }
        let budget = DROP_BUDGET.max(cx.state.replicas_on(cs) / 100);
        let Some(server) = self.servers.get_mut(&cs) else { return true };
        let (slow, suspicion) = (server.is_slow(now), &mut server.suspicion);
        let (before, at) = std::mem::replace(&mut suspicion.last_complaint, (by, now));
        if before != by && before.is_some() && now.since(at) <= COMPLAINT_TTL {
            suspicion.corroborated_until = now + COMPLAINT_TTL;
        }
        if now.since(first) < COMPLAINT_DURATION {
            return false;
        }
        if !slow && suspicion.stalled_at.is_some_and(|at| at >= first) && rules.short_stalls_are_tolerated {
            mark!("views.disk-waited-for");
            return suspicion.stalled >= DISK_STALL_TIMEOUT || now.since(first) >= DISK_STALL_TIMEOUT;
        }
        if slow || now < suspicion.corroborated_until || !rules.drops_have_a_budget {
            return true;
        }
        if now.since(suspicion.spent.1) >= DROP_BUDGET_WINDOW {
            suspicion.spent = (0, now);
        }
        if suspicion.spent.0 >= budget {
            mark!("views.budget-spent");
            return false;
        }
        suspicion.spent.0 += 1;
        true
    }

    /// Probes the servers of a view that have been silent since `since`, and returns them.
    fn probe(&mut self, cx: &Context, view: &View, since: Nanos, fx: &mut Effects) -> Vec<CsId> {
        let mut silent = vec![];
        for member in &view.members {
            let Some(server) = self.servers.get_mut(&member.cs).filter(|server| server.last_seen <= since) else {
                continue;
            };
            silent.push(member.cs);
            if cx.now.since(server.suspicion.probed).0 >= PROBE_TIMEOUT.0 / 4 {
                server.suspicion.probed = cx.now;
                fx.send.push((NodeId::Cs(member.cs), Msg::MdsToCs(MdsToCs::Probe)));
            }
        }
        silent
    }
}
