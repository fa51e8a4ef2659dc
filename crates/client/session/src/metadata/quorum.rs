//! Explains why a cluster has no leader: which metadata servers are down, and what to do.

use crate::cut_off::CutOff;
use crate::monitor::Snapshot;
use serde::Serialize;
use std::fmt;
use std::net::SocketAddr;
use types::MdsId;
use warning_codes::WarningCode;
use wire::status::ClusterReport;

/// A metadata server, as seen from this host.
#[derive(Debug, Serialize)]
pub struct Member {
    /// `None` if no server responds.
    pub id: Option<MdsId>,
    pub addr: String,
    pub alive: bool,
    pub voter: Option<bool>,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            Some(id) => write!(f, "{id} ({})", self.addr),
            None => f.write_str(&self.addr),
        }
    }
}

/// A metadata server that is running, but has failed to authenticate this host, or the reverse.
#[derive(Clone, Debug, Serialize)]
pub struct AuthFailure {
    /// Its address for clients, as in [`Member::addr`].
    pub addr: String,
    pub reason: String,
}

/// A next step for the operator, with the code of its warning in `status`.
#[derive(Clone, Debug)]
pub struct Step {
    pub code: &'static str,
    pub text: String,
}

/// A [`Step`] whose code is typed.
#[derive(Clone, Debug)]
pub struct Advice {
    pub code: WarningCode,
    pub text: String,
}

impl Advice {
    fn new(code: WarningCode, text: impl Into<String>) -> Advice {
        Advice { code, text: text.into() }
    }
}

/// The cluster cannot serve requests because it has no working leader.
#[derive(Debug, thiserror::Error)]
#[error("cluster `{cluster}` has no leader{} ({}); {}", self.scope(), self.cause(), self.remedies().join("; "))]
pub struct NoQuorum {
    cluster: String,
    pub members: Vec<Member>,
    pub auth_failures: Vec<AuthFailure>,
    /// Set if the cluster has a leader, and only this host or its site lacks one.
    pub cut_off: Option<Box<CutOff>>,
    has_sites: bool,
}

impl NoQuorum {
    fn new(cluster: &str, members: Vec<Member>) -> NoQuorum {
        NoQuorum { cluster: cluster.into(), members, auth_failures: Vec::new(), cut_off: None, has_sites: false }
    }

    /// Builds the error from the report in a [snapshot](crate::monitor::Snapshot).
    pub fn from_report(cluster: &str, report: &ClusterReport) -> NoQuorum {
        let members = report.mds.iter();
        let members =
            members.map(|m| Member { id: Some(m.id), addr: m.addr.clone(), alive: m.alive, voter: Some(m.voter) });
        NoQuorum::new(cluster, members.collect())
    }

    /// Like [`Self::from_report`], and also tells the servers that refuse this host from those that are down, and a broken
    /// network from a lost quorum.
    pub fn from_snapshot(cluster: &str, snapshot: &Snapshot) -> NoQuorum {
        NoQuorum {
            auth_failures: snapshot.auth_failures.clone(),
            cut_off: snapshot.cut_off.clone().filter(|_| snapshot.auth_failures.is_empty()).map(Box::new),
            has_sites: snapshot.failover.as_ref().is_some_and(|report| !report.locations.is_empty()),
            ..NoQuorum::from_report(cluster, &snapshot.report)
        }
    }

    pub fn has_auth_failure(&self, member: &Member) -> bool {
        self.auth_failures.iter().any(|failure| failure.addr == member.addr)
    }

