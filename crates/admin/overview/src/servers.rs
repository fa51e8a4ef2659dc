//! Evaluates a leader's report on the servers, the chunks and the free space.

use crate::advice::{Advice, on_host};
use crate::step::{Remedy, Step};
use crate::warning::{Part, Warning};
use crate::{Answer, Availability, Safety, Verdict, space};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::escape;
use types::plural;
use warning_codes::WarningCode;
use wire::health::{Health, Shortage, Task};
use wire::jobs::Job;
use wire::settings::MAX_OFFLINE_HOSTS;
use wire::status::{ClusterReport, CsReport, CsState, ServerError};

pub use manage::servers::format_ids;

/// Counts the running chunk servers that accept new chunks. Returns `None` if none has reported any space.
fn servers_with_space(r: &ClusterReport) -> Option<usize> {
    let running = || r.cs.iter().filter(|c| c.alive);
    running().any(|c| c.allocated + c.free > 0).then(|| running().filter(|c| c.free > 0).count())
}

pub fn has_disk_failed(server: &CsReport) -> bool {
    server.error_kind() == Some(ServerError::DiskFailed)
}

/// Whether a running server's error is a lack of space.
pub fn reports_no_space(server: &CsReport) -> bool {
    server.alive && server.error_kind() == Some(ServerError::NoSpace)
}

/// Returns the servers that refuse writes for lack of space. A server reports the error once, but stays in
/// [`Health::out_of_space`] until it has gained space.
pub fn full_servers<'a>(r: &'a ClusterReport, health: &'a Health) -> impl Iterator<Item = &'a CsReport> {
    r.cs.iter().filter(|c| reports_no_space(c) || health.out_of_space.contains(&c.id))
}

fn describe(server: &CsReport) -> String {
    match server.host.as_str() {
        "" => format!("{} ({})", server.id, server.addr),
        host => format!("{} ({}) on {}", server.id, server.addr, escape::text(host)),
    }
}

pub(crate) fn evaluate_servers(advice: Advice) -> Verdict {
    let (r, health) = (&*advice.snapshot.report, &advice.snapshot.health);
    let is_whole = r.blocked + r.degraded + r.standby == 0 && r.cs.iter().all(|c| c.alive);
    let healthy = is_whole && health.failing.is_empty();
    let mut v = Verdict { safe: safety(advice.snapshot), available: Availability::Yes, warnings: Vec::new(), healthy };
    if r.norm == 1 {
        let raise = advice.command("attr set -p -R / replicas=3:2");
        v.warn(Warning::new(
            WarningCode::SingleReplica,
            format!("data has only one replica: once you have three chunk servers, run {raise}"),
        ));
    }
    if let lost @ 1.. = r.cs.iter().map(|c| c.integrity.lost).sum::<u64>() {
        v.safe = Safety::new(
            Answer::No,
            format!(
                "{} corrupt in every replica; other data: {}",
                plural::phrase(lost, "block is", "blocks are"),
                v.safe
            ),
        );
        v.healthy = false;
        let list = advice.command("event list");
        v.warn(Warning::new(
            WarningCode::Lost,
            format!("{list} lists the affected chunks; restore those files from a backup, or bring back a server that has them"),
        ));
    }
    if r.offline > 0 {
        v.limit(&format!(
            "writes to {} are blocked, as are reads of {} of them",
            plural::count(r.blocked, "chunk"),
            r.offline
        ));
    } else if r.blocked > 0 {
        v.limit(&format!("writes to {} are blocked", plural::count(r.blocked, "chunk")));
    }
    if health.failing.iter().any(|f| f.task == Task::Takeover) {
        v.limit("some files are unavailable because a takeover keeps failing");
    }
    check_space(advice, &mut v);
    v.warnings.extend(crate::blocked_writes::warning(advice));
    for f in &health.failing {
        let remedy = format!("Check the logs of the chunk servers; {} collects them", advice.command("report create"));
        // A takeover that waits after a power loss becomes overdue.
        let waiting = advice.snapshot.waiting.iter().filter(|_| f.task == Task::Takeover);
        let awaited = waiting.flat_map(|chunks| chunks.servers.iter().copied());
        v.warn(
            Warning::new(WarningCode::Failing, &f.detail)
                .with_subject(f.task.name())
                .advise(remedy)
                .about_servers(awaited),
        );
    }
    r.cs.iter().for_each(|server| check_chunk_server(advice, server, &mut v));
    check_repair(advice, &mut v);
    check_metadata_servers(advice, &mut v);
    for c in &r.cleanups {
        let waits = match (c.servers.is_empty(), c.chunks) {
            (false, _) => {
                let (subject, verb) = (chunk_servers(c.servers.len()), plural::select(c.servers.len(), "has", "have"));
                format!("{subject} {} {verb} yet to fence it", format_ids(&c.servers))
            }
            (true, n) => format!(
                "{} being recovered",
                plural::phrase(n, "chunk that it wrote last is", "chunks that it wrote last are")
            ),
        };
        let finding = format!("a client has gone away (session {}) and its locks were released; {waits}", c.session.0);
        let servers = if c.servers.is_empty() { advice.unreadable_servers() } else { c.servers.clone() };
        v.warn(
            Warning::new(WarningCode::Cleanup, finding)
                .advise("No action is needed")
                .with_step(Step::Wait)
                .about_servers(servers),
        );
    }
    v
}

