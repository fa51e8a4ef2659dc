//! Five hosts run the four server groups of a PVFS2 cluster, from a configuration in Heartbeat's dialect. The fifth is a
//! spare. The daemon of each group is PostgreSQL, on which a client commits transactions.
//!
//! In the part `power`, the real `fence_apc_snmp` switches a power strip that is simulated behind `snmpd`.

mod commands;
mod setup;

use super::{Fault, RECONNECT_STORAGE, compare_journal, describe_outages, ensure_sequential, instance_of};
use crate::nodes::{Fixture, POLL_INTERVAL, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::tools::run_in;
use testkit::work_dir::WorkDir;

const PARTS: [&str; 2] = ["power", "storage"];
/// The last one is the spare, and each other is the home of the group before its number.
const HOSTS: usize = 5;
const GROUPS: [&str; 4] = ["server0", "server1", "server2", "server3"];
const FAULTS: [Fault; 4] = [Fault::PowerCut, Fault::Freeze, Fault::Partition, Fault::StorageCut];
/// How long nothing may start without a majority. It is several failover budgets.
const OBSERVATION: Duration = Duration::from_secs(15);

struct Test {
    fx: Fixture,
    has_strip: bool,
    is_on: [bool; HOSTS + 1],
    fences: usize,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS)?;
    let work_dir = WorkDir::create(a)?;
    let run = |part| (part, run_part(&work_dir.dir().join(part), part == "power", a.rounds.unwrap_or(4) as usize));
    let results = Vec::from_iter(PARTS.into_iter().filter(|part| a.is_selected(part)).map(run));
    work_dir.finish(&results)
}

fn run_part(dir: &Path, has_strip: bool, rounds: usize) -> Result<String> {
    let (fx, _outside) = setup::start(dir, has_strip)?;
    let (mut test, mut outages) = (Test { fx, has_strip, is_on: [true; HOSTS + 1], fences: 0 }, Vec::new());
    // Twenty rounds give each host each fault.
    for (fault, host) in FAULTS.into_iter().cycle().zip((1..=HOSTS).cycle()).take(rounds) {
        outages.push((fault, test.survive(fault, host).with_context(|| format!("{fault:?} on host{host}"))?));
    }
    test.lose_several()?;
    test.send_home()?;
    commands::run(&mut test).context("the commands")?;
    let (lines, fences) = (test.check()?, test.fences);
    Ok(format!(
        "outages: {}; {fences} power fences; {lines} committed transactions survived",
        describe_outages(&outages)
    ))
}

/// Shows whether a commit waits for the storage, or has never reached its server.
fn print_database_processes() {
    let listing = run_in(Path::new("/"), "ps", ["-C", "postgres,psql", "-o", "etimes,stat,wchan:24,args"]);
    eprintln!("{}", listing.unwrap_or_else(|error| format!("{error:#}")));
}

