//! Two hosts each perform random I/O of every kind on their own half of one file, and must read back what they wrote.
//! The halves share a page.

use super::{Fixture, ROUNDS, TIMEOUT};
use anyhow::{Result, bail};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::tools;

/// Number of operations per host at the default number of rounds.
const OPERATIONS: u64 = 10_000;
const BYTES: u64 = 512 << 10;
/// The boundary between the halves, deliberately not page-aligned.
const MIDDLE: u64 = BYTES / 2 + 1234;
const RUN_TIMEOUT: Duration = Duration::from_secs(1800);

/// Runs `random_range_io` on two hosts, then compares the file on all hosts.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let file = fixture.mount_point.join("halves").display().to_string();
    fixture.shells[2].run_ok(&format!("truncate -s {BYTES} {file}"), TIMEOUT)?;
    let count = a.rounds.unwrap_or(ROUNDS) * OPERATIONS / ROUNDS;
    let program = tools::example("e2e", "random_range_io")?;
    let started = Instant::now();
    for (n, from, to) in [(1, 0, MIDDLE), (2, MIDDLE, BYTES)] {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&program)?;
        command.arg(&file).args([from, to, count, a.seed].map(|v| v.to_string()));
        host.spawn("halves", command)?;
    }
    for n in [1, 2] {
        fixture.wait_for_exit(n, "halves", RUN_TIMEOUT)?;
    }
    let rate = (2 * count) as f64 / started.elapsed().as_secs_f64();
    let sums = fixture.shells.iter_mut().map(|s| s.run_ok(&format!("sha256sum {file}"), TIMEOUT).map(|t| t.out));
    let sums: Vec<Vec<u8>> = sums.collect::<Result<_>>()?;
    if sums.iter().any(|s| *s != sums[0]) {
        bail!("the hosts read different final content");
    }
    Ok(format!("{count} operations by each of two hosts on its half of a file, {rate:.0}/s"))
}
