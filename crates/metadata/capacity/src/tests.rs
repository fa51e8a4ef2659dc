//! Tests the figures and estimates on small clusters, and against a greedy placement on random ones.

use crate::{Capacity, Estimate, Rebuild, host_rebuilds, needs_strict_domains, replicated_data};
use types::rng::Rng;
use types::{CsId, Layout};
use wire::jobs::Job;
use wire::server::Site;
use wire::space::{ServerSpace, ServerState, SpaceReport, WaitingWork};

fn layout(norm: u8, min: u8) -> Layout {
    Layout { norm, min, ..Layout::default() }
}

/// Builds a cluster from words such as `a1:30/100`, a disk of 100 bytes with 30 allocated on the host `a1`. The first letter of a
/// host is its room, and the servers are numbered from 0.
fn cluster(norm: u8, min: u8, disks: &str) -> SpaceReport {
    let server = |(word, n): (&str, u32)| {
        let (host, sizes) = word.split_once(':').unwrap();
        let (allocated, capacity) = sizes.split_once('/').unwrap_or(("0", sizes));
        let allocated = allocated.parse().unwrap();
        ServerSpace {
            cs: CsId(n),
            host: host.into(),
            site: Some(Site { location: [host[..1].into(), String::new(), String::new()], ..Site::default() }),
            capacity: capacity.parse().unwrap(),
            allocated: Some(allocated),
            replicas: allocated,
            ..ServerSpace::default()
        }
    };
    let servers = disks.split_whitespace().zip(0..).map(server).collect();
    SpaceReport { layout: layout(norm, min), has_strict_domains: true, servers, ..SpaceReport::default() }
}

fn with_sites(report: SpaceReport) -> SpaceReport {
    SpaceReport { has_sites: true, ..report }
}

/// Makes the hosts whose names start with `prefix` unreachable.
fn without(prefix: &str, mut report: SpaceReport) -> SpaceReport {
    for server in report.servers.iter_mut().filter(|server| server.host.starts_with(prefix)) {
        server.state = ServerState::Unreachable;
    }
    report
}

fn capacity(report: &SpaceReport) -> Capacity {
    Capacity::of(report, &report.layout)
}

/// Returns the total, used and free space.
fn figures(report: &SpaceReport) -> [u64; 3] {
    let Capacity { total, used, free, .. } = capacity(report);
    [total, used, free]
}

#[test]
fn a_host_holds_one_replica_however_many_disks_it_has() {
    assert_eq!(figures(&cluster(3, 2, "h1:4/50 h1:50 h2:4/100 h3:4/10")), [10, 4, 6]);
    assert_eq!(figures(&cluster(2, 1, "h1:100 h2:10 h3:10")), [20, 0, 20]);
    assert_eq!(figures(&cluster(2, 2, "h1:30 h2:30 h3:30")), [45, 0, 45]);
    assert_eq!(figures(&cluster(3, 2, "")), [0, 0, 0]);
}

#[test]
fn fewer_domains_than_replicas_share_them_between_disks() {
    assert_eq!(figures(&cluster(2, 2, "h1:30 h1:30 h1:30")), [45, 0, 45]);
    assert_eq!(figures(&cluster(3, 2, "h1:30 h1:30 h2:30 h2:30")), [40, 0, 40]);
    assert_eq!(figures(&cluster(3, 2, "h1:90 h1:90 h1:90 h2:10")), [10, 0, 10], "each host has a replica");
    assert_eq!(figures(&cluster(3, 2, "h1:30 h2:20")), [20, 0, 20], "two disks hold two replicas");
    assert_eq!(figures(&cluster(3, 2, "h1:30")), [0, 0, 0]);
}

#[test]
fn racks_and_strict_tiers_limit_the_space() {
    let mut report = cluster(2, 2, "h1:50 h2:50 h3:20");
    for (server, rack) in report.servers.iter_mut().zip(["r1", "r1", "r2"]) {
        server.site.as_mut().unwrap().location[2] = rack.into();
    }
    assert_eq!(Capacity::of(&report, &Layout { domain: 2, ..report.layout }).total, 20);
    report.servers[2].site.as_mut().unwrap().tier = 1;
    assert_eq!(capacity(&report).total, 60);
    report.has_strict_tiers = true;
    assert_eq!(capacity(&report).total, 50);
}

#[test]
fn the_smaller_site_limits_the_space() {
    let total = |norm| capacity(&with_sites(cluster(norm, 1, "a1:50 a2:50 b1:10 b2:10"))).total;
    assert_eq!([1, 2, 3, 4].map(total), [120, 20, 20, 10]);
    assert_eq!(capacity(&with_sites(cluster(4, 2, "a1:50 a2:50 b1:90 b2:10"))).total, 10);
    let full_site = capacity(&with_sites(cluster(4, 2, "a1:10/50 a2:10/50 b1:10/10 b2:10/10")));
    assert_eq!((full_site.total, full_site.free), (10, 0), "a write needs both sites");
}

