//! HA on hosts in namespaces, with broken paths and with addresses that are in use.

use crate::fixture::{self, Fixture, TIMEOUT};
use anyhow::{Context, Result, ensure};
use testkit::hosts::{Cluster, HostOptions, Hosts, address};
use testkit::prerequisite::has_root;
use testkit::process::wait_until;
use testkit::product::Product;

pub struct Nodes {
    pub hosts: Hosts,
    pub cluster: Cluster,
    _files: Fixture,
}

impl Nodes {
    /// Starts three hosts with a metadata server and an agent each.
    pub fn start(test: &str) -> Result<Nodes> {
        let files = Fixture::new(test);
        let product = Product::install_from(fixture::program(), &files.path(""))?;
        let mut hosts = Hosts::new(&files.path("hosts"), 3, &HostOptions::default())?;
        let cluster = Cluster::create_three_hosts(&mut hosts, &product, test, "flush")?;
        let mut nodes = Nodes { hosts, cluster, _files: files };
        nodes.run(1, "set-config mds.failover.budget=12s")?;
        for number in 1..=3 {
            nodes.sh(number, "mount -t tmpfs tmpfs /run")?;
            let host = nodes.hosts.host(number);
            let command = nodes.cluster.command(host, &["agent"])?;
            host.spawn("agent", command)?.wait_for("has joined", 0, TIMEOUT)?;
        }
        Ok(nodes)
    }

    pub fn run(&mut self, host: usize, args: &str) -> Result<String> {
        Ok(self.cluster.run_ok(&mut self.hosts, host, &args.split(' ').collect::<Vec<_>>(), TIMEOUT)?.stdout)
    }

    pub fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        Ok(self.hosts.host(host).run_ok(&["sh", "-ec", script], TIMEOUT)?.stdout)
    }

    pub fn wait_for(&mut self, host: usize, args: &str, text: &str) -> Result<()> {
        let mut output = String::new();
        let waited = wait_until(text, TIMEOUT, || {
            output = self.run(host, args).unwrap_or_default();
            output.contains(text)
        });
        waited.map(drop).context(output)
    }

    fn leader(&mut self, host: usize) -> Result<usize> {
        let status = self.cluster.run(&mut self.hosts, host, &["status"], TIMEOUT)?.stdout;
        let line = status.lines().find(|line| line.split_whitespace().nth(2) == Some("leader"));
        (1..=3).find(|n| line.is_some_and(|line| line.contains(&format!("{}:", address(*n))))).context(status.clone())
    }

    /// Returns the host that runs the service.
    fn a_broken_path_to_the_leader_stops_nothing(&mut self) -> Result<usize> {
        let leader = self.leader(1)?;
        let (victim, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        self.run(1, "ha add svc -- sleep 999")?;
        self.wait_for(1, "ha history", &format!("manager of node host{victim}"))?;
        self.run(1, &format!("ha move svc host{victim}")).ok();
        self.wait_for(1, "ha status", &format!("host{victim}"))?;
        let process = self.sh(victim, "pgrep -xf 'sleep 999'")?;
        self.hosts.cut(leader, victim)?;
        self.hosts.cut(victim, leader)?;
        wait_until("the leadership to move", TIMEOUT, || self.leader(third).is_ok_and(|now| now == third))?;
        self.run(victim, "fs mkdir /reached")?;
        let events = self.run(third, "get-event")?;
        ensure!(
            self.sh(victim, "pgrep -xf 'sleep 999'")? == process && !events.contains("lease has expired"),
            "{events}"
        );
        self.hosts.heal(leader, victim)?;
        self.hosts.heal(victim, leader)?;
        Ok(victim)
    }

    fn a_fenced_host_gets_its_mount_back(&mut self, victim: usize) -> Result<()> {
        let (other, point) = (victim % 3 + 1, self.cluster.mount(&mut self.hosts, victim, "rw")?);
        let (file, go) = (point.join("file").display().to_string(), self.hosts.dir().join("go"));
        let script =
            format!("exec 3>{file}; echo open; until [ -e {} ]; do sleep 0.1; done; echo old >&3", go.display());
        let mut writer = self.hosts.host(victim).command("sh")?;
        writer.args(["-c", &script]);
        self.hosts.host(victim).spawn("writer", writer)?.wait_for("open", 0, TIMEOUT)?;
        self.hosts.isolate(victim)?;
        self.wait_for(other, "get-event", &format!("node host{victim} is fenced"))?;
        self.hosts.reconnect(victim)?;
        wait_until("the mount", TIMEOUT, || self.sh(victim, &format!("echo new >{file}")).is_ok())?;
        std::fs::write(go, "")?;
        ensure!(!self.hosts.host(victim).process("writer").context("it was started")?.wait(TIMEOUT)?.success());
        ensure!(self.run(other, "fs cat /file")? == "new\n");
        wait_until("a move", TIMEOUT, || self.run(other, &format!("ha move svc host{victim}")).is_ok())?;
        Ok(())
    }

    fn an_address_that_a_host_has_is_not_taken(&mut self) -> Result<()> {
        for host in 1..=3 {
            self.sh(host, &format!("ip address add fd00::{host}/64 dev eth0 nodad valid_lft 3600 preferred_lft 3600"))?;
        }
        for (name, ip) in [("four", format!("{}/24", address(2))), ("six", "fd00::2/64".into())] {
            self.run(1, &format!("ha add {name} --vip {ip} --no-wait"))?;
        }
        for ip in [address(2).to_string(), "fd00::2".into()] {
            self.wait_for(1, "ha history", &format!("another host on eth0 has the address {ip};"))?;
            for host in 1..=3 {
                ensure!(self.sh(host, "ip address")?.contains(&format!(" {ip}/")) == (host == 2), "{ip} on host{host}");
            }
        }
        self.run(1, "ha add free --vip fd00::50/64").map(drop)
    }
}

#[test]
fn the_network_causes_no_needless_outage() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let mut nodes = Nodes::start("ha-networks")?;
    let host = nodes.a_broken_path_to_the_leader_stops_nothing()?;
    nodes.a_fenced_host_gets_its_mount_back(host)?;
    nodes.an_address_that_a_host_has_is_not_taken()
}
