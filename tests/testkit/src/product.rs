//! Finds and runs the `pstorage` binary under test. Tests use a copy, so that a concurrent build does not affect them.

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The output and exit status of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit status.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// The time the command took.
    pub elapsed: Duration,
}

/// Parses the output of a command with `--json`. The object that only reports the command's failure is an error.
pub fn parse_json(stdout: &str) -> Result<serde_json::Value> {
    let value: serde_json::Value = serde_json::from_str(stdout)?;
    match value.as_object() {
        Some(object) if object.keys().eq(["error"]) => bail!("{}", value["error"]["message"]),
        _ => Ok(value),
    }
}

/// A private copy of the `pstorage` binary.
#[derive(Clone, Debug)]
pub struct Product {
    exe: PathBuf,
    output_dir: PathBuf,
}

/// Makes the names of output files unique.
static NEXT_OUTPUT_ID: AtomicU64 = AtomicU64::new(0);

impl Product {
    /// Copies the `pstorage` binary next to the current executable into the directory `into`. Under cargo it is rebuilt
    /// first, so that tests never run a stale binary.
    pub fn install(into: &Path) -> Result<Product> {
        let me = std::env::current_exe().context("failed to locate the current executable")?;
        let beside = me.parent().context("the current executable has no parent directory")?;
        if std::env::var_os("CARGO").is_some() {
            let mut build = crate::tools::cargo();
            build.args(["build", "-p", "pstorage"]);
            if beside.file_name() == Some(OsStr::new("release")) {
                build.arg("--release");
            }
            let status = build.status().context("failed to run `cargo build -p pstorage`")?;
            if !status.success() {
                bail!("`cargo build -p pstorage` failed with {status}");
            }
        }
        Product::install_from(&beside.join("pstorage"), into)
    }
    /// Copies the binary `built` into the directory `into`.
    pub fn install_from(built: &Path, into: &Path) -> Result<Product> {
        let exe = into.join("pstorage");
        // A hard link is as good as a copy, because a build replaces the file. A copy over a link would change the original.
        let _ = std::fs::remove_file(&exe);
        std::fs::hard_link(built, &exe).or_else(|_| std::fs::copy(built, &exe).map(drop)).with_context(|| {
            format!("failed to copy `{}`; build it with `cargo build --release -p pstorage`", built.display())
        })?;
        Ok(Product { exe, output_dir: into.into() })
    }
    /// Returns the path of the copy.
    pub fn exe(&self) -> &Path {
        &self.exe
    }
    /// Runs `pstorage` and returns its output, whatever the exit status. Kills it and fails after `timeout`.
    pub fn run(&self, args: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let mut command = Command::new(&self.exe);
        command.args(args);
        run(command, &format!("pstorage {}", args.join(" ")), &self.output_dir, timeout)
    }
    /// Like [`Self::run`], but fails unless the command succeeds.
    pub fn run_ok(&self, args: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let output = self.run(args, timeout)?;
        if !output.status.success() {
            bail!("`pstorage {}` failed with {}: {}", args.join(" "), output.status, output.stderr.trim());
        }
        Ok(output)
    }
}

/// Runs a command without input and returns its output, whatever the exit status. The output is captured in temporary
/// files in `output_dir`. After `timeout`, kills the command and fails with an error that calls it `name`.
pub fn run(mut command: Command, name: &str, output_dir: &Path, timeout: Duration) -> Result<CommandOutput> {
    let n = NEXT_OUTPUT_ID.fetch_add(1, Ordering::Relaxed);
    let paths = ["out", "err"].map(|k| output_dir.join(format!("call-{n}.{k}")));
    let file = |i: usize| File::create(&paths[i]).with_context(|| format!("failed to create `{}`", paths[i].display()));
    let started = Instant::now();
    command.stdin(Stdio::null()).stdout(file(0)?).stderr(file(1)?);
    let mut child =
        command.spawn().with_context(|| format!("failed to start `{}`", command.get_program().display()))?;
    let status = crate::process::wait_for_exit(&mut child, timeout)?;
    if status.is_none() {
        child.kill()?;
        child.wait()?;
    }
    let read = |i: usize| std::fs::read(&paths[i]).map(|b| String::from_utf8_lossy(&b).into_owned());
    let (stdout, stderr) = (read(0)?, read(1)?);
    for p in &paths {
        std::fs::remove_file(p).with_context(|| format!("failed to remove `{}`", p.display()))?;
    }
    let Some(status) = status else {
        bail!("`{name}` timed out after {} s; standard error: {stderr}", timeout.as_secs())
    };
    Ok(CommandOutput { status, stdout, stderr, elapsed: started.elapsed() })
}

/// Returns the repository path and process id of each running server whose repository is below `dir`.
pub fn servers_below(dir: &Path) -> Vec<(PathBuf, Pid)> {
    let mut out = Vec::new();
    for e in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = e.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else { continue };
        // Skip processes that have exited in the meantime.
        let Ok(line) = std::fs::read(e.path().join("cmdline")) else { continue };
        let words: Vec<&[u8]> = line.split(|b| *b == 0).collect();
        if let [_, b"mdsd" | b"csd", b"-r", repo, ..] = words[..] {
            let repo = PathBuf::from(String::from_utf8_lossy(repo).into_owned());
            if repo.starts_with(dir) {
                out.push((repo, Pid::from_raw(pid)));
            }
        }
    }
    out
}

/// Kills all servers whose repository is below `dir`.
pub fn kill_servers_below(dir: &Path) {
    for (repo, pid) in servers_below(dir) {
        // The process may have just exited.
        if kill(pid, Signal::SIGKILL).is_ok() {
            eprintln!("killed {}, which was left running", repo.display());
        }
    }
}
