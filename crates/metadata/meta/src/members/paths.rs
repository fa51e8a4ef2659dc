//! Collects the probes of all servers, and finds the broken paths between them. Raft and the heartbeats use only the paths to the
//! leader, so any other could stay broken until a failover needs it. See `docs/internals/protocols/failover-paths.md`.
//!
//! Every metadata server keeps this record. A new leader then has it at once, and a follower can tell a host why it reaches no leader.

use super::stalls::Stalls;
use crate::context::Context;
use host::node::Effects;
use replica::probes::{PROBE_INTERVAL, Prober};
use std::collections::{BTreeMap, BTreeSet};
use types::{MdsId, Nanos, NodeId};
use wire::Msg;
use wire::failover::{Link, Path, Probe};
use wire::health::HealthMsg;
use wire::reach::PING_PADDING;

/// A server's findings are dropped when no probe has come from it for this long. It is shorter than the time after which the others
/// list a server as unreachable, so a server that has stopped is not taken for one that is cut off.
const FINDINGS_LIFETIME: Nanos = Nanos::from_secs(3);
/// A path is broken once it has been suspected for this long. The others need a moment to find that a server has returned.
const CONFIRMATION_TIME: Nanos = Nanos::from_secs(4);
/// Bounds the list of servers that one probe can leave in memory.
const CUT_OFF_MAX: usize = 16_384;

#[derive(Debug)]
struct Findings {
    /// Since when the server's probes have arrived without a gap.
    since: Nanos,
    received: Nanos,
    probe: Probe,
}

/// The latest findings of the running servers, including this one.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    prober: Prober,
    findings: BTreeMap<NodeId, Findings>,
    /// The paths that a server lists as unreachable while both ends run, and since when.
    suspected: BTreeMap<Path, Nanos>,
    stalls: Stalls,
    next_check: Nanos,
}

impl Paths {
    /// Sends this server's probes when they are due.
    pub fn step(&mut self, cx: &Context, fx: &mut Effects) {
        self.stalls.on_turn(cx.now);
        if self.prober.is_due(cx.now) {
            self.send_probes(cx, fx);
        }
        if cx.now >= self.next_check {
            self.next_check = cx.now + PROBE_INTERVAL;
            self.check(cx.id, cx.now);
            self.stalls.forget_silent_servers(cx.now);
        }
    }

    fn send_probes(&mut self, cx: &Context, fx: &mut Effects) {
        let peers = Vec::from_iter(cx.state.members().map(|(id, _)| id).filter(|id| *id != cx.id));
        let own = self.prober.begin_round(cx.now, &peers);
        for peer in peers {
            let is_cut_off = |findings: &Findings| findings.probe.unreachable.contains(&peer);
            let others = self.findings.iter().filter(|(server, _)| **server != NodeId::Mds(cx.id));
            let cut_off = others.filter(|(_, findings)| is_cut_off(findings)).map(|(server, _)| *server).collect();
            // Raft sends large messages. A chunk server's probes are not padded, because there are many of them.
            let probe = Probe { cut_off, padding: vec![0; PING_PADDING], ..own.clone() };
            fx.send.push((NodeId::Mds(peer), Msg::Health(HealthMsg::Probe(Box::new(probe)))));
        }
        self.record(cx.now, NodeId::Mds(cx.id), own);
    }

    pub fn on_probe(&mut self, cx: &Context, from: NodeId, mut probe: Probe, fx: &mut Effects) {
        fx.send.push((from, Msg::Health(HealthMsg::ProbeReply)));
        let members = Vec::from_iter(cx.state.members().map(|(id, _)| id));
        let known = |listed: &[MdsId]| members.iter().copied().filter(|id| listed.contains(id)).collect();
        let cut_off = match from {
            NodeId::Mds(id) if members.contains(&id) => probe.cut_off.drain(..).take(CUT_OFF_MAX).collect(),
            NodeId::Cs(_) => Vec::new(),
            NodeId::Mds(_) | NodeId::Client(_) => return,
        };
        let knows_path = probe.reached.contains(&cx.id) || probe.unreachable.contains(&cx.id);
        self.stalls.on_probe(cx.now, from, knows_path);
        let (reached, unreachable) = (known(&probe.reached), known(&probe.unreachable));
        self.record(cx.now, from, Probe { reached, unreachable, cut_off, padding: Vec::new() });
    }

    pub fn on_reply(&mut self, from: MdsId) {
        self.prober.on_reply(from);
    }

    fn record(&mut self, now: Nanos, server: NodeId, probe: Probe) {
        let earlier = self.findings.get(&server).filter(|earlier| now.since(earlier.received) < FINDINGS_LIFETIME);
        let since = earlier.map_or(now, |earlier| earlier.since);
        self.findings.insert(server, Findings { since, received: now, probe });
    }

