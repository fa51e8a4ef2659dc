//! Backups to a directory: their time compared with restic's, their cost after small changes, and their effect on a guest.

use super::blocks::{BlockLoad, FileAccess, RunParams};
use super::workloads::{READ, WRITE};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::process::wait_until;
use testkit::s3_server::program;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const PARTS: [&str; 3] = ["restic", "sparse", "latency"];
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);
/// Half of each block is compressible, and no two blocks are equal.
const CONTENT: &str = "--buffer_compress_percentage=50 --buffer_compress_chunk=4k --refill_buffers --randrepeat=0";
const LATENCY_MIB: u64 = 3072;

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS)?;
    let (work_dir, mut results) = (WorkDir::create(a)?, Vec::new());
    let measurements: [fn(&mut ManualCluster, &Arguments) -> Result<String>; 3] = [against_restic, sparse, latency];
    for (part, measure) in PARTS.into_iter().zip(measurements).filter(|(part, _)| a.is_selected(part)) {
        let mut c =
            ManualCluster::new(&work_dir.dir().join(part), &std::env::current_exe()?.with_file_name("pstorage"))?;
        c.add_mds(1, "-I --replicas 3:2")?;
        for name in ["cs1", "cs2", "cs3"] {
            c.ok(&format!("make-cs -a {} -r {name} --host host-{name}", c.address(1)))?;
            c.start(name)?;
        }
        c.wait_healthy(1, 3)?;
        c.start_gateway("nbd", "nbd --socket nbd.sock")?;
        c.sh("mkdir nas; echo secret | pstorage backup target add nas nas -P")?;
        results.push((part, measure(&mut c, a)));
    }
    work_dir.finish(&results)
}

/// Runs a script that may take long. Returns its standard output and its seconds.
fn step(c: &ManualCluster, script: &str) -> Result<(String, f64)> {
    let started = Instant::now();
    let output = testkit::product::run(c.shell(script), script, &c.path(""), STEP_TIMEOUT)?;
    ensure!(output.status.success(), "`{script}` failed with {}: {}", output.status, output.stderr);
    Ok((output.stdout, started.elapsed().as_secs_f64()))
}

/// Returns the seconds that a script takes without the page cache, until its result is durable.
fn time_cold(c: &ManualCluster, script: &str) -> Result<f64> {
    step(c, "sync; echo 1 >/proc/sys/vm/drop_caches")?;
    let (_, seconds) = step(c, &format!("{script}; sync"))?;
    println!("{seconds:.1} s: {script}");
    Ok(seconds)
}

fn write(c: &ManualCluster, volume: &str, options: &str) -> Result<()> {
    let nbd = format!("--ioengine=nbd --uri='nbd+unix:///{volume}?socket=nbd.sock'");
    step(c, &format!("fio --name=write {nbd} --iodepth=8 --end_fsync=1 {CONTENT} {options}")).map(drop)
}

/// The volume has one replica, so that both programs read and write each byte once.
fn against_restic(c: &mut ManualCluster, a: &Arguments) -> Result<String> {
    let mib = a.size.unwrap_or(10 << 10);
    let restic = format!("RESTIC_PASSWORD=secret {} --cache-dir cache -q -r restic", program("restic")?.display());
    step(c, &format!("fio --name=write --filename=image --rw=write --bs=1m --size={mib}m {CONTENT}"))?;
    step(c, &format!("pstorage volume import v image --replicas 1:1; {restic} init"))?;
    let both =
        |ours: &str, theirs: &str| anyhow::Ok((time_cold(c, ours)?, time_cold(c, &format!("{restic} {theirs}"))?));
    let full = both("pstorage backup create v", "backup image")?;
    step(c, "head -c 64M /dev/urandom >change; dd if=change of=image bs=1M conv=notrunc")?;
    step(c, "qemu-io -f raw 'nbd+unix:///v?socket=nbd.sock' -c 'write -s change 0 64M'")?;
    let incremental = both("pstorage backup create v", "backup image")?;
    step(c, "pstorage volume delete v --purge")?;
    let to_file = time_cold(c, "pstorage backup restore v --to-file restored")?;
    step(c, "cmp restored image; rm restored")?;
    let restore = (to_file, time_cold(c, &format!("{restic} restore latest --target restored"))?);
    step(c, "rm -r restored restic")?;
    let to_volume = (time_cold(c, "pstorage backup restore v")?, restore.1);
    let rows = [
        ("full", full),
        ("incremental", incremental),
        ("restore to a file", restore),
        ("restore to a volume", to_volume),
    ];
    let rows =
        rows.map(|(what, (ours, theirs))| format!("{what} {ours:.1} s, restic {theirs:.1} s ({:.1} ×)", theirs / ours));
    Ok(format!("{mib} MiB: {}", rows.join("; ")))
}

