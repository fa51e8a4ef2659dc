//! Worker that contends for the files of the partitioned host. One thread reads a file while another waits for a lock,
//! and then all files are locked and overwritten.

use super::holder::{HOLDER_DATA, lock, locked_path};
use anyhow::{Context, Result, bail, ensure};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

/// The content that this worker writes.
const CONTENDER_DATA: [u8; 4096] = [b'm'; 4096];

fn open(dir: &Path, n: u64) -> Result<File> {
    let path = locked_path(dir, n);
    let f = File::options().read(true).write(true).open(&path);
    f.with_context(|| format!("failed to open {}", path.display()))
}
fn content(f: &File) -> Result<[u8; 4096]> {
    let mut b = [0; 4096];
    f.read_exact_at(&mut b, 0).context("read")?;
    Ok(b)
}
fn reply(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

/// Takes over all files. Prints `read`, `locked` and `all` as each step completes, with the milliseconds elapsed since
/// the command.
fn take_over(dir: &Path, files: u64) -> Result<()> {
    let started = Instant::now();
    let says = |what: &str| reply(&format!("{what} {}", started.elapsed().as_millis()));
    std::thread::scope(|s| {
        let reader = s.spawn(|| {
            let f = File::open(locked_path(dir, 0)).context("failed to open the first file")?;
            ensure!(content(&f)? == HOLDER_DATA, "the first file lost its synced content");
            says("read")
        });
        let locker = s.spawn(|| {
            let f = open(dir, 1)?;
            lock(&f).context("failed to lock the second file")?;
            says("locked")
        });
        for t in [reader, locker] {
            t.join().unwrap_or_else(|_| bail!("a thread panicked"))?;
        }
        Ok::<(), anyhow::Error>(())
    })?;
    for n in 0..files {
        let f = open(dir, n)?;
        lock(&f).with_context(|| format!("failed to lock file {n}"))?;
        ensure!(content(&f)? == HOLDER_DATA, "file {n} lost its synced content");
        f.write_all_at(&CONTENDER_DATA, 0).with_context(|| format!("failed to write file {n}"))?;
        f.sync_all().with_context(|| format!("failed to sync file {n}"))?;
    }
    says("all")
}
/// Reports who last wrote the files: `mine` (this worker), `yours` (the holder) or `mixed`.
fn check(dir: &Path, files: u64) -> Result<&'static str> {
    let all: Vec<_> = (0..files).map(|n| content(&open(dir, n)?)).collect::<Result<_>>()?;
    Ok(match all {
        a if a.iter().all(|c| *c == CONTENDER_DATA) => "mine",
        a if a.iter().all(|c| *c == HOLDER_DATA) => "yours",
        _ => "mixed",
    })
}

/// Entry point of `partition-contender DIR FILES UNLOCKED_FILES`. Executes commands from standard input and prints their
/// results.
pub fn run_contender(dir: &Path, files: u64) -> Result<ExitCode> {
    for line in std::io::stdin().lines() {
        let done = match line?.as_str() {
            "take" => take_over(dir, files),
            "check" => check(dir, files).and_then(reply),
            other => bail!("unknown command `{other}`"),
        };
        done.or_else(|e| reply(&format!("{e:#}")))?;
    }
    Ok(ExitCode::SUCCESS)
}
