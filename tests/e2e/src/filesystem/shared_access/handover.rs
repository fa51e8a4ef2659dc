//! Measures lease handover on a contended file. Two hosts write it alternately, then one writes while the other reads.
//! The measured call is the one that has to acquire the lease.

use super::{Ground, PATIENCE, ROUNDS};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;
use testkit::arguments::Arguments;
use testkit::hosts::Player;

const BLOCK: usize = 4096;
/// Maximum median latency.
const MEDIAN_MAX: u64 = 3000;

/// Measures both kinds of handover and checks their medians.
pub(super) fn handover(fixture: &mut Ground, a: &Arguments) -> Result<String> {
    let file = fixture.point.join("hot");
    fixture.shells[0].must(&format!("head -c {BLOCK} /dev/zero > {}", file.display()), PATIENCE)?;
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
    let line = format!("from writer to writer {}, from writer to reader {}", shape(&mut writes), shape(&mut reads));
    for (what, all) in [("writer", &writes), ("reader", &reads)] {
        ensure!(all[all.len() / 2] <= MEDIAN_MAX, "{line}: the median handover to a {what} exceeds {MEDIAN_MAX} µs");
    }
    Ok(line)
}
fn start(fixture: &mut Ground, host: usize, file: &Path) -> Result<Player> {
    let mut command = fixture.hosts.host(host).command(std::env::current_exe()?)?;
    command.arg("shared-handover").arg(file);
    Player::start(command)
}
/// Sends a command to a worker and returns the latency that it reports, in microseconds.
fn call(p: &mut Player, order: &str) -> Result<u64> {
    p.order(order)?;
    let output = p.hears(PATIENCE).with_context(|| order.to_string())?;
    output.parse().ok().with_context(|| format!("`{order}`: {output}"))
}
/// Sorts the latencies and formats their median, 99th percentile and maximum.
fn shape(all: &mut [u64]) -> String {
    all.sort_unstable();
    let at = |per_cent: usize| all[(all.len() - 1) * per_cent / 100];
    format!("p50 {} µs, p99 {} µs, max {} µs", at(50), at(99), at(100))
}

fn block(number: u64) -> [u8; BLOCK] {
    std::array::from_fn(|i| number.to_le_bytes()[i % 8])
}

/// Entry point of `shared-handover FILE`. Executes `write N` and `read N` commands and prints each latency in
/// microseconds.
pub fn player(path: &Path) -> Result<ExitCode> {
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
