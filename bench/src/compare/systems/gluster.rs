//! GlusterFS with three bricks under one glusterd, a volume with three replicas, and its FUSE mount.

use super::{GLUSTER, System, packages};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use crate::compare::workloads::{Setup, Workload};
use anyhow::Result;
use nix::unistd::Pid;
use std::path::Path;
use std::time::Duration;
use testkit::process::wait_until;

const VOLUME: &str = "versus";
const BRICKS: [&str; 3] = ["brick1", "brick2", "brick3"];
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running, mounted volume.
pub struct Gluster {
    sandbox: Sandbox,
    /// Whether the mount acknowledges writes before they reach the bricks.
    write_behind: bool,
}

impl Gluster {
    /// Installs and starts GlusterFS.
    pub fn start(work_dir: &Path) -> Result<Gluster> {
        packages::install(&["glusterfs-server", "glusterfs-client"])?;
        let sandbox = Sandbox::new(GLUSTER, work_dir, &["/var/lib/glusterd"])?;
        sandbox.run_ok(&["mkdir", "-p", "/run/gluster", "/var/log/glusterfs"])?;
        sandbox.run_ok(&["glusterd"])?;
        let list_pool = || sandbox.run_ok(&["gluster", "--mode=script", "pool", "list"]);
        wait_until("glusterd", START_TIMEOUT, || list_pool().is_ok())?;
        let bricks =
            BRICKS.iter().map(|b| Ok(format!("{ADDRESS}:{}", sandbox.create_dir(b)?))).collect::<Result<Vec<_>>>()?;
        let bricks: Vec<&str> = bricks.iter().map(String::as_str).collect();
        // `force` is needed because the bricks share a disk, which is also the root file system.
        let create = [&["create", VOLUME, "replica", "3"][..], &bricks, &["force"]].concat();
        volume(&sandbox, &create)?;
        volume(&sandbox, &["start", VOLUME])?;
        mount(&sandbox)?;
        Ok(Gluster { sandbox, write_behind: true })
    }
}

impl System for Gluster {
    fn name(&self) -> &'static str {
        GLUSTER
    }
    fn describe(&self) -> Result<String> {
        let version = packages::version("glusterfs-server")?;
        Ok(format!(
            "GlusterFS {version}: 3 bricks, replica 3, default options; write-behind off for writes to all \
             replicas"
        ))
    }
    fn mode(&self) -> String {
        if self.write_behind { "write-behind, no TLS" } else { "no write-behind, no TLS" }.into()
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    /// Write-behind is a volume option, and only a new mount is guaranteed to use the changed value.
    fn configure(&mut self, workload: &Workload) -> Result<()> {
        let on_all = workload.setup == Setup::AllReplicas;
        if self.write_behind == on_all {
            self.sandbox.run_ok(&["umount", &self.sandbox.point()])?;
            let client = |p: &Pid| {
                let line = std::fs::read(format!("/proc/{p}/cmdline")).unwrap_or_default();
                line.split(|b| *b == 0).any(|w| w == self.sandbox.point().as_bytes())
            };
            wait_until("the GlusterFS client to exit", START_TIMEOUT, || !self.sandbox.processes().iter().any(client))?;
            let value = if on_all { "off" } else { "on" };
            volume(&self.sandbox, &["set", VOLUME, "performance.write-behind", value])?;
            mount(&self.sandbox)?;
            self.write_behind = !on_all;
        }
        Ok(())
    }
}

fn volume(sandbox: &Sandbox, args: &[&str]) -> Result<String> {
    sandbox.run_ok(&[&["gluster", "--mode=script", "volume"], args].concat())
}
fn mount(sandbox: &Sandbox) -> Result<String> {
    sandbox.run_ok(&["mount", "-t", "glusterfs", &format!("{ADDRESS}:/{VOLUME}"), &sandbox.point()])
}
