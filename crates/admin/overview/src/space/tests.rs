//! Tests the texts about space, on clusters whose hosts have two disks each.

use super::*;
use crate::{Level, status};
use types::{CsId, Layout};
use wire::jobs::JobReport;
use wire::space::{ServerSpace, ServerState};
use wire::status::{CsReport, CsState};

const GIB: u64 = 1 << 30;

/// Takes the allocated GiB and the capacity of each host, of which a tenth is the guest reserve.
fn cluster(hosts: &[(u64, u64)]) -> Snapshot {
    let mut s = status::tests::cluster(hosts.len() as u32);
    let layout = Layout { norm: 3, min: 2, ..Layout::default() };
    let mut report = SpaceReport { layout, has_strict_domains: true, provisioned: 150 * GIB, ..SpaceReport::default() };
    for (first, (allocated, capacity)) in std::mem::take(&mut s.report.cs).into_iter().zip(hosts) {
        let [allocated, capacity] = [allocated, capacity].map(|size| size * GIB / 2);
        for cs in [first.id, CsId(first.id.0 + 10)] {
            s.report.cs.push(CsReport { id: cs, capacity, allocated, free: capacity - allocated, ..first.clone() });
            report.servers.push(ServerSpace {
                cs,
                host: first.host.clone(),
                capacity,
                allocated: Some(allocated),
                guest_reserve: capacity / 10,
                replicas: allocated >> 20,
                ..ServerSpace::default()
            });
        }
    }
    s.space = Some(report);
    s
}

fn stop_third_host(s: &mut Snapshot) {
    for index in [4, 5] {
        s.report.cs[index].alive = false;
        s.report.cs[index].state = CsState::Inactive;
        s.space.as_mut().unwrap().servers[index].state = ServerState::Unreachable;
    }
    s.report.mds[2].alive = false;
    s.nodes.as_mut().unwrap().nodes[2].silent_ms = Some(3000);
}

fn stall_repair(s: &mut Snapshot, stuck: u64) {
    s.report.chunks = 50;
    s.report.degraded = stuck;
    let job = Job::Replicate;
    s.report.jobs = vec![JobReport { job, paused: false, copies: stuck, bytes: 1, stuck, done: 0, rate: 0, eta: None }];
}

fn lines(s: &Snapshot) -> Vec<String> {
    status::evaluate("x", s).lines()
}

fn metrics(s: &Snapshot) -> String {
    crate::metrics::text("x", &status::evaluate("x", s), Some(s))
}

#[test]
fn all_forms_show_the_space_that_the_smallest_host_allows() {
    let s = cluster(&[(40, 400), (40, 400), (40, 100)]);
    let line =
        "40.0 GiB of 100.0 GiB used (40 %), 60.0 GiB free; 150.0 GiB provisioned (150 %); guest reserve 10.0 GiB";
    assert_eq!(usage_line(&s).unwrap(), line);
    let stat = crate::view::summary("x", &s, Default::default(), crate::pods::Platform::Host);
    assert!(
        stat[1].contains("allocatable 60.0 GiB of 100.0 GiB") && stat.contains(&format!("Data: {line}")),
        "{stat:#?}"
    );
    let json = to_json(&s);
    let page = metrics(&s);
    for (key, metric, size) in [
        ("total", "allocatable_total", 100),
        ("used", "allocatable_used", 40),
        ("free", "allocatable_free", 60),
        ("free_for_background", "background_free", 50),
        ("guest_reserve", "guest_reserve", 10),
        ("provisioned", "provisioned", 150),
    ] {
        assert_eq!(json[key], size * GIB, "{key}");
        assert!(
            page.contains(&format!("pstorage_{metric}_bytes{{cluster=\"x\"}} {}\n", size * GIB)),
            "{metric}: {page}"
        );
    }
}

#[test]
fn an_older_leader_provides_the_total_and_the_free_space() {
    let mut s = status::tests::cluster(3);
    assert_eq!(usage_line(&s), None);
    s.health.allocatable_total = GIB;
    s.health.allocatable_free = 2 * GIB;
    assert_eq!(usage_line(&s).unwrap(), "0 B of 2.0 GiB used (0 %), 2.0 GiB free");
    assert!(to_json(&s)["provisioned"].is_null() && to_json(&s)["rebuild"] == json!([]));
}

#[test]
fn the_warning_of_low_space_follows_the_smallest_host() {
    assert_eq!(lines(&cluster(&[(79, 400), (79, 400), (79, 100)])), [""; 0]);
    assert!(
        lines(&cluster(&[(80, 400), (80, 400), (80, 100)]))[0].starts_with("[space-low] 80 % of the space is used")
    );
    let mut s = cluster(&[(120, 400), (120, 400), (100, 100)]);
    let expected = "[space-low] no space is left on h3, so new data gets fewer replicas. Delete files or volumes, or run \
                    `pstorage -c x disk add PATH` on h3";
    assert_eq!(lines(&s), [expected]);
    s.health.out_of_space = vec![CsId(3)];
    assert!(lines(&s)[0].starts_with("[full] no space is left on h3, so new data gets fewer replicas"));
    assert!(
        usage_line(&s).unwrap().starts_with("120.0 GiB of 400.0 GiB used (30 %), 280.0 GiB free with fewer replicas")
    );
}

