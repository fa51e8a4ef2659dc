//! Notices a server that runs, but does not serve its shares or does not answer.
//!
//! A server that waits for the cluster cannot answer either, and a restart would not help it. Silence therefore counts only while
//! the kernel has no request pending on the share's mounts.

use super::probe::{Health, Probe};
use super::sandbox::{self, ROOT};
use anyhow::{Context, Result, bail};
use rustix::mount::{MountFlags, mount};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The time between two probes, and the limit of each.
const INTERVAL: Duration = Duration::from_secs(5);
/// The time until a refusal is tried again, while the server starts.
const START_INTERVAL: Duration = Duration::from_millis(200);
/// Probes are counted instead of seconds, so that a pause of the whole host is one miss.
const MISSES_MAX: u32 = 6;
const REFUSALS_MAX: u32 = 3;
/// Where the kernel's list of FUSE connections is mounted.
const CONNECTIONS: &str = "/run/pstorage-share/connections";

/// What the probes have shown so far.
#[derive(Default)]
struct Findings {
    has_served: bool,
    has_warned: bool,
    misses: u32,
    refusals: u32,
}

impl Findings {
    /// `None` stands for a server that waits for the cluster. Fails if the server has to be restarted.
    fn add(&mut self, health: Option<Health>) -> Result<()> {
        self.misses = if health == Some(Health::Silent) { self.misses + 1 } else { 0 };
        match health {
            Some(Health::Silent) if self.misses >= MISSES_MAX => bail!(
                "the server has not answered for {} s, although it was not waiting for the cluster",
                (INTERVAL * MISSES_MAX).as_secs()
            ),
            Some(Health::Silent) | None => {}
            Some(Health::Refusing(reason)) => {
                self.refusals += 1;
                if self.refusals >= REFUSALS_MAX {
                    bail!("{reason}");
                }
            }
            Some(Health::Serving) => {
                self.has_served = true;
                self.refusals = 0;
            }
            Some(Health::Unknown(reason)) => {
                self.has_served = true;
                if !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!("the server answers, but the monitor cannot check its shares: {reason}");
                }
            }
        }
        Ok(())
    }
}

/// Its thread ends with the first probe after it is dropped.
pub struct Watchdog {
    results: Receiver<Option<Health>>,
    findings: Findings,
}

impl Watchdog {
    /// The server must be listening.
    pub fn start(probe: Probe, address: SocketAddr, is_starting: bool) -> Result<Watchdog> {
        let warn = |e: &io::Error| tracing::warn!("a server that hangs will not be noticed: {e}");
        let files = pending_request_files().inspect_err(warn).ok();
        let is_busy = |file: &String| std::fs::read(file).is_ok_and(|count| count != b"0\n");
        let is_waiting = move || files.as_ref().is_none_or(|files| files.iter().any(is_busy));
        let (sender, results) = sync_channel(1);
        let watch = move || repeat_probe(&probe, address, is_starting, is_waiting, &sender);
        std::thread::Builder::new().name("watchdog".into()).spawn(watch).context("cannot start the monitor")?;
        Ok(Watchdog { results, findings: Findings::default() })
    }

    /// Returns whether the server has served the probe. Fails if the server has to be restarted.
    pub fn check(&mut self) -> Result<bool> {
        self.results.try_iter().try_for_each(|health| self.findings.add(health))?;
        Ok(self.findings.has_served)
    }
}

/// Decides when to probe, and whether silence counts.
struct Prober {
    is_starting: bool,
    /// The probes to leave out while the server waits for the cluster. Each would occupy one of its threads or processes.
    skips: u32,
}

impl Prober {
    /// Returns `None` if the server waits for the cluster.
    fn probe(&mut self, run: impl FnOnce() -> Health, is_waiting: impl Fn() -> bool) -> Option<Health> {
        if self.skips > 0 && is_waiting() {
            self.skips -= 1;
            return None;
        }
        let health = Some(run()).filter(|health| *health != Health::Silent || !is_waiting());
        self.skips = if health.is_none() && !self.is_starting { MISSES_MAX } else { 0 };
        self.is_starting &= !matches!(health, Some(Health::Serving | Health::Unknown(_)));
        health
    }
}

fn repeat_probe(
    probe: &Probe,
    address: SocketAddr,
    is_starting: bool,
    is_waiting: impl Fn() -> bool,
    results: &SyncSender<Option<Health>>,
) {
    let mut prober = Prober { is_starting, skips: 0 };
    loop {
        let started = Instant::now();
        let health = prober.probe(|| probe.run(address, INTERVAL), &is_waiting);
        let is_hurried = prober.is_starting && health != Some(Health::Silent);
        if results.send(health).is_err() {
            return;
        }
        std::thread::sleep(if is_hurried { START_INTERVAL } else { INTERVAL.saturating_sub(started.elapsed()) });
    }
}

/// Returns, for each mount of the share, the file with the number of its unanswered requests.
fn pending_request_files() -> io::Result<Vec<String>> {
    if !Path::new(CONNECTIONS).exists() {
        sandbox::create_directory(CONNECTIONS, 0o700)?;
        mount("fusectl", CONNECTIONS, "fusectl", MountFlags::NOSUID | MountFlags::NODEV, c"")?;
    }
    let own = host::mountinfo::table()?.into_iter().filter(|mount| mount.point.starts_with(ROOT));
    let file = |number: &str| Some(format!("{CONNECTIONS}/{}/waiting", number.strip_prefix("0:")?));
    Ok(own.filter(|mount| mount.kind == "fuse.pstorage").filter_map(|mount| file(&mount.number)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_or_a_wait_for_the_cluster_starts_the_count_again() {
        let mut findings = Findings::default();
        for interruption in [Some(Health::Serving), None, None] {
            (1..MISSES_MAX).for_each(|_| findings.add(Some(Health::Silent)).unwrap());
            findings.add(interruption).unwrap();
        }
        (1..MISSES_MAX).for_each(|_| findings.add(Some(Health::Silent)).unwrap());
        assert!(findings.add(Some(Health::Silent)).is_err());
    }

    #[test]
    fn silence_counts_only_after_the_wait_for_the_cluster() {
        let (mut prober, mut findings) = (Prober { is_starting: false, skips: 0 }, Findings::default());
        let is_restarted = |turn: &u32| {
            let health = if *turn == 6 { Health::Serving } else { Health::Silent };
            findings.add(prober.probe(|| health, || (10..=100).contains(turn))).is_err()
        };
        assert_eq!((1..1000).find(is_restarted), Some(100 + MISSES_MAX));
    }

    #[test]
    fn a_server_that_refuses_its_share_has_not_served() {
        let mut findings = Findings::default();
        let refusal = || Some(Health::Refusing("no export".into()));
        (1..REFUSALS_MAX).for_each(|_| findings.add(refusal()).unwrap());
        assert!(!findings.has_served);
        assert!(findings.add(refusal()).unwrap_err().to_string().contains("no export"));
    }
}
