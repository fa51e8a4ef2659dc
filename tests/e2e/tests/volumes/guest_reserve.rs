//! Commands that need more space than the cluster has: their warnings, and the reserve for guests at which they stop.

use crate::backups::io;
use crate::mirrors::{content, site, start_service};
use crate::{MIB, empty_cluster};
use anyhow::{Context, Result, ensure};
use testkit::manual_cluster::{ManualCluster, NAME, TIMEOUT};
use testkit::process::wait_until;

const STOPPED: &str = "remaining space is reserved for guests, and up to";

/// Each server stores less than 100 MiB, of which half is reserved for guests.
fn small_cluster(test: &str, servers: usize) -> Result<ManualCluster> {
    let mut c = empty_cluster(test)?;
    for n in 1..=servers {
        c.limit_disk(&format!("cs{n}"), 210)?;
    }
    c.create(1, servers, "1:1")?;
    c.sh("pstorage attr set -p / chunk-size=4M; pstorage config set mds.alloc.guest_reserve=50")?;
    c.ok("volume create guest --size 1G")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock").map(|()| c)
}

/// Returns the bytes that the first server has above its reserve, which are negative inside it.
fn above_reserve(c: &ManualCluster) -> Result<i64> {
    let server = &c.json("status")?["report"]["cs"][0];
    let figure = |name: &str| server[name].as_i64().with_context(|| format!("no {name} in {server}"));
    Ok(figure("free")? - figure("capacity")? / 2)
}

/// Checks that a writer has used the space up to the reserve, and that a guest can create chunks in it.
fn expect_reserve(c: &ManualCluster) -> Result<()> {
    let above = above_reserve(c)?;
    // The block map of the data takes a little space too.
    ensure!((-(MIB as i64)..=8 * MIB as i64).contains(&above), "{above} bytes are above the reserve");
    io(c, "guest", &["write -P 7 0 32M", "read -P 7 0 32M"])
}

/// Returns a script that runs a command on a terminal, with one answer typed.
fn on_terminal(answer: &str, command: &str) -> String {
    format!("echo {answer} | script -qefc \"$0 -c {NAME} {command}\" /dev/null")
}

#[test]
fn more_replicas_than_fit_are_a_question_on_a_terminal_and_a_warning_in_a_script() -> Result<()> {
    let c = small_cluster("guard", 2)?;
    let wait_for_data = |mib: usize| {
        c.wait_status("the data", |s| {
            let servers = s["report"]["cs"].as_array().into_iter().flatten();
            servers.filter_map(|cs| cs["allocated"].as_u64()).sum::<u64>() >= (mib * MIB) as u64
        })
    };
    c.sh("head -c 1M /dev/urandom >data; pstorage fs mkdir /d; pstorage fs put data /d/file")?;
    wait_for_data(1)?;
    // This comes first, because the guest's chunks may fill one of the servers.
    let fitting = c.run("attr set -p -R /d replicas=2:1")?;
    ensure!(fitting.stderr.starts_with("setting replicas=2:1 on `/d` needs about 1.0 MiB"), "{}", fitting.stderr);
    wait_for_data(2)?;
    io(&c, "guest", &["write -P 1 0 60M"])?;
    wait_for_data(62)?;

    let set = "volume set guest --replicas 2:1 --iops 5000";
    let asked = c.sh(&format!("! {}", on_terminal("n", set)))?;
    ensure!(asked.contains("needs about 60.0 MiB") && asked.contains("Continue anyway?"), "{asked}");
    assert_eq!(c.json("volume info guest")?["replicas"], 1);
    let asked = c.sh(&format!("! {}", on_terminal("n", "cs remove 1025")))?;
    ensure!(asked.contains("The removal cannot finish") && asked.contains("nothing was changed"), "{asked}");

    c.ok("volume snapshot guest@a")?;
    let asked = c.sh(&format!("! {}", on_terminal("n", "volume clone guest@a clone --replicas 2:1")))?;
    ensure!(asked.contains("the replicas of its clone `clone` needs about 60.0 MiB"), "{asked}");
    c.refused("volume info clone", "does not exist")?;

    let warned = c.run(set)?;
    ensure!(warned.status.success() && warned.stderr.contains("is lacking"), "{}", warned.stderr);
    assert_eq!(warned.stdout, "Changed volume `guest`.\n");
    assert_eq!(c.json("volume info guest")?["replicas"], 2);
    c.ok("volume set guest --replicas 1:1")?;
    let unasked = c.sh(&on_terminal("n", &format!("{set} --yes")))?;
    ensure!(!unasked.contains("Continue anyway?") && unasked.contains("Changed volume"), "{unasked}");
    Ok(())
}

