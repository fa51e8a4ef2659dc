//! Finds the metadata leader, and paces the heartbeats. While the leader is in doubt they go to all servers, because
//! trying one after another would use up the lease.

use host::node::Effects;
use types::{MdsId, Nanos, NodeId, Term};
use wire::coordination::{CoordinationMsg, Timing};

/// The interval between attempts while no leader replies.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(100);
/// The interval between attempts to join after a refusal.
const REFUSED_INTERVAL: Nanos = Nanos::from_millis(250);

#[derive(Debug)]
pub struct LeaderLink {
    servers: Vec<MdsId>,
    /// The servers with their addresses, as the leader last reported them.
    reported: Vec<(MdsId, String)>,
    has_changed: bool,
    leader: Option<MdsId>,
    term: Term,
    /// When the latest message was sent, and the latest one that was answered.
    sent: Nanos,
    answered: Nanos,
    next_retry: Nanos,
    /// The server that connected last runs a release without agents.
    pub is_outdated: bool,
}

impl LeaderLink {
    pub fn new(servers: Vec<MdsId>) -> LeaderLink {
        let (sent, answered, next_retry) = (Nanos::ZERO, Nanos::ZERO, Nanos::ZERO);
        let (reported, leader, term) = (Vec::new(), None, Term(0));
        LeaderLink {
            servers,
            reported,
            has_changed: false,
            leader,
            term,
            sent,
            answered,
            next_retry,
            is_outdated: false,
        }
    }

    pub fn known(&self) -> Option<NodeId> {
        self.leader.map(NodeId::Mds)
    }

    pub fn take_changed_servers(&mut self) -> Option<Vec<(MdsId, String)>> {
        std::mem::take(&mut self.has_changed).then(|| self.reported.clone())
    }

    /// Returns true if requests in flight may have been lost with the previous leader or connection.
    pub fn on_lease(
        &mut self,
        from: MdsId,
        term: Term,
        stamp: Nanos,
        servers: Vec<(MdsId, String)>,
        fx: &mut Effects,
    ) -> bool {
        if term < self.term {
            return false;
        }
        if !servers.is_empty() && servers != self.reported {
            self.servers = servers.iter().map(|(id, _)| *id).collect();
            fx.address.extend(servers.iter().map(|(id, address)| (NodeId::Mds(*id), address.clone())));
            (self.reported, self.has_changed) = (servers, true);
        }
        self.answered = self.answered.max(stamp);
        let before = (self.leader.replace(from), std::mem::replace(&mut self.term, term));
        before != (Some(from), term)
    }

    /// The list of another server may be stale, so it only adds to the known servers.
    pub fn on_not_leader(&mut self, from: MdsId, servers: Vec<(MdsId, String)>, fx: &mut Effects) {
        self.on_reset(from);
        for (id, address) in servers {
            if !self.servers.contains(&id) {
                self.servers.push(id);
                fx.address.push((NodeId::Mds(id), address));
            }
        }
    }

    /// The next lease replaces these addresses with the leader's own list.
    pub fn on_discovery(&mut self, servers: Vec<(MdsId, String)>, fx: &mut Effects) {
        self.reported.clear();
        self.has_changed = false;
        for (id, address) in servers {
            self.servers.extend((!self.servers.contains(&id)).then_some(id));
            fx.address.push((NodeId::Mds(id), address));
        }
    }

    pub fn on_reset(&mut self, server: MdsId) {
        self.leader.take_if(|leader| *leader == server);
    }

    pub fn explain_silence(&self) -> &'static str {
        match self.is_outdated {
            true => "a metadata server runs a release without agents; upgrade the servers",
            false => "no metadata leader replies; see `pstorage status`",
        }
    }

    pub fn next_retry(&self) -> Nanos {
        self.next_retry
    }

    pub fn slow_down(&mut self, now: Nanos) {
        self.next_retry = now + REFUSED_INTERVAL;
    }

    /// Sends a message to all servers, unless one was sent recently.
    pub fn send_if_due(&mut self, now: Nanos, message: impl FnOnce() -> CoordinationMsg, fx: &mut Effects) {
        if now >= self.next_retry {
            self.broadcast(now, message(), fx);
        }
    }

    fn broadcast(&mut self, now: Nanos, message: CoordinationMsg, fx: &mut Effects) {
        (self.sent, self.next_retry) = (now, now + RETRY_INTERVAL);
        fx.send.extend(self.servers.iter().map(|id| (NodeId::Mds(*id), message.clone().into())));
    }

    /// Whether the leader has answered nothing that was sent in the interval before `at`, or in the one before that.
    fn is_in_doubt(&self, at: Nanos, timing: Timing) -> bool {
        let interval = timing.heartbeat_interval();
        self.leader.is_none() || at.since(self.answered) >= interval + interval
    }

    pub fn next_heartbeat(&self, timing: Timing) -> Nanos {
        let is_in_doubt = self.is_in_doubt(self.sent, timing);
        self.sent + timing.heartbeat_interval().min(if is_in_doubt { RETRY_INTERVAL } else { Nanos::NEVER })
    }

    pub fn is_heartbeat_due(&self, now: Nanos, timing: Timing) -> bool {
        now >= self.next_heartbeat(timing)
    }

    pub fn send_heartbeat(&mut self, now: Nanos, timing: Timing, heartbeat: CoordinationMsg, fx: &mut Effects) {
        match self.known().filter(|_| !self.is_in_doubt(now, timing)) {
            Some(leader) => {
                self.sent = now;
                fx.send.push((leader, heartbeat.into()));
            }
            None => self.broadcast(now, heartbeat, fx),
        }
    }
}
