//! Evaluates a lease holder's complaint that a member does not reply although its server appears healthy. The cause may
//! be the server, its disk or the holder's own network, so the member is dropped only on a second opinion. See
//! `docs/internals/protocols/reachability.md`.

use super::ChunkServers;
use super::peer_checks::{Opinions, PeerCheck};
use crate::context::Context;
use crate::limits::{
    COMPLAINT_DURATION, COMPLAINT_TTL, DISK_STALL_TIMEOUT, DROP_BUDGET, DROP_BUDGET_WINDOW, PEER_CHECK_INTERVAL,
    PROBE_TIMEOUT,
};
use host::node::Effects;
use marks::coverage_point;
use std::collections::BTreeMap;
use types::{CsId, Nanos, NodeId, SessionId, View};
use wire::{MdsToCs, Msg};

/// A stall is over if none has been reported for this long. The first heartbeat that sees a request reports no stall.
const STALL_TTL: Nanos = Nanos::from_millis(1_600);
/// How long a session is remembered after its last complaint.
const COMPLAINER_TTL: Nanos = Nanos::from_secs(5);
/// How long a server may answer a client's pings but not its requests. A path that has just recovered needs some of it.
const UNSERVED_TIMEOUT: Nanos = Nanos::from_millis(1_500);
/// The least time between two events about the same client and server.
const EVENT_INTERVAL: Nanos = Nanos::from_secs(600);
/// The most events in that time about one client, and about all. A failed switch would otherwise fill the event log.
const EVENTS_PER_CLIENT_MAX: usize = 6;
const EVENTS_MAX: usize = 60;

/// The sender of a complaint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reporter {
    pub session: SessionId,
    /// Clients of earlier releases cannot send their requests through another server.
    pub can_detour: bool,
    /// When it began to complain about this replica.
    pub since: Nanos,
}

/// What to do about a complaint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The member counts as unresponsive.
    Confirmed,
    /// The holder repeats its complaint if the problem lasts.
    Wait,
    /// These servers can reach the member, so the holder's path is at fault.
    Detour(Vec<CsId>),
}

/// A session that has complained about a server.
#[derive(Clone, Debug, Default)]
struct Complainer {
    newest: Nanos,
    /// When the server first and last answered the session's pings, in the latest unbroken series.
    reached: Option<(Nanos, Nanos)>,
    next_detour: Nanos,
}

/// Evidence that a server is unresponsive.
#[derive(Clone, Debug, Default)]
pub(super) struct Suspicion {
    /// How long a disk request has been stalled, as reported by the server.
    stalled: Nanos,
    /// When the latest series of stalls began, and when the server last reported one.
    stalls: Option<(Nanos, Nanos)>,
    probed: Nanos,
    pub check: PeerCheck,
    complainers: BTreeMap<SessionId, Complainer>,
    /// Number of replicas dropped on weak evidence, and the start of that budget window.
    spent: (u64, Nanos),
}

impl Suspicion {
    /// Records for how long the server's oldest disk request has been outstanding.
    pub fn record_stall(&mut self, now: Nanos, stalled: Nanos) {
        self.stalled = stalled;
        if stalled >= PROBE_TIMEOUT {
            self.stalls = Some((self.stalling_since(now).unwrap_or(now.since(stalled)), now));
        }
    }

    fn stalling_since(&self, now: Nanos) -> Option<Nanos> {
        self.stalls.filter(|(_, reported)| now.since(*reported) < STALL_TTL).map(|(began, _)| began)
    }

    fn record_complaint(&mut self, now: Nanos, session: SessionId) {
        if !self.complainers.contains_key(&session) {
            self.complainers.retain(|_, other| now.since(other.newest) < COMPLAINER_TTL);
        }
        self.complainers.entry(session).or_default().newest = now;
    }

    fn has_complained(&self, now: Nanos, session: SessionId) -> bool {
        self.complainers.get(&session).is_some_and(|complainer| now.since(complainer.newest) < COMPLAINER_TTL)
    }

    /// Returns the sessions whose requests go unanswered although their path to the server works.
    fn unserved(&self, now: Nanos) -> Vec<SessionId> {
        let is_lasting =
            |(first, last): (Nanos, Nanos)| now.since(last) <= COMPLAINT_TTL && last.since(first) >= UNSERVED_TIMEOUT;
        self.complainers.iter().filter(|(_, c)| c.reached.is_some_and(is_lasting)).map(|(s, _)| *s).collect()
    }

    /// Returns whether one more replica may be dropped on weak evidence.
    fn spend_budget(&mut self, cx: &Context, cs: CsId) -> bool {
        if cx.now.since(self.spent.1) >= DROP_BUDGET_WINDOW {
            self.spent = (0, cx.now);
        }
        if self.spent.0 >= DROP_BUDGET.max(cx.state.replicas_on(cs) / 100) && cx.rules.drops_have_a_budget {
            coverage_point!("views.budget-spent");
            return false;
        }
        self.spent.0 += 1;
        true
    }

