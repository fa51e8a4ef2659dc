//! The warnings about space that is running out, and about the failure domains that limit it.

use super::rebuilds::list_hosts;
use super::{Rebuild, Rebuilds, capacity, waiting};
use crate::advice::Advice;
use crate::warning::Part;
use crate::{Step, Verdict, Warning};
use ::capacity::{Capacity, Estimate, needs_strict_domains};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::{escape, units};
use types::plural::{count, select};
use warning_codes::WarningCode;
use wire::jobs::Job;
use wire::settings::STRICT_DOMAINS;
use wire::space::{ServerSpace, ServerState, SpaceReport};

pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    let Some(report) = &advice.snapshot.space else { return };
    let is_full = verdict.warnings.iter().any(|warning| warning.code == WarningCode::Full);
    verdict.warnings.extend(waiting_work(advice, report, is_full));
    verdict.warnings.extend(outgrown(advice, report));
    verdict.warnings.extend(lax_domains(advice, report));
}

/// Returns the warning for a cluster that still takes new data, but is nearly full.
pub(crate) fn low_space(advice: Advice) -> Option<Warning> {
    if let Some(finding) = describe_fewer_replicas(advice) {
        let remedy = advice.add_disks(advice.full_hosts()).after("Delete files or volumes, or");
        return Some(Warning::new(WarningCode::SpaceLow, finding).with_remedy(remedy));
    }
    let space = Some(capacity(advice.snapshot)).filter(Capacity::is_nearly_full)?;
    let remedy = advice.add_disks(Vec::new()).after("Delete files or volumes soon, or");
    Some(
        Warning::new(WarningCode::SpaceLow, format!("{} % of the space is used", space.percent_used()))
            .with_remedy(remedy),
    )
}

/// Names the full hosts if writes go on without them. A server that has failed or is away has its own warning.
pub(crate) fn describe_fewer_replicas(advice: Advice) -> Option<String> {
    if !capacity(advice.snapshot).has_fewer_replicas {
        return None;
    }
    let hosts = advice.full_hosts();
    (!hosts.is_empty())
        .then(|| format!("no space is left on {}, so new data gets fewer replicas", escape::text(&hosts.join(", "))))
}

fn hosts_with(report: &SpaceReport, is_chosen: impl Fn(&ServerSpace) -> bool) -> BTreeSet<&str> {
    report.servers.iter().filter(|server| is_chosen(server)).map(|server| server.host.as_str()).collect()
}

fn describe_job(job: Job) -> &'static str {
    match job {
        Job::Replicate => "repair",
        Job::Release => "the draining of disks",
        Job::Relocate => "relocation",
        Job::Balance => "balancing",
        Job::Trim | Job::Scrub => job.name(),
    }
}

fn waiting_work(advice: Advice, report: &SpaceReport, is_full: bool) -> Option<Warning> {
    let findings = Vec::from_iter(waiting(advice.snapshot).map(|work| {
        let finding = format!(
            "{} waits for space: it lacks {} outside the guest reserve for {}",
            describe_job(work.job),
            units::bytes(work.bytes),
            count(work.replicas, "replica")
        );
        (work.job.name().to_owned(), finding)
    }));
    if findings.is_empty() {
        return None;
    }
    let servers = BTreeSet::from_iter(waiting(advice.snapshot).flat_map(|work| &work.servers));
    let hosts = hosts_with(report, |server| servers.contains(&server.cs));
    let remedy = advice.add_disks(hosts.into_iter().map(Into::into).collect()).after("Delete files or volumes, or");
    let finding = Vec::from_iter(findings.iter().map(|(_, finding)| finding.as_str())).join("; ");
    let warning = Warning::new(WarningCode::WaitingForSpace, finding).with_subjects(findings).with_remedy(remedy);
    // Unless the cluster is full, the guests' writes are not affected.
    Some(warning.about([Part::BackgroundSpace]).about(is_full.then_some(Part::Space)))
}

/// It is not a consequence of the outage, because starting the host does not end it.
fn outgrown(advice: Advice, report: &SpaceReport) -> Option<Warning> {
    let lacking = Some(Estimate::for_return(report).lacking()).filter(|bytes| *bytes > 0)?;
    let hosts = hosts_with(report, |server| server.state == ServerState::Unreachable);
    let names = list_hosts(hosts.iter().copied(), ", ");
    let subject = match advice.snapshot.sites.sites.iter().find(|site| site.is_lost) {
        Some(site) => format!("site {}", escape::text(&site.name)),
        None => format!("{} {names}", select(hosts.len(), "host", "hosts")),
    };
    let finding = format!(
        "the data has outgrown {subject}: after the outage, {} will be lacking there to restore all replicas",
        units::bytes(lacking)
    );
    let remedy = advice
        .add_disks(hosts.into_iter().map(Into::into).collect())
        .after("Delete files or volumes, or after the outage");
    Some(Warning::new(WarningCode::Outgrown, finding).with_remedy(remedy))
}

fn lax_domains(advice: Advice, report: &SpaceReport) -> Option<Warning> {
    let finding =
        "while others are full or down, the disks of one host or other failure domain can acknowledge a write alone";
    let step = Step::Configure(vec![(&STRICT_DOMAINS, 1)]);
    let remedy = format!("Run {}, and such a write waits or fails instead", advice.run(&step));
    needs_strict_domains(report)
        .then(|| Warning::new(WarningCode::DomainsNotStrict, finding).advise(remedy).with_step(step))
}

/// Returns the names of the hosts that are down, and whose replicas no other failure domain can take.
pub(crate) fn awaited_hosts(snapshot: &Snapshot) -> Vec<String> {
    let mut hosts = crate::hosts::down_hosts(snapshot);
    if !hosts.is_empty() {
        let rebuilds = Rebuilds::of(snapshot.space.as_ref());
        hosts.retain(|host| rebuilds.of_host(host) == Some(Rebuild::NoOtherDomain));
    }
    hosts.into_iter().map(|host| host.name).collect()
}
