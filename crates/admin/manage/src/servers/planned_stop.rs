//! Decides what a planned stop of hosts or chunk servers would interrupt. Performs no I/O.

use crate::hosts::Host;
use session::{bail_as, ensure_as};
use std::collections::BTreeSet;
use std::fmt;
use types::plural;
use types::{CsId, Layout, MdsId};
use wire::risks::Risks;
use wire::status::{CsReport, CsState};

/// A reason not to stop the servers now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    Quorum {
        remaining: usize,
        needed: usize,
    },
    /// A chunk of this file would have fewer usable replicas than a write needs.
    Replicas {
        file: String,
        remaining: usize,
        needed: u8,
    },
    /// New chunks would find too few failure domains.
    NewChunks {
        remaining: usize,
        needed: u8,
    },
    /// The cluster has too many files to check them all.
    UncheckedReplicas,
    Stripes {
        file: String,
    },
    /// The stripes that were not checked may lose `lost` shards, one on each `unit`.
    UncheckedStripes {
        lost: usize,
        unit: &'static str,
        survives: usize,
    },
}

impl Obstacle {
    pub fn code(&self) -> &'static str {
        match self {
            Obstacle::Quorum { .. } => "quorum",
            Obstacle::Replicas { .. } => "replicas",
            Obstacle::NewChunks { .. } => "new-chunks",
            Obstacle::Stripes { .. } => "stripes",
            Obstacle::UncheckedReplicas | Obstacle::UncheckedStripes { .. } => "unchecked",
        }
    }

    pub(super) fn is_about_stripes(&self) -> bool {
        matches!(self, Obstacle::Stripes { .. } | Obstacle::UncheckedStripes { .. })
    }

    /// Describes it to a reader who may not see file names.
    pub fn without_file_name(&self) -> String {
        self.describe(|_| "a file".into())
    }

    fn describe(&self, name: impl Fn(&str) -> String) -> String {
        match self {
            Obstacle::Quorum { remaining, needed } => format!(
                "the cluster would lose its quorum and stop: {} would run, and it needs {needed}",
                plural::count(remaining, "voting metadata server")
            ),
            Obstacle::Replicas { file, remaining: 0, .. } => {
                format!("{} would be unreadable: one of its chunks would have no usable replica", name(file))
            }
            Obstacle::Replicas { file, remaining, needed } => format!(
                "writes to {} would wait: one of its chunks would have {}, and needs {needed}",
                name(file),
                plural::count(remaining, "usable replica")
            ),
            Obstacle::NewChunks { remaining, needed } => format!(
                "writes to new chunks would wait: they need {}, and the other servers could take {remaining}",
                plural::count(needed, "replica")
            ),
            Obstacle::UncheckedReplicas => {
                "writes may have to wait: the cluster has too many files to check the replicas of all".into()
            }
            Obstacle::Stripes { file } => {
                format!("stopping these chunk servers would make erasure-coded chunks of {} unreadable", name(file))
            }
            Obstacle::UncheckedStripes { lost, unit, survives } => format!(
                "stopping these chunk servers may make erasure-coded chunks unreadable: {lost} more {unit}(s) would be down, and \
                 the weakest stripe survives {survives}"
            ),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|file| format!("`{}`", terminal::escape::text(file))))
    }
}

/// The servers that are asked about, and those that may stop at any time because they are in maintenance.
pub(super) struct PlannedStop<'a> {
    hosts: &'a [Host],
    pub cs: BTreeSet<CsId>,
    pub mds: BTreeSet<MdsId>,
}

impl<'a> PlannedStop<'a> {
    /// Each of `which` names a host with all its servers, or one chunk server.
    pub fn new(cluster: &str, hosts: &'a [Host], which: &[&str]) -> anyhow::Result<PlannedStop<'a>> {
        ensure_as!(InvalidInput, !which.is_empty(), "name a host or a chunk server");
        let mut stop = PlannedStop { hosts, cs: BTreeSet::new(), mds: BTreeSet::new() };
        for word in which {
            let is_named = |host: &&Host| host.name == *word || host.cs.iter().any(|cs| cs.host == *word);
            let named = Vec::from_iter(hosts.iter().filter(is_named));
            let server = stop.chunk_servers().find(|cs| cs.id.0.to_string() == *word);
            if named.is_empty() && server.is_none() {
                bail_as!(
                    NotFound,
                    "cluster `{cluster}` has no chunk server or host `{word}`; see `pstorage -c {cluster} host list`"
                );
            }
            stop.cs.extend(named.iter().flat_map(|host| &host.cs).chain(server).map(|cs| cs.id));
            stop.mds.extend(named.iter().flat_map(|host| &host.mds).map(|mds| mds.id));
        }
        Ok(stop)
    }

    fn chunk_servers(&self) -> impl Iterator<Item = &'a CsReport> + use<'a> {
        self.hosts.iter().flat_map(|host| &host.cs)
    }

    fn stays(&self, cs: &CsReport) -> bool {
        cs.alive && cs.state != CsState::Maintenance && !self.cs.contains(&cs.id)
    }

    /// Returns the running chunk servers that are asked about.
    pub fn stopping(&self) -> BTreeSet<CsId> {
        self.chunk_servers().filter(|cs| cs.alive && self.cs.contains(&cs.id)).map(|cs| cs.id).collect()
    }

    /// Returns the servers whose replicas would still count. A report does not say which replicas of a server are unclean.
    pub fn usable(&self) -> BTreeSet<CsId> {
        let is_usable = |cs: &&CsReport| self.stays(cs) && cs.unclean == 0 && cs.state != CsState::Failed;
        self.chunk_servers().filter(is_usable).map(|cs| cs.id).collect()
    }

    pub fn check_quorum(&self) -> Option<Obstacle> {
        let (mut voters, mut remaining, mut is_affected) = (0, 0, false);
        for host in self.hosts {
            let is_in_maintenance = !host.cs.is_empty() && host.cs.iter().all(|cs| cs.state == CsState::Maintenance);
            for mds in host.mds.iter().filter(|mds| mds.voter) {
                voters += 1;
                is_affected |= mds.alive && self.mds.contains(&mds.id);
                remaining += usize::from(mds.alive && !self.mds.contains(&mds.id) && !is_in_maintenance);
            }
        }
        let needed = voters / 2 + 1;
        (is_affected && remaining < needed).then_some(Obstacle::Quorum { remaining, needed })
    }

    /// `layout` is the cluster's default.
    pub fn check_new_chunks(&self, layout: &Layout) -> Option<Obstacle> {
        let takes_replicas =
            |cs: &&CsReport| self.stays(cs) && !matches!(cs.state, CsState::Failed | CsState::Releasing);
        let domain = |cs: &'a CsReport| {
            let host = if cs.site.host_id.is_empty() { &cs.host } else { &cs.site.host_id };
            (host, (layout.domain == 0).then_some(cs.id))
        };
        let remaining = BTreeSet::from_iter(self.chunk_servers().filter(takes_replicas).map(domain)).len();
        let is_blocked = remaining < layout.min.into() && !self.stopping().is_empty();
        is_blocked.then_some(Obstacle::NewChunks { remaining, needed: layout.min })
    }

