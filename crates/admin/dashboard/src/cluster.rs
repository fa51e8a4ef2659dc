//! The cluster as the dashboard sees it.

use crate::audience::Audience;
use crate::history::Measurement;
use anyhow::Result;
use overview::pods::Platform;
use overview::{Verdict, metrics, page, status};
use serde_json::Value;
use session::cluster::ClusterSpec;
use session::monitor::{Monitor, Snapshot};
use session::quorum::NoQuorum;
use session::{find, keys};
use std::sync::{Arc, Mutex, PoisonError};
use terminal::{compat, escape};

/// Returns whether the bytes are the cluster's password.
type PasswordCheck = fn(&ClusterSpec, &[u8]) -> Result<bool>;

pub(crate) enum PasswordFailure {
    Wrong,
    /// The password could not be checked, for this reason.
    Unavailable(String),
}

pub struct Cluster {
    at: ClusterSpec,
    name: String,
    monitor: Mutex<Monitor>,
    is_password: PasswordCheck,
    pub(crate) platform: Platform,
}

impl Cluster {
    pub fn open(at: &ClusterSpec, is_password: PasswordCheck) -> Result<Cluster> {
        let (name, monitor) = (at.name()?.into(), Mutex::new(Monitor::open_even_if_down(at)?));
        Ok(Cluster { at: at.clone(), name, monitor, is_password, platform: Platform::of_this_process() })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Polls the cluster. It returns within seconds even if the cluster is down.
    pub(crate) fn observe(&self) -> Arc<Observation> {
        let result = self.monitor.lock().unwrap_or_else(PoisonError::into_inner).poll_with_space();
        Arc::new(Observation {
            name: self.name.clone(),
            is_encrypted: self.password_id().is_some(),
            platform: self.platform,
            result,
        })
    }

    /// Polls only the servers and their load, so its cost does not grow with the volumes.
    pub(crate) fn observe_servers(&self) -> Observation {
        let result = self.monitor.lock().unwrap_or_else(PoisonError::into_inner).poll();
        Observation { name: self.name.clone(), is_encrypted: false, platform: self.platform, result }
    }

    pub(crate) fn management(&self) -> manage::Cluster {
        manage::Cluster::new(self.at.clone())
    }

    /// Returns a value that changes with the password, or `None` without one. A password change replaces the certificate authority.
    pub(crate) fn password_id(&self) -> Option<Vec<u8>> {
        keys::find(&self.name).ok()?.map(|key| key.authority)
    }

    pub(crate) fn check_password(&self, password: &str) -> Result<(), PasswordFailure> {
        match (self.is_password)(&self.at, password.as_bytes()) {
            Ok(true) => Ok(()),
            Ok(false) => Err(PasswordFailure::Wrong),
            Err(e) => Err(PasswordFailure::Unavailable(format!("{e:#}"))),
        }
    }
}

/// The cluster at one moment, in each form that is served.
pub(crate) struct Observation {
    name: String,
    is_encrypted: bool,
    platform: Platform,
    result: Result<Snapshot>,
}

impl Observation {
    fn current(&self) -> Result<&Snapshot, NoQuorum> {
        match &self.result {
            Ok(snapshot) if snapshot.report.current => Ok(snapshot),
            Ok(snapshot) => Err(NoQuorum::from_snapshot(&self.name, snapshot)),
            Err(e) => Err(NoQuorum::all_down(&self.name, find::unreachable_addresses(e))),
        }
    }

    fn verdict(&self, snapshot: &Snapshot) -> Verdict {
        status::evaluate(&self.name, snapshot).on(self.platform)
    }

    fn snapshot(&self) -> Result<&Snapshot, String> {
        self.result.as_ref().map_err(|e| escape::text(&format!("{e:#}")).into_owned())
    }

    /// Says why the cluster cannot serve requests, if it has no leader.
    pub(crate) fn outage(&self) -> Option<String> {
        self.current().err().map(|outage| format!("the cluster has no leader: {}", outage.cause()))
    }

    /// The output of `status --json`.
    pub(crate) fn status(&self, audience: Audience) -> Value {
        let mut status = match self.current() {
            Ok(snapshot) => status::to_json(snapshot, &self.verdict(snapshot), self.is_encrypted),
            Err(outage) => status::outage_json(
                &outage,
                &self.snapshot().err().unwrap_or_else(|| outage.to_string()),
                self.platform,
            ),
        };
        if let Some(Value::Array(events)) = status.pointer_mut("/report/events") {
            events.retain(|event| event["kind"].as_str().is_some_and(|kind| audience.sees(kind)));
        }
        status
    }

