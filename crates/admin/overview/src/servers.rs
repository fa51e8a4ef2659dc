//! Evaluates a leader's report on the servers, the chunks and the free space.

use crate::Verdict;
use std::collections::BTreeSet;
use wire::health::{Health, Shortage, Task};
use wire::jobs::Job;
use wire::status::{ClusterReport, CsReport, CsState};

pub use manage::servers::format_ids;

/// Space usage, in percent, at which `status` starts to warn.
const USAGE_WARNING_PERCENT: u64 = 80;

/// Returns the space usage of the running chunk servers in percent, and how many of them can accept new chunks.
fn fill(r: &ClusterReport) -> Option<(u64, usize)> {
    let run = || r.cs.iter().filter(|c| c.alive);
    let (taken, all) = run().fold((0, 0), |(t, a), c| (t + c.allocated, a + c.allocated + c.free));
    Some(((taken * 100).checked_div(all)?, run().filter(|c| c.free > 0).count()))
}

/// It stays true after the server has exited, until the server starts again or the event has left the log.
pub fn has_disk_failed(server: &CsReport) -> bool {
    server.trouble.starts_with("disk failed")
}

/// Whether the server's error is a lack of space. The report has only the text, which the first release words differently.
pub fn reports_no_space(server: &CsReport) -> bool {
    let error = server.trouble.to_ascii_lowercase();
    server.alive
        && !has_disk_failed(server)
        && ["no space", "no free map leaves", "reserved for other uses"].iter().any(|text| error.contains(text))
}

/// Returns the servers that refuse writes for lack of space. A server reports the error once, but stays in
/// [`Health::out_of_space`] until it has gained space.
pub fn full_servers<'a>(r: &'a ClusterReport, health: &'a Health) -> impl Iterator<Item = &'a CsReport> {
    r.cs.iter().filter(|c| reports_no_space(c) || health.out_of_space.contains(&c.id))
}

