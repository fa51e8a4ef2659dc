//! Tests that each fault of a cluster has one cause, with a remedy that fits the cluster.

use super::*;
use crate::Step;
use session::placements::Placement;
use types::{CsId, InodeId, Layout, MdsId, SessionId};
use warning_codes::WarningCode;
use wire::admin::{AffectedFile, FileProblem, MetadataStatus, MetadataUsage};
use wire::admin_records::AdminRecords;
use wire::coordination::Timing;
use wire::coordination::query::{NodeInfo, NodeState, Overview};
use wire::health::{Failing, Shortage, Task};
use wire::jobs::JobReport;
use wire::power_loss::WaitingChunks;
use wire::risks::{Cause, Effect, FailurePoint, NewChunks, Risks};
use wire::settings::INITIAL_VALUES;
use wire::sites::SiteReport;
use wire::status::{CleanupReport, ClusterReport, CsReport, CsState, MdsReport};
use wire::volume::VolumeSummary;

/// Joined hosts `h1`, `h2`, …, each with an agent and a chunk server of its number. The first three have metadata servers.
pub(crate) fn cluster(hosts: u32) -> Snapshot {
    let cs = |n| {
        let (id, addr, host) = (CsId(n), format!("10.0.0.{n}:2700"), format!("h{n}"));
        CsReport { id, addr, host, alive: true, allocated: 10, free: 90, copies: 1, ..CsReport::default() }
    };
    let mds = |n| {
        let (id, addr, vitals) = (MdsId(n), format!("10.0.0.{n}:2511"), Default::default());
        MdsReport { id, addr, leader: n == 1, alive: true, voter: true, leaving: false, vitals }
    };
    let node = |n| NodeInfo {
        id: Default::default(),
        name: format!("h{n}"),
        addresses: Vec::new(),
        state: NodeState::Online,
        fenced_by_operator: false,
        epoch: Default::default(),
        since: 0,
        silent_ms: Some(0),
        sessions: 0,
        locks: 0,
        memberships: 0,
        fence_delay: None,
    };
    let volume = |(ino, name): (u64, &str)| VolumeSummary {
        name: name.into(),
        ino: InodeId(ino),
        size: 1,
        layout: Layout { norm: 3, min: 2, ..Layout::default() },
        created: 0,
        limits: Vec::new(),
        users: Vec::new(),
        attachment: Default::default(),
        encryption_key: None,
    };
    let (cs, mds, nodes) = ((1..=hosts).map(cs).collect(), (1..=3).map(mds).collect(), (1..=hosts).map(node).collect());
    let timing = Timing(5000);
    Snapshot {
        report: Box::new(ClusterReport { current: true, norm: 3, min: 2, cs, mds, ..ClusterReport::default() }),
        nodes: Some(Overview { timing, nodes, groups: 0, changing_groups: 0, spaces: 0, locks: 0, waiting_locks: 0 }),
        volumes: Some((1..).zip(["db", "vm"]).map(volume).collect()),
        has_host_records: true,
        ..Snapshot::default()
    }
}

fn place(s: &mut Snapshot, ino: u64, servers: &[u32]) {
    let placement = Placement { servers: servers.iter().copied().map(CsId).collect(), data_shards: None };
    s.degraded_volumes.placements.entry(InodeId(ino)).or_default().insert(placement);
}

/// Stops the third chunk server, which has a replica of `db`.
fn stop_server(s: &mut Snapshot) {
    (s.report.cs[2].alive, s.report.cs[2].state) = (false, CsState::Inactive);
    let cleanup = |session| CleanupReport { session: SessionId(session), servers: vec![CsId(3)], chunks: 0 };
    s.report.cleanups = vec![cleanup(7), cleanup(8)];
    let new = NewChunks { effect: Effect::BlocksWrites, layout: Layout::default(), cause: Cause::UnavailableServers };
    let point = FailurePoint { host: "h1".into(), cs: vec![CsId(1)], new_chunks: Some(new), ..FailurePoint::default() };
    s.risks = Some(Risks { points: vec![point], ..Risks::default() });
    place(s, 1, &[1, 2, 3]);
}