fn sparse(c: &mut ManualCluster, _: &Arguments) -> Result<String> {
    c.ok("volume create v --size 1T")?;
    // 1 GiB in pieces of 8 MiB, spread over the whole volume.
    write(c, "v", "--rw=write:8184m --bs=8m --number_ios=128")?;
    let back_up = |what: &str| {
        let (output, seconds) = step(c, "pstorage backup create v --json")?;
        let created: Value = serde_json::from_str(&output)?;
        let read = created["read"].as_u64().context("no count")? >> 20;
        anyhow::Ok(format!("{what} {seconds:.1} s, {read} MiB read, {} requests", created["requests"]))
    };
    let mut rows = vec![back_up("full")?];
    write(c, "v", "--rw=write --bs=1m --offset=500g --size=64m")?;
    rows.push(back_up("64 MiB changed")?);
    write(c, "v", "--rw=randwrite --bs=4k --number_ios=128 --norandommap")?;
    rows.push(back_up("128 scattered writes")?);
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    c.sh("pstorage backup schedule set s v --every 365d --keep 1; pstorage backup schedule run s; pstorage backup schedule run s")?;
    let totals = &c.json("backup schedule run s")?["last_run"]["totals"];
    rows.push(format!("unchanged and scheduled {} requests", totals["requests"]));
    Ok(format!("1 TiB: {}", rows.join("; ")))
}

/// Each round has its own target, so that each backup reads the whole volume that the guest uses.
fn latency(c: &mut ManualCluster, a: &Arguments) -> Result<String> {
    c.ok(&format!("volume create v --size {LATENCY_MIB}M"))?;
    write(c, "v", "--rw=write --bs=1m")?;
    step(c, "pstorage backup create v")?;
    c.spawn_command("scheduler", c.command("backup scheduler"))?;
    let access = FileAccess::Nbd(format!("nbd+unix:///v?socket={}", c.path("nbd.sock").display()));
    let (params, mut rows) = (RunParams { mib: LATENCY_MIB, seconds: 3, seed: a.seed }, Vec::new());
    let p99 = |load: BlockLoad, round| {
        anyhow::Ok(load.run(&access, &RunParams { seed: params.seed + round, ..params }, &c.path(""))?.p99_us)
    };
    for rate in ["0", "50M"] {
        let mut samples: [Vec<f64>; 4] = Default::default();
        for round in 0..a.rounds.unwrap_or(5) {
            let idle = [p99(READ, 2 * round)?, p99(WRITE, 2 * round)?];
            c.sh(&format!(
                "mkdir new; echo secret | pstorage backup target add new new -P
                 pstorage backup schedule set s v --every 365d --target new --rate {rate}"
            ))?;
            let show = || c.json("backup schedule show s").unwrap_or_default();
            wait_until("the backup", TIMEOUT, || show()["last_run"]["progress"]["done"].as_u64() > Some(0))?;
            let busy = [p99(READ, 2 * round + 1)?, p99(WRITE, 2 * round + 1)?];
            ensure!(show()["last_complete"].is_null(), "the backup has ended before the measurement");
            c.ok("backup schedule pause s")?;
            wait_until("the backup to stop", TIMEOUT, || show()["running"] == false)?;
            c.sh("pstorage backup schedule remove s; pstorage backup target remove new; rm -r new; sync")?;
            println!("rate {rate}, p99 of reads and writes: {idle:.0?} us idle, {busy:.0?} us during a backup");
            samples.iter_mut().zip([idle[0], busy[0], idle[1], busy[1]]).for_each(|(all, value)| all.push(value));
        }
        let [read, read_busy, write, write_busy] = samples.map(median);
        rows.push(format!(
            "rate {rate}: reads {read:.0} to {read_busy:.0} us ({:.1} ×), writes {write:.0} to {write_busy:.0} us ({:.1} ×)",
            read_busy / read,
            write_busy / write
        ));
    }
    Ok(format!("p99 {}", rows.join("; ")))
}
