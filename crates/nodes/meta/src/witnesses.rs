//! A holder misses an answer of a member whose server seems well. That may be the server, its disk, or the holder's own network:
//! the member goes when somebody else bears witness, and on the holder's word alone only late and within a budget.

use crate::MetaServer;
use crate::limits::{ACCUSATION_KEPT, ACCUSED, BUDGET, BUDGET_SPAN, HICCUP, PROBE};
use host::node::Effects;
use marks::mark;
use types::{CsId, Nanos, NodeId, SessionId, View};
use wire::{MdsToCs, Msg};

/// What speaks against a server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Charges {
    /// For how long its disk has left a request unanswered, by its own word.
    pub stalled: Nanos,
    /// When it said so last.
    pub stalled_at: Option<Nanos>,
    probed: Nanos,
    /// Who accused it last, and when.
    accuser: (SessionId, Nanos),
    /// Until then it counts as accused by two.
    by_two: Nanos,
    /// Copies dropped on one holder's word, and since when.
    spent: (u64, Nanos),
}

impl MetaServer {
    /// Is it to be believed that the member on `cs` is silent, as `by` has been saying since `first`?
    pub(crate) fn witnessed(&mut self, view: &View, cs: CsId, by: SessionId, first: Nanos, fx: &mut Effects) -> bool {
        let (now, rules) = (self.now, self.cfg.rules);
        let silent = self.probe(view, first, fx);
        // While others are silent too it may be the leader who is cut off, or this may be the last good copy.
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
    /// Asks the servers of a view that were not heard of after `since`, and says which they are.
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
