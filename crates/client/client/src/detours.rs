//! Sends the requests for a chunk server through another one while the direct path is broken. The other components are
//! unaware of that. See `docs/internals/protocols/reachability.md`.

use crate::env::Env;
use host::node::Effects;
use marks::coverage_point;
use std::collections::{BTreeMap, VecDeque};
use types::{CsId, MdsId, Nanos, NodeId, SessionId};
use wire::reach::{Forwarded, ReachMsg};

/// The next server is tried if no reply has come through the current one for this long.
const RELAY_TIMEOUT: Nanos = Nanos::from_millis(500);
/// The interval at which the direct path is tested, while there are requests.
const PING_INTERVAL: Nanos = Nanos::from_millis(500);
/// A direct path that stays broken for this long is reported for the event log.
const REPORT_AFTER: Nanos = Nanos::from_secs(1);
/// The most servers that are remembered for one detour.
const RELAYS_MAX: usize = 32;

#[derive(Debug)]
struct Detour {
    /// The servers that can reach the target. The first one is in use.
    via: VecDeque<CsId>,
    /// When the oldest request was sent that no reply has followed.
    waiting_since: Option<Nanos>,
    next_ping: Nanos,
    /// When the first ping was sent, or when a message last came over the direct path.
    since: Nanos,
    /// The leader that suggested the detour.
    leader: MdsId,
    is_reported: bool,
}

impl Detour {
    /// Tests the direct path if that is due, and reports once that it stays broken.
    fn ping(&mut self, now: Nanos, session: SessionId, target: CsId, fx: &mut Effects) {
        if now < self.next_ping {
            return;
        }
        self.next_ping = now + PING_INTERVAL;
        fx.send.push((NodeId::Cs(target), ReachMsg::ping().into()));
        if now.since(self.since) >= REPORT_AFTER && !std::mem::replace(&mut self.is_reported, true) {
            fx.send.push((NodeId::Mds(self.leader), ReachMsg::Unreachable { session, target }.into()));
        }
    }
    fn try_next(&mut self) {
        self.via.rotate_left(1);
        self.waiting_since = None;
    }
}

/// The leader's notice that the servers `via` can reach `target`.
pub(crate) struct Suggestion {
    pub leader: MdsId,
    pub target: CsId,
    /// In the order of preference.
    pub via: Vec<CsId>,
}

/// The chunk servers that are not reached directly.
#[derive(Debug, Default)]
pub(crate) struct Detours(BTreeMap<CsId, Detour>);

impl Detours {
    /// Starts a detour or adds servers to it.
    pub fn on_suggested(&mut self, env: &Env, session: SessionId, suggestion: Suggestion, fx: &mut Effects) {
        let (Suggestion { leader, target, mut via }, now) = (suggestion, env.now());
        if via.is_empty() {
            return;
        }
        let new = Detour {
            via: VecDeque::new(),
            waiting_since: None,
            next_ping: now,
            since: now,
            leader,
            is_reported: false,
        };
        // Servers that need a detour themselves go last.
        via.sort_by_key(|cs| self.0.contains_key(cs));
        let detour = self.0.entry(target).or_insert(new);
        via.retain(|cs| !detour.via.contains(cs));
        detour.via.truncate(RELAYS_MAX);
        detour.via.extend(via);
        detour.leader = leader;
        detour.ping(now, session, target, fx);
    }
    /// Returns to the direct path. If requests still go unanswered, the leader then knows that the server is at fault.
    pub fn on_pong(&mut self, session: SessionId, target: CsId, fx: &mut Effects) {
        if let Some(detour) = self.0.remove(&target) {
            fx.send.push((NodeId::Mds(detour.leader), ReachMsg::Reachable { session, target }.into()));
        }
    }
    /// Handles a message that `cs` has sent directly. The path works, and the ping may be queued behind earlier requests.
    pub fn on_direct_message(&mut self, cs: CsId, now: Nanos) {
        if let Some(detour) = self.0.get_mut(&cs) {
            detour.since = now;
        }
    }
    /// Handles a relayed reply from `target`.
    pub fn on_reply(&mut self, target: CsId) {
        self.0.entry(target).and_modify(|detour| detour.waiting_since = None);
    }
    /// Handles the leader's notice that `cs` is dead.
    pub fn on_down(&mut self, cs: CsId) {
        self.0.remove(&cs);
        self.on_reset(cs);
    }
    /// Handles a broken connection. Returns whether requests for `cs` were using it.
    pub fn on_reset(&mut self, cs: CsId) -> bool {
        self.0.values_mut().filter(|detour| detour.via.front() == Some(&cs)).for_each(Detour::try_next);
        !self.0.contains_key(&cs)
    }

    /// Redirects the requests from index `first` of the effects.
    pub fn reroute(&mut self, env: &Env, session: SessionId, first: usize, fx: &mut Effects) {
        if self.0.is_empty() {
            return;
        }
        let (now, client) = (env.now(), env.config().incarnation);
        for (to, message) in fx.send.split_off(first) {
            let (server, detour) = if let NodeId::Cs(cs) = to
                && Forwarded::can_carry(&message)
                && let Some(detour) = self.0.get_mut(&cs)
            {
                (cs, detour)
            } else {
                fx.send.push((to, message));
                continue;
            };
            detour.ping(now, session, server, fx);
            if detour.waiting_since.is_some_and(|since| now.since(since) >= RELAY_TIMEOUT) {
                detour.try_next();
            }
            coverage_point!("client.detour");
            detour.waiting_since.get_or_insert(now);
            fx.send.push((NodeId::Cs(detour.via[0]), Forwarded { client, server, message }.into()));
        }
    }
}
