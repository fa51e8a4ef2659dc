//! Simulated hosts and the network between them, for tests with real processes.
//!
//! Each host has its own network, mount, UTS, PID and IPC namespaces. It also has its own `/etc/pstorage`, `/dev/shm`,
//! `/mnt` and boot id, so hosts share no configuration, rings or keys. Links can be slowed, or cut in one or both
//! directions. A host can be killed, frozen or powered off.
//!
//! [`Hosts`] is the entry point and [`Host`] a single host. [`Shell`] and [`WorkerProcess`] run commands on a host.
//! [`Cluster`] runs a cluster on the hosts, and [`Operator`] runs one with shell commands only.
//!
//! No process outlives the test: the namespaces die with the host's init process, which dies with its supervisor, which
//! dies with the test. Mounts that a killed test left outside the namespaces are removed by the next test.

mod cleanup;
mod cluster;
mod disk;
pub mod dns;
mod fio;
mod host;
mod image;
pub mod init;
mod links;
mod long_link;
mod namespaces;
mod operator;
mod shell;
pub mod slow_link;
mod spare_disk;
mod worker;

pub use cluster::{Cluster, move_repository};
pub use fio::{Fio, FioResult, IoStats};
pub use host::{Host, HostOptions};
pub use links::{BRIDGE_ADDRESS, Network, address};
pub use namespaces::Namespaces;
pub use operator::{Operator, PASSWORD};
pub use shell::{Shell, ShellOutput};
pub use slow_link::SlowLink;
pub use spare_disk::SpareDisk;
pub use worker::WorkerProcess;

use anyhow::{Context, Result};
use links::Links;
use long_link::LongLink;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A set of hosts and their network. Hosts are numbered from 1: host 2 has the name `host2` and the address
/// 192.168.0.2.
pub struct Hosts {
    /// Declared before the bridge, so that the hosts are dropped first.
    hosts: Vec<Host>,
    links: Links,
    long_links: Vec<LongLink>,
    dir: PathBuf,
}

