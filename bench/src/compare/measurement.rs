//! Measures one system under one workload for one round.

use super::blocks::RunParams;
use super::cpu_meter::{self, CpuMeter};
use super::everyday::Round;
use super::fixtures::Fixtures;
use super::options::Options;
use super::profile::Recording;
use super::systems::{ReplicaState, System};
use super::threads::ThreadTimes;
use super::workloads::{Load, Workload};
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use testkit::process::wait_until;

/// How many times a measurement is attempted if the system loses replicas during it.
const MAX_ATTEMPTS: u32 = 3;
/// The timeout for re-replication. A server whose disk was slow receives no replicas for five minutes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(420);

/// The throughput and latencies of a load. Latencies that the load generator does not report are NaN.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadResult {
    /// The number of completed operations.
    pub count: u64,
    /// Operations per second.
    pub per_s: f64,
    /// The median latency in microseconds.
    pub p50_us: f64,
    /// The 99th percentile latency in microseconds.
    pub p99_us: f64,
    /// The maximum latency in microseconds.
    pub max_us: f64,
    /// For an everyday command, the seconds from its start to the end of a following syncfs.
    pub synced_s: Option<f64>,
}

impl LoadResult {
    /// Summarizes operations with these latencies in microseconds, which completed within `elapsed`.
    pub fn from_latencies(mut times: Vec<f64>, elapsed: Duration) -> LoadResult {
        times.sort_by(f64::total_cmp);
        let at =
            |part: f64| times.get((times.len().saturating_sub(1) as f64 * part) as usize).copied().unwrap_or(f64::NAN);
        let per_s = times.len() as f64 / elapsed.as_secs_f64();
        LoadResult {
            count: times.len() as u64,
            per_s,
            p50_us: at(0.5),
            p99_us: at(0.99),
            max_us: at(1.0),
            synced_s: None,
        }
    }
    /// Returns the result of a load that reports no latencies.
    pub fn from_rate(count: u64, per_s: f64) -> LoadResult {
        LoadResult { count, per_s, p50_us: f64::NAN, p99_us: f64::NAN, max_us: f64::NAN, synced_s: None }
    }
    /// Returns the duration of the load in seconds.
    pub fn seconds(&self) -> f64 {
        self.count as f64 / self.per_s
    }
    /// Prints the result of a load that runs in its own process.
    pub fn print(&self) {
        println!("{}", json!([self.count, self.per_s, self.p50_us, self.p99_us, self.max_us]));
    }
    /// Parses the output of [`Self::print`].
    pub fn parse(output: &str) -> Result<LoadResult> {
        let (count, per_s, p50_us, p99_us, max_us) =
            serde_json::from_str(output).with_context(|| format!("unexpected output from the load: {output}"))?;
        Ok(LoadResult { count, per_s, p50_us, p99_us, max_us, synced_s: None })
    }
}

/// The result of one round of one workload on one system.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// The workload's name.
    pub workload: &'static str,
    /// The system's name.
    pub system: &'static str,
    /// How the system was configured.
    pub mode: String,
    /// The zero-based round.
    pub round: u64,
    pub done: LoadResult,
    /// The CPU time per operation of the servers, mount and load generator, in microseconds.
    pub cpu_us: f64,
    /// The part of it that each thread of pstorage's chunk servers, gateway and mount has used.
    pub threads: BTreeMap<String, f64>,
    /// The average number of CPUs used by unrelated processes.
    pub others: f64,
    /// The average number of CPUs stolen by the hypervisor.
    pub stolen: f64,
    /// The average number of CPUs used by the systems that were not being measured.
    pub idle_systems: f64,
}

/// Runs one measurement. `every` holds the processes of all systems.
pub fn measure(
    s: &mut dyn System,
    every: &[Pid],
    workload: &Workload,
    round: u64,
    options: &Options,
    fixtures: &Fixtures<'_>,
) -> Result<Measurement> {
    s.configure(workload)?;
    while_fully_replicated(s, System::replica_state, |s| measure_once(s, every, workload, round, options, fixtures))
}

/// Repeats `measure` until the system stays fully replicated throughout. A degraded system writes less, which would
/// inflate its result.
fn while_fully_replicated<S: ?Sized, T>(
    s: &mut S,
    replicas: impl Fn(&mut S) -> Result<ReplicaState>,
    mut measure: impl FnMut(&mut S) -> Result<T>,
) -> Result<T> {
    for _ in 0..MAX_ATTEMPTS {
        let mut before = Ok(ReplicaState::default());
        wait_until("full replication", RECOVERY_TIMEOUT, || {
            before = replicas(s);
            !before.as_ref().is_ok_and(|c| c.degraded > 0)
        })?;
        let (before, measured) = (before?, measure(s)?);
        if replicas(s)? == before {
            return Ok(measured);
        }
        println!("discarding the measurement because the system was degraded during it");
    }
    bail!("replicas were lost in all {MAX_ATTEMPTS} attempts; check whether the disk stalls for seconds at a time")
}

