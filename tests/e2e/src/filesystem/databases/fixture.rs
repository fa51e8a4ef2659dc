//! Fixture for the database power loss tests: a mounted cluster on disks that drop unflushed data, and a fault that
//! takes down servers, mount and database together.

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use testkit::mounts::clean_up;
use testkit::power_loss_cluster::PowerLossCluster;
use testkit::process::{Process, wait_until};
use testkit::procfs::is_running;
use testkit::product::Product;
use testkit::rng::Rng;

/// Deadline for the mount to be ready after the servers have started.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline for all replicas to be restored.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);
/// Deadline for killed processes to exit once the mount is gone.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The cluster and its mount.
pub struct Fixture {
    /// Declared before the servers so that it is dropped first, because it waits for them.
    mount: Option<Process>,
    machines: PowerLossCluster,
    mount_point: PathBuf,
    mounts: usize,
}

impl Fixture {
    /// Creates and mounts a cluster in `dir`.
    pub fn new(product: &Product, dir: &Path, seed: u64) -> Result<Fixture> {
        let mount_point = dir.join("mount");
        std::fs::create_dir(&mount_point)?;
        // With `flush` durability, flushed data must survive power loss on all hosts.
        let machines = PowerLossCluster::new(product, &dir.join("cluster"), "flush", seed)?;
        machines.dev().wait_healthy(HEALTHY_TIMEOUT)?;
        let mut fx = Fixture { mount: None, machines, mount_point, mounts: 0 };
        fx.mount()?;
        Ok(fx)
    }
    pub fn point(&self) -> &Path {
        &self.mount_point
    }
    fn mount(&mut self) -> Result<()> {
        let mount_point = self.mount_point.to_string_lossy().into_owned();
        let args = ["mount", "--foreground", "--with-parent", "-o", "allow_other", &mount_point];
        let p = self.mount.insert(self.machines.dev().spawn("mount", &args)?);
        p.wait_for("mounted\n", self.mounts, MOUNT_TIMEOUT)?;
        self.mounts += 1;
        Ok(())
    }
    /// Cuts the power of all hosts and kills the mount and the processes in `users`, in quick succession and random
    /// order. Returns a description of the order.
    pub fn cut_power(&mut self, users: &[Pid], rng: &Rng) -> Result<&'static str> {
        let users_die = || {
            for p in users {
                // The process may already have exited.
                let _ = kill(*p, Signal::SIGKILL);
            }
        };
        let order = ["servers, mount, database", "mount, database, servers", "database, servers, mount"];
        let first = rng.below(order.len() as u64) as usize;
        for step in 0..order.len() {
            match (first + step) % order.len() {
                0 => self.machines.power_loss(&PowerLossCluster::all())?,
                1 => self.mount.as_mut().context("nothing is mounted")?.signal(Signal::SIGKILL)?,
                _ => users_die(),
            }
        }
        self.mount = None;
        let gone = |p: &Pid| !is_running(*p);
        wait_until("the killed database to exit", EXIT_TIMEOUT, || users.iter().all(gone))?;
        clean_up(&self.mount_point);
        Ok(order[first])
    }
    /// Restarts the servers and remounts. Returns how long that took.
    pub fn restore_power(&mut self) -> Result<Duration> {
        let started = Instant::now();
        self.machines.start_all()?;
        self.mount()?;
        Ok(started.elapsed())
    }
    /// Fails if a server or the mount has exited unexpectedly.
    pub fn check(&mut self) -> Result<()> {
        self.machines.check()?;
        match self.mount.as_mut().context("nothing is mounted")?.try_wait()? {
            Some(status) => bail!("the mount exited unexpectedly with {status}"),
            None => Ok(()),
        }
    }
    /// Waits for all replicas to be restored, then unmounts cleanly.
    pub fn shut_down(mut self) -> Result<()> {
        self.machines.dev().wait_healthy(HEALTHY_TIMEOUT)?;
        let mut mount = self.mount.take().context("nothing is mounted")?;
        let status = mount.terminate(MOUNT_TIMEOUT)?;
        if !status.success() {
            bail!("the mount exited with {status} on a clean shutdown");
        }
        Ok(())
    }
}
impl Drop for Fixture {
    fn drop(&mut self) {
        self.mount = None;
        clean_up(&self.mount_point);
    }
}
