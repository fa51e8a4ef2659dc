//! SQLite under total power loss, in both WAL and rollback journal mode. Every acknowledged commit must survive, and
//! `integrity_check` must find no corruption.

use super::fixture::Fixture;
use super::writers::{Progress, Protocol, Writers};
use super::{postgres, run_command};
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::rng::Rng;

const ROUNDS: u64 = 30;
const CLIENTS: usize = 3;
/// Number of commits per client before the power loss.
const WARMUP_COMMITS: u64 = 15;
const WARMUP_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum random delay between the warm-up and the power loss.
const MAX_FAULT_DELAY_MS: u64 = 2500;
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a client waits for a database lock.
const BUSY_TIMEOUT_MS: u64 = 30_000;
/// The values of `pragma journal_mode` to test.
const JOURNAL_MODES: [&str; 2] = ["wal", "delete"];

const TABLES: &str = "
create table pairs(client integer, n integer, pad text, primary key (client, n));
create index pads on pairs (substr(pad, 1, 20), n);
create table counters(client integer primary key, n integer not null);
";

fn statement(client: usize, n: u64) -> String {
    format!(
        "begin immediate;\ninsert into pairs values ({client}, {n}, {});\n\
         update counters set n = {n} where client = {client};\ncommit;\n.print {n}\n",
        pad(&client.to_string(), &n.to_string())
    )
}
/// Returns the SQL expression for the pad value of a row.
fn pad(client: &str, n: &str) -> String {
    format!("replace(hex(zeroblob({n} % 200)), '00', printf('%d:%d;', {client}, {n}))")
}

/// Runs this part and returns its result line.
pub fn run(dir: &Path, product: &Product, a: &Arguments) -> Result<String> {
    let mut fixture = Fixture::new(product, dir, a.seed)?;
    let rng = Rng::from_parts(&[a.seed, 3]);
    let mut files: Vec<Database> =
        JOURNAL_MODES.iter().map(|k| Database::new(dir, fixture.point(), k)).collect::<Result<_>>()?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let mut remount = Duration::ZERO;
    for round in 0..rounds {
        let d = &mut files[round as usize % JOURNAL_MODES.len()];
        remount =
            remount.max(d.run_round(&mut fixture, &rng, round).with_context(|| format!("round {round}, {}", d.kind))?);
    }
    // A database must also survive the power losses during which it was idle.
    for d in &mut files {
        let as_found: Vec<Progress> = d.committed.iter().map(|n| Progress { acked: *n, submitted: *n }).collect();
        d.verify(&as_found)?;
    }
    fixture.check()?;
    fixture.shut_down()?;
    let commits = |d: &Database| format!("{} {}", d.committed.iter().sum::<u64>(), d.kind);
    Ok(format!(
        "sqlite: {rounds} total power losses, commits: {}, none lost or partial, integrity_check ok each \
         time; remounted within {:.1} s",
        files.iter().map(commits).collect::<Vec<_>>().join(" and "),
        remount.as_secs_f64()
    ))
}

struct Database {
    kind: &'static str,
    path: PathBuf,
    /// Directory for tool output.
    dir: PathBuf,
    /// Each client's highest sequence number in the database.
    committed: Vec<u64>,
}

impl Database {
    fn new(dir: &Path, mount_point: &Path, kind: &'static str) -> Result<Database> {
        let path = mount_point.join(format!("{kind}.db"));
        let d = Database { kind, path, dir: dir.into(), committed: vec![0; CLIENTS] };
        let rows: Vec<String> = (0..CLIENTS).map(|c| format!("({c}, 0)")).collect();
        d.query(&format!("pragma journal_mode={kind}; {TABLES} insert into counters values {};", rows.join(", ")))?;
        Ok(d)
    }
    fn query(&self, sql: &str) -> Result<String> {
        let mut c = Command::new("sqlite3");
        c.args(["-batch", "-bail", "-cmd", &format!(".timeout {BUSY_TIMEOUT_MS}")]).arg(&self.path).arg(sql);
        run_command(&self.dir, "sqlite3", c, QUERY_TIMEOUT)
    }
    fn run_round(&mut self, fixture: &mut Fixture, rng: &Rng, round: u64) -> Result<Duration> {
        let started = Instant::now();
        let opening = format!(".timeout {BUSY_TIMEOUT_MS}\npragma synchronous=full;\n.print ready\n");
        let client = || {
            // Force line buffering, because sqlite3 block-buffers its output to a pipe.
            let mut c = Command::new("stdbuf");
            c.args(["-oL", "sqlite3", "-batch", "-bail"]).arg(&self.path);
            c
        };
        let mut writers = Writers::start(&self.dir, client, &Protocol { opening, statement }, &self.committed)?;
        writers.wait(WARMUP_COMMITS, WARMUP_TIMEOUT)?;
        std::thread::sleep(Duration::from_millis(rng.below(MAX_FAULT_DELAY_MS)));
        writers.check()?;
        fixture.check()?;
        writers.expect_failure();
        let order = fixture.cut_power(&writers.pids(), rng)?;
        let progress = writers.finish()?;
        std::thread::sleep(Duration::from_millis(rng.below(1000)));
        let remount = fixture.restore_power()?;
        let before: u64 = self.committed.iter().sum();
        self.verify(&progress)?;
        println!(
            "sqlite {round}, {}: {} commits, kill order: {order}; mounted after {:.1} s; {:.1} s in total",
            self.kind,
            self.committed.iter().sum::<u64>() - before,
            remount.as_secs_f64(),
            started.elapsed().as_secs_f64()
        );
        Ok(remount)
    }
    fn verify(&mut self, progress: &[Progress]) -> Result<()> {
        let output = self.query("pragma journal_mode; pragma integrity_check")?;
        if output != format!("{}\nok\n", self.kind) {
            bail!("`{}`: integrity_check failed: {}", self.path.display(), output.trim());
        }
        let wrong =
            self.query(&format!("select client, n from pairs where pad is not {} limit 5", pad("client", "n")))?;
        if !wrong.is_empty() {
            bail!("rows (client|number) differ from what was committed: {}", wrong.replace('\n', " "));
        }
        let rows = self.query(
            "select c.client, c.n, count(p.n), coalesce(min(p.n), 1), coalesce(max(p.n), 0) \
             from counters c left join pairs p using (client) group by c.client order by c.client",
        )?;
        self.committed = postgres::check_rows(&rows, progress)?;
        Ok(())
    }
}