pub(crate) fn evaluate_servers(name: &str, r: &ClusterReport, health: &Health, has_host_records: bool) -> Verdict {
    let describe = |c: &CsReport| match c.host.as_str() {
        "" => format!("{} ({})", c.id, c.addr),
        host => format!("{} ({}) on {host}", c.id, c.addr),
    };
    let (given_up, dead_cs): (Vec<_>, Vec<_>) =
        r.cs.iter().filter(|c| !c.alive).partition(|c| c.state == CsState::Releasing);
    let list = |servers: &[&CsReport]| Vec::from_iter(servers.iter().copied().map(describe)).join(", ");
    let dead_mds: Vec<String> =
        r.mds.iter().filter(|m| !m.alive && !m.leaving).map(|m| format!("{} ({})", m.id, m.addr)).collect();
    let alive = r.cs.iter().filter(|c| c.alive).count();
    let mut next = vec![];
    let mut healthy = r.blocked + r.degraded + r.standby == 0 && alive == r.cs.len() && health.failing.is_empty();
    if r.norm == 1 {
        next.push(format!(
            "[single-replica] data has only one replica: once you have three chunk servers, run `pstorage -c \
             {name} set-attr -p -R / replicas=3:2`"
        ));
    }
    let safe = safety(r, health);
    let lost: u64 = r.cs.iter().map(|c| c.integrity.lost).sum();
    let safe = if lost > 0 {
        healthy = false;
        next.push(
            "[lost] `pstorage get-event` lists the affected chunks; restore those files from a backup, or \
             bring back a server that has them"
                .into(),
        );
        format!("no: {lost} blocks are corrupt in every replica; other data: {safe}")
    } else {
        safe
    };
    let mut limits = vec![];
    if r.offline > 0 {
        limits.push(format!("writes to {} chunks are blocked, as are reads of {} of them", r.blocked, r.offline));
    } else if r.blocked > 0 {
        limits.push(format!("writes to {} chunks are blocked", r.blocked));
    }
    if health.failing.iter().any(|f| f.task == Task::Takeover) {
        limits.push("some files are unavailable because a takeover keeps failing".into());
    }
    let too_few = alive < usize::from(r.min);
    if too_few {
        next.push(format!(
            "[too-few-cs] start chunk servers: {alive} running, {} required for a new chunk, {} missing; run \
             `service pstorage-csd start` on their hosts",
            r.min,
            usize::from(r.min) - alive
        ));
    } else if let Some(limit) = lack_of_space(r, health) {
        limits.push(limit);
        next.push(match health.shortage.filter(|shortage| lacks_hosts(r, shortage)) {
            Some(Shortage { needed, tier, .. }) => format!(
                "[too-few-cs] a write in the last minute needed {needed} replicas on tier {tier}, which has fewer running \
                 hosts: start or add chunk servers, or lower the replicas of that file or volume"
            ),
            None => format!(
                "[full] no space is left for new data: delete files, or add a disk with `pstorage -c {name} \
                 disk add PATH`"
            ),
        });
    } else if let Some((percent, _)) = fill(r).filter(|(percent, _)| *percent >= USAGE_WARNING_PERCENT) {
        next.push(format!(
            "[space-low] {percent} % of the space is used: delete files soon, or add a disk with `pstorage \
             -c {name} disk add PATH`"
        ));
    }
    healthy &= !too_few && limits.is_empty();
    let available = match limits[..] {
        _ if too_few && alive == 1 => format!("no: 1 chunk server is running, but a write needs {}", r.min),
        _ if too_few => format!("no: {alive} chunk servers are running, but a write needs {}", r.min),
        [] => "yes".into(),
        _ => format!("partly: {}", limits.join("; ")),
    };
    for f in &health.failing {
        next.push(format!(
            "[failing] {}. Check the logs of the chunk servers; `pstorage -c {name} make-report` collects them",
            f.detail
        ));
    }
    if !dead_cs.is_empty() {
        next.push(format!(
            "[cs-unreachable] chunk servers {} are not responding: run `service pstorage-csd start` on their hosts, \
             replace a dead disk there with `pstorage -c {name} disk replace ID PATH`, or remove them with `rm-cs ID`",
            list(&dead_cs)
        ));
    }
    if !given_up.is_empty() {
        next.push(format!(
            "[cs-unreachable] chunk servers {} are not responding and are being removed: they leave the list once their \
             replicas have been replaced",
            list(&given_up)
        ));
    }
    next.extend(repair_blockers(name, r));
    if !dead_mds.is_empty() {
        healthy = false;
        let voters = r.mds.iter().filter(|m| m.voter).count();
        let run = r.mds.iter().filter(|m| m.voter && m.alive).count();
        let spare = run.saturating_sub(voters / 2 + 1);
        let remedy = match has_host_records {
            true => "after five minutes they move to hosts that have none",
            false => "replace them using `make-mds` and `rm-mds`",
        };
        next.push(format!(
            "[mds-unreachable] metadata servers {} are not responding: start them, or {remedy}; {}",
            dead_mds.join(", "),
            if spare == 0 { "one more failure stops the cluster" } else { "the others still form a quorum" }
        ));
    }
    for c in r.cs.iter().filter(|c| c.state == CsState::Slow) {
        next.push(format!(
            "[cs-slow] chunk server {} ({}) is slow and is being avoided: check its disk, or drain it with \
             `pstorage -c {name} rm-cs {0}`",
            c.id, c.addr
        ));
    }
    let full: Vec<String> = full_servers(r, health).map(describe).collect();
    if !full.is_empty() {
        healthy = false;
        next.push(format!(
            "[cs-full] chunk servers {} are full and refuse writes: delete files, free space on their disks, or add a \
             disk with `pstorage -c {name} disk add PATH`",
            full.join(", ")
        ));
    }
    for c in r.cs.iter().filter(|c| !c.trouble.is_empty() && !reports_no_space(c)) {
        healthy = false;
        let remedy = if has_disk_failed(c) {
            format!(
                "check its disk on {}, and if it is lost, run `pstorage -c {name} disk replace {1} PATH` there, or `pstorage -c \
                 {name} rm-cs {1}`",
                c.host, c.id
            )
        } else {
            format!("see `pstorage -c {name} get-event`")
        };
        next.push(format!("[cs-error] chunk server {}: {}; {remedy}", c.id, c.trouble));
    }
    for c in &r.cleanups {
        let servers: Vec<String> = c.servers.iter().map(|s| s.to_string()).collect();
        let waits = match (servers.is_empty(), c.chunks) {
            (false, _) => format!("chunk servers {} have yet to fence it", servers.join(", ")),
            (true, n) => format!("{n} chunks that it wrote last are being recovered"),
        };
        next.push(format!(
            "[cleanup] a client has gone away (session {}) and its locks were released; {waits}",
            c.session.0
        ));
    }
    Verdict { safe, available, next, healthy }
}

