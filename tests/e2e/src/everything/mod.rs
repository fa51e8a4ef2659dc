//! Two sites with three hosts each and a witness run the packaged services. They have PostgreSQL under HA, volumes over NBD and
//! iSCSI, snapshots, erasure coding, mounts, a share, backups and a mirror. Their disks are unequal, and more than 70 % full.
//! One fault follows another, and only the advice of `status` restarts a server. The cluster must tolerate each fault, so a lost
//! write, a wrong byte, a long outage or an error on an unaffected host is a failure.
//!
//! The parts for `--only` are the [kinds of faults](schedule::KINDS), and the steps that happen once: `upgrade`,
//! `replace` and `blackout`.

mod adviser;
mod ballast;
mod copies;
mod database;
mod faults;
mod files;
mod initiator;
mod layout;
mod leaks;
mod monitor;
mod operator;
mod schedule;
mod share;
mod site;
mod status;
mod volumes;
mod workload;

use crate::operations::debian_package::build_package;
use adviser::Adviser;
use anyhow::{Context, Result, ensure};
use ballast::Ballast;
use layout::{HOSTS, REPLACED_HOST, host_named};
use schedule::{Fault, KINDS, Roles, Schedule};
use site::Site;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::released::{self, PREVIOUS_RELEASE};
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;
use workload::Workloads;

const DEFAULT_SECONDS: u64 = 3600;
const STEPS: [&str; 3] = ["upgrade", "replace", "blackout"];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[&KINDS[..], &STEPS].concat())?;
    let work_dir = WorkDir::create(a)?;
    let package = build_package(&Product::install(work_dir.dir())?, work_dir.dir())?;
    // Another test may build its package in the same place.
    let new = work_dir.dir().join("pstorage.deb");
    std::fs::copy(package, &new)?;
    let first = if a.is_selected("upgrade") { released::package(PREVIOUS_RELEASE)? } else { new.clone() };

    let site = Arc::new(Site::new(work_dir.dir(), a.seed)?);
    let watched = site.clone();
    std::thread::spawn(move || {
        while watched.monitor.ensure_not_aborted().is_ok() {
            watched.monitor.check_outages();
            std::thread::sleep(Duration::from_secs(1));
        }
    });
    let result = Soak::start(&site, a, &first).and_then(|soak| soak.run(a, &new));
    if let Err(error) = &result {
        site.monitor.abort(error);
        save_state(&site);
    }
    report_panics(&site);
    site.destroy();
    let problems = site.monitor.problems();
    ensure!(problems.is_empty(), "{} failures with seed {}, first: {}", problems.len(), a.seed, problems[0]);
    work_dir.remove()?;
    result
}

/// Keeps what the logs do not show. The cluster may not respond.
fn save_state(site: &Site) {
    let script = "for command in status 'status --json' 'ha status' 'node list' 'iscsi list' 'csnap status' 'volume list' \
                  'disk list' 'site list' jobs get-event; do timeout 20 pstorage $command || true; done &>state.txt";
    _ = site.run(site.pick(HOSTS), script);
}

fn report_panics(site: &Site) {
    let search = ["-c", "grep -r -A 1 'panicked at' hosts/*/logs || true"];
    match testkit::tools::run_in(&site.dir, "sh", search) {
        Ok(found) if found.is_empty() => {}
        Ok(found) => site.monitor.report(found),
        Err(error) => site.monitor.abort(&error),
    }
}

struct Soak {
    site: Arc<Site>,
    workloads: Workloads,
    ballast: Ballast,
    rng: Rng,
    faults: usize,
}

impl Soak {
    fn start(site: &Arc<Site>, a: &Arguments, package: &Path) -> Result<Soak> {
        operator::create_cluster(site, package)?;
        site.monitor.log("the cluster runs");
        let mut workloads = Workloads::new(site);
        let shared = workloads.shared.clone();
        workloads.spawn(database::Database::start(site)?);
        workloads.spawn(volumes::Volumes::start(site, &shared, a.seed)?);
        for (index, name) in (1..).zip(["files-a", "files-b"]) {
            workloads.spawn(files::Files::start(site, name, Rng::from_parts(&[a.seed, index]))?);
        }
        workloads.spawn(status::StatusPoller(site.clone()));
        copies::set_up(site, package)?;
        shared.has_copies.store(true, SeqCst);
        workloads.spawn(share::Share::start(site)?);
        let (ballast, rng) = (Ballast::default(), Rng::from_parts(&[a.seed, 0]));
        let mut soak = Soak { site: site.clone(), workloads, ballast, rng, faults: 0 };
        soak.wait_for_recovery()?;
        soak.ballast.adjust(site)?;
        site.monitor.log("the cluster is filled");
        Ok(soak)
    }