/// The agent's node has not failed yet.
fn with_dead_host(hosts: u32) -> Snapshot {
    let mut s = cluster(hosts);
    stop_server(&mut s);
    s.report.mds[2].alive = false;
    s.nodes.as_mut().unwrap().nodes[2].silent_ms = Some(3000);
    s
}

/// Checks that `code` is the only cause and that no other warning names a command. Returns its message.
#[track_caller]
fn only_cause(s: &Snapshot, code: &str) -> String {
    let verdict = evaluate("x", s);
    let [cause, consequences @ ..] = &verdict.warnings[..] else { panic!("there is no warning") };
    let is_folded = consequences.iter().all(|warning| warning.cause == Some(0) && !warning.message().contains('`'));
    assert!(cause.code.name() == code && is_folded, "{:#?}", verdict.lines());
    cause.message()
}

#[track_caller]
fn assert_commands(message: &str, expected: &[&str]) {
    assert_eq!(Vec::from_iter(message.split('`').skip(1).step_by(2)), expected, "{message}");
}

#[test]
fn a_dead_host_is_reported_once_and_the_json_keeps_its_codes() {
    assert_eq!(evaluate("x", &cluster(3)).level(), crate::Level::Healthy);
    let s = with_dead_host(3);
    assert!(
        only_cause(&s, "host-down").starts_with("host h3 is down. That reduces the redundancy of volume db. Start")
    );
    let (verdict, codes) =
        (evaluate("x", &s), "host-down cs-away mds-away node-down cleanup cleanup single-point-of-failure");
    let json = verdict.to_json();
    let next =
        json["next"].as_array().unwrap().iter().map(|line| line.as_str().unwrap()[1..].split(']').next().unwrap());
    assert_eq!(Vec::from_iter(next).join(" "), codes);
    assert_eq!(json!([json["warnings"][0]["volumes"], json["warnings"][1]["cause"]]), json!([["db"], 0]));
    let lines = verdict.lines();
    assert!(
        lines.len() == 6 && lines[4].starts_with("  - [cleanup]") && lines[4].ends_with("(and 1 more)"),
        "{lines:#?}"
    );
}

#[test]
fn all_views_agree_that_a_host_is_down_before_its_node_has_failed() {
    let s = with_dead_host(3);
    assert_eq!(crate::hosts::hosts_of(&s)[2].state(), manage::hosts::HostState::Down);
    assert!(nodes::summary(s.nodes.as_ref().unwrap()).starts_with("3 online (1 not responding)"));
    assert!(crate::view::summary("x", &s, Default::default(), Platform::Host)[0].contains("host h3 is down"));
    let metrics = crate::metrics::text("x", &evaluate("x", &s), Some(&s));
    assert!(metrics.contains("pstorage_host_up{cluster=\"x\",host=\"h3\",role=\"storage\"} 0"), "{metrics}");
}

#[test]
fn a_host_with_a_new_address_is_told_to_join_again() {
    let mut s = cluster(3);
    (s.report.cs[2].addr, s.report.mds[2].alive) = ("10.0.0.33:2700".into(), false);
    let message = only_cause(&s, "mds-unreachable");
    assert_commands(&message, &["pstorage -c x token create", "pstorage join TOKEN"]);
    assert!(message.contains("TOKEN` on h3"), "{message}");
}

#[test]
fn a_host_without_space_is_named_for_the_next_disk() {
    let mut s = cluster(3);
    s.report.cs[2].free = 0;
    let new = NewChunks { effect: Effect::BlocksWrites, layout: Layout::default(), cause: Cause::UnavailableServers };
    let point = FailurePoint { host: "h1".into(), cs: vec![CsId(1)], new_chunks: Some(new), ..FailurePoint::default() };
    s.risks = Some(Risks { points: vec![point], ..Risks::default() });
    let message = only_cause(&s, "single-point-of-failure");
    assert!(message.ends_with("`pstorage -c x disk add PATH` on h3"), "{message}");
}

