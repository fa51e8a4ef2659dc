//! Checks the paths to other chunk servers for the leader, and relays between a server and a client that cannot reach it.
//! See `docs/internals/protocols/reachability.md`.

use crate::read_load::ReadLoad;
use crate::replicas::Context;
use std::collections::BTreeMap;
use types::{CsId, Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::reach::{Forwarded, ReachMsg};

/// A route is deleted after it has been unused for this long. The client's next request restores it.
const ROUTE_TTL: Nanos = Nanos::from_secs(60);

/// The return path to a client whose last request was relayed.
struct Route {
    via: CsId,
    used_at: Nanos,
}

/// The clients that reach this server through another one.
#[derive(Default)]
pub(crate) struct Paths {
    routes: BTreeMap<Incarnation, Route>,
}

impl Paths {
    /// Returns a message for this server with its original sender, and passes any other on.
    pub fn receive(&mut self, cx: &mut Context, load: &ReadLoad, from: NodeId, message: Msg) -> Option<(NodeId, Msg)> {
        let Msg::Forwarded(mut forwarded) = message else {
            if let NodeId::Client(client) = from
                && !self.routes.is_empty()
                && Forwarded::can_carry(&message)
            {
                self.routes.remove(&client);
            }
            return Some((from, message));
        };
        let (client, server) = (forwarded.client, forwarded.server);
        match from {
            NodeId::Client(sender) if server != cx.cfg.cs => {
                forwarded.client = sender;
                load.forward(cx, NodeId::Cs(server), Msg::Forwarded(forwarded));
            }
            NodeId::Cs(via) if server == cx.cfg.cs => {
                if self.routes.insert(client, Route { via, used_at: cx.now }).is_none() {
                    self.routes.retain(|_, route| cx.now.since(route.used_at) < ROUTE_TTL);
                }
                return Some((NodeId::Client(client), forwarded.message));
            }
            NodeId::Cs(sender) if sender == server => {
                load.forward(cx, NodeId::Client(client), Msg::Forwarded(forwarded))
            }
            _ => {}
        }
        None
    }

    /// Sends the replies from index `first` of the effects on the way that their requests came.
    pub fn reroute(&mut self, cx: &mut Context, first: usize) {
        if self.routes.is_empty() {
            return;
        }
        for (to, message) in cx.fx.send.split_off(first) {
            if let NodeId::Client(client) = to
                && Forwarded::can_carry(&message)
                && let Some(route) = self.routes.get_mut(&client)
            {
                route.used_at = cx.now;
                cx.send(NodeId::Cs(route.via), Forwarded { client, server: cx.cfg.cs, message }.into());
            } else {
                cx.send(to, message);
            }
        }
    }
}

/// Handles the leader's checks, and pings. A server that is not serving requests must appear unreachable to its peers.
pub(crate) fn on_check_message(
    cx: &mut Context,
    leader: Option<MdsId>,
    is_serving: bool,
    from: NodeId,
    message: ReachMsg,
) {
    match (message, from, leader) {
        (ReachMsg::Check { target }, NodeId::Mds(_), _) => {
            cx.send(NodeId::Cs(target), ReachMsg::ping().into());
            cx.send(from, ReachMsg::Checking { target }.into());
        }
        (ReachMsg::Ping { .. }, NodeId::Cs(_), _) if !is_serving => {}
        (ReachMsg::Ping { padding }, ..) => cx.send(from, ReachMsg::Pong { padding }.into()),
        (ReachMsg::Pong { .. }, NodeId::Cs(target), Some(leader)) => {
            cx.send(NodeId::Mds(leader), ReachMsg::Reached { target }.into())
        }
        _ => {}
    }
}
