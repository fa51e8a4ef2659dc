//! Works out what the loss of each site would do.

use super::topology::{Domain, Topology};
use super::{Cluster, RiskAssessor};
use crate::context::Context;
use placement::Rule;
use std::collections::BTreeMap;
use types::NodeId;
use wire::settings::SITES;
use wire::sites::{Location, SITES_LEVEL, SiteReport, SitesReport};

/// Returns a domain for each site that has a server.
pub(super) fn domains(cx: &Context, topology: &Topology) -> Vec<Domain> {
    let mut sites: BTreeMap<&str, Domain> = BTreeMap::new();
    for server in topology.servers() {
        let Some(name) = cx.state.sites().location(server).and_then(Location::site) else { continue };
        let domain = sites.entry(name).or_insert_with(|| Domain { site: Some(name.into()), ..Domain::default() });
        match server {
            NodeId::Cs(id) => domain.cs.extend([id]),
            NodeId::Mds(id) => domain.mds.extend([id]),
            NodeId::Client(_) => {}
        }
    }
    sites.into_values().collect()
}

/// Returns the fewest replicas of a new chunk that are outside a site with `own` servers. The `others` are the numbers of servers in
/// the other sites. The placement serves the sites in turn, and may begin with this one.
fn replicas_outside(replicas: usize, own: usize, others: &[usize]) -> usize {
    let round = |taken: usize| {
        (own > taken)
            .then_some(false)
            .into_iter()
            .chain(others.iter().filter(move |servers| **servers > taken).map(|_| true))
    };
    (0..replicas).flat_map(round).take(replicas).filter(|is_outside| *is_outside).count()
}

fn depends_on(topology: &Topology, site: &Domain, rule: Rule) -> bool {
    let servers = |domain: &Domain| {
        topology.cs.iter().filter(|cs| cs.is_eligible && rule.allows(cs.tier) && domain.cs.contains(&cs.id)).count()
    };
    let others = topology.domains.iter().filter(|other| other.site.is_some() && other.site != site.site);
    servers(site) > 0 && replicas_outside(rule.replicas, servers(site), &Vec::from_iter(others.map(servers))) < rule.min
}

impl RiskAssessor {
    /// Returns `None` on a follower.
    pub fn report_sites(&mut self, cluster: Cluster<'_>) -> Option<SitesReport> {
        let (cx, stored) = (cluster.cx, cluster.cx.state.sites());
        cx.leadership?;
        let witnesses = cx.state.members().map(|(id, _)| id).filter(|id| stored.is_witness(*id)).collect();
        if cx.setting(&SITES) == 0 || cx.state.feature_level() < SITES_LEVEL {
            return Some(SitesReport { witnesses, ..SitesReport::default() });
        }
        let topology = self.refresh(cluster);
        let describe = |(index, domain): (usize, &Domain)| {
            let name = domain.site.as_ref()?;
            let affected = self.latest.as_ref().map(|count| count.of(index)).unwrap_or_default();
            Some(SiteReport {
                name: name.clone(),
                cs: domain.cs.iter().copied().collect(),
                mds: domain.mds.iter().copied().collect(),
                is_lost: cluster.servers.sites().is_lost(name),
                is_down: stored.is_down(name),
                behind_since: stored.behind_since(name),
                unreplicated_chunks: affected.unreplicated,
                sole_chunks: affected.lost - affected.unreplicated,
                blocked_chunks: affected.blocked,
                dependent_stripes: affected.stripes,
                dependent_layout: cx.state.layouts().find(|layout| depends_on(&topology, domain, cx.rule(layout))),
                metadata: topology.effect_on_metadata(domain),
            })
        };
        let is_unassigned = |server: &NodeId| match *server {
            NodeId::Cs(cs) => stored.site_of(cs).is_none(),
            _ => stored.location(*server).is_none(),
        };
        Some(SitesReport {
            is_enabled: true,
            sites: topology.domains.iter().enumerate().filter_map(describe).collect(),
            witnesses,
            unassigned: topology.servers().filter(is_unassigned).collect(),
            counted: self.age_of_count(cx),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::replicas_outside;

    #[test]
    fn the_site_in_question_gets_the_odd_replica() {
        assert_eq!([1, 2, 3, 4].map(|replicas| replicas_outside(replicas, 4, &[4])), [0, 1, 1, 2]);
        assert_eq!(
            [replicas_outside(4, 4, &[1]), replicas_outside(4, 1, &[4]), replicas_outside(3, 2, &[2, 2])],
            [1, 3, 2]
        );
    }
}