    /// Returns what notifications report, as seen from `host`, and the overall health.
    pub(crate) fn causes(&self, host: &str) -> (notification::Status, &'static str) {
        match self.current() {
            Ok(snapshot) => {
                let verdict = self.verdict(snapshot);
                (overview::causes::of_cluster(snapshot, &verdict, host), verdict.level().name())
            }
            Err(outage) => {
                (overview::causes::of_outage(&outage, host, self.platform), overview::Level::Critical.name())
            }
        }
    }

    /// The body of `/status.json`. Fails if no metadata server responds, as does [`Self::html`].
    pub(crate) fn report(&self, audience: Audience) -> Result<String, String> {
        let mut report = self.snapshot()?.report.clone();
        report.events.retain(|event| audience.sees(&event.kind));
        Ok(escape::text(&compat::json("report", &report).to_string()).into_owned())
    }

    /// A summary for browsers without JavaScript. The error is HTML too.
    pub(crate) fn html(&self, audience: Audience) -> Result<String, String> {
        self.snapshot()
            .map(|snapshot| page::html(&self.name, snapshot, self.platform, |kind| audience.sees(kind)))
            .map_err(|why| escape::markup(&why))
    }

    pub(crate) fn metrics(&self) -> String {
        let verdict =
            self.current().map_or_else(|outage| Verdict::of_outage(&outage), |s| status::evaluate(&self.name, s));
        metrics::text(&self.name, &verdict, self.result.as_ref().ok())
    }

    /// `None` without a leader.
    pub(crate) fn measurement(&self) -> Option<Measurement> {
        let snapshot = self.current().ok()?;
        let report = &snapshot.report;
        let load = &report.load;
        let space = overview::space::capacity(snapshot);
        let seconds = |micros: u64| (micros > 0).then_some(micros as f64 / 1e6);
        // The figures are estimates during an outage, which would look like a change in use.
        let is_complete = space.total > 0 && report.cs.iter().all(|server| server.alive && server.trouble.is_empty());
        Some(Measurement {
            operations: [load.reads, load.writes].map(|count| load.rate(count)),
            bytes: [load.read_bytes, load.write_bytes].map(|count| load.rate(count)),
            latency: seconds(load.average()),
            p99_latency: seconds(load.p99[0].max(load.p99[1])),
            space: is_complete.then_some((space.used, space.total)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, SessionId};
    use wire::health::Health;
    use wire::status::{ClientReport, ClusterReport, CsReport};

    #[test]
    fn each_form_has_its_content() {
        let mut poll = Observation {
            name: "mycl".into(),
            is_encrypted: false,
            platform: Platform::Host,
            result: Err(anyhow::anyhow!("<down>")),
        };
        assert_eq!(poll.html(Audience::Full), Err("&lt;down&gt;".into()));
        assert!(poll.metrics().contains("pstorage_answers{cluster=\"mycl\"} 0\n") && poll.measurement().is_none());
        assert_eq!(poll.status(Audience::Full)["level"], "critical");
        let cs = CsReport { id: CsId(1025), alive: true, capacity: 7, host: "a\"\\\n".into(), ..CsReport::default() };
        let about = "<script>".into();
        let client = ClientReport { session: SessionId(3), about, leases: 0, load: Default::default() };
        let r = ClusterReport { current: true, cs: vec![cs], clients: vec![client], ..ClusterReport::default() };
        let health = Health { allocatable_free: 5, allocatable_total: 9, ..Health::default() };
        poll.result = Ok(Snapshot { report: Box::new(r), health, ..Snapshot::default() });
        let page = poll.html(Audience::Full).unwrap();
        assert!(page.contains("1025") && page.contains("&lt;script&gt;") && !page.contains("<script>"), "{page}");
        let metrics = poll.metrics();
        for line in [
            r#"pstorage_allocatable_free_bytes{cluster="mycl"} 5"#,
            r#"pstorage_cs_capacity_bytes{cluster="mycl",cs="1025"} 7"#,
            r#"pstorage_cs_maintenance{cluster="mycl",cs="1025",host="a\"\\\\n"} 0"#,
        ] {
            assert!(metrics.lines().any(|l| l == line), "{line} is missing: {metrics}");
        }
        assert!(
            poll.report(Audience::Full).unwrap().starts_with('{') && poll.measurement().unwrap().space == Some((4, 9))
        );
    }
}