fn safety(r: &ClusterReport, health: &Health) -> String {
    let all = r.chunks;
    let single = match r.single {
        0 => String::new(),
        1 => "; 1 chunk has only one reachable replica".into(),
        n => format!("; {n} chunks have only one reachable replica"),
    };
    if r.offline > 0 {
        format!("unknown: {} of {all} chunks have no reachable replica{single}", r.offline)
    } else if r.blocked > 0 {
        format!(
            "yes as far as is known; {} of {all} chunks have fewer reachable replicas than a write needs{single}",
            r.blocked
        )
    } else if r.degraded > 0 {
        format!("yes; {} of {all} chunks lack replicas{}{single}", r.degraded, repair_state(r, health))
    } else if r.standby > 0 {
        format!("yes; {} of {all} chunks have a replica on a server that is not responding{single}", r.standby)
    } else if r.norm == 1 && r.single == all {
        "yes, but only while no disk fails: every chunk has only one replica".into()
    } else if r.single > 0 {
        format!(
            "yes; all {all} chunks have all their replicas, but a disk failure loses the {} with replicas=1",
            r.single
        )
    } else {
        format!("yes; all {all} chunks have all their replicas")
    }
}

/// Returns the clause that completes the sentence "N chunks lack replicas".
fn repair_state(r: &ClusterReport, health: &Health) -> String {
    match r.jobs.iter().find(|j| j.job == Job::Replicate) {
        Some(job) if job.paused => ", and repair is paused".into(),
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

/// Explains why writes fail with ENOSPC, if they do.
fn lack_of_space(r: &ClusterReport, health: &Health) -> Option<String> {
    let nothing_new = |found: usize, needed| {
        format!("no new data can be written: {found} chunk servers have free space, and {needed} are needed")
    };
    match (health.shortage, fill(r)) {
        (Some(s), _) if s.default_layout => Some(nothing_new(s.found.into(), s.needed)),
        // A leader of an older release reports no shortage.
        (_, Some((_, with_space))) if with_space < usize::from(r.min) => Some(nothing_new(with_space, r.min)),
        (Some(s), _) => Some(format!(
            "files that need {} replicas on tier {} cannot grow: {} chunk servers can take one",
            s.needed, s.tier, s.found
        )),
        (None, _) if health.out_of_space.is_empty() => None,
        (None, _) => {
            let servers: Vec<String> = health.out_of_space.iter().map(ToString::to_string).collect();
            Some(format!("chunk servers {} refuse writes for lack of space", servers.join(", ")))
        }
    }
}

/// Returns a warning for each condition that keeps the cluster from repairing itself.
fn repair_blockers(name: &str, r: &ClusterReport) -> Vec<String> {
    let mut next = vec![];
    if let Some(hosts) = r.braked {
        next.push(format!(
            "[recovery-suspended] recovery is suspended because {hosts} hosts are offline: check the network; if they \
             are permanently gone, run `pstorage -c {name} set-config mds.wd.max_offline_cs_hosts={hosts}`"
        ));
    }
    let kept: Vec<String> = r.cs.iter().filter(|c| c.state == CsState::Maintenance).map(|c| c.id.to_string()).collect();
    if !kept.is_empty() {
        let ids = kept.join(" ");
        next.push(format!(
            "[maintenance] chunk servers are in maintenance and their data is not re-replicated; end it with \
             `pstorage -c {name} maintenance --end {ids}`"
        ));
    }
    let paused: Vec<&str> = r.jobs.iter().filter(|j| j.paused).map(|j| j.job.name()).collect();
    if !paused.is_empty() {
        next.push(format!(
            "[paused] background jobs are paused; resume them with `pstorage -c {name} jobs resume {}`",
            paused.join(" ")
        ));
    }
    let stuck: u64 = r.jobs.iter().map(|j| j.stuck).sum();
    if stuck > 0 {
        let start = if r.cs.iter().all(|c| c.alive) { "" } else { "start those that are down, or " };
        next.push(format!(
            "[no-placement] no chunk server can take {stuck} replicas: {start}add one with `pstorage -c {name} \
             disk add PATH`"
        ));
    }
    next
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
        evaluate_servers(name, r, &Health::default(), false)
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
        let advice = |r: &ClusterReport| evaluate("x", r).next.into_iter().find(|line| line.contains("rm-cs"));
        assert!(advice(&r).is_some_and(|line| line.contains("1026") && !line.contains("1027")));
        r.cs.remove(1);
        let verdict = evaluate("x", &r);
        assert!(advice(&r).is_none() && !verdict.healthy && verdict.next[0].contains("1027"), "{:?}", verdict.next);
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
            assert_eq!(json["warnings"].as_array().unwrap().len(), verdict.next.len(), "a warning has no code");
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
        let v = evaluate_servers("x", &r, &Health { failing: vec![takeover], ..Health::default() }, false);
        assert!(!v.healthy && v.available.starts_with("partly") && v.next[0].starts_with("[failing] chunk 7"));
        let v = evaluate_servers("x", &r, &Health { out_of_space: vec![CsId(1026)], ..Health::default() }, false);
        assert!(!v.healthy && v.available.starts_with("partly: chunk servers 1026") && v.next[0].starts_with("[full]"));
        assert!(v.next[1].starts_with("[cs-full] chunk servers 1026"), "{:?}", v.next);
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
            assert!(!v.healthy && v.next.len() == 1 && v.next[0].starts_with(code), "{error}: {:?}", v.next);
        }
    }

    #[test]
    fn a_lack_of_hosts_is_not_reported_as_a_lack_of_space() {
        let servers = [1025, 1026].map(|id| CsReport { host: id.to_string(), ..cs(id, true) });
        let r = ClusterReport { norm: 2, min: 2, cs: servers.into(), ..ClusterReport::default() };
        for (found, code) in [(2, "[too-few-cs]"), (1, "[full]")] {
            let shortage = Some(Shortage { default_layout: false, tier: 0, needed: 4, found });
            let verdict = evaluate_servers("x", &r, &Health { shortage, ..Health::default() }, false);
            assert!(verdict.next[0].starts_with(code), "{:?}", verdict.next);
        }
    }

    #[test]
    fn verdict_names_the_problem_and_the_remedy() {
        let mut r = ClusterReport { norm: 3, min: 2, chunks: 5, ..ClusterReport::default() };
        r.cs = vec![cs(1025, true), cs(1026, true), cs(1027, true)];
        assert_eq!(evaluate("x", &r).level(), Level::Healthy);
        r.cleanups = vec![CleanupReport { session: SessionId(7), servers: vec![CsId(1026)], chunks: 2 }];
        let v = evaluate("x", &r);
        assert!(v.healthy && v.next[0].contains("session 7") && v.next[0].contains("1026"), "{:?}", v.next);
        assert_eq!(v.level(), Level::Warning);
        r.cleanups.clear();
        fill(&mut r, 3, 80);
        let v = evaluate("x", &r);
        assert!(
            v.healthy && v.available == "yes" && v.next[0].starts_with("[space-low] 84 % of the space"),
            "{:?}",
            v.next
        );
        fill(&mut r, 2, 95);
        let v = evaluate("x", &r);
        assert!(
            !v.healthy && v.available.contains("1 chunk servers have free space, and 2 are needed"),
            "{}",
            v.available
        );
        fill(&mut r, 3, 1);
        r.cs[1].alive = false;
        let v = evaluate("x", &r);
        assert!(!v.healthy && v.next[0].contains("1026"), "{:?}", v.next);
        assert_eq!(v.level(), Level::Degraded);
        r.cs[0].alive = false;
        assert_eq!(evaluate("x", &r).level(), Level::Critical);
        assert!(evaluate("x", &r).available.starts_with("no"));
        r.cs[0].alive = true;
        r.cs[0].integrity.lost = 2;
        let v = evaluate("x", &r);
        assert!(!v.healthy && v.safe.starts_with("no: 2 blocks"), "{}", v.safe);
        let single = ClusterReport { norm: 1, min: 1, cs: vec![cs(1025, true)], ..ClusterReport::default() };
        assert!(evaluate("x", &single).next[0].contains("replicas=3:2"));
    }
}
