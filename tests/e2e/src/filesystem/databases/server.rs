//! Creates, starts, queries, stops and kills a packaged PostgreSQL server with a given data directory.

use super::run_command;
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
const INSTALL_DIR: &str = "/usr/lib/postgresql";
/// PostgreSQL refuses to run as root. Its package creates this user.
const USER: &str = "postgres";
const READY: &str = " ready to accept connections";
const START_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(180);
const QUERY_TIMEOUT: Duration = Duration::from_secs(180);
/// Markers of errors in the server log.
const ERROR_MARKERS: [&str; 3] = ["ERROR:", "FATAL:", "PANIC:"];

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
        let s = Server { process: None, bin: newest_bin_dir()?, data: data.into(), dir: dir.into(), user, starts: 0 };
        let mut c = s.program("initdb");
        c.args(["-k", "-A", "trust", "-U", USER, "-D"]).arg(data);
        run_command(&s.dir, "initdb", c, START_TIMEOUT)?;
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
        p.wait_for(READY, self.starts, START_TIMEOUT)?;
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
        let status = p.wait(STOP_TIMEOUT)?;
        if !status.success() {
            bail!("PostgreSQL exited with {status} on a clean shutdown");
        }
        Ok(())
    }
    /// Stops the postmaster so that it cannot fork, and returns the ids of all server processes.
    pub fn freeze(&mut self) -> Result<Vec<Pid>> {
        let p = self.process.as_mut().context("PostgreSQL is not running")?;
        let postmaster = Pid::from_raw(p.pid().cast_signed());
        p.signal(Signal::SIGSTOP)?;
        let mut all = children(postmaster);
        all.push(postmaster);
        Ok(all)
    }
    /// Releases the process handle after all server processes have been killed.
    pub fn reap(&mut self) {
        self.process = None;
    }
    /// Runs a query and returns its rows, with fields separated by `|`.
    pub fn query(&self, sql: &str) -> Result<String> {
        let mut c = self.client("psql");
        c.args(["-qAtX", "-v", "ON_ERROR_STOP=1", "-c", sql]);
        run_command(&self.dir, "psql", c, QUERY_TIMEOUT)
    }
    /// Checks every table and index, including that each row is present in its indexes.
    pub fn amcheck(&self) -> Result<()> {
        let mut c = self.client("pg_amcheck");
        c.args(["--install-missing", "--heapallindexed", "-d", "postgres"]);
        run_command(&self.dir, "pg_amcheck", c, QUERY_TIMEOUT).map(drop)
    }
    /// Verifies the checksum of every page. The server must have been shut down cleanly.
    pub fn verify_checksums(&self) -> Result<()> {
        let mut c = self.program("pg_checksums");
        c.args(["--check", "-D"]).arg(&self.data);
        run_command(&self.dir, "pg_checksums", c, QUERY_TIMEOUT).map(drop)
    }
    /// Returns the error lines of the server log.
    pub fn logged_errors(&self) -> Result<Vec<String>> {
        let log = std::fs::read(self.log())?;
        let log = String::from_utf8_lossy(&log);
        Ok(log.lines().filter(|l| ERROR_MARKERS.iter().any(|c| l.contains(c))).map(String::from).collect())
    }
    /// Returns the directory of the socket and the log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}
impl Drop for Server {
    fn drop(&mut self) {
        if self.process.is_some()
            && let Ok(all) = self.freeze()
        {
            for p in all {
                // The process may already have exited.
                let _ = kill(p, Signal::SIGKILL);
            }
        }
    }
}

/// Returns the `bin` directory of the newest installed version.
pub fn newest_bin_dir() -> Result<PathBuf> {
    let entries = std::fs::read_dir(INSTALL_DIR).into_iter().flatten().flatten();
    let versions = entries.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    let newest = versions.filter(|v| Path::new(INSTALL_DIR).join(v.to_string()).join("bin/postgres").exists()).max();
    let newest = newest.with_context(|| format!("no PostgreSQL in {INSTALL_DIR}: install postgresql"))?;
    Ok(Path::new(INSTALL_DIR).join(newest.to_string()).join("bin"))
}