    fn check(&mut self, me: MdsId, now: Nanos) {
        self.findings.retain(|_, findings| now.since(findings.received) < FINDINGS_LIFETIME);
        let cut_off = BTreeSet::from_iter(self.findings.values().flat_map(|findings| &findings.probe.cut_off));
        // A server of an older release sends no probes, so its paths stay unknown.
        let is_running =
            |mds: MdsId| self.findings.contains_key(&NodeId::Mds(mds)) || cut_off.contains(&NodeId::Mds(mds));
        let mut suspected = BTreeSet::from_iter(cut_off.iter().map(|server| Path::new(**server, me)));
        for (server, findings) in &self.findings {
            let unreachable = findings.probe.unreachable.iter().filter(|mds| is_running(**mds));
            suspected.extend(unreachable.map(|mds| Path::new(*server, *mds)));
        }
        let since = |path: Path| self.suspected.get(&path).copied().unwrap_or(now);
        self.suspected = suspected.into_iter().map(|path| (path, since(path))).collect();
    }

    /// Returns the paths that are broken although both ends run.
    pub fn broken(&self, now: Nanos) -> impl Iterator<Item = Path> {
        self.suspected.iter().filter(move |(_, since)| now.since(**since) >= CONFIRMATION_TIME).map(|(path, _)| *path)
    }

    /// Returns the servers whose path to this one has stalled repeatedly.
    pub fn unstable(&self, now: Nanos) -> impl Iterator<Item = NodeId> {
        self.stalls.unstable(now)
    }

    pub fn has_suspected(&self) -> bool {
        !self.suspected.is_empty()
    }

    /// Returns the paths that have answered a probe lately. One between two metadata servers may appear twice.
    pub fn working(&self) -> impl Iterator<Item = Path> {
        let reached = self
            .findings
            .iter()
            .flat_map(|(server, findings)| findings.probe.reached.iter().map(|mds| Path::new(*server, *mds)));
        reached.filter(|path| !self.suspected.contains_key(path))
    }

    /// Returns true if a peer's probes have arrived for this long, and none of its paths is suspected.
    pub fn is_well_connected(&self, now: Nanos, peer: MdsId, duration: Nanos) -> bool {
        let peer = NodeId::Mds(peer);
        self.findings.get(&peer).is_some_and(|findings| now.since(findings.since) >= duration)
            && !self.suspected.keys().any(|path| path.ends().contains(&peer))
    }

    /// Returns the links on which a path works.
    pub fn links_up(&self, cx: &Context) -> BTreeSet<Link> {
        self.working().filter_map(|path| link_of(cx, path)).collect()
    }

    /// Returns the links that have broken paths and no working one, and the broken paths that they do not explain.
    pub fn failures(&self, cx: &Context) -> (BTreeSet<Link>, Vec<Path>) {
        let (mut links, mut others) = (BTreeSet::new(), Vec::new());
        let up = if self.has_suspected() { self.links_up(cx) } else { BTreeSet::new() };
        for path in self.broken(cx.now) {
            match link_of(cx, path).filter(|link| !up.contains(link)) {
                Some(link) => links.extend([link]),
                None => others.push(path),
            }
        }
        (links, others)
    }
}

fn link_of(cx: &Context, path: Path) -> Option<Link> {
    let [first, second] = path.ends().map(|server| cx.state.sites().location(server));
    Link::between(first?, second?).filter(|_| cx.has_sites())
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::CsId;

    const ME: MdsId = MdsId(1);
    const CS: NodeId = NodeId::Cs(CsId(1025));

    fn mds(id: u32) -> NodeId {
        NodeId::Mds(MdsId(id))
    }

    fn missing(id: u32) -> Probe {
        Probe { unreachable: vec![MdsId(id)], ..Probe::default() }
    }

    /// Delivers the probes once in each of these seconds, and returns the broken paths.
    fn run(paths: &mut Paths, seconds: std::ops::Range<u64>, probes: &[(NodeId, Probe)]) -> Vec<Path> {
        for now in seconds.clone().map(Nanos::from_secs) {
            probes.iter().for_each(|(server, probe)| paths.record(now, *server, probe.clone()));
            paths.check(ME, now);
        }
        paths.broken(Nanos::from_secs(seconds.end - 1)).collect()
    }

    #[test]
    fn a_path_is_broken_only_while_both_ends_run() {
        let mut paths = Paths::default();
        let without_third = [(mds(2), missing(3)), (CS, missing(3))];
        assert_eq!(run(&mut paths, 0..20, &without_third), []);
        let with_third = [&without_third[..], &[(mds(3), missing(2))]].concat();
        assert_eq!(run(&mut paths, 20..22, &with_third), [], "the others may not have noticed its return");
        assert_eq!(run(&mut paths, 22..30, &with_third), [Path::new(mds(2), MdsId(3)), Path::new(CS, MdsId(3))]);
        assert_eq!(run(&mut paths, 30..34, &without_third), []);
    }

    #[test]
    fn a_peer_shows_that_a_silent_server_is_only_cut_off() {
        let mut paths = Paths::default();
        let peer = Probe { cut_off: vec![mds(2), CS], ..Probe::default() };
        let broken = run(&mut paths, 0..10, &[(mds(1), missing(2)), (mds(3), peer)]);
        assert_eq!(broken, [Path::new(mds(2), ME), Path::new(CS, ME)]);
    }
}
