//! Processor time during a measurement: of the system, of what loads it, and of everybody else.

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::unistd::{Pid, SysconfVar, sysconf};
use std::time::{Duration, Instant};
use testkit::procfs;

/// Kernel threads are children of this one.
const KTHREADD: Pid = Pid::from_raw(2);
/// Fields of `/proc/stat`: ticks in which a processor only waited for a disk, and in which the host had taken it.
const IO_WAIT: usize = 5;
const STOLEN: usize = 8;

/// What was spent.
#[derive(Clone, Copy, Debug)]
pub struct Spent {
    /// Seconds of the system and of what loads it.
    pub both: f64,
    /// Processors that processes outside of the benchmark kept busy, on the average. Interrupts and the kernel's own threads are not among them: they
    /// work for whoever is measured.
    pub others: f64,
    /// Processors that the host of this machine took away, for its other guests or to be this one's disk.
    pub stolen: f64,
    /// Processors of the systems that wait for their turn.
    pub resting: f64,
}

/// A measurement that has begun.
pub struct Meter {
    system: Vec<Pid>,
    resting: Vec<Pid>,
    begun: Instant,
    /// Seconds of others, of the host, of resting systems, of the system, of the load.
    before: [f64; 5],
}

impl Meter {
    /// Begins; `system` are the processes of the system, `every` those of all systems.
    pub fn start(system: Vec<Pid>, every: &[Pid]) -> Result<Meter> {
        let resting: Vec<Pid> = every.iter().copied().filter(|p| !system.contains(p)).collect();
        let before = all(&system, &resting)?;
        Ok(Meter { system, resting, begun: Instant::now(), before })
    }
    /// Ends. Every process of the system must still run.
    pub fn stop(self) -> Result<Spent> {
        let seconds = self.begun.elapsed().as_secs_f64();
        let after = all(&self.system, &self.resting).context("the system under test")?;
        let [others, stolen, resting, system, load] = std::array::from_fn(|i| after[i] - self.before[i]);
        let others = others.max(0.0) / seconds;
        Ok(Spent { both: system + load, others, stolen: stolen / seconds, resting: resting.max(0.0) / seconds })
    }
}

/// Waits until processors and disks have next to nothing to do, or for as long as that can be expected.
pub fn rest() -> Result<()> {
    const LOOK: Duration = Duration::from_millis(200);
    const LOOKS: u32 = 15;
    /// Processors. Idle peers poll.
    const QUIET: f64 = 0.3;
    let waited = || Ok::<_, anyhow::Error>(machine()? + seconds(field(&stat()?, IO_WAIT))?);
    let mut before = waited()?;
    for _ in 0..LOOKS {
        std::thread::sleep(LOOK);
        let now = waited()?;
        if now - std::mem::replace(&mut before, now) <= QUIET * LOOK.as_secs_f64() {
            break;
        }
    }
    Ok(())
}

fn seconds(ticks: u64) -> Result<f64> {
    Ok(ticks as f64 / sysconf(SysconfVar::CLK_TCK)?.context("ticks a second")? as f64)
}
fn machine() -> Result<f64> {
    seconds(busy(&stat()?)?)
}
fn stat() -> Result<String> {
    std::fs::read_to_string("/proc/stat").context("read `/proc/stat`")
}
fn field(stat: &str, which: usize) -> u64 {
    stat.split_whitespace().nth(which).and_then(|n| n.parse().ok()).unwrap_or(0)
}

fn all(system: &[Pid], resting: &[Pid]) -> Result<[f64; 5]> {
    let ours = [&procfs::children(KTHREADD), system, resting, &[KTHREADD, Pid::this()]].concat();
    let others: u64 = procfs::all().into_iter().filter(|p| !ours.contains(p)).map(procfs::ticks_with_children).sum();
    let resting = resting.iter().copied().map(procfs::ticks_with_children).sum();
    Ok([
        seconds(others)?,
        seconds(field(&stat()?, STOLEN))?,
        seconds(resting)?,
        seconds(procfs::ticks(system)?)?,
        load()?,
    ])
}

/// Ticks in which a processor of this machine worked, or was taken away by the one that hosts it.
fn busy(stat: &str) -> Result<u64> {
    let line = stat.lines().next().context("`/proc/stat` is empty")?;
    let fields: Vec<u64> = line.split_whitespace().skip(1).map_while(|f| f.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = fields[..] else {
        anyhow::bail!("`/proc/stat` begins with `{line}`");
    };
    Ok(user + nice + system + irq + softirq + steal)
}

/// Seconds of this process and of the programs that it ran to their ends.
fn load() -> Result<f64> {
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
    fn waiting_is_no_work() {
        assert_eq!(busy("cpu  1 2 4 800 900 8 16 32 7 7\ncpu0 9 9 9\n").unwrap(), 63);
        assert!(busy("").is_err() && busy("cpu 1 2").is_err());
    }

    #[test]
    fn own_work_is_not_that_of_others() {
        let meter = Meter::start(Vec::new(), &[]).unwrap();
        let begun = Instant::now();
        let mut n = 0u64;
        while begun.elapsed().as_millis() < 200 {
            n = std::hint::black_box(n + 1);
        }
        assert!(meter.stop().unwrap().both > 0.0);
    }
}