/// Checks whether new data can be written.
fn check_space(advice: Advice, v: &mut Verdict) {
    let (r, health) = (&*advice.snapshot.report, &advice.snapshot.health);
    let (alive, add_disk) = (r.cs.iter().filter(|c| c.alive).count(), advice.command("disk add PATH"));
    let full = Vec::from_iter(full_servers(r, health));
    // Another disk would not help sooner than the balancing does.
    let is_relieved = health.shortage.is_none() && is_being_relieved(r, &full);
    if alive < usize::from(r.min) {
        let running = plural::phrase(alive, "chunk server is", "chunk servers are");
        v.available = Availability::No(format!("{running} running, but a write needs {}", r.min));
        v.healthy = false;
        let warning =
            Warning::new(WarningCode::TooFewCs, format!("{running} running, but a new chunk needs {}", r.min));
        let down = advice.staying(advice.unreadable_servers());
        v.warn(
            warning
                .advise(format!("Add a chunk server with {add_disk}"))
                .with_step(Step::AddDisks(Vec::new()))
                .about_servers(down),
        );
    } else if let Some(limit) = lack_of_space(r, health).filter(|_| is_relieved) {
        v.limit(&limit);
    } else if let Some(limit) = lack_of_space(r, health) {
        v.limit(&limit);
        // The space that is left may be on servers that are down.
        let with_space = r.cs.iter().filter(|c| !c.alive || c.free > 0).count();
        let is_outage = health.out_of_space.is_empty() && alive < r.cs.len() && with_space >= usize::from(r.min);
        let down = advice.staying(advice.unreadable_servers()).into_iter().filter(|_| is_outage);
        let fewer_replicas = space::describe_fewer_replicas(advice).filter(|_| health.shortage.is_none());
        v.warn(match health.shortage.filter(|shortage| lacks_hosts(r, shortage)) {
            Some(Shortage { needed, tier, .. }) => Warning::new(
                WarningCode::TooFewCs,
                format!(
                    "a write in the last minute needed {} on tier {tier}, which has fewer running hosts",
                    plural::count(needed, "replica")
                ),
            )
            .with_remedy(advice.add_host().after("Lower the replicas of that file or volume, or"))
            .about_servers(down),
            None => Warning::new(WarningCode::Full, fewer_replicas.unwrap_or("no space is left for new data".into()))
                .with_remedy(remedy_for_space(advice, &full).after("Delete files or volumes, or"))
                .about([Part::Space])
                .about_servers(r.cs.iter().filter(|c| c.alive && c.free == 0).map(|c| c.id))
                .about_servers(full.iter().map(|c| c.id).chain(down)),
        });
    } else if let Some(warning) = space::low_space(advice) {
        v.warn(warning);
    }
    if !full.is_empty() {
        v.healthy = false;
        let names = Vec::from_iter(full.iter().copied().map(describe)).join(", ");
        let state = plural::select(full.len(), "is full and refuses writes", "are full and refuse writes");
        let warning = Warning::new(WarningCode::CsFull, format!("{} {names} {state}", chunk_servers(full.len())))
            .with_subjects(
                full.iter()
                    .map(|c| (c.id.to_string(), format!("chunk server {} is full and refuses writes", describe(c)))),
            );
        let remedy = match is_relieved {
            true => {
                Remedy::new(Step::Wait, format!("Data is being moved to other disks; see {}", advice.command("jobs")))
            }
            false => advice.add_disks(hosts_of(&full)).after("Delete files, free space on their disks, or"),
        };
        v.warn(warning.with_remedy(remedy).about_servers(full.iter().map(|c| c.id)));
    }
}

