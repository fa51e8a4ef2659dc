//! Measures lease handover on a contended file. Two hosts write it alternately, then one writes while the other reads.
//! The measured call is the one that has to acquire the lease.

use super::{Fixture, ROUNDS, TIMEOUT};
use anyhow::{Context, Result};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::hosts::WorkerProcess;
use testkit::statistics::{median, percentile};

const BLOCK: usize = 4096;
/// The median latency. The leader waits at least 300 ms for a holder that does not return its lease.
const HANDOVER: Pause = Pause::new(Duration::from_millis(3), Duration::from_millis(300));

/// Measures both kinds of handover and checks their medians.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let file = fixture.mount_point.join("hot");
    fixture.shells[0].run_ok(&format!("head -c {BLOCK} /dev/zero > {}", file.display()), TIMEOUT)?;
    let mut hosts = [start(fixture, 1, &file)?, start(fixture, 2, &file)?];
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for n in 1..=rounds {
        writes.push(call(&mut hosts[n as usize % 2], &format!("write {n}"))?);
    }
    for n in rounds + 1..=2 * rounds {
        call(&mut hosts[0], &format!("write {n}"))?;
        reads.push(call(&mut hosts[1], &format!("read {n}"))?);
    }
    let line = format!(
        "from writer to writer {}, from writer to reader {}",
        format_percentiles(&writes),
        format_percentiles(&reads)
    );
    for (what, all) in [("writer", &writes), ("reader", &reads)] {
        let latency = Duration::from_secs_f64(median(all.iter().copied()) / 1e6);
        HANDOVER.check(&format!("median handover to a {what}"), latency).with_context(|| line.clone())?;
    }
    Ok(line)
}
fn start(fixture: &mut Fixture, host: usize, file: &Path) -> Result<WorkerProcess> {
    let mut command = fixture.hosts.host(host).command(std::env::current_exe()?)?;
    command.arg("shared-handover").arg(file);
    WorkerProcess::start(command)
}
/// Sends a command to a worker and returns the latency that it reports, in microseconds.
fn call(p: &mut WorkerProcess, order: &str) -> Result<f64> {
    p.send(order)?;
    let output = p.receive(TIMEOUT).with_context(|| order.to_string())?;
    output.parse().ok().with_context(|| format!("`{order}`: {output}"))
}
fn format_percentiles(all: &[f64]) -> String {
    let at = |percent| percentile(all.iter().copied(), percent);
    format!("median {:.0} µs, p99 {:.0} µs, max {:.0} µs", median(all.iter().copied()), at(99), at(100))
}

fn block(number: u64) -> [u8; BLOCK] {
    std::array::from_fn(|i| number.to_le_bytes()[i % 8])
}

/// Entry point of `shared-handover FILE`. Executes `write N` and `read N` commands and prints each latency in
/// microseconds.
pub fn run_worker(path: &Path) -> Result<ExitCode> {
    let f = File::options()
        .read(true)
        .write(true)
        .open(path)
        .with_context(|| format!("failed to open {}", path.display()))?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (what, n) = line.split_once(' ').context("expected a command and a number")?;
        let wanted = block(n.parse()?);
        let mut found = wanted;
        let started = Instant::now();
        let done = if what == "write" { f.write_all_at(&wanted, 0) } else { f.read_exact_at(&mut found, 0) };
        let elapsed = started.elapsed();
        match done {
            Ok(()) if found == wanted => println!("{}", elapsed.as_micros()),
            Ok(()) => println!("the read did not return the last write"),
            Err(e) => println!("{e}"),
        }
        std::io::stdout().flush()?;
    }
    Ok(ExitCode::SUCCESS)
}