#[test]
fn a_full_small_host_leaves_space_only_for_fewer_replicas() {
    let report = cluster(2, 1, "h1:40/120 h2:30/30");
    assert_eq!(figures(&report), [120, 40, 80]);
    assert!(capacity(&report).has_fewer_replicas);
    assert_eq!(capacity(&report).free_for_background, 80, "a restore continues as the guests do");
    assert_eq!(figures(&cluster(2, 1, "h1:29/120 h2:29/30")), [30, 29, 1]);
    let mut report = cluster(3, 2, "h1:15/50 h1:15/50 h2:30/30 h3:30/30");
    assert_eq!(figures(&report), [30, 30, 0]);
    report.has_strict_domains = false;
    assert_eq!(capacity(&report).free, 35);
}

#[test]
fn the_used_space_does_not_fall_as_unequal_hosts_fill() {
    for written in 0..=20 {
        let disks = format!("h1:{}/10 h2:{written}/20 h3:{written}/30", written.min(10));
        assert_eq!(capacity(&cluster(3, 2, &disks)).used, written, "{disks}");
    }
}

#[test]
fn a_server_with_an_error_offers_no_space_but_is_no_outage() {
    let mut report = cluster(3, 2, "h1:20/50 h2:20/50 h3:20/50");
    report.servers[0].state = ServerState::Failed;
    assert_eq!(figures(&report), [50, 20, 30]);
    report.servers[1].state = ServerState::Failed;
    assert_eq!(figures(&report), [20, 20, 0]);
}

#[test]
fn the_figures_do_not_jump_when_a_host_or_site_leaves() {
    let three = cluster(3, 2, "h1:10/50 h1:10/50 h2:20/100 h3:20/50");
    for host in ["h1", "h2", "h3"] {
        let mut report = without(host, three.clone());
        assert_eq!(figures(&report), [50, 20, 30], "{host}");
        for server in report.servers.iter_mut().filter(|server| server.host == host) {
            server.allocated = None;
        }
        assert_eq!(figures(&report), [50, 20, 30], "{host}, with a new leader");
    }
    let sites = with_sites(cluster(4, 2, "a1:20/90 a2:20/90 b1:20/50 b2:20/50"));
    for lost in ["a", "b", "b1"] {
        assert_eq!(figures(&without(lost, sites.clone())), [50, 20, 30], "{lost}");
    }
}

#[test]
fn the_total_falls_when_the_others_take_over_a_share() {
    let four = cluster(3, 2, "h1:30/90 h2:30/90 h3:30/90 h4:30/90");
    assert_eq!(figures(&four), [120, 40, 80]);
    assert_eq!(figures(&without("h4", four)), [100, 40, 60]);
    let mut rebuilt = without("h4", cluster(3, 2, "h1:40/90 h2:40/90 h3:40/90 h4:30/90"));
    rebuilt.servers[3].replicas = 0;
    assert_eq!(figures(&rebuilt), [90, 40, 50]);
}

#[test]
fn no_host_can_be_rebuilt_while_a_repair_waits_for_space() {
    let mut report = cluster(3, 2, "h1:10/100 h2:10/100 h3:10/100 h4:10/100");
    assert_eq!(host_rebuilds(&report)[0].rebuild, Rebuild::Fits);
    report.waiting.push(WaitingWork { job: Job::Replicate, replicas: 1, bytes: 7, servers: Vec::new() });
    assert_eq!(host_rebuilds(&report)[0].rebuild, Rebuild::Lacks(7));
}

#[test]
fn all_figures_are_zero_without_enough_domains() {
    let mut report = without("x", cluster(3, 2, "h1:10/50 h1:10/50 x2:20/100 x3:20/100"));
    assert_eq!(figures(&report), [0, 0, 0]);
    report.has_strict_domains = false;
    assert_eq!(capacity(&report).free, 40);
}

#[test]
fn data_can_outgrow_a_host_or_site_that_is_away() {
    let away = |data| without("h3", cluster(3, 2, &format!("h1:{data}/100 h2:{data}/100 h3:20/50")));
    assert_eq!(figures(&away(45)), [50, 45, 5]);
    assert!(Estimate::for_return(&away(45)).fits());
    assert_eq!(figures(&away(60)), [100, 60, 40]);
    assert!(capacity(&away(60)).has_fewer_replicas);
    assert_eq!(Estimate::for_return(&away(60)), Estimate { needed: 60, available: 50 });
    let sites = with_sites(cluster(4, 2, "a1:60/90 a2:60/90 b1:20/50 b2:20/50"));
    assert_eq!(Estimate::for_return(&without("b", sites)).lacking(), 20);
    let spare = without("h4", cluster(3, 2, "h1:60/90 h2:60/90 h3:60/90 h4:10"));
    assert!(Estimate::for_return(&spare).fits());
}