#[test]
fn data_on_one_host_is_not_called_plainly_safe() {
    let safe = |points: &[FailurePoint]| {
        let mut s = cluster(3);
        (s.report.chunks, s.risks) = (30, Some(Risks { points: points.into(), ..Risks::default() }));
        evaluate("x", &s).safe.to_string()
    };
    let counts = "all 30 chunks have all their replicas";
    let host = FailurePoint { host: "h1".into(), cs: vec![CsId(1), CsId(4)], ..FailurePoint::default() };
    let new = NewChunks { effect: Effect::LosesData, layout: Layout::default(), cause: Cause::UnavailableServers };
    assert_eq!(
        safe(&[FailurePoint { new_chunks: Some(new), ..host.clone() }]),
        format!("yes; {counts}; new data may be stored only on host h1")
    );
    assert_eq!(safe(&[FailurePoint { blocked_chunks: 9, ..host.clone() }]), format!("yes; {counts}"));

    let host = FailurePoint { lost_chunks: 9, ..host };
    let details = format!("{counts}; the cluster stores 9 chunks only on host h1");
    assert_eq!(safe(std::slice::from_ref(&host)), format!("yes, but only while no host fails: {details}"));
    let disk = FailurePoint { disk: Some("sda".into()), lost_chunks: 1, ..host.clone() };
    assert_eq!(
        safe(&[host.clone(), disk]),
        format!("yes, but only while no disk fails: {details}, 1 chunk only on disk sda on h1")
    );
    assert_eq!(safe(&[FailurePoint { is_only_one: true, ..host }]), format!("yes; {counts}"));
}

#[test]
fn the_removal_of_a_host_is_advised_only_when_it_would_be_accepted() {
    let start = "pstorage service host start";
    assert_commands(&only_cause(&with_dead_host(3), "host-down"), &[start, "pstorage -c x token create"]);
    let mut s = with_dead_host(4);
    assert_commands(&only_cause(&s, "host-down"), &[start, "pstorage -c x host remove h3"]);
    s.report.offline = 1;
    place(&mut s, 2, &[3]);
    let message = only_cause(&s, "host-down");
    assert!(message.contains("Parts of volume vm cannot be read"), "{message}");
    // The leader is new, so the server may only have yet to register.
    assert_commands(&message, &[start]);
    s.report.led = 60;
    assert_commands(&only_cause(&s, "host-down"), &[start, "pstorage -c x cs remove --force 3"]);
}

#[test]
fn a_cluster_that_was_set_up_by_hand_gets_its_own_commands() {
    let s = Snapshot { has_host_records: false, ..with_dead_host(3) };
    let start = ["pstorage service mdsd start", "pstorage service csd start", "service pstorage-agent start"];
    assert_commands(&only_cause(&s, "host-down"), &[&start[..], &["pstorage -c x disk add PATH"]].concat());
}

#[test]
fn a_failed_disk_is_not_told_to_start() {
    let mut s = cluster(3);
    stop_server(&mut s);
    let replace = "pstorage -c x disk replace 3 PATH";
    assert_commands(&only_cause(&s, "cs-unreachable"), &["pstorage service csd start", replace]);
    s.report.cs[2].trouble = "disk failed: I/O error".into();
    let message = only_cause(&s, "cs-error");
    assert!(message.contains("volume db"), "{message}");
    assert_commands(&message, &[replace]);
}

