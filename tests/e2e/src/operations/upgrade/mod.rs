//! Upgrades clusters of the earlier releases. The parts for `--only` are:
//!
//! * `rolling`, `rolling-0.3` and `rolling-0.4` restart release 0.1, 0.3 or 0.4 process by process, under `fio` with verification.
//! * `stored-0.2`, `stored-0.3` and `stored-0.4` open the directories of a cluster that was killed.
//! * `oversized` starts from metadata that release 0.1 cannot compact.
//! * `archives` runs only when it is named. It rewrites the directories of release 0.1 that the `metadata` tests open.

mod content;
mod mixed_clients;
mod services;
mod stored;

use anyhow::{Context, Result, ensure};
use content::Release;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::product::Product;
use testkit::released::{self, FIRST_RELEASE, FOURTH_RELEASE, SECOND_RELEASE, THIRD_RELEASE};
use testkit::tools::{self, run_in};
use testkit::work_dir::WorkDir;

/// A name, the commit that the cluster starts with, and a function that also gets the binary under test.
type Part = (&'static str, &'static str, fn(ManualCluster, &Path) -> Result<String>);
const PARTS: [Part; 7] = [
    ("rolling", FIRST_RELEASE, rolling),
    ("oversized", FIRST_RELEASE, oversized),
    ("stored-0.2", SECOND_RELEASE, |c, new| stored::run(c, Release::Second, new)),
    ("stored-0.3", THIRD_RELEASE, |c, new| stored::run(c, Release::Third, new)),
    ("rolling-0.3", THIRD_RELEASE, |c, new| mixed_clients::run(c, Release::Third, new)),
    ("stored-0.4", FOURTH_RELEASE, |c, new| stored::run(c, Release::Fourth, new)),
    ("rolling-0.4", FOURTH_RELEASE, |c, new| mixed_clients::run(c, Release::Fourth, new)),
];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|(name, ..)| name).into_iter().chain(["archives"]).collect::<Vec<_>>())?;
    tools::require_program("fio", "fio")?;
    tools::require_program("qemu-io", "qemu-utils")?;
    tools::require_program("jq", "jq")?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let cluster = |part: &str, commit| {
        let mut cluster = ManualCluster::new(&work_dir.dir().join(part), &released::binary(commit)?)?;
        cluster.keep_files();
        anyhow::Ok(cluster)
    };
    let mut parts = Vec::new();
    for (name, commit, part) in PARTS.into_iter().filter(|(name, ..)| a.is_selected(name)) {
        parts.push((name, cluster(name, commit).and_then(|c| part(c, product.exe()))));
    }
    if a.only.iter().any(|part| part == "archives") {
        parts.extend(
            ["stopped", "killed"].map(|name| (name, cluster(name, FIRST_RELEASE).and_then(|c| archive(c, name)))),
        );
    }
    work_dir.finish(&parts)
}

/// Restarts a server with `program`, and waits until the cluster is healthy again.
fn restart(c: &mut ManualCluster, server: &str, program: &Path, (voters, chunk_servers): (usize, usize)) -> Result<()> {
    c.stop(server)?;
    c.use_program(program);
    c.start(server)?;
    c.wait_healthy(voters, chunk_servers).map(drop).with_context(|| format!("after restarting {server}"))
}

/// Writes and verifies random blocks in `dir` until [`finish_load`], and leaves an empty file for each round.
fn start_load(c: &mut ManualCluster, name: &str, dir: &str) -> Result<()> {
    let script = format!(
        "n=0; until [ -e stop ]; do n=$((n + 1)); fio --name={name} --directory={dir} --size=16m --rw=randwrite \
         --bsrange=4k-256k --direct=1 --fsync=16 --rate=8m --verify=crc32c --verify_fatal=1 --verify_state_save=0 \
         --randseed=$n >/dev/null; touch {dir}/{name}-$n; done"
    );
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script]).current_dir(c.path(""));
    c.spawn_command(name, shell).map(drop)
}

fn finish_load(c: &mut ManualCluster, names: [&str; 2]) -> Result<()> {
    fs::write(c.path("stop"), "")?;
    for name in names {
        let process = c.process(name)?;
        ensure!(process.wait(TIMEOUT)?.success(), "{name} failed: {}", process.output()?);
    }
    Ok(())
}