#[test]
fn a_restore_stops_at_the_reserve_and_finishes_on_a_new_disk() -> Result<()> {
    let mut c = small_cluster("reserve-restore", 1)?;
    c.sh("head -c 64M /dev/urandom >image; pstorage volume import v image --format raw
          mkdir nas; echo secret | pstorage backup target add nas nas -P; pstorage backup create v
          pstorage volume delete v --with-snapshots; pstorage config set cs.trash.hours=0")?;
    let wait_until_empty = |c: &ManualCluster| {
        c.wait_status("free space", |s| s["report"]["cs"][0]["allocated"].as_u64() < Some(MIB as u64))
    };
    wait_until_empty(&c)?;
    c.sh("pstorage fs mkdir /d; pstorage fs put image /d/image; pstorage backup create /d; pstorage fs rm -r /d")?;
    for name in ["/d", "v"] {
        wait_until_empty(&c)?;
        c.refused(&format!("backup restore {name}"), STOPPED)?;
    }
    wait_until_empty(&c)?;

    let restore = c.shell(&on_terminal("y", "backup restore v -q"));
    c.spawn_command("restore", restore)?.wait_for(STOPPED, 0, TIMEOUT)?;
    expect_reserve(&c)?;
    c.add_cs(2)?;
    ensure!(c.process("restore")?.wait(TIMEOUT)?.success());
    c.sh("pstorage volume export v - | cmp - image; pstorage backup restore /d; pstorage fs cat /d/image | cmp - image")
        .map(drop)
}

#[test]
fn a_mirror_stops_at_the_reserve_and_continues_on_a_new_disk() -> Result<()> {
    let east = site("reserve-east")?;
    let mut west = small_cluster("reserve-west", 1)?;
    start_service(&mut west, 1)?;
    let token = west.ok(&format!("mirror peer token east --volumes v* --advertise {}", west.address(1)))?;
    east.sh(&format!("echo '{token}' | pstorage mirror peer add west"))?;
    east.sh("head -c 64M /dev/urandom | pstorage volume import v -; pstorage volume resize v --size 256M")?;
    let added = east.sh("pstorage mirror add v --name m --every 1s 2>&1")?;
    ensure!(added.contains("the copy in peer `west` needs about 64.0 MiB") && added.contains("is lacking"), "{added}");

    let mut status = String::new();
    wait_until("the warning", TIMEOUT, || {
        status = west.json("status").map(|s| s["warnings"].to_string()).unwrap_or_default();
        status.contains(STOPPED)
    })?;
    let lacking = status.split(STOPPED).nth(1).and_then(|rest| rest.split(" MiB").next()).context("no amount")?;
    ensure!(lacking.trim().parse::<f64>()? < 32.0, "the holes of the volume count: {status}");
    expect_reserve(&west)?;
    west.add_cs(2)?;
    wait_until("the copy", TIMEOUT, || west.json("mirror status m").is_ok_and(|s| s["mirrors"][0]["state"] == "ok"))?;
    west.ok("mirror test m")?;
    assert_eq!(content(&west, "v-test")?, content(&east, "v")?);
    Ok(())
}

#[test]
fn an_added_volume_that_does_not_fit_leaves_the_others_protected() -> Result<()> {
    let east = site("reserve-join-east")?;
    let mut west = small_cluster("reserve-join-west", 1)?;
    start_service(&mut west, 1)?;
    let token = west.ok(&format!("mirror peer token east --volumes v* --advertise {}", west.address(1)))?;
    east.sh(&format!("echo '{token}' | pstorage mirror peer add west"))?;
    east.sh("pstorage volume create v --size 8M; pstorage mirror add v --name m --every 365d; pstorage mirror sync m
        pstorage mirror pause m; head -c 64M /dev/urandom | pstorage volume import vlarge -; pstorage mirror set m --add vlarge")?;
    for pattern in [1, 2] {
        io(&east, "v", &[&format!("write -P {pattern} 0 4M")])?;
        east.refused("mirror sync m", "the new copy of volume `vlarge` needs")?;
        assert_eq!(content(&west, "v")?, content(&east, "v")?);
    }
    east.sh("pstorage mirror set m --remove vlarge; pstorage mirror sync m").map(drop)
}

#[test]
fn a_restore_of_too_many_volumes_completes_those_that_fit() -> Result<()> {
    let old = crate::backups::start("reserve-several-old", 1, "1:1")?;
    old.sh("for n in 1 2 3 4; do head -c 24M /dev/urandom | pstorage volume import v$n -; pstorage backup create v$n; done")?;
    let new = small_cluster("reserve-several-new", 1)?;
    new.sh(&format!("echo hunter2 | pstorage backup target add nas {} -P", old.path("nas").display()))?;
    new.refused("backup restore --all --yes", "is lacking")?;
    assert_eq!(content(&new, "v1")?, content(&old, "v1")?);
    Ok(())
}
