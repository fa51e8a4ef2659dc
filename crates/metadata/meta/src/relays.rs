//! Keeps an agent or HA manager in contact with the leader through a follower, while their own path is broken. See
//! `docs/internals/protocols/coordination.md`.

use crate::context::Context;
use host::node::Effects;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use types::{Incarnation, MdsId, Nanos, NodeId};
use wire::Msg;
use wire::coordination::{CoordinationMsg, NodeIdentity};
use wire::ha::HaMsg;
use wire::hello::Features;
use wire::node_relay::{NodeMsg, NodeRelay};
use wire::settings::FAILOVER_BUDGET;

/// A client that still turns to a follower this long after it was redirected gets no reply from the leader.
const PATIENCE: Nanos = Nanos::from_millis(250);
/// A follower then redirects it again, so that it finds out whether the direct path works.
const REDIRECT_INTERVAL: Nanos = Nanos::from_secs(2);
/// The leader ignores other followers for this long after a message has come directly or through one.
const ROUTE_HOLD: Nanos = Nanos::from_millis(500);
/// The leadership moves to the follower once it has relayed a node's messages for this long.
const TRANSFER_AFTER: Nanos = Nanos::from_secs(3);
/// Limits the rate of transfers if every server lacks the path to some node.
const TERM_MIN: Nanos = Nanos::from_secs(10);
/// A route is forgotten after this long without a message.
const ROUTE_LIFETIME: Nanos = Nanos::from_secs(10);

fn failover_budget(cx: &Context) -> Nanos {
    Nanos::from_millis(cx.setting(&FAILOVER_BUDGET))
}

/// Whether a message comes from an agent or a manager, and its sender's key has been checked completely by now.
fn is_relayed(message: &Msg) -> bool {
    use CoordinationMsg::{Batch, Heartbeat, Join, Leave, Succeed};
    match message {
        Msg::Coordination(message) => {
            matches!(**message, Join { .. } | Succeed { .. } | Heartbeat { .. } | Batch(_) | Leave { .. })
        }
        Msg::Ha(message) => matches!(**message, HaMsg::Watch { .. } | HaMsg::Change(_)),
        _ => false,
    }
}

/// When a follower has last begun to redirect each client.
#[derive(Debug, Default)]
pub(crate) struct Redirects(BTreeMap<Incarnation, Nanos>);

impl Redirects {
    /// Returns true if the message was sent on to the leader.
    pub fn relay(&mut self, cx: &Context, client: Incarnation, message: &Msg, fx: &mut Effects) -> bool {
        let is_capable = |leader: &NodeId| cx.features_of(*leader).is_some_and(|f| f.contains(Features::NODE_RECOVERY));
        let Some(leader) =
            cx.other_leader().map(NodeId::Mds).filter(|leader| is_relayed(message) && is_capable(leader))
        else {
            return false;
        };
        let since = self.0.entry(client).or_insert(cx.now);
        if cx.now.since(*since) >= REDIRECT_INTERVAL {
            *since = cx.now;
        }
        let Some(message) = NodeMsg::of(message).filter(|_| cx.now.since(*since) >= PATIENCE) else { return false };
        fx.send.push((leader, NodeRelay { client, message }.into()));
        true
    }

    pub fn forget(&mut self, client: Incarnation) {
        self.0.remove(&client);
    }
}

#[derive(Clone, Copy, Debug)]
struct Route {
    /// `None` for the direct path.
    via: Option<MdsId>,
    /// Since when the direct path has not been used.
    since: Nanos,
    heard: Nanos,
}

/// The ways by which the leader has last heard from the agents and managers.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    routes: BTreeMap<Incarnation, Route>,
    next_transfer: Nanos,
}

impl Routes {
    pub fn record_direct(&mut self, now: Nanos, client: Incarnation, message: &Msg) {
        if is_relayed(message) {
            self.routes.insert(client, Route { via: None, since: now, heard: now });
        }
    }

    /// Returns false if the relayed message is to be ignored, because its sender has another route.
    ///
    /// A witness relays only for the length of the failover budget. It cannot become the leader, so a node that depends on it has
    /// no storage. That node's services outlast a short failure of the link between the sites, and then have to move.
    pub fn accept(&mut self, cx: &Context, client: Incarnation, via: MdsId, message: &Msg) -> bool {
        let (now, known) = (cx.now, self.routes.get(&client));
        let is_free = known.is_none_or(|route| route.via == Some(via) || now.since(route.heard) >= ROUTE_HOLD);
        let since = known.filter(|route| route.via.is_some()).map_or(now, |route| route.since);
        let is_join = matches!(message, Msg::Coordination(inner) if matches!(**inner, CoordinationMsg::Join { .. }));
        let is_cut_off = cx.state.sites().is_witness(via) && (is_join || now.since(since) >= failover_budget(cx));
        let is_accepted = is_free && is_relayed(message) && !is_cut_off;
        self.routes.extend(is_accepted.then_some((client, Route { via: Some(via), since, heard: now })));
        is_accepted
    }

    /// Readdresses the messages for clients whose direct path is broken.
    pub fn divert(&self, fx: &mut Effects) {
        for (to, message) in fx.send.iter_mut().filter(|_| !self.routes.is_empty()) {
            if let (NodeId::Client(client), Msg::Coordination(_) | Msg::Ha(_)) = (*to, &*message)
                && let Some(via) = self.routes.get(&client).and_then(|route| route.via)
                && let Some(inner) = NodeMsg::of(message)
            {
                (*to, *message) = (NodeId::Mds(via), NodeRelay { client, message: inner }.into());
            }
        }
    }

    /// Returns a node and the voter that reaches it, if that should become the leader. Only then can the node's mounts,
    /// gateways and chunk servers reach the leader too.
    pub fn sweep<'a>(&mut self, cx: &'a Context, is_voter: impl Fn(MdsId) -> bool) -> Option<(&'a str, MdsId)> {
        // A route through a witness must outlast the node's lease, or it would begin again.
        let is_witness = |via: MdsId| cx.state.sites().is_witness(via);
        let extension =
            |route: &Route| if route.via.is_some_and(is_witness) { failover_budget(cx) } else { Nanos::ZERO };
        self.routes.retain(|_, route| cx.now.since(route.heard) < ROUTE_LIFETIME + extension(route));
        if cx.time_as_leader() < TERM_MIN || cx.now < self.next_transfer {
            return None;
        }
        let nodes = cx.state.coordination().nodes.iter();
        let found = nodes.filter(|(_, node)| node.is_online()).find_map(|(_, node)| {
            let route = self.routes.get(&node.agent)?;
            let is_lasting = route.heard.since(route.since) >= TRANSFER_AFTER && cx.now.since(route.heard) < ROUTE_HOLD;
            if !is_lasting || is_on_witness_host(cx, &node.identity) {
                return None;
            }
            Some((node.identity.name.as_str(), route.via.filter(|via| is_voter(*via) && !is_witness(*via))?))
        })?;
        self.next_transfer = cx.now + TERM_MIN;
        Some(found)
    }
}

/// Such a node runs no guests and has no disks, so it is no reason to take the leadership from a site.
fn is_on_witness_host(cx: &Context, node: &NodeIdentity) -> bool {
    let is_local = |address: &str| address.parse::<SocketAddr>().is_ok_and(|own| node.addresses.contains(&own.ip()));
    let mut local = cx.state.members().filter(|(_, member)| is_local(&member.addr)).peekable();
    local.peek().is_some() && local.all(|(id, _)| cx.state.sites().is_witness(id))
}