fn rolling(mut c: ManualCluster, new: &Path) -> Result<String> {
    let old = &c.program().to_owned();
    c.create(3, 3, "3:2")?;
    let files: Vec<(String, Vec<u8>)> = (0..24).map(|n| (format!("/file{n}"), pattern(n, 1 << n))).collect();
    files.iter().try_for_each(|(path, data)| c.put(path, data))?;
    c.mount("old-mount")?;
    start_load(&mut c, "old-load", "old-mount")?;

    for server in ["cs2", "mds1", "mds3", "cs1", "mds2"] {
        restart(&mut c, server, new, (3, 3))?;
    }
    c.mount("new-mount")?;
    start_load(&mut c, "new-load", "new-mount")?;
    let is_mixed = |status: &Value| status["warnings"].to_string().contains("mixed-versions");
    ensure!(is_mixed(&c.json("status")?));
    let advice = c.run("upgrade status")?.stdout;
    ensure!(advice.contains("runs release 0.1.0: upgrade and restart it"), "{advice}");
    c.refused("upgrade finalize", "runs release 0.1.0")?;
    // The servers that are rolled back have to open snapshots of the new release.
    c.ok("set-config mds.backup.interval=1")?;
    restart(&mut c, "cs3", new, (3, 3))?;
    c.wait_status("one release", |status| !is_mixed(status))?;
    for server in ["mds1", "cs1"] {
        restart(&mut c, server, old, (3, 3))?;
        restart(&mut c, server, new, (3, 3))?;
    }
    c.ok("upgrade finalize")?;
    for server in ["mds1", "mds2", "mds3", "cs2"] {
        restart(&mut c, server, new, (3, 3))?;
    }

    finish_load(&mut c, ["old-load", "new-load"])?;
    for (path, data) in &files {
        c.verify(path, data)?;
        ensure!(fs::read(c.path(&format!("old-mount{path}")))? == *data, "the old mount reads `{path}` wrongly");
    }
    let rounds = fs::read_dir(c.path("old-mount"))?.count() - files.len();
    c.stop("mds1")?;
    c.use_program(old);
    ensure!(!c.spawn("mds1")?.wait(TIMEOUT)?.success(), "the old release must not run after the step");
    c.verify(&files[20].0, &files[20].1)?;
    c.refused(&format!("make-mds -a {} -r mds4", c.address(4)), "not supported by this version")?;
    Ok(format!("14 restarts and the step under about {rounds} rounds of fio"))
}

fn oversized(mut c: ManualCluster, new: &Path) -> Result<String> {
    c.create(1, 1, "1:1")?;
    for n in 0..45_000 {
        let dir = c.path(&format!("tree/{}", n / 1000));
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(n.to_string()), pattern(n as u8, 2000))?;
    }
    c.ok("fs put -q -r tree /tree")?;
    restart(&mut c, "mds1", new, (1, 1))?;
    let status = c.wait_status("a snapshot", |s| s["metadata"]["usage"]["snapshot"].as_u64() > Some(80 << 20))?;
    (2..=3).try_for_each(|n| c.add_mds(n, ""))?;
    c.wait_healthy(3, 1)?;
    c.kill("mds1")?;
    c.verify("/tree/44/44999", &pattern(44_999_u32 as u8, 2000))?;
    Ok(format!("compacted, and two new servers took over: {}", status["metadata"]["usage"]))
}

fn archive(mut c: ManualCluster, name: &str) -> Result<String> {
    c.create(1, 1, "1:1")?;
    c.ok("set-config cs.trash.hours=5")?;
    c.ok("fs mkdir /dir")?;
    c.put("/dir/small", &pattern(1, 100))?;
    c.put("/dir/large", &pattern(2, 200_000))?;
    match name {
        "killed" => c.kill("cs1 mds1")?,
        _ => ["cs1", "mds1"].into_iter().try_for_each(|server| c.stop(server))?,
    }
    fs::write(c.path("address"), c.address(1).to_string())?;
    let path = tools::workspace().join(format!("tests/e2e/tests/metadata/level-1/{name}.tar.gz")).display().to_string();
    let options = ["--sparse", "--hole-detection=raw", "--numeric-owner", "-czf", &path];
    run_in(&c.path(""), "tar", options.into_iter().chain(["address", "mds1", "cs1"]))?;
    Ok(format!("{} bytes", fs::metadata(&path)?.len()))
}
