//! Measures what a snapshot of a large tree costs, and how much snapshots slow `tar` down.

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;
use std::fs;
use std::time::{Duration, Instant};
use testkit::figure::{self, Target};
use testkit::manual_cluster::{ManualCluster, pattern};
use testkit::procfs;
use testkit::rng::Rng;
use testkit::statistics::median;

const FILES: u32 = 1_000_000;
const ARCHIVED_FILES: u64 = 1000;

fn timed(c: &ManualCluster, script: &str) -> Result<Duration> {
    let started = Instant::now();
    c.sh(script).map(|_| started.elapsed())
}

#[test]
#[ignore = "a measurement; run by `cargo xtask soak directory-snapshots`"]
fn a_snapshot_of_a_million_files_takes_no_memory() -> Result<()> {
    let Some(mut c) = super::cluster("million-files", 1, "1:1")? else { return Ok(()) };
    let top = c.mount_with("mount", "-o metadata=writeback")?.join("top");
    for directory in (0..FILES / 1000).map(|n| top.join(n.to_string())) {
        fs::create_dir_all(&directory)?;
        (0..1000).try_for_each(|n| fs::File::create(directory.join(n.to_string())).map(drop))?;
    }
    c.sh("sync mount/top/*")?;
    let server = Pid::from_raw(c.process("mds1")?.pid().cast_signed());
    let resident = || procfs::memory(server, "VmRSS").context("the metadata server has exited");
    for name in ["first", "second"] {
        let (before, time) = (resident()?, timed(&c, &format!("pstorage fs snapshot /top@{name}"))?);
        let growth = resident()?.saturating_sub(before);
        println!("the {name} snapshot of {FILES} files took {time:.0?}, and the metadata server grew by {growth} KiB");
        figure::report_time(&format!("{name} snapshot of a million files"), time, Duration::from_secs(1));
        ensure!(growth < 10 << 10, "the metadata server grew by {growth} KiB");
    }
    c.sh("rm -r mount/top/7; test $(ls mount/top/.snapshots/first/7 | wc -l) = 1000").map(drop)
}

#[test]
#[ignore = "a measurement; run by `cargo xtask soak directory-snapshots`"]
fn tar_extracts_into_a_directory_with_ten_snapshots() -> Result<()> {
    let Some(mut c) = super::cluster("tar-snapshots", 3, "3:2")? else { return Ok(()) };
    let rng = Rng::seeded(1);
    for n in 0..ARCHIVED_FILES {
        let (directory, size) = (c.path(&format!("source/{}", n / 15)), [2000, 9000, 9000, 60_000][n as usize % 4]);
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(n.to_string()), pattern(n as u8, rng.below(size) as usize))?;
    }
    c.sh("tar -cf files.tar source")?;
    for mode in ["sync", "writeback"] {
        c.mount_with(mode, &format!("-o metadata={mode}"))?;
        let extract = |top: &str, into: &str| {
            let path = format!("{mode}/{mode}-{top}/{into}");
            timed(&c, &format!("mkdir -p {path}; tar -C {path} -xf files.tar; sync {path}"))
        };
        let snapshot = |name: &str| c.ok(&format!("fs snapshot /{mode}-kept@{name}")).map(drop);
        ["plain", "kept"].into_iter().try_for_each(|top| extract(top, "same").map(drop))?;
        (0..10).try_for_each(|n| snapshot(&format!("s{n}")))?;
        for (case, is_replacing) in [("new files", false), ("over the files of the newest snapshot", true)] {
            let mut pairs = Vec::new();
            for round in 0..3 {
                let into = if is_replacing { "same".into() } else { round.to_string() };
                let plain = extract("plain", &into)?;
                snapshot(&format!("{is_replacing}{round}"))?;
                pairs.push(plain.div_duration_f64(extract("kept", &into)?));
            }
            println!("metadata={mode}, {case}: {pairs:.2?} of the speed without snapshots");
            let name = format!("speed of tar with snapshots: metadata={mode}, {case}");
            figure::report(&name, median(pairs), "×", Target::AtLeast(0.8));
        }
        c.sh(&format!("for top in plain kept; do diff -r source {mode}/{mode}-$top/same/source; done"))?;
        c.sh(&format!("diff -r source {mode}/{mode}-kept/.snapshots/s0/same/source"))?;
    }
    Ok(())
}

/// The leader needs several commands to find these files, and several to forget them.
#[test]
#[ignore = "creates many links; run by `cargo xtask soak directory-snapshots`"]
fn a_snapshot_keeps_many_files_that_have_links_outside_it() -> Result<()> {
    const LINKED_FILES: u32 = 35_000;
    let Some(mut c) = super::cluster("many-links", 1, "1:1")? else { return Ok(()) };
    let mount = c.mount_with("mount", "-o metadata=writeback")?;
    c.sh("mkdir mount/top mount/outside")?;
    for name in (0..LINKED_FILES).map(|n| n.to_string()) {
        fs::File::create(mount.join("top").join(&name))?;
        fs::hard_link(mount.join("top").join(&name), mount.join("outside").join(&name))?;
    }
    println!("the snapshot took {:.0?}", timed(&c, "pstorage fs snapshot /top@one")?);
    for name in [0, LINKED_FILES / 2, LINKED_FILES - 1] {
        c.sh(&format!("echo new >mount/outside/{name}; cmp /dev/null mount/top/.snapshots/one/{name}"))?;
    }
    c.ok("fs snapshot --delete /top@one")?;
    let is_unmarked = || c.sh("ln mount/top/1 mount/link").is_ok();
    testkit::process::wait_until("the end of the boundary", testkit::manual_cluster::TIMEOUT, is_unmarked)?;
    Ok(())
}
