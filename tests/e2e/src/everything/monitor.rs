//! Checks the progress and the errors of the workloads against the faults, and against what `status` says.

use super::layout::HOSTS;
use anyhow::{Error, Result, bail};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A workload may wait for the session of a dead client, which lasts 35 s, and for the recovery of its files.
const OUTAGE_LIMIT: Duration = Duration::from_secs(60);
/// How long `status` may report a healthy cluster throughout an outage.
const HEALTHY_LIMIT: Duration = Duration::from_secs(45);

/// The state of one workload.
struct Probe {
    /// Whether an error is a failure, unless a fault explains it.
    is_strict: bool,
    /// The host without which the current operation cannot complete.
    host: Option<usize>,
    completed: Instant,
    /// The start of the current outage, without the time that faults explain.
    waiting_since: Instant,
    /// The current outage, or an error in it, has been reported.
    is_reported: bool,
    longest: Duration,
    operations: u64,
}

#[derive(Default)]
struct State {
    probes: BTreeMap<String, Probe>,
    /// The hosts that a fault has affected, with the time of their recovery.
    victims: BTreeMap<usize, Option<Instant>>,
    /// Since when each `status` has reported a healthy cluster.
    healthy_since: Option<Instant>,
    problems: Vec<String>,
    is_aborted: bool,
}

impl State {
    fn is_affected(&self, host: usize, since: Instant) -> bool {
        self.victims.get(&host).is_some_and(|recovered| recovered.is_none_or(|at| at >= since))
    }

    /// Returns whether a fault has affected this host, or the whole cluster, since then.
    fn is_explained(&self, host: Option<usize>, since: Instant) -> bool {
        host.is_some_and(|host| self.is_affected(host, since)) || HOSTS.into_iter().all(|h| self.is_affected(h, since))
    }

    /// Returns the outages that have exceeded a limit since the last call.
    fn check_outages(&mut self, now: Instant) -> Vec<String> {
        let (mut probes, mut found) = (std::mem::take(&mut self.probes), Vec::new());
        for (name, probe) in probes.iter_mut().filter(|(_, probe)| !probe.is_reported) {
            if self.is_explained(probe.host, now) {
                probe.waiting_since = now;
            }
            let unnoticed = self.healthy_since.map(|since| now - since.max(probe.waiting_since));
            // Administrative commands also wait for each other, and for the hosts on which they have failed.
            let factor = if probe.is_strict { 1 } else { 3 };
            if now - probe.waiting_since > OUTAGE_LIMIT * factor {
                found.push(format!("{name} has made no progress for {:?}", OUTAGE_LIMIT * factor));
            } else if unnoticed > Some(HEALTHY_LIMIT * factor) {
                found.push(format!("`status` is healthy, but {name} has waited for {:?}", HEALTHY_LIMIT * factor));
            } else {
                continue;
            }
            probe.is_reported = true;
        }
        self.probes = probes;
        found
    }
}

pub struct Monitor {
    started: Instant,
    state: Mutex<State>,
}

