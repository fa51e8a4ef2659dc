//! Targets with gateways on two nodes: conformance, reservations, and the commands that let agents run gateways.

use anyhow::{Result, anyhow};
use nix::sys::signal::Signal;
use std::time::Duration;
use testkit::block_client::{BlockClient, IscsiClient, Outcome, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::multipath::{Action, Commands, IQN, NODES, Paths, start_agent, trials};
use testkit::process::wait_until;
use testkit::rng::Rng;

/// So long that a busy machine fails no node.
const LONG_BUDGET_MS: u32 = 120_000;
const STANDBY: Outcome = Outcome::Check(0x02_04_0b);

fn cluster(test: &str, budget_ms: u32) -> Result<ManualCluster> {
    let c = crate::cluster(test, 1, 1, "1:1")?;
    c.ok(&format!("set-config mds.failover.budget={budget_ms}"))?;
    Ok(c)
}

fn run_conformance_suite(test: &str, gateways: usize) -> Result<()> {
    let mut c = cluster(test, LONG_BUDGET_MS)?;
    let mut paths = Paths::without_gateways(&mut c)?;
    (0..gateways).try_for_each(|path| paths.start_gateway(path))?;
    let urls: Vec<String> = (0..gateways).map(|path| paths.url(path)).collect();
    let summary = testkit::iscsi_suite::run_all(&urls.join(" ")).map_err(|e| anyhow!(e))?;
    println!("{gateways} paths: {summary}");
    assert!(summary.passed.len() >= 195, "{summary}");
    (0..gateways).try_for_each(|path| c.stop(&format!("gateway{path}")))
}

#[test]
fn the_conformance_suite_passes_with_one_path() -> Result<()> {
    run_conformance_suite("iscsi-one-path", 1)
}

#[test]
fn the_conformance_suite_passes_with_two_paths() -> Result<()> {
    run_conformance_suite("iscsi-two-paths", 2)
}

#[test]
fn a_frozen_gateway_is_preempted() -> Result<()> {
    let mut c = cluster("iscsi-frozen", 12_000)?;
    trials::frozen_gateway(&mut Paths::new(&mut c)?, 1, &Rng::seeded(1))?;
    let events = c.ok("get-event")?;
    assert!(
        events.contains("port 1 has failed, and was fenced") && events.contains("preempted the key 0xa"),
        "{events}"
    );
    Ok(())
}

#[test]
fn preemption_holds_against_writes_in_flight_and_killed_gateways() -> Result<()> {
    let mut c = cluster("iscsi-preempt", LONG_BUDGET_MS)?;
    let (mut paths, rng) = (Paths::new(&mut c)?, Rng::seeded(1));
    for round in [2, 3] {
        trials::preempt_and_abort(&mut paths, round, &rng)?;
        trials::kill_during_change(&mut paths, round, &rng)?;
    }
    Ok(())
}

/// Follows the order of commands in the validation of a Windows failover cluster, whose hosts each have both paths.
#[test]
fn the_arbitration_of_a_windows_cluster_works() -> Result<()> {
    const KEYS: [u64; 2] = [0x0001_0000_000a_734d, 0x0002_0000_000a_734d];
    let mut c = cluster("iscsi-windows", LONG_BUDGET_MS)?;
    let paths = Paths::new(&mut c)?;
    let connect = |host| Ok::<_, anyhow::Error>([paths.connect(host, 0)?, paths.connect(host, 1)?]);
    let (mut first, mut second) = (connect("first")?, connect("second")?);
    let register =
        |host: &mut [IscsiClient; 2], key| host.iter_mut().try_for_each(|p| p.change(0, Action::Register(key)));
    let write =
        |host: &mut [IscsiClient; 2]| host.iter_mut().map(|p| p.write(11, &[1; 512])).collect::<Result<Vec<_>>>();

    // The owner excludes a host without a registration, which can still read.
    register(&mut first, KEYS[0])?;
    first[0].change(KEYS[0], Action::Reserve)?;
    assert_eq!((write(&mut first)?, write(&mut second)?), (vec![Outcome::Good; 2], vec![Outcome::Conflict; 2]));
    assert_eq!((second[1].read(11, 512)?, second[1].status()?.holder), (vec![1; 512], Some(KEYS[0])));

    // The owner defends the disk against a challenger.
    register(&mut second, KEYS[1])?;
    assert_eq!(second[1].reserve_out(KEYS[1], Action::Reserve)?, Outcome::Conflict);
    assert_eq!(first[1].status()?.keys, [KEYS[0], KEYS[0], KEYS[1], KEYS[1]]);
    first[0].change(KEYS[0], Action::Preempt(KEYS[1]))?;
    assert_eq!(second[1].reserve_out(KEYS[1], Action::Preempt(KEYS[0]))?, Outcome::Conflict);
    assert_eq!([second[0].take_attentions()?, second[1].take_attentions()?], [[0x06_2a_05]; 2]);

    // An undefended challenge succeeds, and its reservation survives a reset.
    register(&mut second, KEYS[1])?;
    second[1].change(KEYS[1], Action::Preempt(KEYS[0]))?;
    first[0].reset_unit()?;
    assert_eq!(second[1].take_attentions()?, [0x06_29_03]);
    assert_eq!((write(&mut first)?, write(&mut second)?), (vec![Outcome::Conflict; 2], vec![Outcome::Good; 2]));
    second[1].change(KEYS[1], Action::Release)?;
    register(&mut second, 0)?;
    assert_eq!((first[0].status()?.keys, write(&mut first)?), (vec![], vec![Outcome::Good; 2]));

    // Of two hosts that arbitrate at once, one wins.
    for _ in 0..10 {
        register(&mut first, KEYS[0])?;
        register(&mut second, KEYS[1])?;
        let outcomes = std::thread::scope(|scope| {
            let rival = scope.spawn(|| second[1].reserve_out(KEYS[1], Action::Reserve));
            Ok::<_, anyhow::Error>([first[0].reserve_out(KEYS[0], Action::Reserve)?, rival.join().unwrap()?])
        })?;
        let winner = usize::from(outcomes[1] == Outcome::Good);
        assert_eq!((outcomes[winner], outcomes[1 - winner]), (Outcome::Good, Outcome::Conflict));
        assert_eq!(first[1].status()?.holder, Some(KEYS[winner]));
        first[0].change(KEYS[0], Action::Clear)?;
    }
    Ok(())
}

#[test]
fn both_paths_share_the_data_and_the_state_of_a_lun() -> Result<()> {
    let mut c = cluster("iscsi-shared", LONG_BUDGET_MS)?;
    let paths = Paths::new(&mut c)?;
    let mut hosts = [paths.connect("first", 0)?, paths.connect("second", 1)?];
    std::thread::scope(|scope| {
        let count = |host: &mut IscsiClient| -> Result<()> {
            let mut increments = 0;
            while increments < 50 {
                let old = host.read(0, 512)?;
                increments += u8::from(host.compare_and_write(0, &old, &[old[0] + 1; 512])? == Outcome::Good);
            }
            Ok(())
        };
        let threads = hosts.each_mut().map(|host| scope.spawn(move || count(host)));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })?;
    let [first, second] = &mut hosts;
    assert_eq!(first.read(0, 512)?, [100; 512]);
    let unmap = [[0, 22, 0, 16, 0, 0, 0, 0], [0; 8], [0, 0, 0, 8, 0, 0, 0, 0]].concat();
    assert_eq!(second.command(&[0x42, 0, 0, 0, 0, 0, 0, 0, 24], &unmap, 0)?.outcome, Outcome::Good);
    assert_eq!(first.read(0, 512)?, [0; 512]);

    // RESERVE(6) holds on the other path until a reset through it.
    first.query(&[0x16], 0)?;
    assert_eq!(second.write(0, &[1; 512])?, Outcome::Conflict);
    second.reset_unit()?;
    assert_eq!((second.write(0, &[1; 512])?, first.take_attentions()?), (Outcome::Good, vec![0x06_29_03]));

    assert_eq!(second.path_states()?, [0, 1]);
    second.command(&[0xa4, 0x0a, 0, 0, 0, 0, 0, 0, 0, 8], &[0, 0, 0, 0, 0, 0, 0, 2], 0)?;
    assert_eq!((first.take_attentions()?, first.path_states()?), (vec![0x06_2a_06], vec![1, 0]));

    let set = |setting| format!("iscsi lun-set -t store -l 0 {setting}");
    paths.cluster.refused(&set("t10_dev_id=quorum"), "cluster_mode")?;
    paths.cluster.ok(&set("cluster_mode=0"))?;
    wait_until("standby", TIMEOUT, || first.write(0, &[1; 512]).is_ok_and(|outcome| outcome == STANDBY))?;
    assert_eq!((second.write(0, &[1; 512])?, first.path_states()?), (Outcome::Good, vec![2, 0]));
    paths.cluster.ok(&set("t10_dev_id=quorum cluster_mode=1"))?;
    for host in [first, second] {
        let has_id = |page: Vec<u8>| page.windows(14).any(|id| id == b"PSTORAGEquorum");
        wait_until("the new id", TIMEOUT, || host.query(&[0x12, 1, 0x83, 4, 0], 1024).is_ok_and(has_id))?;
        host.change(0, Action::Register(0xabc))?;
    }
    let dump = paths.cluster.ok("--node b lock dump scst-quorum")?;
    assert_eq!(dump.matches("key 0xabc").count(), 2, "{dump}");

    // The listing does not wait for stalled writes.
    let mut host = paths.connect("first", 0)?;
    host.write(0, &[1; 512])?;
    paths.cluster.process("cs1")?.signal(Signal::SIGSTOP)?;
    host.submit(1, Request::Write { offset: 0, data: &[2; 512], fua: true });
    host.poll(Duration::from_millis(50))?;
    assert_eq!(paths.record()?["registrations"][1]["key"], "0xabc");
    paths.cluster.process("cs1")?.signal(Signal::SIGCONT)?;
    host.receive()?;

    paths.cluster.sh("pstorage iscsi lun-delete -t store -l 0; pstorage iscsi lun-add -t store -l 0 --volume store-lun0 --t10-dev-id quorum")?;
    assert!(paths.connect("first", 0)?.status()?.keys.is_empty());
    Ok(())
}

#[test]
fn agents_run_gateways_and_only_aptpl_outlasts_a_stop() -> Result<()> {
    let mut c = cluster("iscsi-agents", LONG_BUDGET_MS)?;
    let paths = Paths::without_gateways(&mut c)?;
    paths.cluster.refused("iscsi start -t store", "has no portal")?;
    paths.cluster.refused("iscsi portal-add -t store --node c -a 127.0.0.1", "no node `c`")?;
    for (path, node) in NODES.iter().enumerate() {
        paths.cluster.ok(&format!("iscsi portal-add -t store --node {node} -a {}", paths.portal(path)))?;
    }
    let squatter = std::net::TcpListener::bind(paths.portal(1))?;
    paths.cluster.refused("iscsi start -t store", "in use")?;
    let listing = paths.cluster.ok("iscsi list")?;
    assert!(listing.lines().any(|line| line.contains("node b, DOWN") && line.contains("in use")), "{listing}");
    drop(squatter);
    paths.connect("host", 1)?;
    let listing = paths.cluster.sh(&format!("iscsi-ls iscsi://{}", paths.portal(0)))?;
    assert!(listing.contains(&format!("{IQN} Portal:{},2", paths.portal(1))), "{listing}");
    let mut host = paths.connect("host", 1)?;
    host.change(0, Action::Register(7))?;

    // The gateways are the only children of their agents.
    let agents = NODES.map(|node| paths.cluster.process(node).map(|agent| agent.pid().to_string()).unwrap_or_default());
    paths
        .cluster
        .sh(&format!("kill -9 $(cat /proc/{}/task/*/children /proc/{}/task/*/children)", agents[0], agents[1]))?;
    assert!(host.status().is_err());
    assert_eq!(paths.connect("host", 1)?.status()?.keys, [7]);
    paths.connect("host", 0)?;

    paths.cluster.ok("iscsi stop -t store")?;
    assert!(std::net::TcpStream::connect_timeout(&paths.portal(0), Duration::from_secs(5)).is_err());
    paths.cluster.ok("iscsi start -t store")?;
    let mut host = paths.connect("host", 1)?;
    assert!(host.status()?.keys.is_empty());
    host.change(0, Action::RegisterDurably(8))?;
    host.change(8, Action::Reserve)?;
    drop(host);

    // The agents start the gateways again by themselves.
    NODES.iter().chain(&["cs1", "mds1"]).try_for_each(|name| paths.cluster.stop(name))?;
    ["mds1", "cs1"].iter().try_for_each(|name| paths.cluster.start(name))?;
    (0..NODES.len()).try_for_each(|path| start_agent(paths.cluster, path))?;
    assert_eq!(paths.connect("other", 0)?.write(0, &[1; 512])?, Outcome::Conflict);
    assert_eq!(paths.connect("host", 1)?.write(0, &[1; 512])?, Outcome::Good);
    assert_eq!(paths.record()?["registrations"][0]["key"], "0x8");
    NODES.iter().try_for_each(|name| paths.cluster.stop(name))
}
