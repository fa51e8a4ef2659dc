//! Recognises that a cluster has a working leader which this host cannot reach. The host must then not be told to restart or
//! recover anything.

use serde::Serialize;
use std::time::Duration;
use types::MdsId;
use wire::failover::{FailoverReport, Link};
use wire::sites::Location;
use wire::status::ClusterReport;

/// A follower no longer names a leader that has been dead for this long.
const LEADER_FORGOTTEN_AFTER: Duration = Duration::from_secs(1);

/// This host cannot reach the leader, although a metadata server that it reaches is in contact with that leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct CutOff {
    pub leader: MdsId,
    /// The server that has said so.
    pub reported_by: MdsId,
    pub leader_site: Option<String>,
    /// This host's site, if the whole link between it and the leader's site is down.
    pub isolated_site: Option<String>,
}

/// Returns true if the sender of the report has heard from a leader lately.
pub(crate) fn follows_leader(report: &ClusterReport) -> bool {
    report.mds.iter().any(|server| server.leader && server.alive)
}

impl CutOff {
    /// The follower `reported_by` has sent `report` at `waited` after this host had tried all servers, of which `answered` have
    /// replied. `own` is this host's location.
    pub(crate) fn find(
        report: &FailoverReport,
        reported_by: MdsId,
        answered: &[MdsId],
        own: Option<Location>,
        waited: Duration,
    ) -> Option<CutOff> {
        let leader = report.leader.filter(|leader| !answered.contains(leader))?;
        // A connection that was refused at once may have found a leader that has just died.
        if waited < LEADER_FORGOTTEN_AFTER && !report.has_broken_paths() {
            return None;
        }
        let leader_location = report.location_of(leader);
        let is_isolated = |own: &Location| {
            let link = leader_location.and_then(|other| Link::between(own, other));
            link.is_some_and(|link| report.links_down.contains(&link))
        };
        let leader_site = leader_location.and_then(Location::site).map(String::from);
        let isolated_site = own.filter(is_isolated).and_then(|own| own.site().map(String::from));
        Some(CutOff { leader, reported_by, leader_site, isolated_site })
    }

    fn sites(&self) -> Option<[String; 2]> {
        let names = [self.isolated_site.as_deref()?, self.leader_site.as_deref()?];
        Some(names.map(|name| name.escape_debug().to_string()))
    }

    pub(crate) fn cause(&self) -> String {
        let CutOff { leader, reported_by, .. } = self;
        if let Some([own, other]) = self.sites() {
            return format!("site {own} is cut off from site {other}, which has the metadata leader");
        }
        let site = self.leader_site.as_ref().map(|site| format!(" in site {}", site.escape_debug()));
        format!(
            "this host is cut off from the leader, metadata server {leader}{}, which metadata server {reported_by} still reaches",
            site.unwrap_or_default()
        )
    }

    pub(crate) fn remedy(&self) -> String {
        match self.sites() {
            Some([own, other]) => format!(
                "the link between sites {own} and {other} is down: repair it. Site {other} continues, and I/O in site {own} \
                 waits until the link works. Do not recover the metadata here; `pstorage status` in site {other} shows the cluster"
            ),
            None => format!(
                "check the network and the firewalls between this host and metadata server {}. The cluster continues without \
                 this host, so do not recover the metadata here",
                self.leader
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITNESS: MdsId = MdsId(3);

    fn site(name: &str) -> Location {
        Location::Site(name.into())
    }

    fn report(is_link_down: bool) -> FailoverReport {
        FailoverReport {
            leader: Some(MdsId(1)),
            locations: vec![(MdsId(1), site("a")), (WITNESS, Location::Witness)],
            links_down: Link::between(&site("a"), &site("b")).into_iter().filter(|_| is_link_down).collect(),
            ..FailoverReport::default()
        }
    }

    #[test]
    fn the_link_is_blamed_only_if_the_follower_knows_that_it_is_down() {
        let cause = |report, own, waited| {
            CutOff::find(&report, WITNESS, &[WITNESS], Some(site(own)), waited).map(|found| found.cause())
        };
        let whole_site = cause(report(true), "b", Duration::ZERO).unwrap();
        assert!(whole_site.starts_with("site b is cut off from site a"), "{whole_site}");
        for (is_link_down, own) in [(false, "b"), (true, "a")] {
            let one_host = cause(report(is_link_down), own, LEADER_FORGOTTEN_AFTER).unwrap();
            assert!(one_host.starts_with("this host is cut off"), "{one_host}");
        }
    }

    #[test]
    fn a_leader_that_answers_or_may_have_died_cuts_nothing_off() {
        let find = |report, answered: &[MdsId], waited| CutOff::find(&report, WITNESS, answered, None, waited);
        assert_eq!(find(report(false), &[WITNESS], Duration::ZERO), None);
        assert_eq!(find(report(true), &[MdsId(1), WITNESS], LEADER_FORGOTTEN_AFTER), None);
        assert_eq!(find(FailoverReport { leader: None, ..report(true) }, &[WITNESS], LEADER_FORGOTTEN_AFTER), None);
    }
}
