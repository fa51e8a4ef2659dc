//! Well-filled clusters with two disks per host lose each host in turn, for longer than a repair would take, under a guest that
//! overwrites its data.

use crate::{MIB, empty_cluster};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::prerequisite::has_root;

const CHUNK: usize = 4 * MIB;
const FILL_PERCENT: u64 = 75;
/// A chunk server on such a disk stores about 100 MiB.
const DISK_MIB: u64 = 210;
/// The guest overwrites this much at the start of each chunk.
const OVERWRITE: usize = 16 << 10;
/// The guest's rounds after the cluster has given up on a host. The leader plans repairs in each of them.
const ROUNDS_AFTER_TIMEOUT: usize = 10;

#[derive(Clone)]
struct Host {
    site: &'static str,
    /// Its chunk servers, and its metadata server if it has one.
    processes: Vec<String>,
}

struct Scenario {
    cluster: ManualCluster,
    hosts: BTreeMap<usize, Host>,
    /// The host of each chunk server.
    host_of: BTreeMap<u64, usize>,
    /// The host that is switched off.
    away: Option<usize>,
    guest: Option<NbdClient>,
    chunks: usize,
    round: u8,
}

fn list<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

fn total(status: &Value, key: &str) -> u64 {
    list(&status["report"], "cs").filter_map(|cs| cs[key].as_u64()).sum()
}

fn is_repaired(status: &Value) -> bool {
    let report = &status["report"];
    report["healthy"] == report["chunks"] && report["joining"] == 0 && report["overcommitted"] == 0
}