    fn run(mut self, a: &Arguments, package: &Path) -> Result<String> {
        let site = self.site.clone();
        let (started, length) = (Instant::now(), Duration::from_secs(a.seconds.unwrap_or(DEFAULT_SECONDS)));
        if a.is_selected("upgrade") {
            self.upgrade(package)?;
        }
        operator::clear_warnings(&site, &["upgrade finalize"])?;
        self.wait_for_recovery()?;

        let mut schedule = Schedule::new(a.seed, KINDS.into_iter().filter(|kind| a.is_selected(kind)).collect());
        let (mut replaces, mut has_blackout) = (a.is_selected("replace"), a.is_selected("blackout"));
        let mut usage = leaks::Usage::default();
        while started.elapsed() < length || replaces || has_blackout {
            let is_second_half = started.elapsed() > length / 2;
            if replaces && started.elapsed() > length / 4 {
                replaces = false;
                let what = format!("host{REPLACED_HOST} is replaced");
                self.disturb(&what, &[REPLACED_HOST], || operator::replace(&site, REPLACED_HOST, package))?;
            } else if has_blackout && started.elapsed() > length / 3 {
                has_blackout = false;
                self.black_out()?;
            } else if let Some((fault, seconds)) = schedule.next(self.roles()?, is_second_half) {
                self.inject(fault, seconds)?;
            } else {
                self.wait_for_recovery()?;
            }
            if is_second_half {
                usage.sample(&site)?;
            }
        }

        site.monitor.log("the final checks begin");
        operator::clear_warnings(&site, &[])?;
        self.ballast.adjust(&site)?;
        let (seconds, faults, processes) = (started.elapsed().as_secs(), self.faults, usage.check(&site));
        let figures = site.monitor.remove_probes();
        site.monitor.log(&figures);
        self.workloads.finish()?;
        copies::check_and_remove(&site)?;
        operator::scrub(&site)?;
        let space = self.ballast.finish(&site)?;
        leaks::check_space(&site)?;
        leaks::check_processes(&site)?;
        let usage = match processes {
            0 if seconds >= 3600 => anyhow::bail!("no process has enough samples of its memory and descriptors"),
            0 => "the run was too short to check memory and descriptors".into(),
            _ => format!("memory and descriptors of {processes} processes were flat"),
        };
        Ok(format!("{faults} faults in {seconds} s; {space}; {usage}; {figures}"))
    }

    /// Upgrades one host after another. Two hosts fail while the releases are mixed, one for so long that its data is
    /// re-replicated.
    fn upgrade(&mut self, package: &Path) -> Result<()> {
        let (site, mut left) = (self.site.clone(), Vec::from_iter(HOSTS));
        while !left.is_empty() {
            let host = left.swap_remove(self.rng.below(left.len() as u64) as usize);
            self.disturb(&format!("host{host} is upgraded"), &[host], || operator::upgrade(&site, host, package))?;
            match left[..] {
                [_, _, _, _] => self.inject(Fault::PowerCut(host), 8)?,
                [old, _] => self.inject(Fault::PowerCut(old), 45)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn black_out(&mut self) -> Result<()> {
        self.workloads.shared.is_synchronous.store(true, SeqCst);
        // The first request that completes may have been sent earlier.
        (0..2).try_for_each(|_| self.wait_for_recovery())?;
        self.inject(Fault::Blackout, 3)?;
        self.workloads.shared.is_synchronous.store(false, SeqCst);
        Ok(())
    }

    fn roles(&self) -> Result<Roles> {
        self.site.retry("PostgreSQL and a leader to run", || {
            let (ha, hosts) = (self.site.json(1, "ha status")?, self.site.json(1, "host list")?);
            let database = status::items(&ha["resources"]).find(|resource| resource["name"] == "db");
            let is_leader = |server: &serde_json::Value| server["state"] == "leader";
            let leader =
                status::items(&hosts["hosts"]).find(|host| status::items(&host["metadata_servers"]).any(is_leader));
            Ok(Roles {
                database: database.and_then(|db| host_named(db["node"].as_str()?)).context("PostgreSQL has no host")?,
                leader: leader.and_then(|host| host_named(host["name"].as_str()?)).context("no host has the leader")?,
            })
        })
    }

    fn inject(&mut self, fault: Fault, seconds: u64) -> Result<()> {
        self.faults += 1;
        self.ballast.adjust(&self.site)?;
        let site = &self.site;
        self.disturb(&format!("{fault:?} for {seconds} s"), &fault.victims(), || {
            fault.inject(site, &self.rng)?;
            for _ in 0..seconds {
                site.monitor.ensure_not_aborted()?;
                std::thread::sleep(Duration::from_secs(1));
            }
            fault.undo(site)
        })
    }

    fn disturb(&self, what: &str, victims: &[usize], action: impl FnOnce() -> Result<()>) -> Result<()> {
        let monitor = &self.site.monitor;
        monitor.log(what);
        monitor.add_victims(victims);
        action().with_context(|| what.to_owned())?;
        let ended = Instant::now();
        self.wait_for_recovery().with_context(|| format!("after {what}"))?;
        monitor.clear_victims();
        monitor.log(&format!("  recovered after {:.0?}", ended.elapsed()));
        Ok(())
    }

    /// Waits until each workload has made progress, and the cluster tolerates the next fault.
    fn wait_for_recovery(&self) -> Result<()> {
        let (site, since) = (&self.site, Instant::now());
        let mut adviser = Adviser::default();
        site.retry("the workloads", || {
            adviser.follow(site)?;
            let waiting = site.monitor.waiting_since(since);
            ensure!(waiting.is_empty(), "{waiting:?} make no progress");
            Ok(())
        })?;
        site.retry("the recovery", || adviser.follow(site).and_then(|_| status::ensure_recovered(site)))
    }
}
