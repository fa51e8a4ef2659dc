//! All hosts concurrently write to one SQLite database in rollback journal mode, which relies on fcntl(2) locks.

use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Result, bail};
use std::fmt::Write;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::tools;

/// Number of commits per host at the default number of rounds.
const COMMITS: u64 = 500;
const RUN_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long a host waits for a database lock.
const BUSY_TIMEOUT_MS: u64 = 60_000;
const TABLES: &str = "pragma journal_mode=delete; create table pairs(host integer, n integer, pad text, primary key (host, n)); \
    create index pads on pairs (pad, n); create table sums(host integer primary key, total integer not null);";

/// Commits from all hosts, then checks that every row is present and that `integrity_check` passes.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    tools::require_program("sqlite3", "sqlite3")?;
    let base = fixture.mount_point.join("shared.db").display().to_string();
    let ask = |sql: &str| format!("sqlite3 -batch -bail -cmd '.timeout {BUSY_TIMEOUT_MS}' {base} \"{sql}\"");
    let rows: Vec<String> = (1..=HOSTS).map(|n| format!("({n}, 0)")).collect();
    fixture.shells[0].run_ok(&ask(&format!("{TABLES} insert into sums values {};", rows.join(", "))), TIMEOUT)?;
    let each = (a.rounds.unwrap_or(ROUNDS) * COMMITS / ROUNDS).max(10);
    let started = Instant::now();
    for host in 1..=HOSTS {
        let mut sql = format!(".timeout {BUSY_TIMEOUT_MS}\npragma synchronous=full;\n");
        for n in 1..=each {
            writeln!(
                sql,
                "begin immediate; insert into pairs values ({host}, {n}, hex(randomblob({n} % 300))); \
                 update sums set total = total + {n} where host = {host}; commit;"
            )?;
        }
        let commands = fixture.hosts.host(host).logs().join("sqlite.sql");
        std::fs::write(&commands, sql)?;
        let mut command = fixture.hosts.host(host).command("sh")?;
        command.args(["-c", &format!("exec sqlite3 -batch -bail {base} < {}", commands.display())]);
        fixture.hosts.host(host).spawn("sqlite", command)?;
    }
    for n in 1..=HOSTS {
        fixture.wait_for_exit(n, "sqlite", RUN_TIMEOUT)?;
    }
    let rate = (each * HOSTS as u64) as f64 / started.elapsed().as_secs_f64();
    let total = each * (each + 1) / 2;
    let sums: Vec<String> = (1..=HOSTS).map(|n| format!("{n}|{each}|{total}")).collect();
    let expected = format!("ok\n{}", sums.join("\n"));
    for n in 1..=HOSTS {
        let sql =
            "pragma integrity_check; select host, count(*), total from pairs join sums using (host) group by host;";
        let output = fixture.shells[n - 1].run_ok(&ask(sql), TIMEOUT)?.text();
        if output != expected {
            bail!("host{n} got `{output}`, expected `{expected}`");
        }
    }
    Ok(format!("{each} commits by each of {HOSTS} hosts, {rate:.0}/s, none lost, integrity_check ok"))
}