#[test]
fn a_power_cut_explains_the_host_that_it_waits_for() {
    let mut s = with_dead_host(3);
    s.waiting = vec![WaitingChunks { servers: vec![CsId(3)], chunks: 1, ..WaitingChunks::default() }];
    s.health.failing = vec![Failing { task: Task::Takeover, detail: "it has not finished".into() }];
    let message = only_cause(&s, "power-loss");
    assert!(message.contains("Start h3. Or power off the guests"), "{message}");
    assert_commands(&message, &["pstorage -c x metadata continue"]);
}

#[test]
fn a_power_cut_after_which_too_few_hosts_return_has_one_way_out() {
    let mut s = with_dead_host(4);
    s.report.cs[3].alive = false;
    (s.report.offline, s.report.led, s.report.cs[0].unclean) = (7, 60, 7);
    let message = only_cause(&s, "power-loss");
    assert!(message.contains("I/O to 7 chunks waits after a power loss"), "{message}");
    let give_up = "pstorage -c x cs remove --force 3 4";
    assert_commands(&message, &["pstorage service csd start", give_up, "pstorage -c x metadata accept-loss --all"]);
}

#[test]
fn maintenance_explains_the_host_that_is_off() {
    let mut s = with_dead_host(3);
    s.report.cs[2].state = CsState::Maintenance;
    assert_commands(&only_cause(&s, "maintenance"), &["pstorage -c x maintenance end 3"]);
}

#[test]
fn a_full_cluster_explains_its_full_servers() {
    let mut s = cluster(3);
    s.health.shortage = Some(Shortage { default_layout: true, tier: 0, needed: 2, found: 0 });
    s.health.out_of_space = vec![CsId(1), CsId(2)];
    let message = only_cause(&s, "full");
    assert!(message.contains("Writes to volumes db, vm may fail") && message.ends_with("PATH` on h1, h2"), "{message}");
}

#[test]
fn independent_faults_keep_their_own_remedies() {
    let mut s = with_dead_host(5);
    s.report.cs[4].alive = false;
    place(&mut s, 2, &[1, 2, 5]);
    let causes = evaluate("x", &s).warnings.into_iter().filter(|warning| warning.cause.is_none());
    let causes = Vec::from_iter(causes.map(|warning| format!("{} {}", warning.code, warning.volumes.concat())));
    assert_eq!(causes, ["host-down db", "cs-unreachable vm"]);
}

#[test]
fn a_removal_that_waits_for_another_server_says_so() {
    let mut s = cluster(3);
    stop_server(&mut s);
    let job = wire::jobs::Job::Release;
    s.report.jobs = vec![JobReport { job, paused: false, copies: 1, bytes: 1, stuck: 1, done: 0, rate: 0, eta: None }];
    only_cause(&s, "cs-unreachable");
    s.report.cs[2].state = CsState::Releasing;
    let lines = evaluate("x", &s).lines();
    assert!(lines.iter().any(|line| line.starts_with("[no-placement]") && line.contains("disk add")), "{lines:#?}");
}

#[test]
fn the_recovery_of_a_quorum_is_folded_under_its_loss() {
    let mut s = with_dead_host(3);
    s.report.mds[1].alive = false;
    let lines = Verdict::of_outage(&NoQuorum::from_snapshot("x", &s)).lines();
    assert!(lines.len() == 2 && lines[0].starts_with("[no-quorum]") && lines[1].starts_with("  - [lost-quorum]"));
}

#[test]
fn a_rise_that_does_not_fit_names_the_lacking_space_and_promises_no_copying() {
    let mut s = cluster(3);
    s.report.norm = 2;
    s.report.min = 1;
    let server = |(n, allocated, capacity)| wire::space::ServerSpace {
        cs: CsId(n),
        host: format!("h{n}"),
        allocated: Some(allocated),
        capacity,
        ..Default::default()
    };
    let layout = Layout { norm: 2, min: 1, domain: 1, ..Layout::default() };
    let servers = [(1, 400, 900), (2, 200, 300), (3, 200, 300)].map(server).into();
    s.space = Some(wire::space::SpaceReport { layout, servers, ..Default::default() });
    let has = |s: &Snapshot, code: &str, text: &str| {
        evaluate("x", s).warnings.iter().any(|warning| warning.code.name() == code && warning.finding().contains(text))
    };
    assert!(has(&s, "rise-waiting", "the rise to 3:1 waits for about 200 B") && !has(&s, "too-few-hosts", ""));
    s.has_host_records = false;
    assert!(!has(&s, "rise-waiting", ""));
}