#[test]
fn each_host_says_whether_it_could_be_rebuilt() {
    let three = cluster(&[(10, 100); 3]);
    let line = |s: &Snapshot| Rebuilds::of(s.space.as_ref()).line().unwrap();
    assert_eq!(line(&three), "the data of any host waits for its return, because no other failure domain is left");
    assert_eq!(status::evaluate("x", &three).level(), Level::Healthy);
    assert_eq!(line(&cluster(&[(10, 100); 4])), "the data of any host can be rebuilt on the others");

    let s = cluster(&[(35, 100), (35, 100), (35, 100), (15, 30)]);
    let expected = "the others lack up to 13.0 GiB to rebuild the data of h1 or h2 or h3; the data of h4 can be rebuilt on the others";
    assert_eq!(line(&s), expected);
    assert_eq!(to_json(&s)["rebuild"][0], json!({ "host": "h1", "state": "lacks_space", "lacking_bytes": 13 * GIB }));
    assert!(metrics(&s).contains("pstorage_host_rebuild{cluster=\"x\",host=\"h4\",state=\"fits\"} 1\n"));
    let table = crate::hosts::table(&crate::hosts::hosts_of(&s), &Rebuilds::of(s.space.as_ref())).lines(" ");
    assert!(table[1].ends_with("lacks 13.0 GiB") && table[4].ends_with("yes"), "{table:#?}");
}

#[test]
fn work_that_waits_for_space_is_one_cause_and_is_not_called_copying() {
    let mut s = cluster(&[(50, 400), (50, 400), (30, 100)]);
    s.report.min = 1;
    stall_repair(&mut s, 7);
    let work = WaitingWork { job: Job::Replicate, replicas: 7, bytes: 20 * GIB, servers: vec![CsId(3), CsId(13)] };
    s.space.as_mut().unwrap().waiting = vec![work];
    let verdict = status::evaluate("x", &s);
    let expected = [
        "[waiting-for-space] repair waits for space: it lacks 20.0 GiB outside the guest reserve for 7 replicas. Delete files or \
         volumes, or run `pstorage -c x disk add PATH` on h3",
        "  - [no-placement] no chunk server can take 7 replicas",
    ];
    assert_eq!(verdict.lines()[..2], expected);
    assert!(!verdict.lines().concat().contains("being copied"), "{:#?}", verdict.lines());
    assert_eq!(verdict.safe.to_string(), "yes; 7 of 50 chunks lack replicas, and repair waits for space");
    assert!(crate::jobs::status_line(&s.report.jobs[0], &s).ends_with("waiting for space for 7 replicas"));
    assert!(metrics(&s).contains(&format!("job_lacking_bytes{{cluster=\"x\",task=\"replicate\"}} {}\n", 20 * GIB)));
    let notification::Status::Known { findings, .. } = crate::causes::of_cluster(&s, &verdict, "h1") else { panic!() };
    assert!(findings[0].cause.id.code == "waiting-for-space" && !findings[0].is_consequence);
}

#[test]
fn replicas_that_wait_for_the_third_host_do_not_ask_for_disks() {
    let mut s = cluster(&[(70, 100); 3]);
    stop_third_host(&mut s);
    stall_repair(&mut s, 7);
    let lines = lines(&s);
    assert!(lines[0].starts_with("[host-down] host h3 is down. Start it"), "{lines:#?}");
    assert!(
        lines[1..].iter().all(|line| line.starts_with("  - ")) && !lines.concat().contains("disk add"),
        "{lines:#?}"
    );
    let expected = "  - [no-placement] no chunk server can take 7 replicas until the return of host h3, because every other failure \
                    domain has one";
    assert!(lines.iter().any(|line| line == expected), "{lines:#?}");
}

#[test]
fn data_that_outgrows_a_host_during_its_outage_has_its_own_remedy() {
    let warning = |data| {
        let mut s = cluster(&[(data, 400), (data, 400), (40, 100)]);
        stop_third_host(&mut s);
        lines(&s).into_iter().find(|line| line.contains("[outgrown]"))
    };
    assert_eq!(warning(90), None);
    let expected = "[outgrown] the data has outgrown host h3: after the outage, 30.0 GiB will be lacking there to restore all \
                    replicas. Delete files or volumes, or after the outage run `pstorage -c x disk add PATH` on h3";
    assert_eq!(warning(120).unwrap(), expected);
}

#[test]
fn an_upgraded_cluster_is_told_to_count_domains() {
    let mut s = cluster(&[(10, 100); 3]);
    s.space.as_mut().unwrap().has_strict_domains = false;
    let [line] = &lines(&s)[..] else { panic!("{:#?}", lines(&s)) };
    assert!(
        line.starts_with("[domains-not-strict]")
            && line.contains("`pstorage -c x config set mds.alloc.strict_domains=1`")
    );
    assert!(status::evaluate("x", &s).healthy);
}
