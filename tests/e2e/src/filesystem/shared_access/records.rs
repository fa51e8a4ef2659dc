//! All hosts concurrently append numbered records to one file. Each record must appear exactly once, and each host's
//! records must be in order.

use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Context, Result, bail};
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;

/// Number of records at the default number of rounds.
const RECORDS: u64 = 100_000;
/// Record sizes in bytes. Most long records cross a page boundary.
const SHORT: u64 = 15;
const LONG: u64 = 3001;
/// Timeout for a host to append all its records.
const RUN_TIMEOUT: Duration = Duration::from_secs(1800);
/// Delay before a failed check is repeated. It is longer than a mount serves anything from its cache unconfirmed.
const RECHECK_DELAY: Duration = Duration::from_secs(3);

/// Appends short records from all hosts.
pub(super) fn test_short_records(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    append(fixture, "records", a.rounds.unwrap_or(ROUNDS) * RECORDS / ROUNDS, SHORT)
}
/// Appends fewer, longer records that cross page boundaries.
pub(super) fn test_long_records(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    append(fixture, "borders", a.rounds.unwrap_or(ROUNDS) * RECORDS / ROUNDS / 5, LONG)
}

fn append(fixture: &mut Fixture, name: &str, records: u64, length: u64) -> Result<String> {
    let file = fixture.mount_point.join(name).display().to_string();
    fixture.shells[0].run_ok(&format!(": > {file}"), TIMEOUT)?;
    let each = records.div_ceil(HOSTS as u64);
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    let started = Instant::now();
    for n in 1..=HOSTS {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&exe)?;
        command.args(["shared-records", &file, &n.to_string(), &each.to_string(), &length.to_string()]);
        host.spawn(name, command)?;
    }
    let mut slowest = 0;
    for n in 1..=HOSTS {
        let output = fixture.wait_for_exit(n, name, RUN_TIMEOUT)?;
        let ms = output.lines().find_map(|l| l.strip_prefix("slowest ")?.parse::<u64>().ok());
        slowest = slowest.max(ms.context("a writer reported no latency")?);
    }
    let elapsed = started.elapsed();
    let wrong = check_on_all_hosts(fixture, &file, each, length)?;
    if !wrong.is_empty() {
        // Check again, to distinguish lost records from stale reads.
        std::thread::sleep(RECHECK_DELAY);
        let later = check_on_all_hosts(fixture, &file, each, length)?;
        bail!(
            "{}; {} s later: {}",
            wrong.join("; "),
            RECHECK_DELAY.as_secs(),
            if later.is_empty() { "correct" } else { "still wrong" }
        );
    }
    let all = each * HOSTS as u64;
    let rate = all as f64 / elapsed.as_secs_f64();
    Ok(format!("{all} records by {HOSTS} hosts, {rate:.0}/s, each once and in order; slowest append {slowest} ms"))
}

/// Reads the file on every host and returns the errors found.
fn check_on_all_hosts(fixture: &mut Fixture, file: &str, each: u64, length: u64) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for n in 1..=HOSTS {
        let found = fixture.shells[n - 1].run_ok(&format!("cat {file}"), TIMEOUT)?.out;
        wrong.extend(check_records(&found, each, length).err().map(|e| format!("on host{n}: {e}")));
    }
    Ok(wrong)
}

/// Formats a record of `length` bytes.
fn record(host: u64, number: u64, length: u64) -> String {
    format!("{:1$}\n", format!("host{host} {number:08}"), length as usize - 1)
}

/// Checks that the data consists of exactly each host's records, once each and in order.
fn check_records(found: &[u8], each: u64, length: u64) -> Result<()> {
    let mut last = [0; HOSTS];
    for (i, bytes) in found.chunks(length as usize).enumerate() {
        let line = String::from_utf8_lossy(bytes);
        let parse = || -> Option<(usize, u64)> {
            let (host, number) = line.strip_prefix("host")?.trim_end().split_once(' ')?;
            Some((host.parse().ok().filter(|h| (1..=HOSTS).contains(h))?, number.parse().ok()?))
        };
        let Some((host, number)) = parse().filter(|(h, n)| line == record(*h as u64, *n, length)) else {
            bail!("record {i} of {} is {:?}", found.len() as u64 / length, line.split_whitespace().collect::<Vec<_>>())
        };
        if number != last[host - 1] + 1 {
            bail!("record {} of host{host} is followed by {number} (record {i} of the file)", last[host - 1]);
        }
        last[host - 1] = number;
    }
    if last != [each; HOSTS] {
        bail!("the last records of the hosts are {last:?}, expected {each}");
    }
    Ok(())
}

/// Entry point of `shared-records FILE HOST COUNT LENGTH`, which appends one host's records. With long records, the
/// first host also tails the file concurrently.
pub fn run_worker(file: &Path, host: u64, count: u64, length: u64) -> Result<ExitCode> {
    let mut f =
        File::options().append(true).open(file).with_context(|| format!("failed to open {}", file.display()))?;
    let reader = (host == 1 && length == LONG).then(|| File::open(file)).transpose()?;
    let follower = reader.map(|file| std::thread::spawn(move || follow(file, count * length * HOSTS as u64)));
    let mut slowest = Duration::ZERO;
    for number in 1..=count {
        let record = record(host, number, length);
        let started = Instant::now();
        let n = f.write(record.as_bytes()).with_context(|| format!("failed to append record {number}"))?;
        slowest = slowest.max(started.elapsed());
        if n != record.len() {
            bail!("short write: {n} bytes of record {number}");
        }
    }
    if let Some(follower) = follower {
        check_records(&follower.join().expect("the reader thread panicked")?, count, length)
            .context("while tailing the file")?;
    }
    println!("slowest {}", slowest.as_millis());
    Ok(ExitCode::SUCCESS)
}

/// Reads `bytes` bytes as they are appended, like `tail -f`.
fn follow(mut file: File, bytes: u64) -> Result<Vec<u8>> {
    let (mut seen, mut grew) = (Vec::new(), Instant::now());
    while (seen.len() as u64) < bytes && grew.elapsed() < TIMEOUT {
        if file.read_to_end(&mut seen).context("failed to tail the file")? > 0 {
            grew = Instant::now();
        }
    }
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_lost_duplicated_torn_and_reordered_records() {
        let good: Vec<String> = (1..=3).flat_map(|n| (1..=HOSTS as u64).map(move |h| record(h, n, SHORT))).collect();
        assert!(check_records(good.concat().as_bytes(), 3, SHORT).is_ok());
        let judged = |change: fn(&mut Vec<String>)| {
            let mut all = good.clone();
            change(&mut all);
            check_records(all.concat().as_bytes(), 3, SHORT).unwrap_err().to_string()
        };
        assert!(judged(|a| drop(a.remove(3))).contains("record 1 of host1 is followed by 3"));
        assert!(judged(|a| drop(a.pop())).contains("the last records"));
        assert!(judged(|a| a.push(record(1, 3, SHORT))).contains("record 3 of host1 is followed by 3"));
        assert!(judged(|a| a.swap(0, 3)).contains("record 0 of host1 is followed by 2"));
        assert!(judged(|a| a[4] = "\0".repeat(15)).contains("record 4"));
        assert!(judged(|a| a[8].truncate(3)).contains("record 8"));
    }
}