fn remedy_for_space(advice: Advice, full: &[&CsReport]) -> Remedy {
    let Snapshot { report, health, .. } = advice.snapshot;
    let hosts = advice.full_hosts();
    if !hosts.is_empty() {
        return advice.add_disks(hosts);
    }
    // Balancing moves no replica to a failure domain that has another one, so a further disk there would stay empty.
    match health.shortage.is_none() && have_emptier_disks(report, full) && advice.lacks_domains() {
        true => advice.add_host(),
        false => advice.add_disks(hosts_of(full)),
    }
}

fn hosts_of(servers: &[&CsReport]) -> Vec<String> {
    let names = servers.iter().map(|cs| cs.host.clone()).filter(|host| !host.is_empty());
    BTreeSet::from_iter(names).into_iter().collect()
}

/// Whether each of the full servers has a disk on its host that is at most half full.
fn have_emptier_disks(r: &ClusterReport, full: &[&CsReport]) -> bool {
    let has_space = |cs: &&CsReport| cs.state == CsState::Active && cs.free > cs.allocated;
    let has_neighbour = |server: &&CsReport| r.cs.iter().filter(has_space).any(|cs| cs.host == server.host);
    !full.is_empty() && full.iter().all(has_neighbour)
}

fn is_being_relieved(r: &ClusterReport, full: &[&CsReport]) -> bool {
    have_emptier_disks(r, full) && r.jobs.iter().any(|job| job.job == Job::Balance && job.is_open() && !job.paused)
}

fn check_chunk_server(advice: Advice, c: &CsReport, v: &mut Verdict) {
    let (name, there) = (describe(c), on_host(&c.host));
    let leaving = (c.state == CsState::Releasing).then(|| {
        let jobs = advice.command("jobs");
        Remedy::new(
            Step::Wait,
            format!("It is being removed, and leaves once its replicas have been replaced; see {jobs}"),
        )
    });
    let has_error = !c.trouble.is_empty() && !reports_no_space(c);
    if has_error {
        v.healthy = false;
        let remedy = leaving.clone().unwrap_or_else(|| match has_disk_failed(c) {
            true => advice.replace_disk(c).after("If the disk is lost,"),
            false => format!("Correct that, and run `pstorage service csd restart` {there}").into(),
        });
        // A server that has stopped since its error needs to be started first.
        let servers = (c.alive || has_disk_failed(c)).then_some(c.id);
        v.warn(
            Warning::new(WarningCode::CsError, format!("chunk server {name}: {}", c.trouble))
                .with_subject(c.id)
                .with_remedy(remedy)
                .about_servers(servers),
        );
    }
    if !c.alive {
        let warning = Warning::new(WarningCode::CsUnreachable, format!("chunk server {name} is not responding"))
            .with_subject(c.id)
            .about_servers([c.id]);
        v.warn(match leaving {
            Some(remedy) => warning.with_remedy(remedy),
            None => warning
                .advise(format!("Run `pstorage service csd start` {there}"))
                .with_step(Step::StartChunkServers(vec![c.id]))
                .if_lost(advice.replace_disk(c).after("If its disk is lost,")),
        });
    } else if c.state == CsState::Slow {
        let warning = Warning::new(WarningCode::CsSlow, format!("chunk server {name} is slow and is being avoided"))
            .with_subject(c.id);
        v.warn(warning.with_remedy(advice.replace_disk(c).after("If its disk stays slow,")).about_servers([c.id]));
    }
}

