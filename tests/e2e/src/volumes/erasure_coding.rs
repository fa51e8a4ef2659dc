//! Erasure coding with failing hosts, and with the data and the clients of an earlier release.

use super::run_parts;
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::released;

/// A commit from before erasure coding.
const REPLICAS_ONLY: &str = "0c78f791";
const HOSTS: usize = 7;
const MIB: usize = 1 << 20;
/// In chunks of 4 MiB, they have enough stripes for every host to have shards.
const FILES: [(&str, usize); 3] = [("/cold/large", 40 * MIB), ("/cold/odd", 5 * MIB + 1234), ("/cold/small", 300_000)];
const DEVICES: [&str; 2] = ["disk", "disk@one"];

pub fn run(a: &Arguments) -> Result<String> {
    run_parts(a, &[("hosts", failing_hosts), ("upgrade", upgrade)])
}

/// Fills the cluster with files, and a volume that differs from its snapshot. Each has a copy in `expected`.
fn populate(c: &mut ManualCluster, has_snapshot: bool) -> Result<()> {
    c.sh("mkdir expected; pstorage fs mkdir /cold; pstorage set-attr -p /cold chunk-size=4M")?;
    for (path, size) in FILES {
        let copy = path.replace("/cold", "expected");
        c.sh(&format!("head -c {size} /dev/urandom >{copy}; pstorage fs put -q {copy} {path}"))?;
    }
    c.sh("head -c 24M /dev/urandom >expected/disk; pstorage volume import -q disk expected/disk --format raw")?;
    if has_snapshot {
        c.sh("pstorage volume snapshot disk@one; cp expected/disk expected/disk@one")?;
        write(c, 3 * MIB + 512, &pattern(1, 2 * MIB))?;
    }
    Ok(())
}

/// Writes to the volume and its copy.
fn write(c: &mut ManualCluster, offset: usize, data: &[u8]) -> Result<()> {
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    NbdClient::connect(&c.path("nbd.sock"), "disk")?.run(Request::Write { offset: offset as u64, data, fua: true })?;
    let mut copy = std::fs::read(c.path("expected/disk"))?;
    copy[offset..offset + data.len()].copy_from_slice(data);
    std::fs::write(c.path("expected/disk"), copy)?;
    c.stop("nbd")
}

fn verify(c: &ManualCluster, devices: &[&str]) -> Result<()> {
    for (path, _) in FILES {
        c.sh(&format!("rm -f copy; pstorage fs get -q {path} copy; cmp copy {}", path.replace("/cold", "expected")))?;
    }
    let compare = |name| c.sh(&format!("pstorage volume export -q {name} copy.img; cmp copy.img expected/{name}"));
    devices.iter().try_for_each(|name| compare(name).map(drop))
}

/// Converts everything, and returns the number of stripes.
fn convert(c: &ManualCluster, encoding: &str) -> Result<u64> {
    c.sh(&format!(
        "pstorage set-attr -p -R /cold encoding={encoding}; pstorage volume set disk --encoding {encoding}"
    ))?;
    c.sh("pstorage encode -q -p /cold --now --wait; pstorage encode -q --volume disk --now --wait")?;
    let status = c.json("status")?;
    ensure!(status["erasure_coding"]["converting"].as_u64().unwrap_or(0) == 0, "{}", status["erasure_coding"]);
    Ok(status["erasure_coding"]["stripes"]["total"].as_u64().unwrap_or(0))
}

fn wait_until_it_survives(c: &ManualCluster, failures: u64) -> Result<()> {
    c.wait_status(&format!("stripes that survive {failures} failures"), |s| s["erasure_coding"]["survives"] == failures)
        .map(drop)
}

