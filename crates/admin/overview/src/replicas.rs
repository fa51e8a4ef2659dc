//! The warnings of a cluster that `init` has created, and whose data has fewer replicas than it should.

use crate::advice::Advice;
use crate::step::Replicas;
use crate::{Step, Verdict, Warning};
use manage::hosts::Policy;
use manage::hosts::replicas::{self, Obstacle, Rise};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::units;
use types::plural::count;
use warning_codes::WarningCode;
use wire::jobs::Job;
use wire::sites::SitesReport;
use wire::status::{ClusterReport, CsState};

/// The warnings of a cluster with too few hosts. Their remedies are for a cluster that is configured by hand.
const SUPERSEDED: [WarningCode; 2] = [WarningCode::SingleReplica, WarningCode::NoWitness];

/// Says what is at risk until the data has three replicas. Two sites have warnings of their own.
pub fn describe_risk(report: &ClusterReport, sites: &SitesReport) -> Option<Warning> {
    if !replicas::is_provisional((report.norm, report.min)) || replicas::hosts_of_two_sites(report, sites).is_some() {
        return None;
    }
    let join = |finding: &str, hosts| {
        let remedy = format!(
            "Add {hosts} with the command that `pstorage token create` prints, and all data gets three replicas if they fit"
        );
        Warning::new(WarningCode::TooFewHosts, finding).advise(remedy).with_step(Step::AddHost { site: None })
    };
    let wait = |finding: &str| Warning::new(WarningCode::TooFewHosts, finding).with_step(Step::Wait);
    let two_replicas = match report.single {
        0 => "data has two replicas".into(),
        single => format!("data is to have two replicas ({} with one now)", count(single, "chunk")),
    };
    let has_quorum_of_three = report.mds.iter().filter(|server| server.voter).count() >= 3;
    Some(match (report.norm, replicas::usable_hosts(report)) {
        (1, ..=1) => join("data has one replica, so the failure of a disk or of its host loses it", "two hosts"),
        (1, _) => return None,
        // An operator who adds a witness has chosen to have two hosts with disks.
        (2, ..=2) if has_quorum_of_three && !sites.witnesses.is_empty() => return None,
        (2, ..=2) if has_quorum_of_three => {
            join(&format!("{two_replicas}, and only one while a host is down"), "a host with a disk")
        }
        (2, ..=2) => join(
            &format!("{two_replicas}, but the cluster stops if the host of the voting metadata server fails"),
            "a third host",
        ),
        _ if hosts_in_service(report) < 3 => {
            join("data is to have three replicas, but fewer hosts have disks", "a host")
        }
        _ if is_copying_stuck(report) => wait(
            "some data lacks its third replica, and until it has one a write needs only one replica; see `pstorage jobs`",
        ),
        _ => wait(
            "the data is being copied to three hosts, and until then a write needs only one replica; see `pstorage jobs`",
        ),
    })
}

/// Says why the data has fewer replicas than its hosts allow. It takes the place of [`describe_risk`].
pub fn describe_waiting_rise(report: &ClusterReport, rise: Rise) -> Option<Warning> {
    let ((norm, min), obstacle) = rise.waiting?;
    let present = format!("data has replicas={}:{}, and the rise to {norm}:{min} waits", report.norm, report.min);
    Some(match obstacle {
        Obstacle::Space(lacking) => Warning::new(
            WarningCode::RiseWaiting,
            format!("{present} for about {} of disk space", units::bytes(lacking)),
        )
        .advise(
            "Add disks to the hosts with the least space in `pstorage host list` with `pstorage disk add PATH`, add a \
                     host, or free space. The replicas then rise by themselves, unless you have changed those of `/`",
        )
        .with_step(Step::AddDisks(Vec::new())),
        Obstacle::Copying => {
            Warning::new(WarningCode::RiseWaiting, format!("{present} until the present replicas are complete"))
                .advise("It starts then if it fits; see `pstorage jobs`")
                .with_step(Step::Wait)
        }
    })
}

/// Counts the hosts that keep their disks, whether they run or not.
fn hosts_in_service(report: &ClusterReport) -> usize {
    let staying = report.cs.iter().filter(|cs| cs.state != CsState::Releasing);
    BTreeSet::from_iter(staying.map(|cs| &cs.host)).len()
}

fn is_copying_stuck(report: &ClusterReport) -> bool {
    report.joining == 0 && report.jobs.iter().any(|job| job.job == Job::Replicate && (job.paused || job.stuck > 0))
}

/// Returns the stage that the policy has reached, if the leader reports it.
fn completed_stage(snapshot: &Snapshot) -> Option<Replicas> {
    let policy: Policy = serde_json::from_slice(snapshot.records.as_ref()?.policy.as_ref()?).ok()?;
    Some(policy.replicas)
}

/// Says how to undo an operator's change of the replicas of `/`.
fn describe_lowered(advice: Advice) -> Option<Warning> {
    let Snapshot { report, sites, .. } = advice.snapshot;
    let (norm, min) = replicas::lowered_from(completed_stage(advice.snapshot)?, report, sites)?;
    let finding = format!(
        "data has replicas={}:{}, but the hosts allow {norm}:{min}. The replicas do not rise by themselves, because those of \
         `/` have been changed",
        report.norm, report.min
    );
    let warning = Warning::new(WarningCode::ReplicasLowered, finding);
    // A higher minimum would make the writes to a chunk with one replica wait.
    let is_due = report.norm > 1 && replicas::is_due((norm, min), report);
    let next = (norm, if is_due { min } else { 1 });
    if next == (report.norm, report.min) {
        let remedy = format!("Wait until all data has a second replica; see {}", advice.command("jobs"));
        return Some(warning.advise(remedy).with_step(Step::Wait).about_servers(advice.unavailable_servers()));
    }
    let step = Step::SetAllReplicas(next);
    Some(
        warning
            .advise(format!(
                "Run {}. Afterwards, set any files again that should have other replicas",
                advice.run(&step)
            ))
            .with_step(step),
    )
}

pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    if !advice.has_joined_hosts() {
        return;
    }
    let Snapshot { report, sites, space, .. } = advice.snapshot;
    // A rise needs the same space whether the cluster starts it or an operator does.
    let rise = replicas::plan((report.norm, report.min), report, sites, space.as_ref());
    let waiting =
        describe_waiting_rise(report, rise).map(|warning| warning.about_servers(advice.unavailable_servers()));
    if let Some(warning) = waiting.or_else(|| describe_lowered(advice)).or_else(|| describe_risk(report, sites)) {
        verdict.warnings.retain(|warning| !SUPERSEDED.contains(&warning.code));
        verdict.warnings.insert(0, warning);
    }
}
