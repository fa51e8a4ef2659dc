//! Tests `init`, `join` and `host` on hosts in namespaces, which have their own system directories and boot scripts.

use crate::fixture::{Fixture, TIMEOUT, program};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::hosts::Operator;
use testkit::prerequisite::has_root;

const PAGE: &str = include_str!("../../../../docs/guide/getting-started.md");
const BLOCK: usize = 4096;
const BLOCKS: usize = 512;
/// The blocks are spread over two chunks.
const STRIDE: u64 = 256 << 10;

pub fn token_in(output: &str) -> Result<String> {
    let line = output.lines().find_map(|line| line.trim().strip_prefix("pstorage join "));
    Ok(line.and_then(|rest| rest.split(' ').next()).with_context(|| format!("no token in: {output}"))?.into())
}

/// Returns the name, the state and the number of voters of each host.
fn hosts(o: &mut Operator) -> Result<String> {
    let describe = |host: &Value| {
        let voters = host["metadata_servers"].as_array().into_iter().flatten().filter(|mds| mds["voter"] == true);
        format!("{} {} {}", host["name"], host["state"], voters.count()).replace('"', "")
    };
    let list = o.json(1, "pstorage host list --json")?;
    Ok(Vec::from_iter(list["hosts"].as_array().into_iter().flatten().map(describe)).join(", "))
}

/// Waits until the cluster has no warning, and checks that all data has three replicas.
fn expect_healthy(o: &mut Operator) -> Result<()> {
    // A repair that is under way also leaves the operator nothing to do.
    let is_settled = "grep -q 'nothing to do' status.txt && grep -q 'have all their replicas' status.txt";
    o.retry(1, &format!("pstorage status >status.txt || :; cat status.txt; {is_settled}"))?;
    let status = o.json(1, "pstorage status --json")?;
    let report = &status["report"];
    ensure!(json!([report["norm"], report["min"], status["security"]]) == json!([3, 2, "encrypted"]), "{status}");
    let replicas: u64 = report["cs"].as_array().into_iter().flatten().filter_map(|cs| cs["copies"].as_u64()).sum();
    ensure!(Some(replicas) >= report["chunks"].as_u64().map(|chunks| 3 * chunks), "{status}");
    Ok(())
}

pub fn print_diagnosis(o: &mut Operator) {
    let logs = (1..=o.hosts.count()).map(|host| (host, "tail -n 12 /var/log/pstorage/[ahn]*.log"));
    for (host, script) in logs.chain([(1, "pstorage host list; pstorage status")]) {
        o.run(host, script).iter().for_each(|output| println!("host{host}: {}{}", output.stdout, output.stderr));
    }
}

#[test]
fn the_getting_started_page_builds_a_cluster_that_returns_after_a_reboot() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("getting-started");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    let section = PAGE.split("\n## ").find(|section| section.starts_with("A cluster on three hosts")).unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let (mut token, started) = (String::new(), Instant::now());
    for (number, line) in blocks.flat_map(str::lines).enumerate() {
        let host = line.split_once("# on host").map_or(Ok(1), |(_, number)| number.parse())?;
        let output = o.run_ok(host, &line.replace("TOKEN", &token))?;
        println!("{:.1} s, host{host}: {line}\n{output}", started.elapsed().as_secs_f64());
        if number == 0 {
            token = token_in(&output)?;
        }
    }
    expect_healthy(&mut o)?;
    assert_eq!(hosts(&mut o)?, "host1 up 1, host2 up 1, host3 up 1");
    o.expect_output(1, "pstorage volume info vm1", 0, "exclusive")?;
    assert_eq!(o.run_ok(1, "stat -c %U:%a /etc/pstorage/mycl.password")?, "root:600\n");
    o.run_ok(2, "test ! -e /etc/pstorage/mycl.password")?;
    // Only the servers, which authenticate their peers, can be reached from the network.
    for line in o.run_ok(3, "ss -Hltn")?.lines() {
        let (ip, port) = line.split_whitespace().nth(3).and_then(|address| address.rsplit_once(':')).unwrap();
        assert!(ip == "127.0.0.1" || matches!(port.parse()?, 2510 | 2511 | 2700..=2999), "{line}");
    }

    (1..=3).try_for_each(|host| o.hosts.kill(host))?;
    (1..=3).try_for_each(|host| o.boot(host))?;
    for host in 1..=3 {
        o.retry(
            host,
            "pstorage service host status; ss -Hltn | grep 127.0.0.1:2520; test -S /run/pstorage/nbd/mycl.sock",
        )?;
    }
    expect_healthy(&mut o)?;
    o.run_ok(2, "pstorage service host stop")?;
    o.expect_output(2, "pstorage service host status", 3, "The agent is not running")?;
    Ok(())
}