impl Monitor {
    pub fn new() -> Monitor {
        Monitor { started: Instant::now(), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints a line with the time of day in UTC, as in the logs of the hosts.
    pub fn log(&self, text: &str) {
        let day = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() % 86_400;
        let elapsed = self.started.elapsed().as_secs();
        eprintln!("{:02}:{:02}:{:02} {elapsed:4} s  {text}", day / 3600, day / 60 % 60, day % 60);
    }

    /// Records a failure after which the test can go on.
    pub fn report(&self, problem: String) {
        self.log(&format!("FAILED: {problem}"));
        self.state().problems.push(problem);
    }

    /// Records a failure that ends the test, unless an earlier one has.
    pub fn abort(&self, error: &Error) {
        if !std::mem::replace(&mut self.state().is_aborted, true) {
            self.report(format!("{error:#}"));
        }
    }

    pub fn ensure_not_aborted(&self) -> Result<()> {
        if self.state().is_aborted {
            bail!("the test has failed");
        }
        Ok(())
    }

    pub fn problems(&self) -> Vec<String> {
        self.state().problems.clone()
    }

    pub fn add_victims(&self, hosts: &[usize]) {
        self.state().victims.extend(hosts.iter().map(|host| (*host, None)));
    }

    pub fn clear_victims(&self) {
        self.state().victims.values_mut().for_each(|recovered| _ = recovered.get_or_insert_with(Instant::now));
    }

    pub fn is_victim(&self, host: usize) -> bool {
        self.state().victims.get(&host) == Some(&None)
    }

    pub fn add_probe(&self, name: &str, is_strict: bool) {
        let (now, longest) = (Instant::now(), Duration::ZERO);
        let probe = Probe {
            is_strict,
            host: None,
            completed: now,
            waiting_since: now,
            is_reported: false,
            longest,
            operations: 0,
        };
        self.state().probes.insert(name.into(), probe);
    }

    /// Ends the checks of all workloads, and returns their figures.
    pub fn remove_probes(&self) -> String {
        let describe = |(name, probe): (String, Probe)| {
            format!("{name} {} operations, longest wait {:.1?}", probe.operations, probe.longest)
        };
        std::mem::take(&mut self.state().probes).into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Runs one attempt of a workload's operation, which depends on `host`.
    pub fn attempt<T>(&self, name: &str, host: Option<usize>, operation: impl FnOnce() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        self.state().probes.entry(name.into()).and_modify(|probe| probe.host = host);
        let result = operation();
        let mut state = self.state();
        let is_explained = state.is_explained(host, started);
        let Some(probe) = state.probes.get_mut(name).filter(|_| !is_explained || result.is_ok()) else { return result };
        let (now, is_strict) = (Instant::now(), probe.is_strict);
        let Err(error) = &result else {
            probe.longest = probe.longest.max(now - probe.waiting_since);
            (probe.completed, probe.waiting_since, probe.is_reported) = (now, now, false);
            probe.operations += 1;
            return result;
        };
        // A workload without a host fails over, which begins with errors.
        let is_new = host.is_some() && !(is_strict && std::mem::replace(&mut probe.is_reported, true));
        if is_new && !state.is_aborted {
            drop(state);
            let text = format!("{name}: {error:#}");
            if is_strict { self.report(text) } else { self.log(&text) }
        }
        result
    }

    /// Returns the workloads that have completed no operation since then.
    pub fn waiting_since(&self, since: Instant) -> Vec<String> {
        self.state().probes.iter().filter(|(_, probe)| probe.completed < since).map(|(name, _)| name.clone()).collect()
    }

    pub fn record_status(&self, is_healthy: bool) {
        let mut state = self.state();
        state.healthy_since = is_healthy.then(|| state.healthy_since.unwrap_or_else(Instant::now));
    }

    /// Must be called about once a second.
    pub fn check_outages(&self) {
        let found = self.state().check_outages(Instant::now());
        found.into_iter().for_each(|problem| self.report(problem));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    fn outages(monitor: &Monitor, seconds: u64) -> Vec<String> {
        monitor.state().check_outages(Instant::now() + Duration::from_secs(seconds))
    }

    #[test]
    fn only_a_fault_of_its_own_host_explains_an_error_or_an_outage() {
        let monitor = Monitor::new();
        monitor.add_probe("writer", true);
        monitor.add_victims(&[2]);
        let fail = |host| monitor.attempt("writer", Some(host), || Err::<(), _>(anyhow!("EIO"))).unwrap_err();
        fail(2);
        assert!(monitor.problems().is_empty() && outages(&monitor, 100).is_empty());
        (0..2).for_each(|_| _ = fail(3));
        assert_eq!(monitor.problems(), ["writer: EIO"]);
        monitor.attempt("writer", Some(3), || Ok(())).unwrap();
        assert_eq!((outages(&monitor, 50).len(), outages(&monitor, 70).len()), (0, 1));
    }

    #[test]
    fn a_healthy_status_during_an_outage_is_reported() {
        let monitor = Monitor::new();
        monitor.add_probe("writer", true);
        monitor.record_status(false);
        assert!(outages(&monitor, 50).is_empty());
        monitor.record_status(true);
        assert!(outages(&monitor, 50)[0].contains("`status` is healthy"));
    }
}
