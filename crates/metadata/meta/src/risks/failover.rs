//! Works out whether broken paths would keep the cluster from continuing after the loss of its leader.

use super::topology::{Domain, Topology};
use super::{Cluster, RiskAssessor};
use crate::limits::MDS_TIMEOUT;
use std::collections::BTreeSet;
use types::{MdsId, Nanos, NodeId};
use wire::failover::{FailoverReport, Obstacle, Path, PathRisk, REPORTED_PATHS_MAX};

/// A follower names the leader only if it has heard from it within this time.
const LEADER_CONTACT: Nanos = Nanos(MDS_TIMEOUT.0 / 2);

/// What decides which servers could work together under another leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Connectivity {
    pub leader: Option<MdsId>,
    pub witnesses: BTreeSet<MdsId>,
    pub broken: BTreeSet<Path>,
}

impl Connectivity {
    fn is_broken(&self, server: NodeId, mds: MdsId) -> bool {
        self.broken.contains(&Path::new(server, mds))
    }

    /// Returns true if `needed` of the voters all reach each other. One voter that reaches a majority is not enough, because
    /// those voters refuse it if their logs are longer.
    fn has_connected(&self, voters: &[MdsId], needed: usize) -> bool {
        let Some((first, rest)) = voters.split_first().filter(|_| (1..=voters.len()).contains(&needed)) else {
            return needed == 0;
        };
        let reached = Vec::from_iter(rest.iter().copied().filter(|other| !self.is_broken(NodeId::Mds(*first), *other)));
        self.has_connected(&reached, needed - 1) || self.has_connected(rest, needed)
    }
}

impl Topology {
    /// Returns `None` if the paths make no difference. The leader keeps its quorum while it runs, whatever the other paths do.
    pub fn obstacle_to_failover(&self, domain: &Domain) -> Option<Obstacle> {
        let paths = &self.connectivity;
        paths.leader.filter(|leader| domain.mds.contains(leader))?;
        let voters = self.voters_without(domain);
        if voters.len() < self.quorum() {
            return None;
        }
        if !paths.has_connected(&voters, self.quorum()) {
            return Some(Obstacle::VotersCutOff);
        }
        // A witness passes the leadership on.
        let successors = || voters.iter().filter(|voter| !paths.witnesses.contains(voter));
        let mut remaining = self.cs.iter().filter(|server| server.is_running && !domain.cs.contains(&server.id));
        let is_cut_off = remaining.any(|server| successors().any(|mds| paths.is_broken(NodeId::Cs(server.id), *mds)));
        is_cut_off.then_some(Obstacle::ChunkServersCutOff)
    }

    /// Returns true if the state of every path that a failover could need is in `working` or among the broken ones.
    fn knows_all_paths(&self, working: &BTreeSet<Path>) -> bool {
        let paths = &self.connectivity;
        let mut followers = self.voters_without(&Domain::default());
        followers.retain(|voter| Some(*voter) != paths.leader);
        let running = self.cs.iter().filter(|server| server.is_running).map(|server| NodeId::Cs(server.id));
        let is_known = |server: NodeId, mds: MdsId| {
            server == NodeId::Mds(mds) || working.contains(&Path::new(server, mds)) || paths.is_broken(server, mds)
        };
        let mut servers = running.chain(followers.iter().copied().map(NodeId::Mds));
        servers.all(|server| followers.iter().all(|mds| is_known(server, *mds)))
    }
}

impl RiskAssessor {
    /// Unlike the other reports, this one comes from followers too.
    pub fn report_failover(&self, cluster: Cluster<'_>) -> FailoverReport {
        let Cluster { cx, log, members, .. } = cluster;
        let (paths, me) = (members.paths(), NodeId::Mds(cx.id));
        let (links_down, mut broken) = paths.failures(cx);
        broken.truncate(REPORTED_PATHS_MAX);
        let locate = |(id, _)| Some((id, cx.state.sites().location(NodeId::Mds(id))?.clone()));
        let own_paths = paths.broken(cx.now).map(Path::ends).filter(|ends| ends.contains(&me));
        let report = FailoverReport {
            leader: cx.other_leader().filter(|leader| members.was_seen_within(cx, *leader, LEADER_CONTACT)),
            locations: cx.state.members().filter_map(locate).filter(|_| cx.has_sites()).collect(),
            links_down: links_down.into_iter().collect(),
            broken,
            cut_off: own_paths.flatten().filter(|server| *server != me).collect(),
            unstable: paths.unstable(cx.now).take(REPORTED_PATHS_MAX).collect(),
            ..FailoverReport::default()
        };
        if !cx.is_leader() {
            return report;
        }
        let topology = self.topology(cluster);
        let risk = |domain: &Domain| {
            let obstacle = topology.obstacle_to_failover(domain)?;
            let (cs, mds) = (domain.cs.iter().copied().collect(), domain.mds.iter().copied().collect());
            Some(PathRisk { cs, mds, obstacle })
        };
        FailoverReport {
            leader: Some(cx.id),
            is_complete: topology.knows_all_paths(&paths.working().collect()),
            risks: topology.domains.iter().filter_map(risk).collect(),
            preference: members.preference(cx, log),
            ..report
        }
    }
}
