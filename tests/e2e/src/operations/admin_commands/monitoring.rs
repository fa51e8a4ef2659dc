//! Tests the monitoring and configuration commands: `stat` against fio, `set-config` against the logs and metrics of
//! every process, and `make-report`.

use super::{CLIENT_HOST, metric_script};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::figure::Pause;
use testkit::hosts::{Operator, PASSWORD};

/// Maximum difference between the rates reported by `stat` and by fio.
const MAX_DEVIATION_PERCENT: f64 = 10.0;
/// The time that a setting takes to reach all processes. A mount receives settings when it renews its session.
const PROPAGATION: Pause = Pause::new(Duration::from_secs(15), Duration::from_secs(60));

pub fn test_stat(o: &mut Operator) -> Result<String> {
    // Use a rate that even a busy machine sustains, because fio averages over about 24 s and `stat` over only about 20
    // s of that.
    o.run_ok(CLIENT_HOST, "dd if=/dev/urandom of=/mnt/mycl/fio bs=1M count=16 conv=fsync")?;
    let own = metric_script(2590, "io_per_second.*write");
    o.run_ok(
        CLIENT_HOST,
        &format!(
            "fio --name=x --filename=/mnt/mycl/fio --direct=1 --bs=16k --time_based --ramp_time=6 --runtime=24 --rw=randread --rate_iops=25 \
                 --name=y --filename=/mnt/mycl/fio --direct=1 --bs=8k --time_based --ramp_time=6 --runtime=24 --rw=randwrite --rate_iops=10 \
                 --output-format=json --output=fio.json &
             sleep 29; pstorage stat --json > stat.json; {own} > own.json; wait $!; rm /mnt/mycl/fio"
        ),
    )?;
    let (fio, stat, own) = (
        o.json(CLIENT_HOST, "cat fio.json")?,
        o.json(CLIENT_HOST, "cat stat.json")?,
        o.json(CLIENT_HOST, "cat own.json")?,
    );
    let (read, write, load) = (&fio["jobs"][0]["read"], &fio["jobs"][1]["write"], &stat["load"]);
    let rate = |name: &str| Some(load[name].as_f64()? / load["seconds"].as_f64()?);
    let mut most = 0f64;
    for (what, ours, theirs) in [
        ("reads", rate("reads"), &read["iops"]),
        ("bytes read", rate("read_bytes"), &read["bw_bytes"]),
        ("writes", rate("writes"), &write["iops"]),
        ("bytes written", rate("write_bytes"), &write["bw_bytes"]),
        ("writes by the mount's metrics", own.as_f64(), &write["iops"]),
    ] {
        let (ours, theirs) = ours.zip(theirs.as_f64()).with_context(|| format!("no value for {what}"))?;
        let off = (ours / theirs - 1.0).abs() * 100.0;
        ensure!(off <= MAX_DEVIATION_PERCENT, "{what}: {ours:.1} per second, but fio reports {theirs:.1}");
        most = most.max(off);
    }
    Ok(format!("stat is within {most:.1} % of fio"))
}

pub fn test_set_config(o: &mut Operator) -> Result<String> {
    let servers = (1..=3).flat_map(|n| [(n, "mdsd", 2521), (n, "csd", 2530)]);
    let all: Vec<_> = servers.chain([1, CLIENT_HOST].map(|n| (n, "mount", 2590))).collect();
    let traced = |log: &str| format!("grep -c ' message .* from ' /etc/pstorage/log/{log}*.log");
    let mut slowest = Duration::ZERO;
    all.iter().try_for_each(|(n, log, _)| o.expect_output(*n, &traced(log), 1, "0").map(drop))?;
    let version = o.json(2, "pstorage get-config --json")?["version"].clone();
    for (value, level) in [("4", 4), ("", 2)] {
        let started = Instant::now();
        o.run_ok(
            2,
            &format!("pstorage set-config mds.log.level={value} cs.log.level={value} client.log.level={value}"),
        )?;
        for (n, _, port) in &all {
            o.retry(*n, &format!("test $({}) = {level}", metric_script(*port, "log_level")))?;
        }
        slowest = slowest.max(started.elapsed());
        all.iter().try_for_each(|(n, log, _)| o.retry(*n, &traced(log)).map(drop))?;
    }
    o.expect_output(3, &format!("pstorage set-config --version {version} mds.log.level=4"), 1, "nothing was changed")?;
    o.run_ok(3, &format!("before=$({0}); sleep 2; test $before = $({0})", traced("mdsd")))?;
    PROPAGATION.check("a setting reaches all processes", slowest)?;
    Ok(format!("set-config reaches all {} processes within {:.1} s", all.len(), slowest.as_secs_f64()))
}

/// Checks that a report contains no secrets, even with the most verbose logging enabled while secrets are transmitted.
pub fn test_make_report(o: &mut Operator) -> Result<String> {
    let host = o.leader(1)?;
    let keys = "sed -n 's/^private //p' /etc/pstorage/clusters/mycl/auth_digest.key | grep . >> secrets";
    o.run_ok(
        host,
        &format!(
            "pstorage set-config mds.log.level=4 cs.log.level=4; sleep 3
             echo {PASSWORD} > secrets; {keys}
             echo {PASSWORD} | pstorage auth-node --change-password -P; {keys}
             pstorage fs put secrets /{PASSWORD}; pstorage fs rm /{PASSWORD}
             pstorage set-config mds.log.level= cs.log.level=
             pstorage make-report -o report.tgz; tar -xzOf report.tgz > report
             grep -q 'message ToMds.Meta' report; grep -q 'the password was changed' report"
        ),
    )?;
    o.expect_output(host, "grep -acFf secrets report", 1, "0")?;
    o.expect_output(host, "tar -tzf report.tgz | grep -cE 'founding|[.]key'", 1, "0")?;
    Ok("make-report contains no password, key or user file".into())
}