#[test]
fn a_host_whose_name_changes_still_counts_once() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("renamed");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 1)?;
    o.run_ok(1, "pstorage init mycl --disk /srv/a")?;
    o.run_ok(1, "unshare -u sh -c 'hostname host1.example.com; pstorage disk add /srv/b'")?;
    assert_eq!(o.run_ok(1, "pstorage stat --json | jq -r '.cs[].host'")?, "host1\nhost1\n");
    Ok(())
}

#[test]
fn the_replicas_rise_as_far_as_they_fit_and_further_with_new_disks() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("waiting-rise");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    let token = token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?;
    // With this margin, each small disk takes less than the data, but more than half of it.
    let data = "pstorage config set mds.alloc.free_space_margin=200; pstorage attr set -p / chunk-size=4M
        head -c 64M /dev/urandom >data; pstorage fs put data /file";
    o.run_ok(1, data)?;
    o.retry(1, "pstorage status --json | jq -e '.report.cs[0].allocated >= 64 * 1024 * 1024'")?;
    let join = format!("mkdir /srv/a; mount -t tmpfs -o size=600m small /srv/a; pstorage join {token} --disk /srv/a");
    let second = o.expect_output(2, &join, 0, "the automatic rise to replicas=2:1 needs about")?;
    ensure!(second.contains("data has replicas=1:1, and the rise to 2:1 waits for about"), "{second}");
    o.run_ok(3, &join)?;
    let waiting = r#".warnings[] | select(.code == "rise-waiting") | .message"#;
    let is_waiting = "grep 'replicas=2:1, and the rise to 3:1 waits for about' && jq -e '.report.degraded == 0' status";
    o.retry(
        1,
        &format!(
            "pstorage status --json >status || :; jq -c .warnings status; jq -r '{waiting}' status | {is_waiting}"
        ),
    )?;
    o.expect_output(1, "pstorage attr get -p /file", 0, "replicas=2:1")?;

    for host in [2, 3] {
        o.run_ok(host, "pstorage disk add /srv/b")?;
    }
    o.retry(1, "pstorage attr get -p /file | grep replicas=3:2")?;
    o.run_ok(1, "! pstorage status | grep rise-waiting; pstorage fs cat /file | cmp - data").map(drop)
}

/// Reads, writes and flushes until `stop` is set, and verifies every read. Returns the number of writes.
fn load(mut disk: NbdClient, stop: &AtomicBool) -> Result<usize> {
    let content = |write: usize| (write as u32 + 1).to_le_bytes().repeat(BLOCK / 4);
    let offset = |write: usize| (write * 37 % BLOCKS) as u64 * STRIDE;
    let verify = |disk: &mut NbdClient, write: usize| {
        let data = disk.run(Request::Read { offset: offset(write), length: BLOCK as u32 })?;
        ensure!(data == content(write), "write {write} is lost");
        Ok(())
    };
    let mut writes: usize = 0;
    while !stop.load(Ordering::Relaxed) {
        writes.checked_sub(BLOCKS).map_or(Ok(()), |old| verify(&mut disk, old))?;
        disk.run(Request::Write { offset: offset(writes), data: &content(writes), fua: writes.is_multiple_of(8) })?;
        writes += 1;
        std::thread::sleep(TIMEOUT / 6000);
    }
    (writes.saturating_sub(BLOCKS)..writes).try_for_each(|write| verify(&mut disk, write))?;
    disk.disconnect().map(|()| writes)
}

#[test]
fn a_cluster_grows_and_replaces_hosts_under_load() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("hosts");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 4)?;
    let mistakes =
        "mkdir -p full/data; echo nonsense >/etc/pstorage/location; pstorage init mycl -a 10.9.9.9 --disk full";
    let output = o.expect_output(1, mistakes, 1, "found 3 problems; nothing was changed")?;
    assert!(["10.9.9.9", "full", "nonsense"].iter().all(|word| output.contains(word)), "{output}");
    assert_eq!(o.run_ok(1, "rm /etc/pstorage/location; find /etc/pstorage /var/lib -mindepth 1")?, "");

    o.expect_output(1, "pstorage init --disk /srv/a /srv/b", 2, "name is missing")?;
    let token = token_in(&o.run_ok(1, "pstorage init --disk /srv/a mycl")?)?;
    o.expect_output(1, "pstorage status", 0, "[too-few-hosts] data has one replica")?;
    let early_data = "head -c 1M /dev/urandom >data; pstorage fs mkdir /old; pstorage fs put data /old/file
        pstorage volume create vm1 --size 128M
        pstorage volume import template data; pstorage volume snapshot template@a; pstorage volume clone template@a clone
        pstorage volume delete template --with-snapshots; pstorage volume purge template
        if pstorage fs rm -r /.hosts; then exit 1; fi";
    o.run_ok(1, early_data)?;
    let init = o.hosts.host(1).namespaces()?.init_pid();
    let disk = NbdClient::connect(format!("/proc/{init}/root/run/pstorage/nbd/mycl.sock").as_ref(), "vm1")?;
    let stop = AtomicBool::new(false);
    let (changed, writes) = std::thread::scope(|scope| {
        let load = scope.spawn(|| load(disk, &stop));
        let changed = grow_and_replace(&mut o, &format!("pstorage join {token} --disk /srv/a"));
        stop.store(true, Ordering::Relaxed);
        if changed.is_err() {
            print_diagnosis(&mut o);
            _ = o.hosts.kill(1);
        }
        (changed, load.join().unwrap())
    });
    changed?;
    println!("{} writes", writes?);
    o.run_ok(1, "pstorage fs cat /old/file | cmp - data; pstorage volume export clone copy.raw; cmp copy.raw data")
        .map(drop)
}

