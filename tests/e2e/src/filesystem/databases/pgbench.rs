//! Runs pgbench while a chunk server and then the metadata leader are killed. No error may reach a client or the
//! PostgreSQL log. For comparison, the load also runs without kills, with `wal_sync_method=open_datasync` and on the
//! local disk.

use super::run_command;
use super::server::Server;
use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use testkit::arguments::Arguments;
use testkit::dev_cluster::DevCluster;
use testkit::product::Product;

/// The default duration of the run with kills. Each comparison run takes a quarter of it.
const SECONDS: u64 = 120;
/// The pgbench scale factor. One unit is 100,000 accounts.
const SCALE: &str = "10";
const CLIENTS: &str = "8";
/// Latency within this time after a kill is attributed to the kill.
const STALL_WINDOW: Duration = Duration::from_secs(5);
const INIT_TIMEOUT: Duration = Duration::from_secs(300);
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs this part and returns its result line.
pub fn run(dir: &Path, product: &Product, a: &Arguments) -> Result<String> {
    let seconds = a.seconds.unwrap_or(SECONDS);
    let comparison_seconds = seconds.div_ceil(4);
    let mount_point = dir.join("mount");
    std::fs::create_dir(&mount_point)?;
    let mut dev = DevCluster::new(product, &dir.join("dev"), "flush").mounted_on(&mount_point);
    dev.start()?;
    let mut server = start_initialized(&mount_point.join("postgres"), &dir.join("server"))?;

    let mut deaths = Vec::new();
    let load = Load::spawn(&server, seconds)?;
    for (at, victim) in [(seconds / 3, "cs2".to_owned()), (seconds * 2 / 3, String::new())] {
        load.sleep_until(at);
        let name = if victim.is_empty() { format!("mds{}", dev.leader()?) } else { victim };
        dev.kill9(&name)?;
        deaths.push((name, wall_clock()));
    }
    let killed = load.finish()?;
    dev.wait_healthy(HEALTHY_TIMEOUT)?;
    let baseline = Load::spawn(&server, comparison_seconds)?.finish()?;
    server.stop()?;
    server.start(&["wal_sync_method=open_datasync"])?;
    let open = Load::spawn(&server, comparison_seconds)?.finish()?;
    server.amcheck()?;
    server.stop()?;
    server.verify_checksums()?;
    let errors = server.logged_errors()?;
    if let Some(first) = errors.first() {
        bail!("{} errors in the PostgreSQL log; the first is: {first}", errors.len());
    }
    drop(server);
    dev.check()?;
    dev.stop()?;

    let mut local = start_initialized(&dir.join("local"), &dir.join("local-server"))?;
    let local_disk = Load::spawn(&local, comparison_seconds)?.finish()?;
    local.stop()?;
    let waits: Vec<String> =
        deaths.iter().map(|(name, at)| format!("{} ms after killing {name}", killed.longest_after(*at))).collect();
    Ok(format!(
        "pgbench: {seconds} s, {CLIENTS} clients, scale {SCALE}, no errors: {:.0} tps, longest transaction \
         {} ms ({}, {} ms otherwise); without kills {}; open_datasync {}; local disk {}",
        killed.tps,
        killed.longest(),
        waits.join(", "),
        killed.longest_excluding(&deaths.iter().map(|d| d.1).collect::<Vec<_>>()),
        baseline.summary(),
        open.summary(),
        local_disk.summary()
    ))
}

/// Creates and starts a server and initializes the pgbench tables.
fn start_initialized(data: &Path, dir: &Path) -> Result<Server> {
    let mut server = Server::init(data, dir)?;
    server.start(&[])?;
    let mut c = server.client("pgbench");
    c.args(["-i", "-q", "-s", SCALE, "postgres"]);
    run_command(dir, "pgbench", c, INIT_TIMEOUT)?;
    Ok(server)
}

/// Returns the wall-clock time since the epoch, as used in the pgbench log.
fn wall_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// A running pgbench process.
struct Load<'a> {
    server: &'a Server,
    prefix: String,
    started: Duration,
    seconds: u64,
    thread: std::thread::JoinHandle<Result<String>>,
}

