//! Records a CPU flame graph of one workload, grouped by process. Kernel samples show the full stack. User-space
//! samples show only the running function, because the release build being measured has no frame pointers.

use super::systems::packages;
use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use testkit::process::{Process, wait_until};
use testkit::tools::{self, run_in};

const FLAMEGRAPH_TOOL: (&str, &str, &str) = ("inferno", "0.12.8", "inferno-flamegraph");
const TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLES: &str = "perf.data";

/// A running `perf record`.
pub struct Recording {
    perf: Process,
    scratch: PathBuf,
}

impl Recording {
    /// Starts sampling into the directory `scratch`.
    pub fn start(scratch: &Path) -> Result<Recording> {
        packages::install(&["linux-perf"])?;
        let (mut command, samples) = (Command::new("perf"), scratch.join(SAMPLES));
        command.args(["record", "--all-cpus", "-g", "--no-buildid-cache", "--freq=997", "--output"]).arg(&samples);
        let perf = Process::start("perf", command, &scratch.join("perf.log"))?;
        wait_until("perf to start recording", TIMEOUT, || samples.metadata().is_ok_and(|m| m.len() > 0))?;
        Ok(Recording { perf, scratch: scratch.into() })
    }
    /// Stops sampling and writes the flame graph to `to`.
    pub fn draw(mut self, title: &str, to: &Path) -> Result<()> {
        self.perf.signal(Signal::SIGINT)?;
        self.perf.wait(TIMEOUT)?;
        let samples = run_in(&self.scratch, "perf", ["script", "-i", SAMPLES, "--no-inline", "-F", "comm,pid,ip,sym"])?;
        std::fs::remove_file(self.scratch.join(SAMPLES))?;
        std::fs::write(self.scratch.join("stacks"), fold(&samples, role))?;
        let draws = tools::install_crate_binary(FLAMEGRAPH_TOOL.0, FLAMEGRAPH_TOOL.1, FLAMEGRAPH_TOOL.2)?;
        let svg = run_in(&self.scratch, draws, ["--title", title, "--minwidth=0.4", "--deterministic", "stacks"])?;
        to.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::write(to, svg).with_context(|| format!("failed to write `{}`", to.display()))
    }
}

/// Returns the role of a pstorage process, or `None` for other processes.
fn role(pid: &str) -> Option<&'static str> {
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    ["mdsd", "csd", "mount"].into_iter().find(|role| line.split('\0').any(|word| word == *role))
}

/// Converts `perf script` output to folded stacks: one line per stack, outermost call first, with its sample count.
/// Samples of idle CPUs are omitted.
fn fold(samples: &str, role: impl Fn(&str) -> Option<&'static str>) -> String {
    let mut stacks: BTreeMap<String, u64> = BTreeMap::new();
    for sample in samples.split("\n\n") {
        let mut lines = sample.trim().lines().map(str::trim);
        let Some((name, pid)) = lines.next().and_then(|head| head.rsplit_once(' ')).filter(|head| head.1 != "0") else {
            continue;
        };
        let frames: Vec<(&str, &str)> = lines.filter_map(|l| l.split_once(' ')).collect();
        let in_kernel =
            frames.iter().take_while(|(address, _)| address.len() == 16 && address.starts_with("ffff")).count();
        let who = role(pid).or(name.trim().split('/').next()).unwrap_or_default();
        let calls = frames.iter().take(in_kernel.max(1)).rev().map(|(_, call)| call.replace(';', ","));
        let stack = [who, if in_kernel > 0 { "kernel" } else { "program" }].map(String::from).into_iter().chain(calls);
        *stacks.entry(stack.collect::<Vec<_>>().join(";")).or_default() += 1;
    }
    stacks.iter().map(|(stack, count)| format!("{stack} {count}\n")).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn stacks_are_counted_by_process() {
        let call = "pstorage  7 \n\tffffffff81000002 tcp_sendmsg\n\tffffffff81000001 do_syscall_64\n\t  55d0 flush\n\n";
        let samples =
            format!("{call}{call}swapper 0\n\tffffffff81000003 halt\n\nfio 9\n\t 55d1 main\n\t 1 [unknown]\n\n");
        let folded = super::fold(&samples, |pid| (pid == "7").then_some("csd"));
        assert_eq!(folded, "csd;kernel;do_syscall_64;tcp_sendmsg 2\nfio;program;main 1\n");
    }
}
