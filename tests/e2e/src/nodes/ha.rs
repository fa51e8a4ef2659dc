//! HA services lose their hosts. Each service appends numbered lines to a journal on its volume, and acknowledges them in
//! a file outside the cluster. No acknowledged line may be lost, and no instance may write after its successor has.

pub mod comparison;
pub mod databases;
pub mod disturbances;
pub mod echo;
pub mod failover;
mod libvirt;
pub mod load;
mod pacemaker;
pub mod pvfs2;
pub mod shares;
pub mod vm;
pub mod watchdog;

use super::{Fixture, POLL_INTERVAL, TIMEOUT, cluster_name};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::statistics::median;

/// The arguments are the mount point and the file of acknowledgements.
const WRITER: &str = r#"#!/bin/sh
cd "$1" || exit 1
instance="$(uname -n) $(date +%s%N)" n=1
while echo "$instance $n" | dd of=journal oflag=append conv=notrunc,fsync status=none; do
	echo "$instance $n" >>"$2"
	n=$((n + 1))
	sleep 0.1
done
"#;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    PowerCut,
    Partition,
    Freeze,
    /// The process that serves the volume's block device dies.
    StorageLoss,
    /// The host reaches everything but the chunk servers.
    StorageCut,
    AgentKill,
}

const FAULTS: [Fault; 6] =
    [Fault::PowerCut, Fault::Partition, Fault::Freeze, Fault::StorageLoss, Fault::AgentKill, Fault::StorageCut];
/// Reverts [`Fault::StorageCut`].
const RECONNECT_STORAGE: &str = "nft delete table ip storage";

/// The host and the start time of the instance that wrote a line.
fn instance_of(line: &str) -> &str {
    line.rsplit_once(' ').map_or(line, |(instance, _)| instance)
}

fn ensure_sequential(what: &str, text: &str) -> Result<()> {
    let mut instances: Vec<&str> = text.lines().map(instance_of).collect();
    instances.dedup();
    ensure!(BTreeSet::from_iter(&instances).len() == instances.len(), "instances overlap in {what}: {instances:?}");
    Ok(())
}

impl Fixture {
    /// Starts three hosts with a metadata server, a chunk server and an agent each.
    fn with_three_nodes(dir: &Path) -> Result<Fixture> {
        let product = Product::install(dir)?;
        let mut hosts = Hosts::new(&dir.join("hosts"), 3, &HostOptions::default())?;
        let cluster = Cluster::create_three_hosts(&mut hosts, &product, &cluster_name(), "flush")?;
        let mut fx = Fixture { hosts, cluster };
        fx.install("writer", WRITER)?;
        (1..=3).try_for_each(|host| fx.start_ha_agent(host))?;
        Ok(fx)
    }

    /// Adds the service `db`, which runs [`WRITER`], and returns its host.
    fn add_writer(&mut self, address: &str) -> Result<usize> {
        self.run(1, "volume create db --size 32M")?;
        let acknowledgements = self.file("db.acked").display().to_string();
        self.run(1, &format!("ha add db --vip {address}/24 --volume db:/mnt/db -- writer /mnt/db {acknowledgements}"))?;
        self.wait_for_new_instance("db", "")
    }

    /// Returns the owner of an exclusive volume, which must not be migrating.
    fn owner(&mut self, host: usize, volume: &str) -> Result<Option<String>> {
        let info: Value = self.run(host, &format!("volume info {volume} --json"))?.parse()?;
        ensure!(info["access"] == "exclusive" && info["migrating_to"].is_null(), "{info}");
        Ok(info["owner"].as_str().map(String::from))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.hosts.dir().join(name)
    }

    /// Adds a program to the agents' path.
    fn install(&self, name: &str, script: &str) -> Result<()> {
        let path = self.file("bin").join(name);
        std::fs::create_dir_all(self.file("bin"))?;
        std::fs::write(&path, script)?;
        Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
    }

    /// Gives the host a `/run` and a `/var/log` of its own, and starts its agent.
    fn start_ha_agent(&mut self, host: usize) -> Result<()> {
        self.sh(host, "mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /var/log")?;
        self.restart_ha_agent(host)
    }

    fn restart_ha_agent(&mut self, host: usize) -> Result<()> {
        let (joined, bin) = (self.log(host, "agent").matches("has joined").count(), self.file("bin"));
        let mut command = self.cluster.command(self.hosts.host(host), &["agent", "--restart-on-interrupt"])?;
        command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH")?));
        Ok(self.hosts.host(host).spawn("agent", command)?.wait_for("has joined", joined, TIMEOUT)?)
    }