#[test]
fn margins_reserves_and_stripes_are_counted() {
    let mut report = cluster(3, 2, "h1:30/100 h2:30/100 h3:30/100");
    for server in &mut report.servers {
        server.margin = 5;
        server.guest_reserve = 10;
    }
    assert_eq!(figures(&report), [95, 30, 65]);
    assert_eq!(capacity(&report).free_for_background, 55);
    assert_eq!(Capacity::guest_reserve(&report, &report.layout), 10);
    report.encoded = 40;
    report.shards = 60;
    assert_eq!(figures(&report), [115, 50, 65]);
    assert_eq!(replicated_data(&report, &report.layout), 10);
}

/// Places one byte at a time on the emptiest hosts of each site, and returns how many fit.
fn greedy(report: &SpaceReport, sites: &[&str], replicas_per_site: usize) -> u64 {
    let fill = |site: &&str| {
        let mut hosts = std::collections::BTreeMap::<&str, u64>::new();
        for server in report.servers.iter().filter(|server| server.host.starts_with(site)) {
            *hosts.entry(&server.host).or_default() += server.free();
        }
        let mut free = Vec::from_iter(hosts.into_values());
        let mut placed = 0;
        loop {
            free.sort_unstable_by(|a, b| b.cmp(a));
            if free[..replicas_per_site].contains(&0) {
                return placed;
            }
            for bytes in &mut free[..replicas_per_site] {
                *bytes -= 1;
            }
            placed += 1;
        }
    };
    sites.iter().map(fill).min().unwrap()
}

fn random_disks(rng: &mut Rng, sites: &[&str], fewest_hosts: u64) -> String {
    let mut disks = String::new();
    for site in sites {
        for host in 0..fewest_hosts + rng.below(4) {
            for _ in 0..=rng.below(3) {
                let size = 1 + rng.below(60);
                disks += &format!("{site}{host}:{}/{size} ", rng.below(size + 1));
            }
        }
    }
    disks
}

#[test]
fn the_free_space_is_what_a_greedy_placement_stores() {
    let mut rng = Rng::new(7);
    for round in 0..1000 {
        let sites = &["a", "b"][..1 + round % 2];
        let per_site = 1 + rng.below(3);
        let disks = random_disks(&mut rng, sites, per_site);
        let mut report = cluster(per_site as u8 * sites.len() as u8, 1, &disks);
        report.has_sites = sites.len() > 1;
        let free = greedy(&report, sites, per_site as usize);
        let space = capacity(&report);
        assert_eq!(if space.has_fewer_replicas { 0 } else { space.free }, free, "{per_site} in each site of {disks}");
        assert!(Estimate::for_new_data(&report, &report.layout, space.free).fits());
        assert!(!Estimate::for_new_data(&report, &report.layout, space.free + 1).fits());
    }
}

#[test]
fn any_report_gives_consistent_figures() {
    let mut rng = Rng::new(11);
    let states = [ServerState::Failed, ServerState::Unreachable, ServerState::Excluded];
    for _ in 0..2000 {
        let sites = &["a", "b", "c"][..1 + rng.below(3) as usize];
        let disks = random_disks(&mut rng, sites, 0);
        let mut report = cluster(rng.below(6) as u8, rng.below(4) as u8, &disks);
        report.layout.domain = rng.below(6) as u8;
        report.has_sites = rng.below(2) == 0;
        report.has_strict_domains = rng.below(2) == 0;
        for server in &mut report.servers {
            server.state = states.get(rng.below(10) as usize).copied().unwrap_or_default();
            server.guest_reserve = rng.below(5);
            match rng.below(40) {
                0 => server.capacity = u64::MAX,
                1 => server.allocated = Some(u64::MAX),
                2 => server.allocated = None,
                3 => server.site = None,
                _ => {}
            }
        }
        let space = capacity(&report);
        assert_eq!(space.used + space.free, space.total, "{report:?}");
        assert!(space.free_for_background <= space.free, "{report:?}");
        assert!(Estimate::for_new_data(&report, &report.layout, space.free_for_background).fits(), "{report:?}");
        assert_eq!(Estimate::for_removal(&report, &[]).needed, 0, "{report:?}");
        // These must not overflow.
        Estimate::for_all_data(&report, &report.layout, &layout(4, 2));
        Estimate::for_removal(&report, &[CsId(0)]);
        Estimate::for_return(&report);
        host_rebuilds(&report);
    }
}

