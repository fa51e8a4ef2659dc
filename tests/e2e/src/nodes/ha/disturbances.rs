//! Twenty services on three hosts go through harmless disturbances, which must restart none, and through real failures, after
//! which they and the mounts must return by themselves.

use crate::nodes::{Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::address;
use testkit::process::wait_until;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const PARTS: [&str; 2] = ["harmless", "real"];
const HOSTS: usize = 3;
const SERVICES: usize = 20;
/// Longer than the failover budget.
const LONG: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug)]
enum Harmless {
    Flap,
    BrokenPath,
    AgentRestart,
    AgentCrash,
    LeaderChange,
    /// As in a rolling upgrade.
    RollingRestart,
}

impl Fixture {
    fn metadata_leader(&mut self) -> Result<usize> {
        let status = self.run(1, "status")?;
        let line = status.lines().find(|line| line.split_whitespace().nth(2) == Some("leader"));
        let is_on = |host: &usize| line.is_some_and(|line| line.contains(&format!("{}:", address(*host))));
        (1..=HOSTS).find(is_on).with_context(|| status.clone())
    }

    /// The signal spares the agent's HA manager.
    fn replace_agent(&mut self, host: usize, signal: Signal) -> Result<()> {
        kill(self.agent_process(host)?, signal)?;
        self.wait_for_exit(host, "agent")?;
        self.restart_ha_agent(host)
    }

    fn restart_server(&mut self, host: usize, server: &str) -> Result<()> {
        self.hosts.host(host).process(server).context("the server was started")?.terminate(TIMEOUT)?;
        self.cluster.start(&mut self.hosts, host, server)
    }

    fn disturb(&mut self, kind: Harmless, host: usize, rng: &Rng) -> Result<()> {
        match kind {
            Harmless::Flap => {
                self.hosts.isolate(host)?;
                std::thread::sleep(Duration::from_millis(500 + rng.below(1500)));
                self.hosts.reconnect(host)?;
                std::thread::sleep(Duration::from_secs(3));
            }
            Harmless::BrokenPath => {
                let leader = self.metadata_leader()?;
                let other = if host == leader { host % HOSTS + 1 } else { host };
                let directions = [(leader, other), (other, leader)];
                directions.iter().try_for_each(|(from, to)| self.hosts.cut(*from, *to))?;
                std::thread::sleep(LONG);
                directions.iter().try_for_each(|(from, to)| self.hosts.heal(*from, *to))?;
            }
            Harmless::AgentRestart => self.replace_agent(host, Signal::SIGINT)?,
            Harmless::AgentCrash => self.replace_agent(host, Signal::SIGKILL)?,
            Harmless::LeaderChange => {
                let leader = self.metadata_leader()?;
                self.restart_server(leader, "mds")?;
            }
            Harmless::RollingRestart => {
                for host in 1..=HOSTS {
                    ["mds", "cs"].into_iter().try_for_each(|server| self.restart_server(host, server))?;
                    self.replace_agent(host, Signal::SIGINT)?;
                    self.cluster.wait_healthy(&mut self.hosts, host)?;
                }
            }
        }
        Ok(())
    }

    fn fail_host(&mut self, host: usize, round: u64) -> Result<()> {
        match round % 3 {
            0 => self.hosts.power_cut(host)?,
            1 => self.hosts.isolate(host)?,
            _ => self.hosts.freeze(host)?,
        }
        self.wait_all_running(host % HOSTS + 1, HOSTS - 1)?;
        match round % 3 {
            // This is what a boot does.
            0 => self.restart_ha_host(host).and_then(|()| self.cluster.mount(&mut self.hosts, host, "").map(drop)),
            1 => self.hosts.reconnect(host),
            _ => self.hosts.thaw(host),
        }
    }

    /// Waits until all services run and all mounts work.
    fn wait_until_normal(&mut self) -> Result<()> {
        self.wait_all_running(1, HOSTS)?;
        self.cluster.wait_healthy(&mut self.hosts, 1)?;
        for host in 1..=HOSTS {
            let write = format!("date >>{}/host{host}", self.cluster.point().display());
            wait_until(&format!("the mount on host{host}"), TIMEOUT, || self.sh(host, &write).is_ok())?;
        }
        Ok(())
    }
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    use Harmless::*;
    a.validate_parts(&PARTS)?;
    let (work_dir, rng) = (WorkDir::create(a)?, Rng::seeded(a.seed));
    let mut fx = Fixture::with_three_nodes(work_dir.dir())?;
    let starts = fx.file("starts");
    fx.install("service", &format!("#!/bin/sh\necho $1 >>{}\nexec sleep infinity\n", starts.display()))?;
    ["volume create v --size 1M", "volume snapshot --engine csnap v@a"]
        .into_iter()
        .try_for_each(|args| fx.run(1, args).map(drop))?;
    (1..=HOSTS).try_for_each(|host| fx.cluster.mount(&mut fx.hosts, host, "").map(drop))?;
    (0..SERVICES).try_for_each(|n| fx.run(1, &format!("ha add s{n} -- service {n}")).map(drop))?;
    fx.wait_until_normal()?;

    let count = |part, default| if a.is_selected(part) { a.rounds.unwrap_or(default) } else { 0 };
    let (harmless, real, before) = (count("harmless", 100), count("real", 30), std::fs::read(&starts)?);
    let kinds = [Flap, BrokenPath, AgentRestart, AgentCrash, LeaderChange, Flap, AgentCrash, RollingRestart];
    for (round, kind) in (0..harmless).zip(kinds.into_iter().cycle()) {
        let host = 1 + rng.below(HOSTS as u64) as usize;
        let what = format!("disturbance {round}, {kind:?} on host{host}");
        fx.disturb(kind, host, &rng).and_then(|()| fx.wait_until_normal()).with_context(|| what.clone())?;
        let events = fx.run(1, "get-event --kind node-failed,node-fenced")?;
        ensure!(std::fs::read(&starts)? == before && !events.contains("host"), "{what} has caused a restart: {events}");
    }
    for round in 0..real {
        let host = 1 + rng.below(HOSTS as u64) as usize;
        // A host without services is not fenced.
        fx.run(host, &format!("ha move s0 host{host}")).ok();
        fx.fail_host(host, round)
            .and_then(|()| fx.wait_until_normal())
            .with_context(|| format!("failure {round} of host{host}"))?;
        let running: Result<Vec<_>> = (1..=HOSTS).map(|n| fx.sh(n, "pgrep -xf 'sleep infinity' || true")).collect();
        ensure!(running?.concat().lines().count() == SERVICES, "after failure {round}, not every service runs once");
    }
    drop(fx);
    work_dir.remove()?;
    Ok(format!("{harmless} disturbances restarted no service; all services and mounts returned after {real} failures"))
}