    /// Whether the leader's count for single failures already proves that all chunks keep enough replicas.
    pub fn is_covered_by(&self, risks: Option<&Risks>) -> bool {
        let (stopping, usable) = (self.stopping(), self.usable());
        let missing = Vec::from_iter(self.chunk_servers().filter(|cs| cs.alive && !usable.contains(&cs.id)));
        let is_one_host =
            missing.iter().all(|cs| (&cs.host, &cs.site.host_id) == (&missing[0].host, &missing[0].site.host_id));
        let is_harmless = |risks: &Risks| {
            let mut points = risks.points.iter().filter(|point| point.cs.iter().any(|cs| stopping.contains(cs)));
            risks.counted.is_some() && points.all(|point| point.lost_chunks + point.blocked_chunks == 0)
        };
        stopping.is_empty() || (is_one_host && risks.is_some_and(is_harmless))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::risks::FailurePoint;
    use wire::status::MdsReport;

    /// Host `hN` has chunk server N, and the first `voters` hosts have a voter.
    fn hosts(count: u32, voters: u32) -> Vec<Host> {
        let host = |n| {
            let (name, vitals) = (format!("h{n}"), Default::default());
            let (id, addr) = (MdsId(n), String::new());
            let mds = MdsReport { id, addr, leader: n == 1, alive: true, voter: n <= voters, leaving: false, vitals };
            let cs = CsReport { id: CsId(n), host: name.clone(), alive: true, ..CsReport::default() };
            Host { name, mds: vec![mds], cs: vec![cs], ..Host::default() }
        };
        (1..=count).map(host).collect()
    }

    fn loses_quorum(hosts: &[Host], which: &[&str]) -> bool {
        PlannedStop::new("c", hosts, which).unwrap().check_quorum().is_some()
    }

    #[test]
    fn hosts_that_are_down_or_in_maintenance_do_not_count_towards_the_quorum() {
        assert!(loses_quorum(&hosts(2, 1), &["h1"]) && !loses_quorum(&hosts(2, 1), &["h2"]));
        assert!(!loses_quorum(&hosts(2, 1), &["1"]), "only the chunk server stops");
        let mut three = hosts(3, 3);
        assert!(!loses_quorum(&three, &["h3"]) && loses_quorum(&three, &["h2", "h3"]));
        three[1].cs[0].state = CsState::Maintenance;
        assert!(loses_quorum(&three, &["h3"]) && !loses_quorum(&three, &["h2"]));
        (three[1].cs[0].state, three[1].mds[0].alive) = (CsState::Active, false);
        assert!(loses_quorum(&three, &["h3"]) && !loses_quorum(&three, &["h2"]));
        assert!(!loses_quorum(&hosts(5, 5), &["h1", "h2"]));
        assert!(PlannedStop::new("c", &three, &["h4"]).is_err());
    }

    #[test]
    fn new_chunks_need_enough_other_hosts() {
        let (three, layout) = (hosts(3, 3), Layout { norm: 3, min: 2, ..Layout::default() });
        let check = |which| PlannedStop::new("c", &three, which).unwrap().check_new_chunks(&layout);
        assert_eq!(check(&["h1"]), None);
        assert_eq!(check(&["h1", "2"]), Some(Obstacle::NewChunks { remaining: 1, needed: 2 }));
    }

    #[test]
    fn the_count_for_single_failures_covers_only_one_host_of_an_otherwise_usable_cluster() {
        let (mut three, mut risks) = (hosts(3, 3), Risks { counted: Some(0), ..Risks::default() });
        let is_covered = |hosts: &[Host], risks: &Risks, which| {
            PlannedStop::new("c", hosts, which).unwrap().is_covered_by(Some(risks))
        };
        assert!(is_covered(&three, &risks, &["h1"]) && !is_covered(&three, &risks, &["h1", "h2"]));
        assert!(!is_covered(&three, &Risks::default(), &["h1"]));
        risks.points.push(FailurePoint { cs: vec![CsId(2)], blocked_chunks: 1, ..FailurePoint::default() });
        assert!(is_covered(&three, &risks, &["h1"]) && !is_covered(&three, &risks, &["h2"]));
        three[2].cs[0].unclean = 5;
        assert!(!is_covered(&three, &risks, &["h1"]));
    }
}
