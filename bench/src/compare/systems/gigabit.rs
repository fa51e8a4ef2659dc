//! pstorage on four hosts with 1 Gbit/s links: three run the servers, and the fourth only mounts the cluster.

use anyhow::Result;
use nix::unistd::Pid;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::hosts::{Cluster, HostOptions, Hosts};
use testkit::product::Product;

const CLIENT: usize = 4;
const MEGABITS: u32 = 1000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The running hosts and their cluster.
pub struct Gigabit {
    hosts: Hosts,
    cluster: Cluster,
    /// The mount point as seen from this process.
    pub mount_dir: PathBuf,
    /// All processes on the hosts.
    pub processes: Vec<Pid>,
}

impl Gigabit {
    /// Creates the hosts in the new directory `dir`, then starts and mounts the cluster.
    pub fn start(dir: &Path, product: &Product) -> Result<Gigabit> {
        let mut hosts = Hosts::new(dir, CLIENT, &HostOptions::default())?;
        let cluster = Cluster::create_three_hosts(&mut hosts, product, "gigabit", "flush")?;
        let point = cluster.mount(&mut hosts, CLIENT, "")?;
        let mut processes = Vec::new();
        for n in 1..=CLIENT {
            hosts.limit_bandwidth(n, MEGABITS)?;
            processes.extend(hosts.host(n).namespaces()?.processes());
        }
        let directory = format!("/proc/{}/root{}", hosts.host(CLIENT).namespaces()?.init_pid(), point.display()).into();
        Ok(Gigabit { hosts, cluster, mount_dir: directory, processes })
    }
    /// Returns the output of `status --json`, whether or not the cluster is healthy.
    pub fn status(&mut self) -> Result<Value> {
        self.cluster.status(&mut self.hosts, CLIENT)
    }
    /// Runs a `pstorage` command on the client host and returns its output.
    pub fn run(&mut self, words: &str) -> Result<String> {
        let words: Vec<&str> = words.split(' ').collect();
        Ok(self.cluster.run_ok(&mut self.hosts, CLIENT, &words, TIMEOUT)?.stdout)
    }
}
