//! Runs pgbench's default transaction on a PostgreSQL server whose data directory is on the system under test.

use super::measurement::LoadResult;
use super::sandbox::Sandbox;
use super::systems::packages;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::process::Process;

const CLIENTS: u32 = 8;
/// One unit is a branch with 100,000 accounts. With fewer branches than clients, transactions mostly wait for row locks.
const SCALE: u32 = 10;
/// The name of the data directory.
const DATA: &str = "postgres";
const DATABASE: &str = "postgres";
/// An abstract socket, which is private to the sandbox.
const SOCKET: &str = "@bench";
/// The options of `setpriv`. PostgreSQL refuses to run as root, and its package creates this user.
const AS_USER: [&str; 3] = ["--reuid=postgres", "--regid=postgres", "--clear-groups"];
const TIMEOUT: Duration = Duration::from_secs(300);
/// Prints the number of transactions in the history, and whether the balances of all three tables agree.
const AUDIT: &str = "SELECT (SELECT count(*) FROM pgbench_history), sum(bbalance) = (SELECT sum(abalance) FROM \
     pgbench_accounts) AND sum(bbalance) = (SELECT sum(tbalance) FROM pgbench_tellers) FROM pgbench_branches";

/// The installed programs, and a filled database that every system gets a copy of.
pub struct Postgres {
    bin: String,
    template: String,
    log: PathBuf,
}

impl Postgres {
    /// Installs PostgreSQL and creates the database below `scratch`.
    pub fn create(scratch: &Path) -> Result<Postgres> {
        packages::install(&["postgresql"])?;
        let version = packages::version("postgresql")?;
        let major = version.split('+').next().unwrap_or_default();
        let sandbox = Sandbox::new(DATA, scratch, &[])?;
        let (bin, template) = (format!("/usr/lib/postgresql/{major}/bin"), sandbox.create_dir(DATA)?);
        let own = Postgres { bin, template, log: scratch.join("postgres.log") };
        sandbox.run_ok(&["chown", "postgres:", &own.template])?;
        let initdb = [&own.program("initdb"), "--no-sync", "--no-locale", "--auth=trust", &own.template];
        sandbox.run_ok(&[&["setpriv"][..], &AS_USER, &initdb].concat())?;
        // Without a log of the initial load, there is half as much to copy.
        let server = own.start(&sandbox, &own.template, &["--wal_level=minimal", "--max_wal_senders=0"])?;
        own.client(&sandbox, "pgbench", &["--initialize", "--quiet", &format!("--scale={SCALE}")])?;
        stop(server)?;
        Ok(own)
    }

    /// Returns the version and configuration for the report.
    pub fn describe(&self) -> Result<String> {
        let version = packages::version("postgresql")?;
        Ok(format!("PostgreSQL {version}: default settings; pgbench with {CLIENTS} clients at scale {SCALE}"))
    }

    /// Copies the database to the system, unless an earlier round has.
    pub fn prepare(&self, sandbox: &Sandbox) -> Result<()> {
        if !sandbox.mount_dir().join(DATA).exists() {
            sandbox.run_ok(&["cp", "-a", "--sparse=never", &self.template, &sandbox.point()])?;
        }
        Ok(())
    }

    /// Starts the server, runs and audits the load, and stops the server so that it cannot disturb other workloads.
    pub fn run(&self, sandbox: &Sandbox, seconds: u64) -> Result<LoadResult> {
        let server = self.start(sandbox, &format!("{}/{DATA}", sandbox.point()), &[])?;
        // The first audit also brings the tables into the page cache.
        let before = self.audit(sandbox)?;
        let load = ["--no-vacuum", "--jobs=2", &format!("--client={CLIENTS}"), &format!("--time={seconds}")];
        let output = self.client(sandbox, "pgbench", &load)?;
        let done = parse_result(&output).with_context(|| format!("unexpected output from pgbench: {output}"))?;
        let stored = self.audit(sandbox)? - before;
        ensure!(stored == done.count, "pgbench reported {} transactions, but the database has {stored}", done.count);
        stop(server)?;
        Ok(done)
    }

    /// Checks the balances, and returns the number of transactions so far.
    fn audit(&self, sandbox: &Sandbox) -> Result<u64> {
        let row = self.client(sandbox, "psql", &["--no-psqlrc", "--no-align", "--tuples-only", "--command", AUDIT])?;
        let count = row.trim().strip_suffix("|t").and_then(|count| count.parse().ok());
        count.with_context(|| format!("the balances in the database do not agree: {row}"))
    }

    fn program(&self, name: &str) -> String {
        format!("{}/{name}", self.bin)
    }

    fn client(&self, sandbox: &Sandbox, name: &str, args: &[&str]) -> Result<String> {
        sandbox
            .run_ok(&[&[&self.program(name), "--host", SOCKET, "--username=postgres"][..], args, &[DATABASE]].concat())
    }

    fn start(&self, sandbox: &Sandbox, data: &str, settings: &[&str]) -> Result<Process> {
        let mut command = sandbox.command("setpriv");
        command.args(AS_USER).arg(self.program("postgres")).args(["-D", data, "-k", SOCKET, "-h", ""]).args(settings);
        std::fs::write(&self.log, "").with_context(|| format!("failed to write `{}`", self.log.display()))?;
        let mut server = Process::start("postgres", command, &self.log)?;
        server.wait_for("ready to accept connections", 0, TIMEOUT)?;
        Ok(server)
    }
}

fn stop(mut server: Process) -> Result<()> {
    server.signal(Signal::SIGINT)?;
    let (status, log) = (server.wait(TIMEOUT)?, server.output()?);
    ensure!(status.success() && !log.contains("PANIC:"), "PostgreSQL did not shut down cleanly ({status}): {log}");
    Ok(())
}

fn parse_result(output: &str) -> Option<LoadResult> {
    let value = |label: &str| output.lines().find_map(|line| line.strip_prefix(label)?.split(' ').next());
    let count = value("number of transactions actually processed: ")?.parse().ok()?;
    Some(LoadResult::from_rate(count, value("tps = ")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_needs_the_count_and_the_rate() {
        let (count, rate) = ("number of transactions actually processed: 4711\n", "tps = 1177.5 (without initial)\n");
        let done = parse_result(&format!("duration: 4 s\n{count}{rate}")).unwrap();
        assert_eq!((done.count, done.per_s), (4711, 1177.5));
        assert!(parse_result(count).is_none() && parse_result(rate).is_none());
    }
}