fn measure_once(
    s: &mut dyn System,
    every: &[Pid],
    workload: &Workload,
    round: u64,
    options: &Options,
    fixtures: &Fixtures<'_>,
) -> Result<Measurement> {
    let (directory, scratch) = (s.directory(), fixtures.scratch);
    let extent = RunParams { mib: options.mib(), seconds: options.seconds(workload), seed: round + 1 };
    match &workload.load {
        Load::Blocks(_) => s.fill(&extent, scratch)?,
        Load::Metadata(n) => n.prepare(&directory)?,
        Load::Pgbench => fixtures.postgres().prepare(s.sandbox())?,
        Load::Everyday(command) => Round::new(fixtures.sources(), s.sandbox(), round).prepare(*command)?,
    }
    // Write back the previous system's dirty pages now, so that they do not slow this one down.
    nix::unistd::sync();
    cpu_meter::wait_for_idle(options.settle_time(workload))?;
    let recording = options.profile.as_ref().map(|_| Recording::start(scratch)).transpose()?;
    let threads_before = ThreadTimes::sample(&s.processes());
    let meter = CpuMeter::start(s.processes(), every)?;
    let done = match &workload.load {
        Load::Blocks(b) => s.load(b, &extent, scratch)?,
        Load::Metadata(n) => n.run(&directory)?,
        Load::Pgbench => fixtures.postgres().run(s.sandbox(), extent.seconds)?,
        Load::Everyday(command) => Round::new(fixtures.sources(), s.sandbox(), round).run(*command)?,
    };
    if let Some((recording, name)) = recording.zip(options.profile.as_ref()) {
        let to = options.out.join(format!("profiles/{}-{name}.svg", workload.name));
        recording.draw(&format!("{}, {name}: {:.0}/s", workload.title, done.per_s), &to)?;
    }
    // Include the CPU time of work that the system defers.
    cpu_meter::wait_for_idle(options.settle_time(workload))?;
    let spent = meter.stop()?;
    if let Load::Everyday(command) = workload.load {
        Round::new(fixtures.sources(), s.sandbox(), round).verify(command)?;
    }
    let cpu_us = spent.seconds * 1e6 / done.count.max(1) as f64;
    Ok(Measurement {
        workload: workload.name,
        system: s.name(),
        mode: s.mode(),
        round,
        done,
        cpu_us,
        threads: ThreadTimes::sample(&s.processes()).per_operation(&threads_before, done.count),
        others: spent.others,
        stolen: spent.stolen,
        idle_systems: spent.idle_systems,
    })
}

impl Measurement {
    /// Returns the measurement as a line of `figures.jsonl`.
    pub fn json(&self) -> Value {
        let d = &self.done;
        json!({
            "row": self.workload, "system": self.system, "mode": self.mode, "round": self.round, "count": d.count, "per_s": d.per_s,
            "p50_us": d.p50_us, "p99_us": d.p99_us, "max_us": d.max_us, "cpu_us": self.cpu_us, "others": self.others,
            "stolen": self.stolen, "resting": self.idle_systems, "synced_s": d.synced_s, "threads_us": self.threads,
        })
    }
}
impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (d, round) = (&self.done, self.round + 1);
        write!(f, "round {round}  {:18} {:9} {:7.0}/s  ", self.workload, self.system, d.per_s)?;
        if let Some(synced) = d.synced_s {
            write!(f, "{:7.3} s, with syncfs {synced:7.3} s  ", d.seconds())?;
        } else if !d.max_us.is_nan() {
            write!(f, "p50 {:6.0} us  p99 {:6.0} us  max {:7.0} us  ", d.p50_us, d.p99_us, d.max_us)?;
        }
        write!(f, "cpu {:5.0} us  stolen {:.2}  others {:.2}", self.cpu_us, self.stolen, self.others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the accepted attempt, for a system that reports these (degraded, fetched) states in turn.
    fn accepted_attempt(states: &[(u64, u64)]) -> Result<u32> {
        let (mut states, mut tries) = (states.iter(), 0);
        let next = |states: &mut std::slice::Iter<'_, _>| {
            let &(degraded, fetched) = states.next().expect("the state was queried too often");
            Ok(ReplicaState { degraded, fetched })
        };
        while_fully_replicated(&mut states, next, |_| {
            tries += 1;
            Ok(tries)
        })
    }

    #[test]
    fn only_fully_replicated_attempts_count() {
        assert_eq!(
            accepted_attempt(&[(1, 0), (0, 5), (0, 5)]).unwrap(),
            1,
            "an earlier loss must be repaired before measuring"
        );
        assert_eq!(
            accepted_attempt(&[(0, 0), (1, 0), (0, 5), (0, 5)]).unwrap(),
            2,
            "the system is degraded after the first attempt"
        );
        assert_eq!(
            accepted_attempt(&[(0, 0), (0, 5), (0, 5), (0, 5)]).unwrap(),
            2,
            "a replica was lost and repaired during the first attempt"
        );
        assert!(accepted_attempt(&[(0, 0), (0, 1), (0, 1), (0, 2), (0, 2), (0, 3)]).is_err());
    }
}