impl Test {
    /// Acts as the power strip until `is_done`.
    fn serve_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Test) -> bool) -> Result<()> {
        wait_until(what, TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL / 10);
            for host in 1..=HOSTS {
                let request = self.fx.file(&format!("cut-{host}"));
                if request.exists() && self.cut(host).is_ok() {
                    self.fences += usize::from(std::fs::rename(request, self.fx.file(&format!("off-{host}"))).is_ok());
                }
            }
            is_done(self)
        })
        .inspect_err(|_| print_database_processes())?;
        Ok(())
    }

    fn cut(&mut self, host: usize) -> Result<()> {
        if std::mem::take(&mut self.is_on[host]) { self.fx.hosts.power_cut(host) } else { Ok(()) }
    }

    fn instance(&self, group: &str) -> Option<String> {
        self.fx.acknowledged(group).lines().last().map(|line| instance_of(line).to_owned())
    }

    /// Waits for a further commit, and returns its host.
    fn host_of(&mut self, group: &str) -> Result<usize> {
        let before = self.fx.acknowledged(group);
        self.serve_until(&format!("{group} to commit"), |test| test.fx.acknowledged(group) != before)?;
        self.fx.wait_for_new_instance(group, "")
    }

    fn send_home(&mut self) -> Result<()> {
        for (index, group) in GROUPS.into_iter().enumerate() {
            if self.host_of(group)? != index + 1 {
                self.fx.run(1, &format!("ha move {group} host{}", index + 1))?;
            }
        }
        Ok(())
    }

    /// Returns the time until the group of the host commits again.
    fn survive(&mut self, fault: Fault, lost: usize) -> Result<Duration> {
        self.send_home()?;
        let (group, free) = GROUPS.get(lost - 1).map_or((GROUPS[0], 1), |group| (*group, HOSTS));
        if lost == HOSTS {
            self.fx.run(1, &format!("ha move {group} host{HOSTS}"))?;
        }
        ensure!(self.host_of(group)? == lost, "{group} is not on host{lost}");
        let (before, fences) = (self.instance(group), self.fences);
        let started = self.fx.inject(fault, lost, group)?;
        self.is_on[lost] = fault != Fault::PowerCut;
        self.serve_until(&format!("{group} to recover"), |test| test.instance(group) != before)?;
        let outage = started.elapsed();
        let needs_fence = self.has_strip && fault != Fault::StorageCut;
        ensure!(!needs_fence || self.fences > fences, "{group} was recovered without a power fence");
        let host = self.host_of(group)?;
        ensure!(host == free, "{group} went to host{host}, although host{free} was free");
        match fault {
            Fault::Freeze if self.is_on[lost] => {
                // The frozen instance still exists. The journal shows whether it has written anything.
                std::fs::remove_file(self.fx.file(&format!("{group}.twice")))
                    .context("the frozen instance had no lock")?;
                self.fx.hosts.thaw(lost)?;
            }
            Fault::Partition if self.is_on[lost] => self.fx.hosts.reconnect(lost)?,
            Fault::StorageCut if self.is_on[lost] => _ = self.fx.sh(lost, RECONNECT_STORAGE)?,
            _ => {}
        }
        self.restart_hosts()?;
        self.fx.run(1, "ha cleanup")?;
        self.check()?;
        Ok(outage)
    }

    fn restart_host(&mut self, host: usize) -> Result<()> {
        self.is_on[host] = true;
        self.fx.restart_ha_host(host)
    }

    fn restart_hosts(&mut self) -> Result<()> {
        while let Some(host) = (1..=HOSTS).find(|host| !self.is_on[*host]) {
            self.restart_host(host)?;
        }
        self.fx.wait_all_running(1, HOSTS)?;
        self.fx.cluster.wait_healthy(&mut self.fx.hosts, 1).map(drop)
    }

    /// Checks that all groups run once and have lost nothing. Returns the number of acknowledged commits.
    fn check(&mut self) -> Result<usize> {
        let mut lines = 0;
        for (index, group) in GROUPS.into_iter().enumerate() {
            let host = self.host_of(group)?;
            ensure!(!self.fx.file(&format!("{group}.twice")).exists(), "two instances of {group} have run at once");
            let (acknowledged, sql) = (self.fx.acknowledged(group), self.fx.file("bin/sql"));
            ensure_sequential(&format!("the acknowledgements of {group}"), &acknowledged)?;
            let query = "select instance || ' ' || n from journal order by n";
            let journal =
                self.fx.sh(host, &format!("{} {} -c \"{query}\"", sql.display(), setup::address_of(index)))?;
            lines += compare_journal(group, &journal, &acknowledged)?;
        }
        Ok(lines)
    }

    /// Everything runs without two hosts, and nothing without three.
    fn lose_several(&mut self) -> Result<()> {
        self.send_home()?;
        let before = GROUPS.map(|group| self.instance(group));
        [1, 2].into_iter().try_for_each(|host| self.cut(host))?;
        self.serve_until("two groups to recover", |test| (0..2).all(|i| test.instance(GROUPS[i]) != before[i]))?;
        self.check()?;

        self.cut(3)?;
        let locks = GROUPS.map(|group| self.fx.file(&format!("{group}.lock")));
        let is_stopped =
            || locks.iter().all(|lock| std::fs::File::open(lock).is_ok_and(|file| file.try_lock().is_ok()));
        self.serve_until("all groups to stop", |_| is_stopped())?;
        let started = Instant::now();
        self.serve_until("the end of the observation", |_| started.elapsed() > OBSERVATION || !is_stopped())?;
        ensure!(is_stopped(), "a group has started without a majority");
        self.restart_host(3)?;
        self.check().context("after the return of one host")?;
        self.restart_hosts()?;
        // The groups that stayed up without a majority have failed their monitors, which bans them from their hosts.
        self.fx.run(1, "ha cleanup").map(drop)
    }
}
