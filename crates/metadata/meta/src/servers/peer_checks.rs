//! Has other chunk servers ping a server that a client has reported, and collects the results.

use super::{ChunkServers, Server};
use crate::context::Context;
use crate::limits::{COMPLAINT_TTL, PEER_CHECK_INTERVAL, PEER_CHECK_TIMEOUT};
use host::node::Effects;
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos, NodeId, View};
use wire::hello::Features;
use wire::reach::ReachMsg;

/// The number of servers outside the view that are asked in each round.
const OUTSIDERS: usize = 2;
/// The outsiders change after this many rounds.
const ROUNDS_PER_OUTSIDER: usize = 15;
/// A peer has failed to reach the server once this many pings in a row are unanswered.
const PINGS_MIN: u32 = 3;

/// What one peer has found.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    unanswered: u32,
    pinged_at: Nanos,
    reached_at: Option<Nanos>,
}

/// The pings of one server since the complaints about it began.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerCheck {
    since: Nanos,
    asked_at: Option<Nanos>,
    rounds: usize,
    peers: BTreeMap<CsId, Attempts>,
}

/// What other chunk servers say about a server.
#[derive(Debug, Default)]
pub(super) struct Opinions {
    /// The peers that it has answered lately.
    pub reaching: Vec<CsId>,
    /// The number of hosts with a peer that has tried in vain for long enough.
    pub failing_hosts: usize,
}

impl Server {
    fn failure_domain(&self) -> &str {
        self.site.as_ref().map(|site| &site.host_id).filter(|id| !id.is_empty()).unwrap_or(&self.host)
    }
}

impl ChunkServers {
    /// Continues the check of `target`, which has a replica in `view`. Returns `None` if no peer can be asked, as during
    /// an upgrade.
    pub(super) fn ask_peers(&mut self, cx: &Context, view: &View, target: CsId, fx: &mut Effects) -> Option<Opinions> {
        let (now, mut check) = (cx.now, std::mem::take(&mut self.servers.get_mut(&target)?.suspicion.check));
        if check.asked_at.is_none_or(|at| now.since(at) > COMPLAINT_TTL + PEER_CHECK_INTERVAL) {
            check = PeerCheck { since: now, ..PeerCheck::default() };
        }
        if check.asked_at.is_none_or(|at| now.since(at) >= PEER_CHECK_INTERVAL) {
            let peers = self.choose_peers(cx, view, target, check.rounds / ROUNDS_PER_OUTSIDER);
            if peers.is_empty() {
                return None;
            }
            (check.asked_at, check.rounds) = (Some(now), check.rounds + 1);
            for peer in peers {
                check.peers.entry(peer).or_default();
                fx.send.push((NodeId::Cs(peer), ReachMsg::Check { target }.into()));
            }
        }
        let opinions = self.opinions(now, &check);
        self.servers.get_mut(&target)?.suspicion.check = check;
        Some(opinions)
    }

    /// Records that `peer` has pinged `target`, or that it has received a reply.
    pub fn record_ping(&mut self, cx: &Context, peer: CsId, target: CsId, is_answered: bool) {
        let check = self.servers.get_mut(&target).map(|server| &mut server.suspicion.check);
        let Some(attempts) = check.and_then(|check| check.peers.get_mut(&peer)) else { return };
        match is_answered {
            true => (attempts.unanswered, attempts.reached_at) = (0, Some(cx.now)),
            false => (attempts.unanswered, attempts.pinged_at) = (attempts.unanswered.saturating_add(1), cx.now),
        }
    }

    /// Returns the other members, and a few more servers. Those on the target's host do not use its network, so they are
    /// asked only if there are no others.
    fn choose_peers(&self, cx: &Context, view: &View, target: CsId, turn: usize) -> Vec<CsId> {
        let can_check = |cs: CsId| cx.features_of(NodeId::Cs(cs)).is_some_and(|f| f.contains(Features::WITNESSES));
        let Some(host) = self.get(target).filter(|_| can_check(target)).map(Server::failure_domain) else {
            return Vec::new();
        };
        let able = self.iter().filter(|(cs, server)| **cs != target && server.is_running(cx.now) && can_check(**cs));
        let (remote, local): (Vec<_>, Vec<_>) = able.partition(|(_, server)| server.failure_domain() != host);
        let peers = if remote.is_empty() { local } else { remote }.into_iter().map(|(cs, _)| *cs);
        let (mut chosen, outsiders): (Vec<CsId>, Vec<CsId>) = peers.partition(|cs| view.on(*cs).is_some());
        // Neighbouring ids tend to share a host.
        let (count, stride) = (outsiders.len(), outsiders.len() / OUTSIDERS);
        chosen.extend((0..OUTSIDERS.min(count)).map(|n| outsiders[(turn + n * stride) % count]));
        chosen
    }

    fn opinions(&self, now: Nanos, check: &PeerCheck) -> Opinions {
        let (mut reaching, mut failing) = (Vec::new(), BTreeSet::new());
        for (cs, attempts) in &check.peers {
            if now.since(attempts.reached_at.unwrap_or(check.since)) < PEER_CHECK_TIMEOUT {
                reaching.extend(attempts.reached_at.map(|_| *cs));
            } else if attempts.unanswered >= PINGS_MIN && now.since(attempts.pinged_at) < PEER_CHECK_TIMEOUT {
                failing.extend(self.get(*cs).map(Server::failure_domain));
            }
        }
        Opinions { reaching, failing_hosts: failing.len() }
    }
}
