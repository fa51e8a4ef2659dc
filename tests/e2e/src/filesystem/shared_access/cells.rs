//! All hosts keep one file open. Each repeatedly writes its own cell and reads random cells. Reads must never go back
//! in time, and a host must always read its own last write.

use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::rng::Rng;

const LATENCY: Pause = Pause::new(Duration::from_secs(1), Duration::from_secs(15));
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// Distance between cells in bytes. Each cell is in its own page, and no write fills a page.
const CELL_STRIDE: u64 = 6000;
const FIRST: u64 = 100;
const CELL: usize = 64;

/// Runs the workers on all hosts and checks the final content.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let file = fixture.mount_point.join("cells").display().to_string();
    let rounds = a.rounds.unwrap_or(ROUNDS);
    fixture.shells[0].run_ok(&format!("truncate -s {} {file}", CELL_STRIDE * (HOSTS as u64 + 1)), TIMEOUT)?;
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    for n in 1..=HOSTS {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&exe)?;
        command.args(["shared-cells", &file]).args([n as u64, rounds, a.seed].map(|v| v.to_string()));
        host.spawn("cells", command)?;
    }
    let mut slowest = (0, "");
    for n in 1..=HOSTS {
        let output = match fixture.wait_for_exit(n, "cells", RUN_TIMEOUT) {
            Ok(output) => output,
            Err(e) => {
                (1..=HOSTS).for_each(|n| drop(fixture.hosts.host(n).process("cells").map(|p| p.wait(RUN_TIMEOUT))));
                bail!("{e:#}; then {}", describe_all_hosts(fixture, &file));
            }
        };
        for (what, call) in [("slowest-read ", "read"), ("slowest-write ", "write")] {
            let ms = output.lines().find_map(|l| l.strip_prefix(what)?.parse::<u64>().ok());
            slowest = slowest.max((ms.context("a worker reported no latency")?, call));
        }
    }
    if (1..=HOSTS).any(|n| read_cells(fixture, n, &file, "").is_none_or(|all| all != [Some(rounds); HOSTS])) {
        bail!("not all hosts see write {rounds} in every cell: {}", describe_all_hosts(fixture, &file));
    }
    let line = format!("{rounds} writes by each of {HOSTS} hosts; slowest {} {} ms", slowest.1, slowest.0);
    LATENCY.check("slowest call on a shared file", Duration::from_millis(slowest.0)).with_context(|| line.clone())?;
    Ok(line)
}

/// Returns the write number that a host reads in each cell. `how` holds extra options for dd(1).
fn read_cells(fixture: &mut Fixture, host: usize, file: &str, how: &str) -> Option<[Option<u64>; HOSTS]> {
    let found = fixture.shells[host - 1].run_ok(&format!("dd if={file} bs=4096 {how} status=none"), TIMEOUT).ok()?.out;
    let mut all = [None; HOSTS];
    for (cell, n) in (1..).zip(&mut all) {
        let at = cell_offset(cell) as usize;
        *n = parse_cell(cell, found.get(at..at + CELL)?);
    }
    Some(all)
}
/// Describes what every host reads, both buffered and with O_DIRECT, for a failure message.
fn describe_all_hosts(fixture: &mut Fixture, file: &str) -> String {
    let ways = ["", "iflag=direct"];
    let all = (1..=HOSTS).flat_map(|n| ways.map(|how| (n, how)));
    all.map(|(n, how)| format!("host{n} {how} {:?}", read_cells(fixture, n, file, how))).collect::<Vec<_>>().join("; ")
}

fn cell_offset(cell: u64) -> u64 {
    FIRST + cell * CELL_STRIDE - CELL_STRIDE / 2
}
/// Returns the content of a host's cell after its write number `number`.
fn content(host: u64, number: u64) -> String {
    format!("host{host} {number:010} ").repeat(CELL)[..CELL].to_string()
}
/// Returns the write number in a host's cell, or `None` if the content is invalid or torn.
fn parse_cell(host: u64, cell: &[u8]) -> Option<u64> {
    if cell.iter().all(|b| *b == 0) {
        return Some(0);
    }
    let text = std::str::from_utf8(cell).ok()?;
    let n = text.split(' ').nth(1)?.parse().ok()?;
    (content(host, n) == text).then_some(n)
}

/// Entry point of `shared-cells FILE HOST COUNT SEED`, the worker on one host.
pub fn run_worker(file: &Path, host: u64, count: u64, seed: u64) -> Result<ExitCode> {
    let f = File::options()
        .read(true)
        .write(true)
        .open(file)
        .with_context(|| format!("failed to open {}", file.display()))?;
    let rng = Rng::from_parts(&[seed, host, 7]);
    let mut seen = [0; HOSTS + 1];
    let mut slowest = [Duration::ZERO; 2];
    while seen[host as usize] < count {
        let started = Instant::now();
        if rng.one_in(2) {
            let next = seen[host as usize] + 1;
            f.write_all_at(content(host, next).as_bytes(), cell_offset(host))
                .with_context(|| format!("failed to write {next}"))?;
            seen[host as usize] = next;
            slowest[1] = slowest[1].max(started.elapsed());
            continue;
        }
        let cell = 1 + rng.below(HOSTS as u64);
        let mut found = [0; CELL];
        f.read_exact_at(&mut found, cell_offset(cell))
            .with_context(|| format!("failed to read the cell of host{cell}"))?;
        slowest[0] = slowest[0].max(started.elapsed());
        let Some(n) = parse_cell(cell, &found) else {
            bail!("the cell of host{cell} holds {:?}", String::from_utf8_lossy(&found))
        };
        let last = seen[cell as usize];
        if n < last || (cell == host && n > last) {
            bail!("the cell of host{cell} holds write {n} after {last}");
        }
        seen[cell as usize] = n;
    }
    println!("slowest-read {}\nslowest-write {}", slowest[0].as_millis(), slowest[1].as_millis());
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_content_identifies_the_write() {
        assert_eq!(parse_cell(2, content(2, 41).as_bytes()), Some(41));
        assert_eq!(parse_cell(2, &[0; CELL]), Some(0));
        assert_eq!(parse_cell(1, content(2, 41).as_bytes()), None);
        let torn = [&content(2, 41).as_bytes()[..CELL / 2], &content(2, 42).as_bytes()[CELL / 2..]].concat();
        assert_eq!(parse_cell(2, &torn), None);
        assert!((1..=HOSTS as u64).all(|c| cell_offset(c) / 4096 != (cell_offset(c) + CELL_STRIDE) / 4096));
    }
}