fn failing_hosts(c: &mut ManualCluster) -> Result<String> {
    c.create(1, HOSTS, "3:2")?;
    populate(c, true)?;
    let stripes = convert(c, "4+2")?;
    ensure!(stripes >= 14 && c.json("status")?["report"]["chunks"] == 0, "only {stripes} chunks are encoded");
    let names = |hosts: &[usize]| Vec::from_iter(hosts.iter().map(|n| format!("cs{n}")));
    for pair in (1..=HOSTS).flat_map(|a| (a + 1..=HOSTS).map(move |b| names(&[a, b]))) {
        c.kill(&pair.join(" "))?;
        verify(c, &DEVICES).with_context(|| format!("without {pair:?}"))?;
        pair.iter().try_for_each(|name| c.start(name))?;
        c.wait_healthy(1, HOSTS)?;
    }

    for name in names(&[1, 2]) {
        let id = c.id(&name)?;
        c.kill(&name)?;
        std::fs::remove_dir_all(c.path(&name))?;
        c.ok(&format!("rm-cs {id} --force"))?;
    }
    (HOSTS + 1..=HOSTS + 2).try_for_each(|n| c.add_cs(n))?;
    c.wait_healthy(1, HOSTS)?;
    wait_until_it_survives(c, 2)?;
    // Only the rebuilt shards make up for these.
    c.kill("cs3 cs4")?;
    verify(c, &DEVICES).context("with the rebuilt shards")?;

    c.kill("cs5")?;
    let status =
        c.wait_status("unreadable stripes", |s| s["erasure_coding"]["stripes"]["unreadable"].as_u64() > Some(0))?;
    ensure!(status["healthy"] == false);
    let expected = std::fs::read(c.path("expected/large"))?;
    let mut reader = c.command("fs cat /cold/large");
    let mut reader = reader.stdout(std::fs::File::create(c.path("partial"))?).spawn()?;
    std::thread::sleep(Duration::from_secs(10));
    let exit = reader.try_wait()?;
    reader.kill().and_then(|()| reader.wait())?;
    ensure!(!exit.is_some_and(|exit| exit.success()), "a file was read with three of its shards gone");
    ensure!(expected.starts_with(&std::fs::read(c.path("partial"))?), "a read has returned wrong bytes");
    ensure!(c.run("status")?.stdout.contains("/cold/large"), "`status` does not name the file");
    c.start("cs5")?;
    verify(c, &DEVICES).context("after a host has returned")?;
    Ok(format!("{stripes} stripes read the same without each pair of {HOSTS} hosts, and after two were replaced"))
}

fn upgrade(c: &mut ManualCluster) -> Result<String> {
    let (old, new) = (released::binary(REPLICAS_ONLY)?, c.program().to_owned());
    c.use_program(&old);
    c.create(3, 6, "3:2")?;
    populate(c, false)?;
    c.use_program(&new);
    for server in ["cs2", "mds1", "cs5", "mds3", "cs1", "cs4", "mds2", "cs3", "cs6"] {
        c.stop(server)?;
        c.start(server)?;
        c.wait_healthy(3, 6).with_context(|| format!("after restarting {server}"))?;
    }
    c.refused("set-attr -p /cold encoding=4+2", "upgrade finalize")?;
    c.ok("upgrade finalize")?;
    let stripes = convert(c, "4+2")?;
    ensure!(stripes >= 14, "only {stripes} chunks are encoded");
    verify(c, &DEVICES[..1]).context("when encoded")?;
    write(c, 5 * MIB, &pattern(2, 8192))?;

    // The old release would take encoded chunks for holes.
    c.use_program(&old);
    for command in ["fs get -q /cold/large old-copy", "volume export -q disk copy.img"] {
        ensure!(c.ok(command).is_err(), "the old release has run `{command}`");
    }
    c.use_program(&new);
    ensure!(convert(c, "none")? == 0, "stripes remain");
    verify(c, &DEVICES[..1]).context("when decoded")?;
    c.use_program(&old);
    verify(c, &DEVICES[..1]).context("with the old release")?;
    Ok(format!("{stripes} chunks of an earlier release read the same when encoded and decoded"))
}