impl<'a> Load<'a> {
    fn spawn(server: &'a Server, seconds: u64) -> Result<Load<'a>> {
        let started = wall_clock();
        let prefix = format!("load-{}", started.as_millis());
        let mut c: Command = server.client("pgbench");
        c.args(["-c", CLIENTS, "-j", "2", "-T", &seconds.to_string(), "-l", "--log-prefix", &prefix, "postgres"]);
        c.current_dir(server.dir());
        let dir = server.dir().to_path_buf();
        let limit = Duration::from_secs(seconds + 120);
        let thread =
            std::thread::Builder::new().name("pgbench".into()).spawn(move || run_command(&dir, "pgbench", c, limit))?;
        Ok(Load { server, prefix, started, seconds, thread })
    }
    /// Sleeps until the given number of seconds after the start of the load.
    fn sleep_until(&self, second: u64) {
        std::thread::sleep((self.started + Duration::from_secs(second)).saturating_sub(wall_clock()));
    }
    fn finish(self) -> Result<LoadResult> {
        let output = self.thread.join().map_err(|_| anyhow::anyhow!("waiting for pgbench panicked"))??;
        if output.contains("aborted") || !output.contains("number of failed transactions: 0 ") {
            bail!("pgbench reported errors: {output}");
        }
        let tps = output.lines().find_map(|l| l.strip_prefix("tps = "));
        let tps = tps.and_then(|l| l.split(' ').next()?.parse().ok()).context("pgbench did not report tps")?;
        let mut transactions = Vec::new();
        for e in std::fs::read_dir(self.server.dir())? {
            let path = e?.path();
            if path.file_name().is_some_and(|n| n.to_string_lossy().starts_with(&self.prefix)) {
                let text = std::fs::read_to_string(&path)?;
                transactions.extend(text.lines().filter_map(parse_transaction));
                std::fs::remove_file(&path)?;
            }
        }
        if (transactions.len() as u64) < self.seconds {
            bail!("the pgbench log has only {} transactions for {} s", transactions.len(), self.seconds);
        }
        Ok(LoadResult { tps, transactions })
    }
}

/// Parses the wall-clock end time and the duration from a log line. The fields are client, transaction number, latency
/// in µs, script, end time in seconds and its fraction in µs.
fn parse_transaction(line: &str) -> Option<(Duration, Duration)> {
    let f: Vec<u64> = line.split(' ').map(|f| f.parse().ok()).collect::<Option<_>>()?;
    let [_, _, elapsed, _, s, us, ..] = f[..] else { return None };
    Some((Duration::from_secs(s) + Duration::from_micros(us), Duration::from_micros(elapsed)))
}

/// The result of a pgbench run.
struct LoadResult {
    tps: f64,
    transactions: Vec<(Duration, Duration)>,
}
impl LoadResult {
    fn longest_of(&self, which: impl Fn(Duration, Duration) -> bool) -> u128 {
        let of = self.transactions.iter().filter(|(end, elapsed)| which(*end - *elapsed, *end));
        of.map(|t| t.1).max().unwrap_or_default().as_millis()
    }
    fn longest(&self) -> u128 {
        self.longest_of(|_, _| true)
    }
    /// Returns the longest transaction that overlaps the window after a kill, in milliseconds.
    fn longest_after(&self, death: Duration) -> u128 {
        self.longest_of(|begin, end| end > death && begin < death + STALL_WINDOW)
    }
    fn longest_excluding(&self, deaths: &[Duration]) -> u128 {
        self.longest_of(|begin, end| deaths.iter().all(|d| end <= *d || begin >= *d + STALL_WINDOW))
    }
    fn summary(&self) -> String {
        format!("{:.0} tps, {} ms", self.tps, self.longest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_attributed_to_kills() {
        let lines = ["0 1 5000 0 100 0", "1 1 700000 0 101 500000", "0 2 90000 0 200 0", "no transaction", "1 2 3"];
        let l = LoadResult { tps: 1.0, transactions: lines.into_iter().filter_map(parse_transaction).collect() };
        assert_eq!(l.transactions.len(), 3);
        let death = Duration::from_secs(101);
        assert_eq!((l.longest(), l.longest_after(death), l.longest_excluding(&[death])), (700, 700, 90));
        assert_eq!(l.longest_after(Duration::from_secs(99)), 700);
        assert_eq!(l.longest_after(Duration::from_secs(102)), 0);
    }
}