fn check_metadata_servers(advice: Advice, v: &mut Verdict) {
    let all = &advice.snapshot.report.mds;
    let (voters, running) = (all.iter().filter(|m| m.voter).count(), all.iter().filter(|m| m.voter && m.alive).count());
    let quorum =
        if running > voters / 2 + 1 { "the others still form a quorum" } else { "one more failure stops the cluster" };
    for host in crate::hosts::hosts_of(advice.snapshot) {
        for m in host.mds.iter().filter(|m| !m.alive && !m.leaving) {
            v.healthy = false;
            let replace = match advice.has_joined_hosts() {
                true => "After five minutes it moves to a host that has none".into(),
                false => format!("If it is lost, run {}", advice.command(&format!("mds remove {}", m.id))),
            };
            let rejoin = |there: &str| {
                let token = advice.command("token create");
                format!(
                    "No agent or chunk server has that address. If its host has a new one, run {token}, and then \
                     `pstorage join TOKEN` {there}. Otherwise start the server"
                )
            };
            let remedy = match &crate::hosts::renumbered_hosts(advice.snapshot, &host)[..] {
                [] => format!("Run `pstorage service mdsd start` {}. {replace}", on_host(&host.name)),
                [only] => rejoin(&on_host(&only.name)),
                _ => rejoin("on that host"),
            };
            v.warn(
                Warning::new(
                    WarningCode::MdsUnreachable,
                    format!("metadata server {} ({}) is not responding; {quorum}", m.id, m.addr),
                )
                .with_subject(m.id)
                .advise(remedy)
                .with_step(Step::StartMetadataServer(m.id))
                .about([Part::MetadataServer(m.id)]),
            );
        }
    }
}

fn safety(snapshot: &Snapshot) -> Safety {
    let r = &snapshot.report;
    let all = r.chunks;
    let single = match r.single {
        0 => String::new(),
        n => format!("; {} only one reachable replica", plural::phrase(n, "chunk has", "chunks have")),
    };
    if r.offline > 0 {
        return Safety::new(
            Answer::Unknown,
            format!(
                "{} of {} no reachable replica{single}",
                r.offline,
                plural::phrase(all, "chunk has", "chunks have")
            ),
        );
    } else if r.blocked > 0 {
        let details = format!(
            "{} of {} fewer reachable replicas than a write needs{single}",
            r.blocked,
            plural::phrase(all, "chunk has", "chunks have")
        );
        return Safety::new(Answer::AsFarAsKnown, details);
    }
    let details = if r.degraded > 0 {
        format!(
            "{} of {}{}{single}",
            r.degraded,
            plural::phrase(all, "chunk lacks replicas", "chunks lack replicas"),
            repair_state(snapshot)
        )
    } else if r.standby > 0 {
        format!(
            "{} of {} a replica on a server that is not responding{single}",
            r.standby,
            plural::phrase(all, "chunk has", "chunks have")
        )
    } else if r.norm == 1 && r.single == all {
        return Safety::new(Answer::YesWithoutRedundancy, "every chunk has only one replica");
    } else if r.single > 0 {
        format!(
            "{} have all their replicas, but a disk failure loses the {} with replicas=1",
            plural::all(all, "chunks"),
            r.single
        )
    } else {
        format!("{} have all their replicas", plural::all(all, "chunks"))
    };
    Safety::new(Answer::Yes, details)
}

fn chunk_servers(number: usize) -> &'static str {
    plural::select(number, "chunk server", "chunk servers")
}