impl Scenario {
    /// The first three hosts have a metadata server. A host in the site `witness` has no disks.
    fn new(test: &str, sites: &[&'static str], norm: u64) -> Result<Scenario> {
        let mut scenario = Scenario {
            cluster: empty_cluster(test)?,
            hosts: BTreeMap::new(),
            host_of: BTreeMap::new(),
            away: None,
            guest: None,
            chunks: 0,
            round: 0,
        };
        for (number, site) in (1..).zip(sites) {
            scenario.set_site(site)?;
            scenario.hosts.insert(number, Host { site, processes: Vec::new() });
            if number <= 3 {
                let arguments = if number == 1 { format!("-I --replicas {norm}:2") } else { String::new() };
                scenario.cluster.add_mds(number, &arguments)?;
                scenario.add_process(number, format!("mds{number}"));
            }
            if *site != "witness" {
                scenario.add_disks(number, DISK_MIB)?;
            }
        }
        let has_sites = u8::from(sites.contains(&"witness"));
        let timeouts = "mds.wd.offline_tout=5000 mds.wd.restart_tout=1000";
        scenario.cluster.ok(&format!("config set mds.alloc.sites={has_sites} {timeouts}"))?;
        scenario.fill(norm)?;
        Ok(scenario)
    }

    /// The servers share one configuration directory, and read the location when they start.
    fn set_site(&self, site: &str) -> Result<()> {
        if !site.is_empty() {
            std::fs::write(self.cluster.path("etc/location"), format!("{site}.0.0"))?;
        }
        Ok(())
    }

    fn add_process(&mut self, host: usize, name: String) {
        self.hosts.entry(host).or_insert(Host { site: "", processes: Vec::new() }).processes.push(name);
    }

    fn add_disks(&mut self, host: usize, mib: u64) -> Result<()> {
        for letter in ["a", "b"] {
            let name = format!("cs{host}{letter}");
            let sizes = "--journal 72 --segment 8 --ring 4 --cache 4";
            self.cluster.limit_disk(&name, mib)?;
            self.cluster.ok(&format!("make-cs -a {} -r {name} --host h{host} {sizes}", self.cluster.address(1)))?;
            self.cluster.start(&name)?;
            self.host_of.insert(self.cluster.id(&name)?, host);
            self.add_process(host, name);
        }
        Ok(())
    }

    fn fill(&mut self, norm: u64) -> Result<()> {
        let status = self.cluster.wait_healthy(3, self.host_of.len())?;
        self.chunks = (total(&status, "capacity") * FILL_PERCENT / 100 / norm) as usize / CHUNK;
        self.cluster.ok("set-attr -p / chunk-size=4M")?;
        self.cluster.ok(&format!("volume create vm --size {}", self.chunks * CHUNK))?;
        self.cluster.start_gateway("nbd", "nbd --socket nbd.sock")?;
        let mut guest = NbdClient::connect(&self.cluster.path("nbd.sock"), "vm")?;
        let data = pattern(0, MIB);
        for offset in (0..self.chunks * CHUNK).step_by(MIB) {
            guest.run(Request::Write { offset: offset as u64, data: &data, fua: false })?;
        }
        guest.run(Request::Flush)?;
        self.guest = Some(guest);
        let is_filled =
            |status: &Value| total(status, "allocated") * 100 >= total(status, "capacity") * (FILL_PERCENT - 3);
        self.run_until("the data to be stored", |status| is_repaired(status) && is_filled(status)).map(drop)
    }

    /// Verifies and overwrites the start of every chunk.
    fn run_guest(&mut self) -> Result<()> {
        let guest = self.guest.as_mut().context("the guest has not started")?;
        let expected = pattern(self.round, OVERWRITE);
        self.round = self.round.wrapping_add(1);
        let data = pattern(self.round, OVERWRITE);
        for offset in (0..self.chunks).map(|index| (index * CHUNK) as u64) {
            let read = guest.run(Request::Read { offset, length: OVERWRITE as u32 })?;
            ensure!(read == expected, "the data at offset {offset} is wrong");
            guest.run(Request::Write { offset, data: &data, fua: false })?;
        }
        guest.run(Request::Flush).map(drop)
    }

    /// Returns the running hosts of each chunk's replicas, with a host repeated for each replica that it has.
    fn placements(&self) -> Result<Vec<Vec<usize>>> {
        let info = self.cluster.json("fs info /.volumes/vm")?;
        let hosts = |chunk| {
            let all = list(chunk, "replicas").filter_map(|replica| self.host_of.get(&replica["cs"].as_u64()?).copied());
            Vec::from_iter(all.filter(|host| Some(*host) != self.away))
        };
        let placements = Vec::from_iter(list(&info, "chunks").map(hosts));
        ensure!(placements.len() == self.chunks, "some chunks are not listed: {info}");
        Ok(placements)
    }

    fn replicas_outside(&self, host: usize) -> Result<usize> {
        Ok(self.placements()?.into_iter().flatten().filter(|other| *other != host).count())
    }

    /// Runs the guest and checks the placement until `status --json` meets a condition, and returns that.
    fn run_until(&mut self, what: &str, mut is_done: impl FnMut(&Value) -> bool) -> Result<Value> {
        let started = Instant::now();
        loop {
            self.run_guest().with_context(|| format!("the guest failed while waiting for {what}"))?;
            for hosts in self.placements()? {
                ensure!(
                    BTreeSet::from_iter(&hosts).len() >= 2,
                    "a chunk is on the hosts {hosts:?} while waiting for {what}"
                );
            }
            let status = self.cluster.json("status")?;
            if status["report"]["current"] == true && is_done(&status) {
                return Ok(status);
            }
            ensure!(
                started.elapsed() < TIMEOUT,
                "timed out waiting for {what}: {} {}",
                status["warnings"],
                status["report"]["cs"]
            );
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
    }

    /// Returns the status once the cluster has had time to act on the loss.
    fn switch_off(&mut self, host: usize) -> Result<Value> {
        self.cluster.kill(&self.hosts[&host].processes.join(" "))?;
        self.away = Some(host);
        let mut rounds = 0;
        self.run_until("the host to be offline", |status| {
            let offline = list(&status["report"], "cs").filter(|cs| cs["state"] == "offline").count();
            rounds += usize::from(offline == 2);
            rounds >= ROUNDS_AFTER_TIMEOUT && status["report"]["joining"] == 0
        })
    }

    fn switch_on(&mut self, host: usize) -> Result<()> {
        let Host { site, processes } = self.hosts[&host].clone();
        self.set_site(site)?;
        for name in processes {
            self.cluster.start(&name)?;
        }
        self.away = None;
        let are_alive = |status: &Value, role| list(&status["report"], role).all(|server| server["alive"] == true);
        self.run_until("the host to catch up", |status| {
            is_repaired(status) && are_alive(status, "cs") && are_alive(status, "mds")
        })
        .map(drop)
    }

    fn lose_each_host(&mut self) -> Result<()> {
        let hosts = BTreeSet::from_iter(self.host_of.values().copied());
        for &host in &hosts {
            let before = self.replicas_outside(host)?;
            let status = self.switch_off(host)?;
            // A move within each of the other hosts may be running.
            let added = self.replicas_outside(host)?.saturating_sub(before);
            ensure!(added < hosts.len(), "the other hosts have received {added} replicas from host {host}");
            let codes = Vec::from_iter(list(&status, "warnings").filter_map(|warning| warning["code"].as_str()));
            ensure!(!codes.contains(&"full"), "the cluster is full without host {host}: {}", status["warnings"]);
            self.switch_on(host)?;
        }
        Ok(())
    }
}

#[test]
fn three_hosts_keep_two_replicas_until_a_fourth_has_room() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let mut scenario = Scenario::new("outages-of-hosts", &["", "", ""], 3)?;
    scenario.lose_each_host()?;

    scenario.switch_off(1)?;
    scenario.add_disks(4, DISK_MIB)?;
    scenario.run_until("the repair on the fourth host", is_repaired)?;
    ensure!(scenario.placements()?.iter().all(|hosts| BTreeSet::from_iter(hosts).len() == 3));
    Ok(())
}

#[test]
fn two_sites_of_two_hosts_keep_three_replicas() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    Scenario::new("outages-in-sites", &["a", "b", "witness", "a", "b"], 4)?.lose_each_host()
}
