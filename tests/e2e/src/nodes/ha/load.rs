//! Keeps all CPUs busy while a service writes to its volume, with the default failover budget.

use super::instance_of;
use crate::nodes::Fixture;
use anyhow::{Context, Result, ensure};
use std::process::Command;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::process::Process;
use testkit::work_dir::WorkDir;

/// With `--only background` all burners but one have the lowest priority, for a machine that has other work.
const PARTS: [&str; 1] = ["background"];

/// The idle and the total time of all CPUs.
fn cpu_ticks() -> Result<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let ticks: Vec<u64> = text.split_whitespace().skip(1).take(8).filter_map(|word| word.parse().ok()).collect();
    Ok((ticks.get(3..5).context("/proc/stat is too short")?.iter().sum(), ticks.iter().sum()))
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS)?;
    let work_dir = WorkDir::create(a)?;
    let mut fx = Fixture::with_three_nodes(work_dir.dir())?;
    let host = fx.add_writer("192.168.0.100")?;
    fx.wait_all_running(host, 3)?;
    let (seconds, cpus) = (a.seconds.unwrap_or(600), std::thread::available_parallelism()?.get());
    let burn = |index| {
        let mut command = Command::new("nice");
        command.args([
            "-n",
            if index == 0 || a.only.is_empty() { "0" } else { "19" },
            "sh",
            "-c",
            "while :; do :; done",
        ]);
        Process::start("burner", command, &fx.file("burners.log"))
    };
    let burners = (0..=cpus).map(burn).collect::<Result<Vec<_>, _>>()?;
    let before = cpu_ticks()?;
    std::thread::sleep(Duration::from_secs(seconds));
    let after = cpu_ticks()?;
    drop(burners);

    let busy = 100.0 - 100.0 * (after.0 - before.0) as f64 / (after.1 - before.1) as f64;
    ensure!(busy >= 99.0, "the CPUs were only {busy:.1} % busy");
    let events = fx.run(host, "get-event --kind node-failed,node-fenced,ha-failed")?;
    ensure!(!events.contains("host"), "something has failed: {events}");
    ensure!((1..=3).all(|n| !fx.log(n, "agent").contains("must stop")), "a node's lease was not renewed in time");
    let acknowledged = fx.acknowledged("db");
    let first = acknowledged.lines().next().map(instance_of);
    ensure!(acknowledged.lines().all(|line| Some(instance_of(line)) == first), "the service was restarted");
    let lines = fx.check_journal(host, "db")?;
    drop(fx);
    work_dir.remove()?;
    Ok(format!("{seconds} s at {busy:.1} % CPU load: no node failed, and one instance made {lines} writes"))
}