/// Returns the clause that completes the sentence "N chunks lack replicas".
fn repair_state(snapshot: &Snapshot) -> String {
    let Snapshot { report: r, health, .. } = snapshot;
    let waiting = space::waiting(snapshot).find(|work| work.job == Job::Replicate);
    match r.jobs.iter().find(|j| j.job == Job::Replicate) {
        Some(job) if job.paused => ", and repair is paused".into(),
        _ if waiting.is_some() && r.joining == 0 => ", and repair waits for space".into(),
        _ if waiting.is_some() => ", and a part of the repair waits for space".into(),
        Some(job) if job.stuck > 0 && job.stuck >= job.copies => ", and no chunk server can take them".into(),
        _ if health.failing.iter().any(|f| f.task == Task::Job(Job::Replicate)) => ", and repair keeps failing".into(),
        Some(job) if job.stuck > 0 => format!(", and no chunk server can take {} of these replicas", job.stuck),
        _ if r.joining > 0 => " and are being repaired".into(),
        _ if r.braked.is_some() => ", and repair is suspended because many hosts are offline".into(),
        _ => " and are waiting for repair".into(),
    }
}

/// Whether files with a layout of their own cannot grow although every host of their tier has space.
fn lacks_hosts(r: &ClusterReport, shortage: &Shortage) -> bool {
    let on_tier = r.cs.iter().filter(|c| c.alive && c.site.tier == shortage.tier);
    let hosts: BTreeSet<&str> = on_tier.map(|c| c.host.as_str()).collect();
    !shortage.default_layout && hosts.len() <= usize::from(shortage.found)
}

fn is_a_room_full(r: &ClusterReport) -> bool {
    let running = || r.cs.iter().filter(|c| c.alive);
    running().any(|a| running().all(|b| b.site.location[0] != a.site.location[0] || b.free == 0))
}

/// Explains why writes fail with ENOSPC, if they do.
fn lack_of_space(r: &ClusterReport, health: &Health) -> Option<String> {
    let nothing_new = |found: usize, needed| {
        let (subject, verb) = (chunk_servers(found), plural::select(found, "has", "have"));
        format!("no new data can be written: {found} {subject} {verb} free space, and {needed} are needed")
    };
    match (health.shortage, servers_with_space(r)) {
        // The servers with space share a site or another failure domain.
        (Some(s), Some(with_space)) if s.default_layout && with_space >= usize::from(s.needed) && is_a_room_full(r) => {
            Some("no new data can be written: it needs a replica in a site or room that is full".into())
        }
        (Some(s), _) if s.default_layout => Some(nothing_new(s.found.into(), s.needed)),
        // A leader of an older release reports no shortage.
        (_, Some(with_space)) if with_space < usize::from(r.min) => Some(nothing_new(with_space, r.min)),
        (Some(s), _) => Some(format!(
            "files that need {} on tier {} cannot grow: {} can take one",
            plural::count(s.needed, "replica"),
            s.tier,
            plural::count(s.found, "chunk server")
        )),
        (None, _) if health.out_of_space.is_empty() => None,
        (None, _) => {
            let servers: Vec<String> = health.out_of_space.iter().map(ToString::to_string).collect();
            let (noun, verb) = if servers.len() == 1 { ("server", "refuses") } else { ("servers", "refuse") };
            Some(format!("chunk {noun} {} {verb} writes for lack of space", servers.join(", ")))
        }
    }
}

