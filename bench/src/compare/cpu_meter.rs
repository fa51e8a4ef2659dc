//! Measures CPU time during a benchmark, separately for the system under test with its load generator and for
//! everything else.

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::unistd::{Pid, SysconfVar, sysconf};
use std::time::{Duration, Instant};
use testkit::procfs;

/// The parent of all kernel threads.
const KTHREADD: Pid = Pid::from_raw(2);
/// The indexes of the iowait and steal fields in `/proc/stat`.
const IO_WAIT: usize = 5;
const STOLEN: usize = 8;

/// CPU usage during one measurement.
#[derive(Clone, Copy, Debug)]
pub struct CpuUsage {
    /// The CPU seconds of the system under test and its load generator.
    pub seconds: f64,
    /// The average number of CPUs used by processes outside the benchmark. Interrupts and kernel threads are excluded,
    /// because they work for the system under test.
    pub others: f64,
    /// The average number of CPUs stolen by the hypervisor, for other guests or to emulate this machine's disk.
    pub stolen: f64,
    /// The average number of CPUs used by the systems that are not being measured.
    pub idle_systems: f64,
}

/// A measurement in progress.
pub struct CpuMeter {
    system: Vec<Pid>,
    idle_systems: Vec<Pid>,
    started: Instant,
    /// CPU seconds at the start: other processes, steal time, idle systems, the system under test, and the load
    /// generator.
    before: [f64; 5],
}

impl CpuMeter {
    /// Starts measuring. `system` holds the processes of the system under test, and `every` those of all systems.
    pub fn start(system: Vec<Pid>, every: &[Pid]) -> Result<CpuMeter> {
        let idle_systems: Vec<Pid> = every.iter().copied().filter(|p| !system.contains(p)).collect();
        let before = sample(&system, &idle_systems)?;
        Ok(CpuMeter { system, idle_systems, started: Instant::now(), before })
    }
    /// Stops measuring. All processes of the system under test must still be running.
    pub fn stop(self) -> Result<CpuUsage> {
        let seconds = self.started.elapsed().as_secs_f64();
        let after =
            sample(&self.system, &self.idle_systems).context("failed to read the CPU time of the system under test")?;
        let [others, stolen, resting, system, load] = std::array::from_fn(|i| after[i] - self.before[i]);
        let others = others.max(0.0) / seconds;
        Ok(CpuUsage {
            seconds: system + load,
            others,
            stolen: stolen / seconds,
            idle_systems: resting.max(0.0) / seconds,
        })
    }
}

/// Waits at most `limit` for the CPUs and disks to become idle.
pub fn wait_for_idle(limit: Duration) -> Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    /// The CPU usage that counts as idle. It is not zero, because some systems poll.
    const IDLE_CPUS: f64 = 0.3;
    let waited = || Ok::<_, anyhow::Error>(busy_seconds()? + seconds(field(&stat()?, IO_WAIT))?);
    let mut before = waited()?;
    for _ in 0..limit.as_millis() / POLL_INTERVAL.as_millis() {
        std::thread::sleep(POLL_INTERVAL);
        let now = waited()?;
        if now - std::mem::replace(&mut before, now) <= IDLE_CPUS * POLL_INTERVAL.as_secs_f64() {
            break;
        }
    }
    Ok(())
}

fn seconds(ticks: u64) -> Result<f64> {
    Ok(ticks as f64 / sysconf(SysconfVar::CLK_TCK)?.context("failed to get the clock tick rate")? as f64)
}
fn busy_seconds() -> Result<f64> {
    seconds(busy_ticks(&stat()?)?)
}
fn stat() -> Result<String> {
    std::fs::read_to_string("/proc/stat").context("failed to read `/proc/stat`")
}
fn field(stat: &str, which: usize) -> u64 {
    stat.split_whitespace().nth(which).and_then(|n| n.parse().ok()).unwrap_or(0)
}

fn sample(system: &[Pid], resting: &[Pid]) -> Result<[f64; 5]> {
    let ours = [&procfs::children(KTHREADD), system, resting, &[KTHREADD, Pid::this()]].concat();
    let others: u64 = procfs::all().into_iter().filter(|p| !ours.contains(p)).map(procfs::ticks_with_children).sum();
    let resting = resting.iter().copied().map(procfs::ticks_with_children).sum();
    Ok([
        seconds(others)?,
        seconds(field(&stat()?, STOLEN))?,
        seconds(resting)?,
        seconds(procfs::ticks(system)?)?,
        load_generator_seconds()?,
    ])
}

/// Returns the ticks in which any CPU was busy or stolen by the hypervisor.
fn busy_ticks(stat: &str) -> Result<u64> {
    let line = stat.lines().next().context("`/proc/stat` is empty")?;
    let fields: Vec<u64> = line.split_whitespace().skip(1).map_while(|f| f.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = fields[..] else {
        anyhow::bail!("unexpected first line in `/proc/stat`: `{line}`");
    };
    Ok(user + nice + system + irq + softirq + steal)
}

/// Returns the CPU seconds of this process and its reaped children.
fn load_generator_seconds() -> Result<f64> {
    let mut sum = 0.0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        sum += (usage.user_time().num_microseconds() + usage.system_time().num_microseconds()) as f64 / 1e6;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_and_iowait_do_not_count_as_busy() {
        assert_eq!(busy_ticks("cpu  1 2 4 800 900 8 16 32 7 7\ncpu0 9 9 9\n").unwrap(), 63);
        assert!(busy_ticks("").is_err() && busy_ticks("cpu 1 2").is_err());
    }

    #[test]
    fn own_cpu_time_counts_as_load() {
        let meter = CpuMeter::start(Vec::new(), &[]).unwrap();
        let started = Instant::now();
        let mut n = 0u64;
        while started.elapsed().as_millis() < 200 {
            n = std::hint::black_box(n + 1);
        }
        assert!(meter.stop().unwrap().seconds > 0.0);
    }
}
