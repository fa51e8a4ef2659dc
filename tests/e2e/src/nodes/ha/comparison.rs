//! Measures the outages of one service under pstorage and under Pacemaker. The two clusters run at the same time.

use super::echo::{ADDRESS, Client};
use super::pacemaker::Pacemaker;
use crate::nodes::{Fixture, TIMEOUT};
use anyhow::{Context, Result, anyhow};
use std::path::Path;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::figure::{self, Target};
use testkit::hosts::Hosts;
use testkit::rng::Rng;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

pub(super) const HOSTS: usize = 3;
const SHORTEST_BUDGET_MS: u32 = 3000;

/// An HA manager that runs the echo service.
pub(super) trait Manager {
    fn hosts(&mut self) -> &mut Hosts;
    fn cut_power(&mut self, host: usize) -> Result<()>;
    fn restart(&mut self, host: usize) -> Result<()>;
    fn set_standby(&mut self, host: usize, is_on: bool) -> Result<()>;
    fn forget_failures(&mut self) -> Result<()>;
    /// Waits until all nodes are online, and nothing is left to do.
    fn settle(&mut self) -> Result<()>;
}

impl Manager for Fixture {
    fn hosts(&mut self) -> &mut Hosts {
        &mut self.hosts
    }

    fn cut_power(&mut self, host: usize) -> Result<()> {
        self.hosts.power_cut(host)
    }

    fn restart(&mut self, host: usize) -> Result<()> {
        self.restart_ha_host(host)?;
        self.cluster.wait_healthy(&mut self.hosts, host).map(drop)
    }

    fn set_standby(&mut self, host: usize, is_on: bool) -> Result<()> {
        self.run(1, &format!("ha node {} host{host}", if is_on { "standby" } else { "online" })).map(drop)
    }

    fn forget_failures(&mut self) -> Result<()> {
        self.run(1, "ha cleanup").map(drop)
    }

    fn settle(&mut self) -> Result<()> {
        self.wait_all_running(1, HOSTS).map(drop)
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    KilledNode,
    KilledService,
    PlannedMove,
}

const EVENTS: [Event; 3] = [Event::KilledNode, Event::KilledService, Event::PlannedMove];

/// In seconds, sorted.
struct Outages(Vec<f64>);

impl Outages {
    fn median(&self) -> f64 {
        median(self.0.iter().copied())
    }
}

impl std::fmt::Display for Outages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.3} s ({:.3} to {:.3})", self.median(), self.0[0], self.0[self.0.len() - 1])
    }
}

fn measure(manager: &mut impl Manager, client: &Client, event: Event, a: &Arguments) -> Result<Outages> {
    let (rng, mut outages) = (Rng::seeded(a.seed), Vec::new());
    for _ in 0..a.rounds.unwrap_or(10) {
        manager.settle()?;
        // The event falls at any point of a monitor's interval, or of a heartbeat's.
        let period_ms = if matches!(event, Event::KilledService) { 10_000 } else { 1000 };
        std::thread::sleep(Duration::from_millis(rng.below(period_ms)));
        let (outage, old) = client.measure(|old| match event {
            Event::KilledNode => manager.cut_power(old.host),
            Event::KilledService => {
                manager.hosts().host(old.host).run_ok(&["sh", "-c", &format!("kill -9 {}", old.pid)], TIMEOUT).map(drop)
            }
            Event::PlannedMove => manager.set_standby(old.host, true),
        })?;
        outages.push(outage.as_secs_f64());
        match event {
            Event::KilledNode => manager.restart(old.host)?,
            Event::KilledService => manager.settle().and_then(|()| manager.forget_failures())?,
            Event::PlannedMove => manager.set_standby(old.host, false)?,
        }
    }
    outages.sort_by(f64::total_cmp);
    Ok(Outages(outages))
}

/// Returns the outages of [`EVENTS`], and those of a killed node with the shortest failover budget.
fn measure_pstorage(dir: &Path, a: &Arguments) -> Result<(Vec<Outages>, Outages)> {
    let mut fx = Fixture::with_three_nodes(dir)?;
    fx.run(1, &format!("ha add echo --vip {ADDRESS}/24 -- {} ha-echo", std::env::current_exe()?.display()))?;
    let client = Client::start(&fx.hosts)?;
    let defaults = EVENTS.iter().map(|event| measure(&mut fx, &client, *event, a)).collect::<Result<_>>()?;
    let nodes: serde_json::Value = fx.run(1, "node list --json")?.parse()?;
    let old_timeout = nodes["failure_timeout_ms"].as_u64().context("`node list` shows no failure timeout")?;
    fx.run(1, &format!("set-config mds.failover.budget={SHORTEST_BUDGET_MS}"))?;
    // The leader goes by the old budget until the leases under that have expired.
    std::thread::sleep(Duration::from_millis(old_timeout));
    Ok((defaults, measure(&mut fx, &client, Event::KilledNode, a)?))
}

fn measure_pacemaker(dir: &Path, a: &Arguments) -> Result<(Vec<Outages>, String)> {
    let mut cluster = Pacemaker::start(&dir.join("pacemaker"))?;
    let (client, version) = (Client::start(cluster.hosts())?, cluster.version()?);
    Ok((EVENTS.iter().map(|event| measure(&mut cluster, &client, *event, a)).collect::<Result<_>>()?, version))
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let (ours, theirs) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| measure_pacemaker(work_dir.dir(), a));
        (measure_pstorage(work_dir.dir(), a), theirs.join())
    });
    let ((ours, shortest), (theirs, version)) = (ours?, theirs.map_err(|_| anyhow!("a thread has panicked"))??);
    let ratios = Vec::from_iter(ours.iter().zip(&theirs).map(|(ours, theirs)| ours.median() / theirs.median()));
    let describe = |i: usize| format!("{:?} {} against {}, a ratio of {:.3}", EVENTS[i], ours[i], theirs[i], ratios[i]);
    let line = format!(
        "medians beside {version}: {}; KilledNode with a budget of {SHORTEST_BUDGET_MS} ms {shortest}, a ratio of {:.3}",
        [0, 1, 2].map(describe).join("; "),
        shortest.median() / theirs[0].median()
    );
    // The default lease rules out the first target. The second shows a regression.
    figure::report("outage against Pacemaker's: killed node", ratios[0], "×", Target::AtMost(0.25));
    figure::report(
        "outage against Pacemaker's: killed node, given the default lease",
        ratios[0],
        "×",
        Target::AtMost(0.7),
    );
    figure::report("outage against Pacemaker's: killed service", ratios[1], "×", Target::AtMost(0.1));
    figure::report("outage against Pacemaker's: planned move", ratios[2], "×", Target::AtMost(1.0));
    work_dir.remove()?;
    Ok(line)
}