/// Warns of each condition that keeps the cluster from repairing itself.
fn check_repair(advice: Advice, v: &mut Verdict) {
    let r = &advice.snapshot.report;
    if let Some(hosts) = r.braked {
        let raise = Step::Configure(vec![(&MAX_OFFLINE_HOSTS, hosts)]);
        let warning = Warning::new(
            WarningCode::RecoverySuspended,
            format!("recovery is suspended because {} offline", plural::phrase(hosts, "host is", "hosts are")),
        );
        let remedy = format!("Check the network; if they are permanently gone, run {}", advice.run(&raise));
        v.warn(warning.advise(remedy).with_step(raise));
    }
    let kept = Vec::from_iter(r.cs.iter().filter(|c| c.state == CsState::Maintenance));
    if !kept.is_empty() {
        let end = Step::EndMaintenance(kept.iter().map(|c| c.id).collect());
        let names = Vec::from_iter(kept.iter().copied().map(describe)).join(", ");
        let state = plural::select(kept.len(), "is in maintenance, and its", "are in maintenance, and their");
        let finding = format!("{} {names} {state} data is not re-replicated", chunk_servers(kept.len()));
        let remedy = format!("When the work is done, run {}", advice.run(&end));
        let stopped = kept.iter().filter(|c| !c.alive).map(|c| c.id);
        v.warn(Warning::new(WarningCode::Maintenance, finding).advise(remedy).with_step(end).about_servers(stopped));
    }
    let paused = Vec::from_iter(r.jobs.iter().filter(|j| j.paused).map(|j| j.job));
    if !paused.is_empty() {
        let resume = Step::ResumeJobs(paused);
        let finding = format!("background jobs are paused; resume them with {}", advice.run(&resume));
        v.warn(Warning::new(WarningCode::Paused, finding).with_step(resume));
    }
    if let stuck @ 1.. = r.jobs.iter().map(|j| j.stuck).sum::<u64>() {
        v.warn(stuck_replicas(advice, stuck));
    }
}