    /// The servers that refuse this host may have a leader.
    fn scope(&self) -> &'static str {
        if self.auth_failures.is_empty() && self.cut_off.is_none() { "" } else { " that this host can use" }
    }

    /// Builds the error for a cluster in which none of these peer addresses responds.
    pub fn all_down(cluster: &str, addresses: &[SocketAddr]) -> NoQuorum {
        let member = |a: &SocketAddr| Member { id: None, addr: a.to_string(), alive: false, voter: None };
        NoQuorum::new(cluster, addresses.iter().map(member).collect())
    }

    /// Returns the number of responding voters and the number that a quorum needs.
    fn votes(&self) -> (usize, usize) {
        let voters = || self.members.iter().filter(|m| m.voter == Some(true));
        (voters().filter(|m| m.alive).count(), voters().count() / 2 + 1)
    }

    pub fn cause(&self) -> String {
        let (up, needed) = self.votes();
        if !self.auth_failures.is_empty() {
            let count = self.auth_failures.len();
            format!("authentication fails between this host and {count} of the running metadata servers")
        } else if let Some(cut_off) = &self.cut_off {
            cut_off.cause()
        } else if !self.members.iter().any(|m| m.alive) {
            "no metadata server is responding".into()
        } else if up < needed {
            format!("no quorum: {needed} voting metadata servers are required, but only {up} can be reached")
        } else {
            "a majority of the metadata servers is reachable from this host, but no leader accepts requests".into()
        }
    }

    fn authentication_step(&self) -> Option<Advice> {
        let reason = &self.auth_failures.first()?.reason;
        let addresses = Vec::from_iter(self.auth_failures.iter().map(|failure| failure.addr.as_str())).join(", ");
        let text = format!(
            "the metadata servers at {addresses} are running, but authentication fails ({reason}): compare the \
             hosts' clocks with `date -u`, and if they agree, run `pstorage -c {} auth login` on the host with the outdated key",
            self.cluster
        );
        Some(Advice::new(WarningCode::AuthFailed, text))
    }

    /// Returns the [steps](Self::steps) in the form `[code] text`.
    pub fn remedies(&self) -> Vec<String> {
        self.steps().iter().map(|Step { code, text }| format!("[{code}] {text}")).collect()
    }

    pub fn steps(&self) -> Vec<Step> {
        self.advice().into_iter().map(|Advice { code, text }| Step { code: code.name(), text }).collect()
    }

    pub fn advice(&self) -> Vec<Advice> {
        if let Some(cut_off) = &self.cut_off {
            return vec![Advice::new(WarningCode::CutOff, cut_off.remedy())];
        }
        let (up, needed) = self.votes();
        // Only voters restore a quorum.
        let down = self.members.iter().filter(|m| !m.alive && m.voter != Some(false) && !self.has_auth_failure(m));
        let down: Vec<String> = down.map(Member::to_string).collect();
        let mut steps = Vec::from_iter(self.authentication_step());
        // Nothing is known about the quorum then, and a recovery would start a second history beside a working one.
        let is_known = steps.is_empty();
        if is_known && up >= needed {
            steps.push(Advice::new(WarningCode::NoLeader, "try again in a few seconds; if it persists, check the network between the metadata servers, their disks \
                 and their logs"));
        }
        if !down.is_empty() {
            let text = format!(
                "metadata servers {} are not responding: start their hosts, or check the network to them. On a host \
                 that is running, run `pstorage service mdsd start`",
                down.join(", ")
            );
            steps.push(match is_known && up < needed {
                true => Advice::new(WarningCode::NoQuorum, text),
                false => Advice::new(WarningCode::MdsUnreachable, text),
            });
        } else if self.members.is_empty() {
            steps.push(Advice::new(
                WarningCode::NoQuorum,
                "run `pstorage service mdsd start` on the hosts of the metadata servers",
            ));
        }
        if is_known && up < needed && self.has_sites {
            steps.push(Advice::new(
                WarningCode::CutOff,
                "this site may only be cut off, while another site continues: run `pstorage status` there, and check the \
                 links between the sites and to the witness",
            ));
        }
        if is_known && up < needed && self.members.len() == 2 {
            steps.push(Advice::new(
                WarningCode::NoWitness,
                "two hosts cannot tell a failed peer from a broken network, so the locks and groups on the \
                 remaining one have stopped; once both run, `pstorage status` says how to add a witness",
            ));
        }
        if is_known && up > 0 && up < needed {
            steps.push(Advice::new(WarningCode::LostQuorum, "only if those servers are lost for good: run `pstorage service mdsd stop`, `pstorage \
                 metadata recover -r DIR` and `pstorage service mdsd start` on a surviving host, where `pstorage service list` \
                 shows DIR"));
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the codes for three voters, of which only the first answers and `refusing` others refuse this host.
    fn codes(refusing: usize) -> Vec<String> {
        let member = |n| Member { id: Some(MdsId(n)), addr: format!("a{n}"), alive: n == 1, voter: Some(true) };
        let failure = |n| AuthFailure { addr: format!("a{n}"), reason: "expired".into() };
        let auth_failures = (2..).take(refusing).map(failure).collect();
        let outage = NoQuorum { auth_failures, ..NoQuorum::new("c", (1..=3).map(member).collect()) };
        outage.remedies().iter().map(|step| step.split(' ').next().unwrap().into()).collect()
    }

    #[test]
    fn a_recovery_is_offered_only_if_no_server_refuses_this_host() {
        assert_eq!(codes(0), ["[no-quorum]", "[lost-quorum]"]);
        assert_eq!(codes(1), ["[auth-failed]", "[mds-unreachable]"]);
        assert_eq!(codes(2), ["[auth-failed]"]);
    }

    #[test]
    fn a_host_that_is_cut_off_is_not_told_to_restart_or_recover() {
        let server = |n| wire::status::MdsReport {
            id: MdsId(n),
            addr: String::new(),
            leader: false,
            alive: n == 3,
            voter: true,
            leaving: false,
            vitals: Default::default(),
        };
        let mut snapshot = Snapshot::default();
        snapshot.report.mds = (1..=3).map(server).collect();
        let codes = |snapshot: &Snapshot| {
            Vec::from_iter(NoQuorum::from_snapshot("c", snapshot).steps().iter().map(|step| step.code.to_string()))
        };
        let locations = vec![(MdsId(3), wire::sites::Location::Witness)];
        snapshot.failover = Some(wire::failover::FailoverReport { locations, ..Default::default() });
        assert_eq!(codes(&snapshot), ["no-quorum", "cut-off", "lost-quorum"]);
        snapshot.cut_off =
            Some(CutOff { leader: MdsId(1), reported_by: MdsId(3), leader_site: None, isolated_site: None });
        assert_eq!(codes(&snapshot), ["cut-off"]);
    }
}
