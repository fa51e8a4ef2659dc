//! Runs `fio` with checksum verification: random reads and writes of 4 KiB to 1 MiB on two files, one buffered and one
//! with O_DIRECT.

use super::Fixture;
use anyhow::{Context, Result, bail};
use serde_json::Value;
use testkit::tools;

const SIZE_MIB: u64 = 512;

pub(super) fn run(p: &Fixture<'_>) -> Result<String> {
    tools::require_program("fio", "fio")?;
    let seconds = (p.thousands * 3 / 2).max(5);
    let common = [
        format!("--directory={}", p.mount_point.display()),
        format!("--size={SIZE_MIB}m"),
        format!("--runtime={seconds}"),
        format!("--randseed={}", p.seed),
    ];
    let fixed = [
        "--rw=randrw",
        "--bsrange=4k-1m",
        "--ioengine=psync",
        "--verify=crc32c",
        "--verify_fatal=1",
        "--verify_state_save=0",
        "--verify_backlog=256",
        "--verify_backlog_batch=256",
        "--time_based",
        "--output-format=json",
    ];
    let jobs = ["--name=pages", "--fsync=64", "--name=direct", "--direct=1"];
    let args = common.iter().map(String::as_str).chain(fixed).chain(jobs);
    let output = tools::run_in(p.local, "fio", args)?;
    // fio may print warnings before the JSON.
    let json = output.find('{').map_or("", |at| &output[at..]);
    let stats: Value = serde_json::from_str(json).context("invalid JSON from fio")?;
    let jobs = stats["jobs"].as_array().context("fio reported no jobs")?;
    let mib = |way: &str| jobs.iter().filter_map(|j| j[way]["io_bytes"].as_u64()).sum::<u64>() >> 20;
    let (wrote, read) = (mib("write"), mib("read"));
    if jobs.len() != 2 || jobs.iter().any(|j| j["error"] != 0) || wrote == 0 || read < wrote / 2 {
        bail!("fio failed or verified too little; wrote {wrote} MiB and read {read} MiB: {stats}");
    }
    Ok(format!("{seconds} s: {wrote} MiB written, {read} MiB read and verified, no errors"))
}