impl Hosts {
    /// Creates and starts `count` hosts. Their disks, configuration and logs go into the new directory `dir`.
    pub fn new(dir: &Path, count: usize, options: &HostOptions) -> Result<Hosts> {
        Hosts::create(dir, count, options, &[Network::First])
    }
    /// Like [`Self::new`], with a second network on which host 2 has the address 192.168.1.2. Faults of a host affect
    /// both networks.
    pub fn with_two_networks(dir: &Path, count: usize, options: &HostOptions) -> Result<Hosts> {
        Hosts::create(dir, count, options, &Network::BOTH)
    }
    fn create(dir: &Path, count: usize, options: &HostOptions, networks: &'static [Network]) -> Result<Hosts> {
        cleanup::remove_leftovers();
        std::fs::create_dir(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        let tool = tool()?;
        let links = Links::new(&tool, &dir.join("bridge.log"), networks)?;
        let names: String = (1..=count).map(|n| format!("{} host{n}\n", address(n))).collect();
        std::fs::write(dir.join("names"), format!("127.0.0.1 localhost\n{names}"))?;
        let mut hosts = Hosts { hosts: Vec::new(), links, long_links: Vec::new(), dir: dir.into() };
        for number in 1..=count {
            hosts.hosts.push(Host::new(number, &tool, dir, options)?);
            hosts.start(number)?;
        }
        Ok(hosts)
    }
    /// Returns the directory passed to [`Hosts::new`].
    pub fn dir(&self) -> &Path {
        &self.dir
    }
    /// Returns the number of hosts.
    pub fn count(&self) -> usize {
        self.hosts.len()
    }
    /// Returns the host with this number.
    ///
    /// # Panics
    /// Panics if there is no such host.
    pub fn host(&mut self, number: usize) -> &mut Host {
        &mut self.hosts[number - 1]
    }
    /// Returns the bridge's namespaces, for clients that run outside any host. They use [`BRIDGE_ADDRESS`].
    pub fn bridge(&self) -> &Namespaces {
        self.links.namespaces()
    }

    /// Starts a host that is down and connects it to the network.
    pub fn start(&mut self, number: usize) -> Result<()> {
        let host = &mut self.hosts[number - 1];
        let (generation, init_pid) = host.boot()?;
        self.links.connect(number, generation, init_pid)?;
        if let Some(link) = self.long_links.iter().find(|link| link.hosts.contains(&number)) {
            link.attach(self.links.namespaces(), number, generation)?;
        }
        self.links.reconnect(number)
    }
    /// Kills all processes of a host at once. The kernel still closes their connections, so peers notice.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.hosts[number - 1].kill()
    }
    /// Simulates a power cut. The host is disconnected first, so peers get no notice. Its processes die, and its shared
    /// memory and unsynced disk writes are lost.
    pub fn power_cut(&mut self, number: usize) -> Result<()> {
        self.links.isolate(number)?;
        self.hosts[number - 1].power_cut()
    }
    /// Freezes a host like a paused virtual machine: no process runs and no packet passes.
    pub fn freeze(&mut self, number: usize) -> Result<()> {
        self.links.isolate(number)?;
        self.hosts[number - 1].namespaces()?.freeze()
    }
    /// Resumes a frozen host.
    pub fn thaw(&mut self, number: usize) -> Result<()> {
        self.links.reconnect(number)?;
        self.hosts[number - 1].namespaces()?.thaw()
    }
    /// Drops all packets from one host to another. The opposite direction is unaffected.
    pub fn cut(&mut self, from: usize, to: usize) -> Result<()> {
        self.links.cut(from, to)
    }
    /// Reverts [`Self::cut`].
    pub fn heal(&mut self, from: usize, to: usize) -> Result<()> {
        self.links.heal(from, to)
    }
    /// Drops all packets to and from a host. Its processes keep running.
    pub fn isolate(&mut self, number: usize) -> Result<()> {
        self.links.isolate(number)
    }
    /// Reverts [`Self::isolate`].
    pub fn reconnect(&mut self, number: usize) -> Result<()> {
        self.links.reconnect(number)
    }
    /// Makes a whole network drop all packets, as a faulty switch would, or work again.
    pub fn set_silent(&mut self, network: Network, is_silent: bool) -> Result<()> {
        self.links.set_silent(network, self.hosts.len(), is_silent)
    }
    /// Takes every host's interface to a network down, or brings it up again.
    pub fn set_links_down(&mut self, network: Network, is_down: bool) -> Result<()> {
        let line = format!("link set {} {}\n", network.interface(), if is_down { "down" } else { "up" });
        self.hosts.iter().try_for_each(|host| {
            links::run_with_input(host.namespaces()?.network_command("ip").args(["-batch", "-"]), &line)
        })
    }
    /// Limits a host's link to `megabits` per second in each direction, until the host is restarted.
    pub fn limit_bandwidth(&mut self, number: usize, megabits: u32) -> Result<()> {
        let host = &self.hosts[number - 1];
        self.links.limit_bandwidth(number, host.generation, host.namespaces()?, megabits)
    }
    /// Delays all packets between these running hosts and the others, by `delay` in each direction.
    pub fn add_long_link(&mut self, hosts: &[usize], delay: Duration) -> Result<()> {
        let link = LongLink::new(self.bridge(), self.long_links.len(), hosts, delay)?;
        hosts.iter().try_for_each(|host| link.attach(self.bridge(), *host, self.hosts[host - 1].generation))?;
        self.long_links.push(link);
        Ok(())
    }
    /// Returns the bytes that have crossed the long link of this host, in both directions.
    pub fn bytes_on_long_link(&self, host: usize) -> u64 {
        self.long_links.iter().filter(|link| link.hosts.contains(&host)).map(LongLink::bytes).sum()
    }
    /// Drops all packets between two groups of hosts, or lets them pass again.
    pub fn set_partition(&mut self, groups: [&[usize]; 2], is_cut: bool) -> Result<()> {
        self.links.set_partition(groups, is_cut)
    }
    /// Adds latency and a bandwidth limit to new TCP connections from and to a host.
    pub fn add_slow_link(&mut self, number: usize, slow: SlowLink) -> Result<()> {
        self.hosts[number - 1].add_slow_link(slow)
    }
}

/// Returns a binary that offers [`crate::cli::Tool`]: the current one, or `testkit` if this process is a cargo test
/// harness.
fn tool() -> Result<PathBuf> {
    let me = std::env::current_exe().context("failed to locate the current executable")?;
    let profile = crate::build_directory::profile_directory()?;
    if me.parent() == Some(&profile) {
        return Ok(me);
    }
    Some(profile.join("testkit")).filter(|b| b.is_file()).context("the `testkit` binary is not built")
}