fn set_records(s: &mut Snapshot, policy: Option<(u8, u8)>, settings: &[(&str, &str)]) {
    let policy = policy.map(|replicas| serde_json::to_vec(&manage::hosts::Policy { replicas }).unwrap());
    let settings = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    s.records = Some(AdminRecords { policy, settings, ..AdminRecords::default() });
}

#[test]
fn a_cluster_that_has_regrown_is_told_to_raise_its_replicas() {
    let mut s = cluster(3);
    set_records(&mut s, Some((3, 2)), &[]);
    for (root, next) in [((1, 1), "3:1"), ((2, 1), "3:2"), ((3, 1), "3:2"), ((4, 1), "4:2")] {
        (s.report.norm, s.report.min) = root;
        let message = only_cause(&s, "replicas-lowered");
        assert!(message.contains(&format!("`pstorage -c x attr set -p -R / replicas={next}`")), "{message}");
    }
    s.report.urgent = 1;
    assert!(only_cause(&s, "replicas-lowered").contains("Wait until all data has a second replica"));

    // This cluster has yet to raise them by itself.
    (s.report.norm, s.report.min) = (2, 1);
    set_records(&mut s, Some((2, 1)), &[]);
    assert!(only_cause(&s, "too-few-hosts").starts_with("the data is being copied"));
}

#[test]
fn two_hosts_need_no_third_if_they_have_a_witness() {
    let mut s = cluster(3);
    s.report.cs.pop();
    (s.report.norm, s.report.min) = (2, 1);
    assert!(only_cause(&s, "too-few-hosts").starts_with("data has two replicas"));
    s.report.single = 4;
    assert!(only_cause(&s, "too-few-hosts").starts_with("data is to have two replicas (4 chunks with one now)"));
    (s.report.single, s.sites.witnesses) = (0, vec![MdsId(3)]);
    assert_eq!(evaluate("x", &s).level(), crate::Level::Healthy);
}

#[test]
fn an_upgraded_cluster_is_told_about_each_protective_setting_until_it_is_set() {
    let mut s = cluster(3);
    let usage = MetadataUsage { memory_limit: 1000, ..MetadataUsage::default() };
    s.metadata = Some(MetadataStatus { level: wire::hello::FEATURE_LEVEL, usage, ..MetadataStatus::default() });
    let protective = Vec::from_iter(INITIAL_VALUES.iter().filter(|initial| initial.protection.is_some()));
    let mut declined = Vec::new();
    for initial in &protective {
        set_records(&mut s, Some((3, 2)), &declined);
        let message = only_cause(&s, "settings-missing");
        let assignment = format!("config set {}={}", initial.setting.name, initial.setting.show(initial.value));
        assert!(message.contains(&assignment) && evaluate("x", &s).healthy, "{message}");
        declined.push((initial.setting.name, "0"));
    }
    set_records(&mut s, Some((3, 2)), &declined);
    assert_eq!(evaluate("x", &s).level(), crate::Level::Healthy);

    // A new cluster that was created by hand has only these.
    set_records(&mut s, None, &[("mds.alloc.strict_domains", "1"), ("mds.quota.metadata", "1")]);
    assert_eq!(evaluate("x", &s).level(), crate::Level::Healthy);
    set_records(&mut s, None, &[]);
    only_cause(&s, "settings-missing");
}

