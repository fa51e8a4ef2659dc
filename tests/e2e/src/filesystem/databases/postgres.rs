//! PostgreSQL under total power loss. Every acknowledged commit must survive, transactions must be atomic, and
//! `pg_amcheck` must find no corruption.

use super::fixture::Fixture;
use super::server::Server;
use super::writers::{Progress, Protocol, Writers};
use anyhow::{Context, Result, bail};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::rng::Rng;

const ROUNDS: u64 = 10;
const CLIENTS: usize = 6;
/// Number of commits per client before the power loss.
const WARMUP_COMMITS: u64 = 20;
const WARMUP_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum random delay between the warm-up and the power loss.
const MAX_FAULT_DELAY_MS: u64 = 4000;
/// Small buffers and a small WAL force constant page writes and WAL file renames and removals. Durability settings keep
/// their defaults.
const SETTINGS: [&str; 4] = ["shared_buffers=8MB", "max_wal_size=64MB", "min_wal_size=32MB", "checkpoint_timeout=30s"];

const TABLES: &str = "
create table pairs(client int, n bigint, pad text, primary key (client, n));
alter table pairs alter pad set storage external;
create index on pairs (left(pad, 20), n);
create table counters(client int primary key, n bigint not null);
";

/// Builds a single, and therefore atomic, statement. Some pad values are large enough to go to the TOAST table.
fn statement(client: usize, n: u64) -> String {
    let checkpoint = if n.is_multiple_of(150) { "checkpoint;\n" } else { "" };
    format!(
        "{checkpoint}with i as (insert into pairs values ({client}, {n}, {}) returning n) \
         update counters set n = i.n from i where client = {client};\n\\echo {n}\n",
        pad(&client.to_string(), &n.to_string())
    )
}
/// Returns the SQL expression for the pad value of a row.
fn pad(client: &str, n: &str) -> String {
    format!("repeat(md5({client} || ':' || {n}), ({n} % 100)::int)")
}

/// Runs this part and returns its result line.
pub fn run(dir: &Path, product: &Product, a: &Arguments) -> Result<String> {
    let mut fixture = Fixture::new(product, dir, a.seed)?;
    let server = Server::init(&fixture.point().join("postgres"), &dir.join("server"))?;
    let mut part = Part { server, rng: Rng::from_parts(&[a.seed, 5432]), committed: vec![0; CLIENTS] };
    part.server.start(&SETTINGS)?;
    part.server.query(TABLES)?;
    part.server.query(&format!("insert into counters select generate_series(0, {}), 0", CLIENTS - 1))?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let (mut remount, mut ready) = (Duration::ZERO, Duration::ZERO);
    for round in 0..rounds {
        let (b, r) = part.run_round(&mut fixture, round).with_context(|| format!("round {round}"))?;
        (remount, ready) = (remount.max(b), ready.max(r));
    }
    part.server.stop()?;
    part.server.verify_checksums()?;
    fixture.check()?;
    let commits: u64 = part.committed.iter().sum();
    drop(part);
    fixture.shut_down()?;
    Ok(format!(
        "postgres: {rounds} total power losses, {commits} commits, none lost or partial, pg_amcheck clean \
         each time; remounted within {:.1} s, recovered within another {:.1} s",
        remount.as_secs_f64(),
        ready.as_secs_f64()
    ))
}

struct Part {
    server: Server,
    rng: Rng,
    /// Each client's highest sequence number in the database.
    committed: Vec<u64>,
}

impl Part {
    fn run_round(&mut self, fixture: &mut Fixture, round: u64) -> Result<(Duration, Duration)> {
        let started = Instant::now();
        let protocol = Protocol { opening: "\\echo ready\n".into(), statement };
        let client = || {
            let mut c = self.server.client("psql");
            c.args(["-qAtX", "-v", "ON_ERROR_STOP=1"]);
            c
        };
        let mut writers = Writers::start(self.server.dir(), client, &protocol, &self.committed)?;
        writers.wait(WARMUP_COMMITS, WARMUP_TIMEOUT)?;
        std::thread::sleep(Duration::from_millis(self.rng.below(MAX_FAULT_DELAY_MS)));
        writers.check()?;
        fixture.check()?;
        writers.expect_failure();
        let users = self.server.freeze()?;
        let order = fixture.cut_power(&users, &self.rng)?;
        self.server.reap();
        let progress = writers.finish()?;
        std::thread::sleep(Duration::from_millis(self.rng.below(1500)));
        let remount = fixture.restore_power()?;
        let ready = self.server.start(&SETTINGS)?;
        let before: u64 = self.committed.iter().sum();
        self.committed = verify(&self.server, &progress)?;
        self.server.amcheck()?;
        let commits = self.committed.iter().sum::<u64>() - before;
        println!(
            "postgres {round}: {commits} commits, kill order: {order}; mounted after {:.1} s, recovered \
             {:.1} s later; {:.1} s in total",
            remount.as_secs_f64(),
            ready.as_secs_f64(),
            started.elapsed().as_secs_f64()
        );
        Ok((remount, ready))
    }
}

/// Checks the database against the acknowledged commits. Returns each client's highest sequence number.
fn verify(server: &Server, progress: &[Progress]) -> Result<Vec<u64>> {
    let wrong = server
        .query(&format!("select client, n from pairs where pad is distinct from {} limit 5", pad("client", "n")))?;
    if !wrong.is_empty() {
        bail!("rows (client|number) differ from what was committed: {}", wrong.replace('\n', " "));
    }
    let rows = server.query(
        "select c.client, c.n, count(p.n), coalesce(min(p.n), 1), coalesce(max(p.n), 0) \
         from counters c left join pairs p using (client) group by c.client, c.n order by c.client",
    )?;
    check_rows(&rows, progress)
}

/// Checks rows of the form `client|counter|count|first|last` against the acknowledged commits. Returns each client's
/// highest sequence number.
pub fn check_rows(rows: &str, progress: &[Progress]) -> Result<Vec<u64>> {
    let mut out = Vec::new();
    for (client, p) in progress.iter().enumerate() {
        let row = rows.lines().nth(client).with_context(|| format!("no row for client {client}"))?;
        let fields: Vec<u64> =
            row.split('|').map(str::parse).collect::<Result<_, _>>().with_context(|| row.to_owned())?;
        let [number, counter, count, first, last] = fields[..] else {
            bail!("unexpected number of fields in row: {row}")
        };
        if number != client as u64 || counter != last || count != last || first != 1 {
            bail!("client {client}: counter {counter}, {count} rows from {first} to {last}; expected {p:?}");
        }
        if !p.allows(last) {
            bail!("client {client}: found rows up to {last}; expected {p:?}");
        }
        out.push(last);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_checked_against_acknowledged_commits() {
        let p = |acked, submitted| Progress { acked, submitted };
        assert_eq!(check_rows("0|3|3|1|3\n1|0|0|1|0\n", &[p(3, 4), p(0, 1)]).unwrap(), [3, 0]);
        for (rows, why) in [
            ("0|3|3|1|3", "an acknowledged row is missing"),
            ("0|4|3|1|4", "a row in the middle is missing"),
            ("0|3|4|1|4", "the counter and the rows were not updated atomically"),
            ("0|4|3|2|4", "the first row is missing"),
            ("0|6|6|1|6", "a row was never submitted"),
            ("1|4|4|1|4", "wrong client"),
            ("", "all rows are missing"),
            ("0|4|4|1", "malformed row"),
        ] {
            assert!(check_rows(rows, &[p(4, 5)]).is_err(), "{why}");
        }
    }
}
