//! Evaluates a lease holder's complaint that a member does not reply although its server appears healthy. The cause may
//! be the server, its disk or the holder's own network. The member is dropped promptly if a second source confirms the
//! complaint. On one holder's complaint alone, it is dropped only after a delay and within a budget.

use crate::MetaServer;
use crate::limits::{ACCUSATION_KEPT, ACCUSED, BUDGET, BUDGET_SPAN, HICCUP, PROBE};
use host::node::Effects;
use marks::mark;
use types::{CsId, Nanos, NodeId, SessionId, View};
use wire::{MdsToCs, Msg};

/// Evidence that a server is unresponsive.
#[derive(Clone, Debug, Default)]
pub(crate) struct Charges {
    /// How long a disk request has been stalled, as reported by the server.
    pub stalled: Nanos,
    /// When the server last reported a stall.
    pub stalled_at: Option<Nanos>,
    probed: Nanos,
    /// The session that complained last, and when.
    accuser: (SessionId, Nanos),
    /// Until this time, the server counts as having complaints from two sessions.
    by_two: Nanos,
    /// Number of replicas dropped on a single holder's complaint, and the start of that budget window.
    spent: (u64, Nanos),
}

impl MetaServer {
    /// Returns true if the member on `cs` should be treated as unresponsive. Session `by` has been complaining since
    /// `first`.
    pub(crate) fn witnessed(&mut self, view: &View, cs: CsId, by: SessionId, first: Nanos, fx: &mut Effects) -> bool {
        let (now, rules) = (self.now, self.cfg.rules);
        let silent = self.probe(view, first, fx);
        // If other members are unresponsive too, the leader itself may be partitioned, or this may be the last good
        // replica.
        if silent == [cs] && now.since(first) >= PROBE && view.members.len() > 1 && rules.accused_are_probed {
            mark!("views.probe-failed");
            return true;
        }
        let budget = BUDGET.max(self.state.copies_on(cs) / 100);
        let Some(s) = self.servers.get_mut(&cs) else { return true };
        let (slow, c) = (s.slow(now), &mut s.charges);
        let (before, at) = std::mem::replace(&mut c.accuser, (by, now));
        if before != by && before.is_some() && now.since(at) <= ACCUSATION_KEPT {
            c.by_two = now + ACCUSATION_KEPT;
        }
        if now.since(first) < ACCUSED {
            return false;
        }
        if !slow && c.stalled_at.is_some_and(|at| at >= first) && rules.hiccups_are_waited_for {
            mark!("views.disk-waited-for");
            return c.stalled >= HICCUP || now.since(first) >= HICCUP;
        }
        if slow || now < c.by_two || !rules.drops_have_a_budget {
            return true;
        }
        if now.since(c.spent.1) >= BUDGET_SPAN {
            c.spent = (0, now);
        }
        if c.spent.0 >= budget {
            mark!("views.budget-spent");
            return false;
        }
        c.spent.0 += 1;
        true
    }
    /// Probes the servers of a view that have been silent since `since`, and returns them.
    fn probe(&mut self, view: &View, since: Nanos, fx: &mut Effects) -> Vec<CsId> {
        let mut silent = vec![];
        for m in &view.members {
            let Some(s) = self.servers.get_mut(&m.cs).filter(|s| s.heard <= since) else { continue };
            silent.push(m.cs);
            if self.now.since(s.charges.probed).0 >= PROBE.0 / 4 {
                s.charges.probed = self.now;
                fx.send.push((NodeId::Cs(m.cs), Msg::MdsToCs(MdsToCs::Probe)));
            }
        }
        silent
    }
}