#[test]
fn a_lost_disk_needs_no_replacement_if_its_host_has_another() {
    let mut s = cluster(3);
    s.report.cs.push(CsReport { id: CsId(4), ..s.report.cs[2].clone() });
    stop_server(&mut s);
    let commands = ["pstorage service csd start", "pstorage -c x disk remove 3", "pstorage -c x disk replace 3 PATH"];
    assert_commands(&only_cause(&s, "cs-unreachable"), &commands);
    assert_eq!(evaluate("x", &s).warnings[0].step_if_lost, Some(Step::RemoveDisk(CsId(3))));
}

#[test]
fn a_host_that_has_been_given_up_is_not_awaited() {
    let mut s = with_dead_host(4);
    (s.report.offline, s.report.led, s.report.cs[2].state) = (1, 60, CsState::Releasing);
    s.records = Some(AdminRecords::default());
    assert!(only_cause(&s, "host-down").contains("cs remove --force 3"), "a drain gives nothing up");
    (s.report.led, s.records) = (0, Some(AdminRecords { given_up: vec![CsId(3)], ..AdminRecords::default() }));
    let message = only_cause(&s, "host-down");
    assert!(message.contains("given up already") && !message.contains("check again"), "{message}");
}

#[test]
fn a_lower_minimum_is_offered_only_if_a_current_replica_exists() {
    let mut s = with_dead_host(3);
    s.report.cs[1].alive = false;
    (s.report.blocked, s.report.led) = (2, 60);
    let option = |s: &Snapshot| evaluate("x", s).warnings.into_iter().find(|w| w.code == WarningCode::WritesBlocked);
    let warning = option(&s).unwrap();
    let commands = ["pstorage -c x volume set db --replicas 3:1", "pstorage -c x attr set -p -R PATH replicas=3:1"];
    assert_commands(&warning.message(), &commands);
    assert!(warning.cause.is_some() && warning.message().contains("are lost if it fails"), "{warning}");
    s.report.offline = 2;
    assert!(option(&s).is_none());
}

#[test]
fn a_lost_site_takes_few_lines_and_explains_where_the_metadata_servers_are() {
    let mut s = with_dead_host(3);
    // Its metadata server has moved to the other site.
    s.report.mds[2] = MdsReport { alive: true, addr: "10.0.0.2:2513".into(), ..s.report.mds[2].clone() };
    let site = |name: &str, cs: &[u32]| SiteReport {
        name: name.into(),
        cs: cs.iter().copied().map(CsId).collect(),
        ..SiteReport::default()
    };
    let running = SiteReport { metadata: Some(Effect::BlocksWrites), ..site("a", &[1, 2]) };
    s.sites.sites = vec![running, SiteReport { is_lost: true, ..site("b", &[3]) }];
    only_cause(&s, "site-down");
    let lines = evaluate("x", &s).lines();
    assert!(lines.len() == 3 && lines[2].starts_with("  - also [host-down] [cs-unreachable]"), "{lines:#?}");
}

#[test]
fn damaged_data_is_reported_until_its_mark_is_cleared() {
    let mut s = cluster(3);
    let file = AffectedFile { ino: InodeId(2), path: Some("/.volumes/vm".into()), problem: FileProblem::Salvaged };
    s.records = Some(AdminRecords { damaged_files: vec![file], ..AdminRecords::default() });
    let commands = ["pstorage -c x metadata report", "pstorage -c x volume clear-damage vm"];
    assert_commands(&only_cause(&s, "data-damaged"), &commands);
    assert_eq!(evaluate("x", &s).warnings[0].volumes, ["vm"]);
}

#[test]
fn a_disk_without_a_name_is_named_after_its_server() {
    let point = FailurePoint { host: "h1".into(), cs: vec![CsId(1)], lost_chunks: 1, ..FailurePoint::default() };
    let risks = Risks { points: vec![FailurePoint { disk: Some("0:158".into()), ..point }], ..Risks::default() };
    let summary = risks::summary(&cluster(3), &risks);
    assert!(summary.starts_with("the loss of the disk of chunk server 1 on h1 would"), "{summary}");
}