/// One of three hosts may stop, but not a second one.
fn check_planned_stops(o: &mut Operator) -> Result<()> {
    o.retry(1, "pstorage host ok-to-stop host2")?;
    let first = o.expect_output(1, "pstorage maintenance host2", 0, "in maintenance")?;
    ensure!(!first.contains("do not stop"), "{first}");
    let second = o.run(1, "pstorage host ok-to-stop host3 --json")?;
    let check: Value = serde_json::from_str(&second.stdout)?;
    let codes = Vec::from_iter(check["obstacles"].as_array().into_iter().flatten().map(|obstacle| &obstacle["code"]));
    ensure!(second.status.code() == Some(3) && json!(codes) == json!(["quorum", "replicas", "new-chunks"]), "{check}");
    o.expect_output(
        1,
        "pstorage maintenance host3",
        0,
        "warning: do not stop host3 now, because the cluster would lose",
    )?;
    o.run_ok(1, "pstorage maintenance --end host2 host3").map(drop)
}

/// Waits until the dead host explains all other warnings, and `command` is the way to replace it.
fn expect_only_cause(o: &mut Operator, command: &str) -> Result<()> {
    let only_cause = r#"[.warnings[] | select(.cause == null)] | select(map(.code) == ["host-down"]) | .[0].message"#;
    let message = o.retry(1, &format!("pstorage status --json | jq -r '{only_cause}' | grep -F '{command}'"))?;
    let commands = Vec::from_iter(message.split('`').skip(1).step_by(2));
    ensure!(commands == ["pstorage service host start", command], "{message}");
    o.run_ok(1, "pstorage host list | grep 'host3 *down'; pstorage stat | grep 'host host3 is down'").map(drop)
}

fn grow_and_replace(o: &mut Operator, join: &str) -> Result<()> {
    o.expect_output(2, "pstorage init mycl --disk /srv/a", 1, "is running at 192.168.0.1")?;
    o.expect_output(2, join, 0, "the cluster stops if the host of the voting metadata server fails")?;
    ensure!(hosts(o)? == "host1 up 1, host2 up 0", "two hosts must have one voter");
    o.expect_output(2, "pstorage host ok-to-stop host1", 3, "[quorum]")?;
    o.run_ok(1, "pstorage volume snapshot vm1@early")?;
    o.run_ok(3, join)?;
    o.retry(1, "pstorage get-attr -p /old/file | grep replicas=3:2; pstorage volume info vm1 | grep 3:2")?;
    expect_healthy(o)?;
    check_planned_stops(o)?;
    o.expect_output(2, "pstorage host remove host1", 1, "cannot remove host `host1`")?;
    o.expect_output(1, "pstorage host remove host1", 1, "it is this host")?;

    o.hosts.power_cut(3)?;
    o.retry(1, "pstorage status | grep -F '[host-down] host host3'")?;
    expect_only_cause(o, "pstorage -c mycl token create")?;
    o.expect_output(1, "pstorage host remove host2", 1, "would not form a quorum")?;
    o.expect_output(1, "pstorage host remove host3", 1, "cannot remove host `host3`")?;
    o.run_ok(4, join)?;
    let removal = "pstorage -c mycl host remove host3";
    expect_only_cause(o, removal)?;
    o.expect_output(1, removal, 0, "Host `host3` is removed.")?;
    expect_healthy(o)?;
    o.expect_output(1, "pstorage event list --audit --kind command", 0, "Remove host `host3`: user root on host1")?;
    ensure!(hosts(o)? == "host1 up 1, host2 up 1, host4 up 1", "{}", hosts(o)?);

    // The removed host returns with its old key and servers, and joins again under its name.
    o.boot(3)?;
    o.expect_output(3, "pstorage status", 1, "revoked")?;
    o.run_ok(3, &join.replace("/srv/a", "/srv/b"))?;
    o.expect_output(1, "pstorage key revoke host2", 1, "runs servers")?;

    // A file with four replicas keeps every host from leaving.
    let stuck = "pstorage fs mkdir /wide; pstorage set-attr -p /wide replicas=4:2; pstorage fs put data /wide/file
        pstorage host remove --yes host3 >removal.log 2>&1 &
        until pstorage host list | grep 'host3 *removing'; do sleep 0.1; done
        kill $!; pstorage host remove --cancel host3 --json >cancel.json; pstorage fs rm /wide/file";
    o.run_ok(1, stuck)?;
    let kept = o.json(1, "cat cancel.json")?;
    ensure!(kept["name"] == "host3" && kept["state"] == "kept" && kept["message"].is_string(), "{kept}");
    o.expect_output(1, "pstorage host remove --cancel host3", 1, "is not being removed")?;
    o.expect_output(2, "pstorage host remove host1", 1, "it still uses volume `vm1`")?;
    o.run_ok(1, "pstorage host remove host2")?;
    o.retry(2, "test ! -e /etc/pstorage/host.json")?;
    ensure!(
        o.run_ok(2, "ls /etc/init.d /etc/rc2.d | grep pstorage || :; pstorage list-services | tail -n +2")?.is_empty()
    );
    expect_healthy(o)?;
    ensure!(hosts(o)? == "host1 up 1, host3 up 1, host4 up 1", "{}", hosts(o)?);

    let token =
        o.json(1, "pstorage token create --role client --json")?["token"].as_str().context("no token")?.to_owned();
    o.expect_output(2, &format!("pstorage join --disk /srv/b {token}"), 1, "cannot have disks")?;
    let client = o.json(2, &format!("pstorage join {token} --json"))?;
    ensure!(client["role"] == "client" && client["metadata_servers"] == json!([]), "{client}");
    o.expect_output(2, "pstorage host remove host3", 1, "permission denied").map(drop)
}