    fn suggest_detour(&mut self, cx: &Context, session: SessionId, opinions: Option<Opinions>) -> Verdict {
        match (self.complainers.get_mut(&session), opinions) {
            (Some(complainer), Some(Opinions { reaching, .. }))
                if !reaching.is_empty() && cx.now >= complainer.next_detour =>
            {
                complainer.next_detour = cx.now + PEER_CHECK_INTERVAL;
                Verdict::Detour(reaching)
            }
            _ => Verdict::Wait,
        }
    }
}

impl ChunkServers {
    /// Decides on a complaint about the member on `cs`.
    pub fn judge_complaint(&mut self, cx: &Context, view: &View, cs: CsId, by: Reporter, fx: &mut Effects) -> Verdict {
        let (now, rules) = (cx.now, cx.rules);
        let (silent, waited) = (self.probe(cx, view, by.since, fx), now.since(by.since));
        // If other members are unresponsive too, the leader itself may be partitioned, or this may be the last good
        // replica.
        if silent == [cs] && waited >= PROBE_TIMEOUT && view.members.len() > 1 && rules.suspects_are_probed {
            coverage_point!("views.probe-failed");
            return Verdict::Confirmed;
        }
        let opinions = rules.complaints_need_second_opinions.then(|| self.ask_peers(cx, view, cs, fx)).flatten();
        // A client that complains about every member says nothing about any of them.
        let has_complained = |other: CsId| self.get(other).is_none_or(|s| s.suspicion.has_complained(now, by.session));
        let is_lasting = waited >= COMPLAINT_DURATION;
        let is_singled_out = is_lasting && view.members.iter().any(|m| m.cs != cs && !has_complained(m.cs));
        let Some(server) = self.servers.get_mut(&cs) else { return Verdict::Confirmed };
        let (is_slow, suspicion) = (server.is_slow(now), &mut server.suspicion);
        suspicion.record_complaint(now, by.session);
        if is_slow && is_singled_out {
            return Verdict::Confirmed;
        }
        if let Some(began) = suspicion.stalling_since(now) {
            coverage_point!("views.disk-waited-for");
            let limit = if rules.short_stalls_are_tolerated { DISK_STALL_TIMEOUT } else { Nanos::ZERO };
            let is_overdue = suspicion.stalled.max(now.since(began.max(by.since))) >= limit;
            return if is_lasting && is_overdue { Verdict::Confirmed } else { Verdict::Wait };
        }
        let unserved = suspicion.unserved(now);
        let is_unserved = is_singled_out && unserved.contains(&by.session);
        let is_confirmed = match &opinions {
            _ if !is_lasting => false,
            _ if is_unserved && unserved.len() > 1 => true,
            // Servers that are cut off together reach each other, so only a member's success outweighs two hosts.
            Some(Opinions { reaching, failing_hosts: 2.. }) if reaching.iter().all(|cs| view.on(*cs).is_none()) => true,
            // It is a tie which of two hosts is at fault.
            Some(Opinions { reaching, failing_hosts: 1 }) if reaching.is_empty() => suspicion.spend_budget(cx, cs),
            Some(_) if by.can_detour => is_unserved && suspicion.spend_budget(cx, cs),
            // Without a detour, the holder can continue only if the member is dropped.
            _ => (is_singled_out || !rules.complaints_need_second_opinions) && suspicion.spend_budget(cx, cs),
        };
        if is_confirmed { Verdict::Confirmed } else { suspicion.suggest_detour(cx, by.session, opinions) }
    }

    /// Looks for another path to the server of a joining replica that does not reply to the holder.
    pub fn find_detour(&mut self, cx: &Context, view: &View, cs: CsId, by: SessionId, fx: &mut Effects) -> Verdict {
        let opinions = self.ask_peers(cx, view, cs, fx);
        let Some(server) = self.servers.get_mut(&cs) else { return Verdict::Wait };
        server.suspicion.record_complaint(cx.now, by);
        server.suspicion.suggest_detour(cx, by, opinions)
    }

    /// Records that `cs` has answered a ping of a session that complains about it.
    pub fn record_reachable(&mut self, cx: &Context, session: SessionId, cs: CsId) {
        let complainer = self.servers.get_mut(&cs).and_then(|server| server.suspicion.complainers.get_mut(&session));
        if let Some(Complainer { reached, .. }) = complainer {
            let series = reached.filter(|(_, last)| cx.now.since(*last) <= COMPLAINT_TTL);
            *reached = Some((series.map_or(cx.now, |(first, _)| first), cx.now));
        }
    }

    /// Records that the session cannot reach `cs`. Returns whether that is worth an event.
    pub fn record_cut_off(&mut self, cx: &Context, session: SessionId, cs: CsId) -> bool {
        let is_running = self.is_running(cx, cs);
        let logged = &mut self.term.cut_off;
        logged.retain(|_, at| cx.now.since(*at) < EVENT_INTERVAL);
        let is_within_limits =
            logged.len() < EVENTS_MAX && logged.keys().filter(|(s, _)| *s == session).count() < EVENTS_PER_CLIENT_MAX;
        let is_news = is_running && is_within_limits && !logged.contains_key(&(session, cs));
        logged.extend(is_news.then_some(((session, cs), cx.now)));
        is_news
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
