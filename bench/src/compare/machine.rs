//! Describes the machine, commit and settings of a run, for the header of the report.

use super::options::Options;
use super::workloads::Load;
use anyhow::{Context, Result};
use nix::sys::utsname::uname;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use testkit::tools::run_in;

/// The header's names and values, in display order.
pub struct Machine(pub Vec<(&'static str, String)>);

impl Machine {
    /// Collects the description after a run that lasted `elapsed`.
    pub fn describe(options: &Options, elapsed: Duration) -> Result<Machine> {
        let read = |path: &str| std::fs::read_to_string(path).with_context(|| format!("failed to read `{path}`"));
        let processors = read("/proc/cpuinfo")?;
        let count = processors.lines().filter(|l| l.starts_with("processor")).count();
        let memory: u64 = value(&read("/proc/meminfo")?, "MemTotal")
            .and_then(|m| m.trim_end_matches("kB").trim().parse().ok())
            .context("`/proc/meminfo` has no MemTotal")?;
        let model = value(&processors, "model name").unwrap_or_else(|| std::env::consts::ARCH.into());
        let kernel = uname().context("uname")?.release().to_string_lossy().into_owned();
        let date = run_in(Path::new("/"), "date", ["-u", "+%Y-%m-%d %H:%M UTC"])?.trim().to_owned();
        let timed = options.workloads().into_iter().filter(|w| matches!(w.load, Load::Blocks(_) | Load::Pgbench));
        let seconds: BTreeSet<u64> = timed.map(|w| options.seconds(w)).collect();
        let load = format!(
            "{:.1} minutes; {} interleaved rounds, {} if close to a target; timed loads of {seconds:?} s; a file of {} \
             MiB; a tree of {} files",
            elapsed.as_secs_f64() / 60.0,
            options.rounds(),
            options.rounds_when_close(),
            options.mib(),
            options.files(),
            seconds = Vec::from_iter(seconds),
        );
        let commit = match &options.pstorage {
            Some(binary) => format!("{} for the benchmark; the binary is `{}`", commit()?, binary.display()),
            None => commit()?,
        };
        Ok(Machine(vec![
            ("machine", format!("{count} × {model}, {:.1} GiB", memory as f64 / f64::from(1 << 20))),
            ("kernel", kernel),
            ("date", date),
            ("commit", commit),
            ("measured", load),
        ]))
    }
}

/// Returns the value of the line `NAME : VALUE` in `text`.
fn value(text: &str, name: &str) -> Option<String> {
    text.lines().find_map(|l| Some(l.strip_prefix(name)?.trim_start().strip_prefix(':')?.trim().to_owned()))
}

/// Returns the current commit of the workspace that this program was built from.
fn commit() -> Result<String> {
    let workspace = testkit::tools::workspace();
    let commit = run_in(workspace, "git", ["rev-parse", "--short=12", "HEAD"])?.trim().to_owned();
    let clean = run_in(workspace, "git", ["status", "--porcelain", "--", ":/", ":/!docs"])?.trim().is_empty();
    Ok(if clean { commit } else { format!("{commit} with uncommitted changes") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_whole_names() {
        let text = "MemTotalX: 9\nMemTotal:       24 kB\nmodel name\t: A: b\n";
        assert_eq!(value(text, "MemTotal").unwrap(), "24 kB");
        assert_eq!(value(text, "model name").unwrap(), "A: b");
        assert_eq!(value(text, "model"), None);
    }
}