    fn agent_process(&mut self, host: usize) -> Result<Pid> {
        let is_agent = |pid: &Pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.ends_with(b"\0agent\0--restart-on-interrupt\0")
        };
        self.hosts.host(host).namespaces()?.processes().into_iter().find(is_agent).context("the host has no agent")
    }

    fn restart_ha_host(&mut self, host: usize) -> Result<()> {
        self.hosts.start(host)?;
        self.cluster.start_all(&mut self.hosts, host)?;
        self.start_ha_agent(host)
    }

    fn wait_ha(&mut self, host: usize, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut status = Value::Null;
        let waited = wait_until(what, TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            status = self.run(host, "ha status --json").ok().and_then(|s| s.parse().ok()).unwrap_or_default();
            is_wanted(&status)
        });
        waited.with_context(|| status.to_string()).map(|_| status)
    }

    /// Waits until this many nodes are online and all resources run.
    fn wait_all_running(&mut self, host: usize, nodes: usize) -> Result<Value> {
        self.wait_ha(host, "all resources to run", |status| {
            let list = |key: &str| status[key].as_array().cloned().unwrap_or_default();
            list("nodes").iter().filter(|node| node["state"] == "online").count() == nodes
                && list("resources")
                    .iter()
                    .all(|resource| resource["state"] == "running" && resource["settled"] == true)
        })
    }

    fn acknowledged(&self, service: &str) -> String {
        std::fs::read_to_string(self.file(&format!("{service}.acked"))).unwrap_or_default()
    }

    /// Waits for a line from an instance that is not in `before`, and returns its host.
    fn wait_for_new_instance(&self, service: &str, before: &str) -> Result<usize> {
        let (known, mut host) = (BTreeSet::from_iter(before.lines().map(instance_of)), None);
        wait_until(&format!("a new instance of {service}"), TIMEOUT, || {
            let text = self.acknowledged(service);
            let line = text.lines().last().filter(|line| !known.contains(instance_of(line)));
            host = line.and_then(|line| line.strip_prefix("host")?.split(' ').next()?.parse().ok());
            host.is_some()
        })?;
        host.context("the instance was found")
    }

    /// Returns the time at which the fault began.
    fn inject(&mut self, fault: Fault, host: usize, volume: &str) -> Result<Instant> {
        let mapped: Value = self.run(host, "showmapped --json")?.parse()?;
        let status = self.cluster.status(&mut self.hosts, host)?;
        let started = Instant::now();
        match fault {
            Fault::PowerCut => self.hosts.power_cut(host)?,
            Fault::Partition => self.hosts.isolate(host)?,
            Fault::Freeze => self.hosts.freeze(host)?,
            Fault::StorageCut => {
                let servers = status["report"]["cs"].as_array().into_iter().flatten();
                let ports: Vec<&str> =
                    servers.filter_map(|server| server["addr"].as_str()?.rsplit(':').next()).collect();
                let chain = format!("type filter hook output priority 0; tcp dport {{ {} }} drop;", ports.join(", "));
                self.sh(host, &format!("echo 'table ip storage {{ chain out {{ {chain} }}; }}' | nft -f -"))?;
            }
            Fault::AgentKill => kill(self.agent_process(host)?, Signal::SIGKILL)?,
            Fault::StorageLoss => {
                let list = mapped.as_array().or(mapped["mappings"].as_array());
                let mapping = list.into_iter().flatten().find(|mapping| mapping["volume"] == volume);
                let pid = mapping.and_then(|mapping| mapping["pid"].as_u64()).with_context(|| mapped.to_string())?;
                self.sh(host, &format!("kill -9 {pid}"))?;
            }
        }
        Ok(started)
    }

    /// Checks the journal of a service that runs on `host`, and returns the number of acknowledged lines.
    fn check_journal(&mut self, host: usize, service: &str) -> Result<usize> {
        let acknowledged = self.acknowledged(service);
        compare_journal(service, &self.sh(host, &format!("cat /mnt/{service}/journal"))?, &acknowledged)
    }
}

/// The journal must have been read after the acknowledgements. Returns their number.
fn compare_journal(service: &str, journal: &str, acknowledged: &str) -> Result<usize> {
    ensure_sequential(&format!("the journal of {service}"), journal)?;
    let stored = BTreeSet::from_iter(journal.lines());
    let lost: Vec<&str> = acknowledged.lines().filter(|line| !stored.contains(line)).collect();
    ensure!(lost.is_empty(), "{service} has lost acknowledged writes: {lost:?}");
    Ok(acknowledged.lines().count())
}

fn describe_outages(outages: &[(Fault, Duration)]) -> String {
    let describe = |fault: Fault| {
        let times = || outages.iter().filter(move |o| o.0 == fault).map(|o| o.1.as_secs_f64());
        let longest = times().reduce(f64::max)?;
        Some(format!("{fault:?} {:.2} s (at most {longest:.2} s)", median(times())))
    };
    FAULTS.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}