#[test]
fn a_host_that_missed_a_password_change_is_not_told_to_recover() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("stale-key");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    let token = token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?;
    (2..=3).try_for_each(|host| o.run_ok(host, &format!("pstorage join {token}")).map(drop))?;
    o.retry(1, r#"test $(pstorage stat --json | grep -o '"voter":true' | wc -l) = 3"#)?;
    o.run_ok(3, "pstorage service host stop")?;
    let change = "echo new password | pstorage auth-node --change-password -P";
    o.expect_output(1, change, 0, "mycl.password on `host1` is no longer valid")?;

    let mds = "/var/lib/pstorage/clusters/mycl/mds";
    o.expect_output(3, &format!("pstorage metadata recover -r {mds}"), 1, "this host cannot ask them")?;
    o.run_ok(3, "pstorage service mdsd start")?;
    let status = o.expect_output(3, "pstorage status", 1, "[auth-failed]")?;
    assert!(!status.contains("metadata recover") && !status.contains("not responding"), "{status}");

    // Its own server, which usually answers first, still has the old password.
    o.run_ok(3, "for try in 1 2 3; do echo new password | pstorage auth-node -P; done; pstorage service host start")?;
    o.retry(3, "pstorage host list | grep 'host3 *up'")?;

    // It keeps its metadata server at another address.
    let servers = "pstorage stat --json | jq -c '[.mds[] | select(.alive) | .id]'";
    let (before, token) = (o.run_ok(1, servers)?, token_in(&o.run_ok(1, "pstorage token create")?)?);
    o.run_ok(3, "ip address add 192.168.0.33/24 dev $(ip -j route get 192.168.0.1 | jq -r '.[0].dev')")?;
    o.run_ok(3, &format!("pstorage join {token} --address 192.168.0.33"))?;
    o.retry(1, &format!("pstorage stat --json | grep 192.168.0.33:2511; test $({servers}) = '{}'", before.trim()))
        .map(drop)
}

#[test]
fn join_finds_a_firewall_in_either_direction() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("firewall");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 2)?;
    let join = format!("pstorage join {}", token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?);
    let wall = "nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }
        add rule inet wall in iif != lo tcp dport 2700-2999 reject with tcp reset'";
    (1..=2).try_for_each(|host| o.run_ok(host, wall).map(drop))?;
    let output = o.expect_output(2, &join, 0, "this host cannot reach 192.168.0.1:2")?;
    assert!(output.contains("host host1 cannot reach 192.168.0.2:2700") && !output.contains(":251"), "{output}");

    (1..=2).try_for_each(|host| o.run_ok(host, "nft delete table inet wall").map(drop))?;
    let output = o.expect_output(2, &join, 0, "has joined")?;
    assert!(!output.contains("cannot reach") && !output.contains("tested"), "{output}");
    Ok(())
}
