//! pstorage on four hosts, each behind a link of 1 Gbit/s: three with the servers, one with the mount alone.

use anyhow::Result;
use nix::unistd::Pid;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::hosts::{Cluster, Hosts, Make};
use testkit::product::Product;

const CLIENT: usize = 4;
const MEGABITS: u32 = 1000;
const PATIENCE: Duration = Duration::from_secs(60);

/// The hosts, running.
pub struct Gigabit {
    hosts: Hosts,
    cluster: Cluster,
    /// The mount, as seen from this process.
    pub folder: PathBuf,
    /// Everything that runs on them.
    pub processes: Vec<Pid>,
}

impl Gigabit {
    /// Makes the folder `dir` and everything in it.
    pub fn start(dir: &Path, product: &Product) -> Result<Gigabit> {
        let mut hosts = Hosts::new(dir, CLIENT, &Make::default())?;
        let cluster = Cluster::of_three(&mut hosts, product, "gigabit", "flush")?;
        let point = cluster.mount(&mut hosts, CLIENT, "")?;
        let mut processes = Vec::new();
        for n in 1..=CLIENT {
            hosts.narrow(n, MEGABITS)?;
            processes.extend(hosts.host(n).space()?.processes());
        }
        let folder = format!("/proc/{}/root{}", hosts.host(CLIENT).space()?.first(), point.display()).into();
        Ok(Gigabit { hosts, cluster, folder, processes })
    }
    /// What `status` says there, healthy or not.
    pub fn status(&mut self) -> Result<Value> {
        self.cluster.status(&mut self.hosts, CLIENT)
    }
    /// What a command of pstorage says on the host with the mount.
    pub fn say(&mut self, words: &str) -> Result<String> {
        let words: Vec<&str> = words.split(' ').collect();
        Ok(self.cluster.must(&mut self.hosts, CLIENT, &words, PATIENCE)?.out)
    }
}
