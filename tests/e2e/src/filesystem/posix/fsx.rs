//! Runs `fsx`, which applies random operations to a file and compares it with a model. Three instances run in parallel
//! on separate files: with caching, with mmap and with `cache=none`.

use super::Fixture;
use anyhow::{Result, bail};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use testkit::extra_mount::ExtraMount;
use testkit::process::Process;
use testkit::tools;

const VERSION: &str = "0.3.2";
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);

/// One fsx configuration. `mapped` holds the weight of mmap reads and writes, and the weight of page invalidations.
struct Kind {
    name: &'static str,
    mapped: (u32, u32),
    cached: bool,
}
const KINDS: [Kind; 3] = [
    Kind { name: "cached", mapped: (0, 0), cached: true },
    Kind { name: "mmap", mapped: (10, 1), cached: true },
    Kind { name: "cache=none", mapped: (0, 0), cached: false },
];

pub(super) fn run(p: &Fixture<'_>) -> Result<String> {
    let program = tools::install_crate("fsx", VERSION)?;
    // `metadata=writeback` needs the cache, so this mount never has it.
    let plain = ExtraMount::mount(p.dev, &format!("cache=none,{},metadata=sync", p.options), &p.local.join("plain"))?;
    let started = Instant::now();
    let mut runs = Vec::new();
    for kind in &KINDS {
        let dir = if kind.cached { p.mount_point } else { plain.point() };
        runs.push((kind.name, start(&program, kind, p, dir)?, None));
    }
    while runs.iter().any(|r| r.2.is_none()) {
        for (name, process, elapsed) in runs.iter_mut().filter(|r| r.2.is_none()) {
            if let Some(status) = process.try_wait()? {
                *elapsed = Some(started.elapsed());
                if !status.success() {
                    let output = process.output()?;
                    let last: Vec<&str> = output.lines().rev().take(12).collect();
                    bail!("{name} exited with {status}; last output, newest first: {}", last.join(" | "));
                }
            }
        }
        if started.elapsed() > RUN_TIMEOUT {
            bail!("fsx timed out after {} s", RUN_TIMEOUT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let elapsed =
        |r: &(&str, Process, Option<Duration>)| format!("{} {:.0} s", r.0, r.2.unwrap_or_default().as_secs_f64());
    let elapsed: Vec<String> = runs.iter().map(elapsed).collect();
    drop(runs);
    plain.unmount()?;
    Ok(format!("{},000 operations each without a mismatch: {}", p.thousands, elapsed.join(", ")))
}

fn start(program: &Path, kind: &Kind, p: &Fixture<'_>, dir: &Path) -> Result<Process> {
    let name = kind.name.replace('=', "-");
    let settings = p.local.join(format!("fsx-{name}.toml"));
    std::fs::write(&settings, self::settings(kind.mapped))?;
    let mut c = Command::new(program);
    c.args(["-v", "-N", &(p.thousands * 1000).to_string(), "-S", &p.seed.to_string(), "-f"]).arg(&settings);
    c.arg("-P").arg(p.local).arg(dir.join(format!("fsx-{name}"))).env("RUST_LOG", "error");
    Ok(Process::start(kind.name, c, &settings.with_extension("log"))?)
}

fn settings((mapped, invalidate): (u32, u32)) -> String {
    format!(
        "flen = 1048576\n[opsize]\nmax = 65536\nmin = 1\n[weights]\nclose_open = 1\nread = 10\nwrite = 10\nmapread = {mapped}\n\
         mapwrite = {mapped}\ninvalidate = {invalidate}\ntruncate = 2\nfsync = 0.5\nfdatasync = 0.5\nposix_fallocate = 1\n\
         punch_hole = 2\nsendfile = 1\nposix_fadvise = 1\ncopy_file_range = 2\n"
    )
}