#[test]
fn new_data_lacks_only_what_the_small_host_lacks() {
    let report = cluster(3, 2, "h1:100 h2:100 h3:10");
    assert_eq!(Estimate::for_new_data(&report, &report.layout, 4), Estimate { needed: 12, available: 30 });
    assert_eq!(Estimate::for_new_data(&report, &report.layout, 25), Estimate { needed: 75, available: 60 });
}

#[test]
fn a_third_replica_must_fit_on_the_third_host() {
    let report = cluster(2, 1, "h1:40/200 h2:20/100 h2:20/100 h3:30");
    let rise = |bytes| Estimate::for_layout_change(&report, &layout(2, 1), &layout(3, 2), bytes);
    assert_eq!(rise(30), Estimate { needed: 30, available: 30 });
    assert_eq!(rise(40), Estimate { needed: 40, available: 30 });
    assert_eq!(Estimate::for_all_data(&report, &layout(2, 1), &layout(3, 2)), rise(40));
    let unfinished = cluster(2, 1, "h1:40/200 h2:5/100 h3:30");
    assert_eq!(Estimate::for_all_data(&unfinished, &layout(2, 1), &layout(3, 2)).lacking(), 10);
    let full = cluster(3, 2, "h1:30/30 h2:30/30 h3:30/30");
    assert!(Estimate::for_all_data(&full, &layout(3, 2), &layout(2, 1)).fits());
}

#[test]
fn sites_need_a_third_more() {
    let rise = |disks| Estimate::for_all_data(&with_sites(cluster(3, 2, disks)), &layout(3, 2), &layout(4, 2));
    assert_eq!(rise("a1:78/100 a2:78/100 b1:78/100 b2:78/100"), Estimate { needed: 104, available: 88 });
    assert!(rise("a1:75/100 a2:75/100 b1:75/100 b2:75/100").fits());
    assert_eq!(rise("a1:40/500 a2:40/500 b1:20/30 b2:20/30").lacking(), 20);
}

#[test]
fn a_removed_disk_must_fit_into_a_domain_without_a_replica() {
    let report = cluster(3, 2, "h1:30/50 h1:30/50 h2:60/500 h3:60/500");
    assert_eq!(Estimate::for_removal(&report, &[CsId(0)]), Estimate { needed: 30, available: 20 });
    let four = cluster(3, 2, "h1:30/50 h2:30/50 h3:30/50 h4:30/50");
    assert_eq!(Estimate::for_removal(&four, &[CsId(3)]), Estimate { needed: 30, available: 60 });
    assert_eq!(Estimate::for_removal(&four, &[CsId(1), CsId(2), CsId(3)]).available, 0);
    let three = cluster(3, 2, "h1:30/50 h2:30/50 h3:30/50");
    assert_eq!(Estimate::for_removal(&three, &[CsId(2)]).needed, 0);
}

#[test]
fn a_host_is_rebuilt_only_in_another_domain_with_space() {
    let rebuilds = |report: SpaceReport| Vec::from_iter(host_rebuilds(&report).into_iter().map(|host| host.rebuild));
    assert_eq!(rebuilds(cluster(3, 2, "h1:9/50 h1:50 h2:9/50 h2:50 h3:9/50 h3:50")), [Rebuild::NoOtherDomain; 3]);
    assert_eq!(rebuilds(cluster(3, 2, "h1:30/40 h2:30/40 h3:30/40 h4:30/40")), [Rebuild::Fits; 4]);
    assert_eq!(
        rebuilds(cluster(3, 2, "h1:35/90 h2:35/90 h3:35/90 h4:15/30")),
        [Rebuild::Lacks(10), Rebuild::Lacks(10), Rebuild::Lacks(10), Rebuild::Fits]
    );
    assert_eq!(
        rebuilds(with_sites(cluster(4, 2, "a1:20/40 a2:20/40 a3:20/40 b1:30/90 b2:30/90"))),
        [Rebuild::Fits, Rebuild::Fits, Rebuild::Fits, Rebuild::NoOtherDomain, Rebuild::NoOtherDomain]
    );
    assert_eq!(rebuilds(cluster(1, 1, "h1:5/50 h2:5/50")), [Rebuild::NoOtherReplica; 2]);
}

#[test]
fn strict_domains_matter_only_where_a_domain_has_several_disks() {
    let matters =
        |min, disks| needs_strict_domains(&SpaceReport { has_strict_domains: false, ..cluster(3, min, disks) });
    assert!(matters(2, "h1:9 h1:9 h2:9"));
    assert!(!matters(1, "h1:9 h1:9 h2:9"));
    assert!(!matters(2, "h1:9 h2:9 h3:9"));
    assert!(!matters(2, "h1:9 h1:9 h1:9"));
    assert!(!needs_strict_domains(&cluster(3, 2, "h1:9 h1:9 h2:9")));
}
