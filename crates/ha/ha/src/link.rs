//! Finds the metadata leader, keeps watching the store, and repeats changes.

use host::node::Effects;
use types::{MdsId, Nanos, NodeId};
use wire::ha::{Change, HaMsg, Revision};

const WATCH_INTERVAL: Nanos = Nanos::from_millis(500);
/// The interval between watches, which then go to all servers, while the last one has no reply.
const SEARCH_INTERVAL: Nanos = Nanos::from_millis(200);
const REPEAT_INTERVAL: Nanos = Nanos::from_millis(400);

#[derive(Debug)]
pub struct Link {
    servers: Vec<MdsId>,
    leader: Option<MdsId>,
    next_watch: Nanos,
    is_answered: bool,
}

/// A change whose effect has not been seen yet.
#[derive(Debug)]
pub struct Unconfirmed {
    pub change: Change,
    pub due: Nanos,
}

impl Unconfirmed {
    pub fn new(change: Change) -> Unconfirmed {
        Unconfirmed { change, due: Nanos::ZERO }
    }
}

impl Link {
    pub fn new(servers: Vec<MdsId>) -> Link {
        Link { servers, leader: None, next_watch: Nanos::ZERO, is_answered: false }
    }

    pub fn on_update(&mut self, from: MdsId, now: Nanos) {
        self.leader = Some(from);
        if !std::mem::replace(&mut self.is_answered, true) {
            self.next_watch = now + WATCH_INTERVAL;
        }
    }

    pub fn on_not_leader(&mut self, from: MdsId, servers: Vec<(MdsId, String)>, fx: &mut Effects) {
        self.on_reset(from);
        for (id, address) in servers {
            self.add_server(id);
            fx.address.push((NodeId::Mds(id), address));
        }
    }

    pub fn add_server(&mut self, id: MdsId) {
        self.servers.extend((!self.servers.contains(&id)).then_some(id));
    }

    pub fn on_reset(&mut self, server: MdsId) {
        self.leader.take_if(|leader| *leader == server);
    }

    pub fn watch(&mut self, now: Nanos, after: Revision, fx: &mut Effects) {
        if now >= self.next_watch {
            let trusted = self.leader.filter(|_| self.is_answered);
            let servers = trusted.map_or_else(|| self.servers.clone(), |leader| vec![leader]);
            fx.send.extend(servers.into_iter().map(|id| (NodeId::Mds(id), HaMsg::Watch { after }.into())));
            (self.next_watch, self.is_answered) = (now + SEARCH_INTERVAL, false);
        }
    }

    pub fn send(&self, now: Nanos, unconfirmed: &mut Unconfirmed, fx: &mut Effects) {
        if let Some(leader) = self.leader.filter(|_| now >= unconfirmed.due) {
            fx.send.push((NodeId::Mds(leader), HaMsg::Change(unconfirmed.change.clone()).into()));
            unconfirmed.due = now + REPEAT_INTERVAL;
        }
    }

    /// This also bounds the delay of a repeated change.
    pub fn deadline(&self) -> Nanos {
        self.next_watch
    }
}
