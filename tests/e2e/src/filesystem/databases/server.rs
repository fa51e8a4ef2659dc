//! Creates, starts, queries, stops and kills a packaged PostgreSQL server with a given data directory.

use super::said;
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::process::Process;
use testkit::procfs::children;

/// The directory in which Debian installs PostgreSQL versions.
const PACKAGED: &str = "/usr/lib/postgresql";
/// PostgreSQL refuses to run as root. Its package creates this user.
const USER: &str = "postgres";
const READY: &str = " ready to accept connections";
const START_MAX: Duration = Duration::from_secs(180);
const STOP_MAX: Duration = Duration::from_secs(180);
const ASK_MAX: Duration = Duration::from_secs(180);
/// Markers of errors in the server log.
const COMPLAINTS: [&str; 3] = ["ERROR:", "FATAL:", "PANIC:"];

/// A PostgreSQL server instance.
pub struct Server {
    process: Option<Process>,
    bin: PathBuf,
    data: PathBuf,
    /// Directory for the socket, the log and tool output. It is never on the mount.
    dir: PathBuf,
    user: User,
    starts: usize,
}

impl Server {
    /// Creates a database with page checksums in `data`. Neither `data` nor `dir` may exist yet.
    pub fn init(data: &Path, dir: &Path) -> Result<Server> {
        let user = User::from_name(USER)?.with_context(|| format!("no user `{USER}`: install postgresql"))?;
        for d in [data, dir] {
            std::fs::create_dir(d).with_context(|| format!("failed to create `{}`", d.display()))?;
            chown(d, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                .with_context(|| format!("failed to change the owner of `{}` to {USER}", d.display()))?;
        }
        std::fs::set_permissions(data, std::fs::Permissions::from_mode(0o700))?;
        let s = Server { process: None, bin: newest()?, data: data.into(), dir: dir.into(), user, starts: 0 };
        let mut c = s.program("initdb");
        c.args(["-k", "-A", "trust", "-U", USER, "-D"]).arg(data);
        said(&s.dir, "initdb", c, START_MAX)?;
        Ok(s)
    }
    /// Builds a command that runs a PostgreSQL program as the database user.
    fn program(&self, name: &str) -> Command {
        let mut c = Command::new(self.bin.join(name));
        // That user may not have access to the test's working directory.
        c.uid(self.user.uid.as_raw()).gid(self.user.gid.as_raw()).current_dir("/");
        c
    }
    /// Builds a command for a client program that connects to this server.
    pub fn client(&self, name: &str) -> Command {
        let mut c = self.program(name);
        c.arg("-h").arg(&self.dir).args(["-U", USER]);
        c
    }
    /// Starts the server with the given `name=value` settings. Returns the time until it was ready, including recovery.
    pub fn start(&mut self, settings: &[&str]) -> Result<Duration> {
        let mut c = self.program("postgres");
        c.arg("-D").arg(&self.data).arg("-k").arg(&self.dir);
        for s in ["listen_addresses="].iter().chain(settings) {
            c.args(["-c", s]);
        }
        let started = Instant::now();
        let p = self.process.insert(Process::start("postgres", c, &self.log())?);
        p.wait_for(READY, self.starts, START_MAX)?;
        self.starts += 1;
        Ok(started.elapsed())
    }
    fn log(&self) -> PathBuf {
        self.dir.join("postgres.log")
    }
    /// Performs a fast shutdown, which does not wait for clients.
    pub fn stop(&mut self) -> Result<()> {
        let mut p = self.process.take().context("PostgreSQL is not running")?;
        p.signal(Signal::SIGINT)?;
        let status = p.wait(STOP_MAX)?;
        if !status.success() {
            bail!("PostgreSQL exited with {status} on a clean shutdown");
        }
        Ok(())
    }
    /// Stops the postmaster so that it cannot fork, and returns the ids of all server processes.
    pub fn frozen(&mut self) -> Result<Vec<Pid>> {
        let p = self.process.as_mut().context("PostgreSQL is not running")?;
        let postmaster = Pid::from_raw(p.pid().cast_signed());
        p.signal(Signal::SIGSTOP)?;
        let mut all = children(postmaster);
        all.push(postmaster);
        Ok(all)
    }
    /// Releases the process handle after all server processes have been killed.
    pub fn bury(&mut self) {
        self.process = None;
    }
    /// Runs a query and returns its rows, with fields separated by `|`.
    pub fn ask(&self, sql: &str) -> Result<String> {
        let mut c = self.client("psql");
        c.args(["-qAtX", "-v", "ON_ERROR_STOP=1", "-c", sql]);
        said(&self.dir, "psql", c, ASK_MAX)
    }
    /// Checks every table and index, including that each row is present in its indexes.
    pub fn amcheck(&self) -> Result<()> {
        let mut c = self.client("pg_amcheck");
        c.args(["--install-missing", "--heapallindexed", "-d", "postgres"]);
        said(&self.dir, "pg_amcheck", c, ASK_MAX).map(drop)
    }
    /// Verifies the checksum of every page. The server must have been shut down cleanly.
    pub fn checksums(&self) -> Result<()> {
        let mut c = self.program("pg_checksums");
        c.args(["--check", "-D"]).arg(&self.data);
        said(&self.dir, "pg_checksums", c, ASK_MAX).map(drop)
    }
    /// Returns the error lines of the server log.
    pub fn complaints(&self) -> Result<Vec<String>> {
        let log = std::fs::read(self.log())?;
        let log = String::from_utf8_lossy(&log);
        Ok(log.lines().filter(|l| COMPLAINTS.iter().any(|c| l.contains(c))).map(String::from).collect())
    }
    /// Returns the directory of the socket and the log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}
impl Drop for Server {
    fn drop(&mut self) {
        if self.process.is_some()
            && let Ok(all) = self.frozen()
        {
            for p in all {
                // The process may already have exited.
                let _ = kill(p, Signal::SIGKILL);
            }
        }
    }
}

/// Returns the `bin` directory of the newest installed version.
fn newest() -> Result<PathBuf> {
    let entries = std::fs::read_dir(PACKAGED).into_iter().flatten().flatten();
    let versions = entries.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    let newest = versions.filter(|v| Path::new(PACKAGED).join(v.to_string()).join("bin/postgres").exists()).max();
    let newest = newest.with_context(|| format!("no PostgreSQL in {PACKAGED}: install postgresql"))?;
    Ok(Path::new(PACKAGED).join(newest.to_string()).join("bin"))
}