fn stuck_replicas(advice: Advice, stuck: u64) -> Warning {
    let finding = format!("no chunk server can take {}", plural::count(stuck, "replica"));
    let servers = advice.staying(advice.unavailable_servers());
    if stuck <= space::waiting(advice.snapshot).map(|work| work.replicas).sum() {
        return Warning::new(WarningCode::NoPlacement, finding).about([Part::Space, Part::BackgroundSpace]);
    }
    // A chunk without a reachable replica cannot be copied, however many disks there are.
    if advice.snapshot.report.offline > 0 {
        return Warning::new(WarningCode::NoPlacement, finding).about_servers(advice.unreadable_servers());
    }
    let awaited = space::awaited_hosts(advice.snapshot);
    if !awaited.is_empty() {
        let hosts = format!("{} {}", plural::select(awaited.len(), "host", "hosts"), escape::text(&awaited.join(", ")));
        let finding = format!("{finding} until the return of {hosts}, because every other failure domain has one");
        let remedy = format!("Start {hosts}. More disks on the other hosts would not help");
        return Warning::new(WarningCode::NoPlacement, finding)
            .advise(remedy)
            .with_step(Step::StartHosts(awaited))
            .about_servers(servers);
    }
    let remedy = format!(
        "Add a disk with {}, on another host if there are fewer hosts than replicas",
        advice.command("disk add PATH")
    );
    let step = advice.add_host().step.filter(|_| advice.lacks_domains()).unwrap_or(Step::AddDisks(Vec::new()));
    Warning::new(WarningCode::NoPlacement, finding)
        .advise(remedy)
        .with_step(step)
        .about([Part::Space])
        .about_servers(servers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use types::CsId;
    use types::{MdsId, SessionId};
    use wire::jobs::JobReport;
    use wire::status::{CleanupReport, MdsReport};

    fn evaluate(name: &str, r: &ClusterReport) -> Verdict {
        // Each server holds a replica of everything.
        let allocatable_free = r.cs.iter().map(|c| c.free).min().unwrap_or(0);
        evaluate_with(name, r, Health { allocatable_free, allocatable_total: 95, ..Health::default() })
    }
    fn evaluate_with(cluster: &str, r: &ClusterReport, health: Health) -> Verdict {
        let snapshot = Snapshot { report: Box::new(r.clone()), health, ..Default::default() };
        evaluate_servers(Advice { cluster, snapshot: &snapshot })
    }
    fn cs(id: u32, alive: bool) -> CsReport {
        let state = if alive { CsState::Active } else { CsState::Inactive };
        let addr = format!("127.0.0.1:{id}");
        CsReport { id: CsId(id), addr, alive, state, capacity: 100, copies: 1, ..holds(1) }
    }
    fn holds(allocated: u64) -> CsReport {
        CsReport { allocated, free: 95 - allocated, ..CsReport::default() }
    }
    fn fill(r: &mut ClusterReport, servers: usize, allocated: u64) {
        r.cs.iter_mut().take(servers).for_each(|c| (c.allocated, c.free) = (allocated, holds(allocated).free));
    }

    #[test]
    fn removal_is_advised_only_for_servers_that_are_not_being_removed() {
        let mut r = ClusterReport { norm: 2, min: 1, ..ClusterReport::default() };
        r.cs = vec![cs(1025, true), cs(1026, false), CsReport { state: CsState::Releasing, ..cs(1027, false) }];
        let advice =
            |r: &ClusterReport| evaluate("x", r).lines().into_iter().find(|line| line.contains("disk replace"));
        assert!(advice(&r).is_some_and(|line| line.contains("1026") && !line.contains("1027")));
        r.cs.remove(1);
        let verdict = evaluate("x", &r);
        assert!(
            advice(&r).is_none() && !verdict.healthy && verdict.lines()[0].contains("1027"),
            "{:?}",
            verdict.lines()
        );
    }

    #[test]
    fn released_warning_codes_are_still_reported() {
        let mut r = ClusterReport { norm: 1, min: 1, braked: Some(2), ..ClusterReport::default() };
        r.cs = vec![cs(1025, true), cs(1026, false), cs(1027, true)];
        (r.cs[0].state, r.cs[2].state) = (CsState::Slow, CsState::Maintenance);
        (r.cs[0].trouble, r.cs[0].integrity.lost) = ("I/O error".into(), 1);
        let (id, addr, vitals) = (MdsId(1), String::new(), Default::default());
        r.mds = vec![MdsReport { id, addr, leader: false, alive: false, voter: true, leaving: false, vitals }];
        r.jobs = vec![JobReport {
            job: Job::Trim,
            paused: true,
            copies: 1,
            bytes: 1,
            stuck: 1,
            done: 0,
            rate: 0,
            eta: None,
        }];
        r.cleanups = vec![CleanupReport { session: SessionId(7), servers: vec![], chunks: 2 }];
        let mut next = String::new();
        for (min, allocated) in [(1, 80), (1, 95), (3, 1)] {
            r.min = min;
            fill(&mut r, 3, allocated);
            let verdict = evaluate("x", &r);
            let json = verdict.to_json();
            assert_eq!(json["warnings"].as_array().unwrap().len(), verdict.lines().len(), "a warning has no code");
            assert_eq!(json["warnings"][0]["code"], "single-replica");
            next += &json["next"].to_string();
        }
        let released = "braked cleanup cs-away cs-slow cs-trouble filling full lost maintenance mds-away no-place \
                        one-copy paused too-few-cs";
        for code in released.split(' ') {
            assert!(next.contains(&format!("\"[{code}] ")), "the released warning code [{code}] is gone");
        }
    }

    #[test]
    fn the_health_report_limits_availability() {
        let r = ClusterReport { norm: 2, min: 1, cs: vec![cs(1025, true), cs(1026, true)], ..ClusterReport::default() };
        let takeover = wire::health::Failing { task: Task::Takeover, detail: "chunk 7".into() };
        let v = evaluate_with("x", &r, Health { failing: vec![takeover], ..Health::default() });
        assert!(
            !v.healthy
                && v.available.to_string().starts_with("partly")
                && v.lines()[0].starts_with("[failing] chunk 7")
        );
        let v = evaluate_with("x", &r, Health { out_of_space: vec![CsId(1026)], ..Health::default() });
        assert!(
            !v.healthy
                && v.available.to_string().starts_with("partly: chunk server 1026 refuses")
                && v.lines()[0].starts_with("[full]")
        );
        assert!(v.lines()[1].starts_with("[cs-full] chunk server 1026"), "{:?}", v.lines());
    }

    #[test]
    fn a_full_disk_is_not_reported_as_a_failed_one() {
        let cases = [
            ("no space for 8 blocks (0 free, 0 available soon); retry later or add a disk", "full", "[cs-full]"),
            ("no free map leaves; remove copies or add a disk", "full", "[cs-full]"),
            ("the store cannot grow: No space left on device", "full", "[cs-full]"),
            ("the store cannot grow: 9 bytes are free and 8 are reserved for other uses", "full", "[cs-full]"),
            ("the store cannot grow: Too many open files", "failed", "[cs-error]"),
            ("disk failed: No space left on device", "failed", "[cs-error]"),
        ];
        for (error, state, code) in cases {
            let server = CsReport { state: CsState::Failed, trouble: error.into(), ..cs(1026, true) };
            assert_eq!(crate::view::state_of(&server), state, "{error}");
            let r = ClusterReport { norm: 2, min: 1, cs: vec![cs(1025, true), server], ..ClusterReport::default() };
            let v = evaluate("x", &r);
            assert!(!v.healthy && v.lines().len() == 1 && v.lines()[0].starts_with(code), "{error}: {:?}", v.lines());
        }
    }

    #[test]
    fn a_lack_of_hosts_is_not_reported_as_a_lack_of_space() {
        let servers = [1025, 1026].map(|id| CsReport { host: id.to_string(), ..cs(id, true) });
        let r = ClusterReport { norm: 2, min: 2, cs: servers.into(), ..ClusterReport::default() };
        for (found, code) in [(2, "[too-few-cs]"), (1, "[full]")] {
            let shortage = Some(Shortage { default_layout: false, tier: 0, needed: 4, found });
            let verdict = evaluate_with("x", &r, Health { shortage, ..Health::default() });
            assert!(verdict.lines()[0].starts_with(code), "{:?}", verdict.lines());
        }
    }

    #[test]
    fn verdict_names_the_problem_and_the_remedy() {
        let mut r = ClusterReport { norm: 3, min: 2, chunks: 5, ..ClusterReport::default() };
        r.cs = vec![cs(1025, true), cs(1026, true), cs(1027, true)];
        assert_eq!(evaluate("x", &r).level(), Level::Healthy);
        r.cleanups = vec![CleanupReport { session: SessionId(7), servers: vec![CsId(1026)], chunks: 2 }];
        let v = evaluate("x", &r);
        assert!(v.healthy && v.lines()[0].contains("session 7") && v.lines()[0].contains("1026"), "{:?}", v.lines());
        assert_eq!(v.level(), Level::Warning);
        r.cleanups.clear();
        fill(&mut r, 3, 80);
        let v = evaluate("x", &r);
        assert!(
            v.healthy && v.available == Availability::Yes && v.lines()[0].starts_with("[space-low] 84 % of the space"),
            "{:?}",
            v.lines()
        );
        fill(&mut r, 2, 95);
        let v = evaluate("x", &r);
        assert!(
            !v.healthy && v.available.to_string().contains("1 chunk server has free space, and 2 are needed"),
            "{}",
            v.available
        );
        fill(&mut r, 3, 1);
        r.cs[1].alive = false;
        let v = evaluate("x", &r);
        assert!(!v.healthy && v.lines()[0].contains("1026"), "{:?}", v.lines());
        assert_eq!(v.level(), Level::Degraded);
        r.cs[0].alive = false;
        assert_eq!(evaluate("x", &r).level(), Level::Critical);
        assert!(evaluate("x", &r).available.to_string().starts_with("no"));
        r.cs[0].alive = true;
        r.cs[0].integrity.lost = 2;
        let v = evaluate("x", &r);
        assert!(!v.healthy && v.safe.to_string().starts_with("no: 2 blocks"), "{}", v.safe);
        let single = ClusterReport { norm: 1, min: 1, cs: vec![cs(1025, true)], ..ClusterReport::default() };
        assert!(evaluate("x", &single).lines()[0].contains("replicas=3:2"));
    }
}
