//! The cluster with its database and guest, and the checks that follow every event.

use super::database::{self, Client};
use super::guest::{self, Progress};
use super::hosts::Host;
use super::operator::{Operator, Status};
use super::poll;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

const HOSTS: usize = 3;
pub const MOUNT_POINT: &str = "/mnt/mycl";
/// So many further commits and guest writes show that both are running.
const PROOF_OF_WORK: u64 = 3;

pub struct Cluster {
    /// It includes the hosts that have died.
    pub hosts: Vec<Host>,
    pub operator: Operator,
    /// The package that new hosts install.
    pub package: PathBuf,
    client: Client,
    system: PathBuf,
    dir: PathBuf,
    seed: u64,
}

impl Cluster {
    /// Sets up three hosts from the Debian system in `system`, as the guide describes.
    pub fn create(system: &Path, package: &Path, dir: &Path, seed: u64) -> Result<Cluster> {
        let mut cluster = Cluster {
            hosts: Vec::new(),
            operator: Operator::default(),
            package: package.into(),
            client: Client::start(),
            system: system.into(),
            dir: dir.into(),
            seed,
        };
        for index in 0..HOSTS {
            cluster.add_host()?;
            let verb = match index {
                0 => "init mycl".into(),
                _ => format!("join {}", cluster.json("token create")?["token"].as_str().context("no token")?),
            };
            let host = &mut cluster.hosts[index];
            let disk = host.spare_disks.remove(0);
            host.run_ok(&format!("pstorage {verb} --disk {disk}"))?;
            host.run_ok(&format!(
                "mkdir {MOUNT_POINT}; echo 'pstorage://mycl {MOUNT_POINT} fuse.pstorage _netdev,nofail 0 0' >>/etc/fstab
                systemctl daemon-reload; systemctl start {MOUNT_POINT}"
            ))?;
        }
        cluster.operator.work(&mut cluster.hosts, &[], |status| Ok(status.has_nothing_to_do()))?;
        guest::create(&cluster.hosts[0])?;
        database::create(&cluster.hosts[0])?;
        cluster.recover(&[])?;
        Ok(cluster)
    }

    /// Boots a new host, and installs the package on it.
    pub fn add_host(&mut self) -> Result<()> {
        let index = self.hosts.len();
        self.hosts.push(Host::create(&self.system, &self.dir, u8::try_from(index + 1)?, self.seed)?);
        self.publish_names()?;
        self.hosts[index].power_on()?;
        self.install(index).map(drop)
    }

    /// Returns what the package prints.
    pub fn install(&self, host: usize) -> Result<String> {
        std::fs::copy(&self.package, self.hosts[host].file("opt/pstorage.deb"))?;
        self.hosts[host].run_ok("dpkg -i /opt/pstorage.deb; rm /opt/pstorage.deb")
    }

    /// Does the work of DNS, which knows only the current names.
    pub fn publish_names(&self) -> Result<()> {
        let names = String::from_iter(self.hosts.iter().map(|host| format!("{} {}\n", host.address, host.host_name)));
        self.hosts.iter().try_for_each(|host| host.write("etc/hosts", &format!("127.0.0.1 localhost\n{names}")))
    }

    /// Returns the indexes of the hosts that are on.
    pub fn running(&self) -> Vec<usize> {
        Vec::from_iter((0..self.hosts.len()).filter(|index| self.hosts[*index].is_on()))
    }

    fn any_host(&self) -> Result<&Host> {
        self.hosts.iter().find(|host| host.is_on()).context("no host is on")
    }

    fn json(&self, command: &str) -> Result<serde_json::Value> {
        testkit::product::parse_json(&self.any_host()?.run_ok(&format!("pstorage {command} --json"))?)
    }

    pub fn feature_level(&self) -> Result<u64> {
        self.json("upgrade status")?["feature_level"].as_u64().context("`upgrade status` has no feature level")
    }

    /// Returns the host that runs an HA resource.
    pub fn host_of(&self, resource: &str) -> Result<usize> {
        let status = self.json("ha status")?;
        let found = status["resources"].as_array().into_iter().flatten().find(|entry| entry["name"] == resource);
        let host = found.and_then(|entry| self.hosts.iter().position(|host| entry["node"] == host.name.as_str()));
        host.with_context(|| format!("{resource} runs nowhere: {status}"))
    }

    pub fn cut_power(&mut self, hosts: &[usize]) -> Result<()> {
        hosts.iter().try_for_each(|host| self.hosts[*host].check_boot_ids())?;
        hosts.iter().try_for_each(|host| self.hosts[*host].unplug())?;
        hosts.iter().try_for_each(|host| self.hosts[*host].cut_power())
    }

    fn console(&self) -> PathBuf {
        self.dir.join("shared/console")
    }

    pub fn guest(&self) -> Result<Progress> {
        Progress::read(&self.console())
    }

    pub fn rows(&self) -> u64 {
        self.client.acknowledged().len() as u64
    }

    /// Lets the operator work until `is_good` holds while the database commits and the guest writes. Then checks the data.
    pub fn operate(&mut self, conditions: &[&str], is_good: impl Fn(&Status) -> bool) -> Result<()> {
        let (client, console) = (&self.client, self.console());
        let work = || anyhow::Ok([client.acknowledged().len() as u64, Progress::read(&console)?.writes]);
        let mut before = work()?;
        let result = self.operator.work(&mut self.hosts, conditions, |status| {
            let now = work()?;
            if !is_good(status) {
                before = now;
            }
            Ok(now.iter().zip(before).all(|(now, before)| *now >= before + PROOF_OF_WORK))
        });
        let [rows, writes] = work()?;
        result.with_context(|| {
            format!("{} commits and {} guest writes since `status` was good", rows - before[0], writes - before[1])
        })?;
        self.client.verify()
    }

    /// Lets the operator work until `status` has nothing to do.
    pub fn recover(&mut self, conditions: &[&str]) -> Result<()> {
        self.operate(conditions, Status::has_nothing_to_do)?;
        let listed = self.json("host list")?["hosts"].as_array().map_or(0, Vec::len);
        ensure!(listed == HOSTS, "the cluster has {listed} hosts: {}", self.any_host()?.run_ok("pstorage host list")?);
        for host in self.hosts.iter().filter(|host| host.is_on()) {
            let check =
                format!("! grep -q {MOUNT_POINT} /etc/fstab || {{ mountpoint {MOUNT_POINT}; ls {MOUNT_POINT}; }}");
            poll("the fstab entry to be mounted", || host.run_ok(&check))?;
        }
        Ok(())
    }

    /// Verifies every replica.
    pub fn scrub(&self) -> Result<()> {
        self.any_host()?.run_ok("pstorage scrub --now --wait").map(drop)
    }
}
