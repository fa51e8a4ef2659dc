//! All hosts keep one file open. Each repeatedly writes its own cell and reads random cells. Reads must never go back
//! in time, and a host must always read its own last write.

use super::{Ground, HOSTS, PATIENCE, ROUNDS};
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::rng::Chance;

const SLOWEST_MAX: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(600);
/// Distance between cells in bytes. Each cell is in its own page, and no write fills a page.
const APART: u64 = 6000;
const FIRST: u64 = 100;
const CELL: usize = 64;

/// Runs the workers on all hosts and checks the final content.
pub(super) fn cells(fixture: &mut Ground, a: &Arguments) -> Result<String> {
    let file = fixture.point.join("cells").display().to_string();
    let rounds = a.rounds.unwrap_or(ROUNDS);
    fixture.shells[0].must(&format!("truncate -s {} {file}", APART * (HOSTS as u64 + 1)), PATIENCE)?;
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    for n in 1..=HOSTS {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&exe)?;
        command.args(["shared-cells", &file]).args([n as u64, rounds, a.seed].map(|v| v.to_string()));
        host.daemon("cells", command)?;
    }
    let mut slowest = (0, "");
    for n in 1..=HOSTS {
        let output = match fixture.ended(n, "cells", LIMIT) {
            Ok(output) => output,
            Err(e) => {
                (1..=HOSTS).for_each(|n| drop(fixture.hosts.host(n).process("cells").map(|p| p.wait(LIMIT))));
                bail!("{e:#}; then {}", all_seen(fixture, &file));
            }
        };
        for (what, call) in [("slowest-read ", "read"), ("slowest-write ", "write")] {
            let ms = output.lines().find_map(|l| l.strip_prefix(what)?.parse::<u64>().ok());
            slowest = slowest.max((ms.context("a worker reported no latency")?, call));
        }
    }
    if (1..=HOSTS).any(|n| seen(fixture, n, &file, "").is_none_or(|all| all != [Some(rounds); HOSTS])) {
        bail!("not all hosts see write {rounds} in every cell: {}", all_seen(fixture, &file));
    }
    let line = format!("{rounds} writes by each of {HOSTS} hosts; slowest {} {} ms", slowest.1, slowest.0);
    if Duration::from_millis(slowest.0) > SLOWEST_MAX {
        bail!("{line}: more than {} s", SLOWEST_MAX.as_secs());
    }
    Ok(line)
}

/// Returns the write number that a host reads in each cell. `how` holds extra options for dd(1).
fn seen(fixture: &mut Ground, host: usize, file: &str, how: &str) -> Option<[Option<u64>; HOSTS]> {
    let found = fixture.shells[host - 1].must(&format!("dd if={file} bs=4096 {how} status=none"), PATIENCE).ok()?.out;
    let mut all = [None; HOSTS];
    for (cell, n) in (1..).zip(&mut all) {
        let at = place(cell) as usize;
        *n = number(cell, found.get(at..at + CELL)?);
    }
    Some(all)
}
/// Describes what every host reads, both buffered and with O_DIRECT, for a failure message.
fn all_seen(fixture: &mut Ground, file: &str) -> String {
    let ways = ["", "iflag=direct"];
    let all = (1..=HOSTS).flat_map(|n| ways.map(|how| (n, how)));
    all.map(|(n, how)| format!("host{n} {how} {:?}", seen(fixture, n, file, how))).collect::<Vec<_>>().join("; ")
}

fn place(cell: u64) -> u64 {
    FIRST + cell * APART - APART / 2
}
/// Returns the content of a host's cell after its write number `number`.
fn content(host: u64, number: u64) -> String {
    format!("host{host} {number:010} ").repeat(CELL)[..CELL].to_string()
}
/// Returns the write number in a host's cell, or `None` if the content is invalid or torn.
fn number(host: u64, cell: &[u8]) -> Option<u64> {
    if cell.iter().all(|b| *b == 0) {
        return Some(0);
    }
    let text = std::str::from_utf8(cell).ok()?;
    let n = text.split(' ').nth(1)?.parse().ok()?;
    (content(host, n) == text).then_some(n)
}

/// Entry point of `shared-cells FILE HOST COUNT SEED`, the worker on one host.
pub fn player(file: &Path, host: u64, count: u64, seed: u64) -> Result<ExitCode> {
    let f = File::options()
        .read(true)
        .write(true)
        .open(file)
        .with_context(|| format!("failed to open {}", file.display()))?;
    let rng = Chance::of(&[seed, host, 7]);
    let mut seen = [0; HOSTS + 1];
    let mut slowest = [Duration::ZERO; 2];
    while seen[host as usize] < count {
        let started = Instant::now();
        if rng.one_in(2) {
            let next = seen[host as usize] + 1;
            f.write_all_at(content(host, next).as_bytes(), place(host))
                .with_context(|| format!("failed to write {next}"))?;
            seen[host as usize] = next;
            slowest[1] = slowest[1].max(started.elapsed());
            continue;
        }
        let cell = 1 + rng.below(HOSTS as u64);
        let mut found = [0; CELL];
        f.read_exact_at(&mut found, place(cell)).with_context(|| format!("failed to read the cell of host{cell}"))?;
        slowest[0] = slowest[0].max(started.elapsed());
        let Some(n) = number(cell, &found) else {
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
        assert_eq!(number(2, content(2, 41).as_bytes()), Some(41));
        assert_eq!(number(2, &[0; CELL]), Some(0));
        assert_eq!(number(1, content(2, 41).as_bytes()), None);
        let torn = [&content(2, 41).as_bytes()[..CELL / 2], &content(2, 42).as_bytes()[CELL / 2..]].concat();
        assert_eq!(number(2, &torn), None);
        assert!((1..=HOSTS as u64).all(|c| place(c) / 4096 != (place(c) + APART) / 4096));
    }
}
