//! GlusterFS with three bricks under one glusterd, a volume with three replicas, and its FUSE mount.

use super::{GLUSTER, System, packages};
use crate::compare::sandbox::{ADDRESS, Site};
use crate::compare::workloads::{Row, Setting};
use anyhow::Result;
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::process::wait_until;

const VOLUME: &str = "versus";
const BRICKS: [&str; 3] = ["brick1", "brick2", "brick3"];
const START_MAX: Duration = Duration::from_secs(30);

/// A running, mounted volume.
pub struct Gluster {
    site: Site,
    /// Whether the mount acknowledges writes before they reach the bricks.
    early: bool,
}

impl Gluster {
    /// Installs and starts GlusterFS.
    pub fn start(work_dir: &Path) -> Result<Gluster> {
        packages::install(&["glusterfs-server", "glusterfs-client"])?;
        let sandbox = Site::new(GLUSTER, work_dir, &["/var/lib/glusterd"])?;
        sandbox.must(&["mkdir", "-p", "/run/gluster", "/var/log/glusterfs"])?;
        sandbox.must(&["glusterd"])?;
        let list_pool = || sandbox.must(&["gluster", "--mode=script", "pool", "list"]);
        wait_until("glusterd", START_MAX, || list_pool().is_ok())?;
        let bricks =
            BRICKS.iter().map(|b| Ok(format!("{ADDRESS}:{}", sandbox.make(b)?))).collect::<Result<Vec<_>>>()?;
        let bricks: Vec<&str> = bricks.iter().map(String::as_str).collect();
        // `force` is needed because the bricks share a disk, which is also the root file system.
        let create = [&["create", VOLUME, "replica", "3"][..], &bricks, &["force"]].concat();
        volume(&sandbox, &create)?;
        volume(&sandbox, &["start", VOLUME])?;
        mount(&sandbox)?;
        Ok(Gluster { site: sandbox, early: true })
    }
}

impl System for Gluster {
    fn name(&self) -> &'static str {
        GLUSTER
    }
    fn about(&self) -> Result<String> {
        let version = packages::version("glusterfs-server")?;
        Ok(format!(
            "GlusterFS {version}: 3 bricks, replica 3, default options; write-behind off for writes to all \
             replicas"
        ))
    }
    fn mode(&self) -> String {
        if self.early { "write-behind, no TLS" } else { "no write-behind, no TLS" }.into()
    }
    fn folder(&self) -> PathBuf {
        self.site.folder()
    }
    fn processes(&self) -> Vec<Pid> {
        self.site.processes()
    }
    /// Write-behind is a volume option, and only a new mount is guaranteed to use the changed value.
    fn suit(&mut self, workload: &Row) -> Result<()> {
        let on_all = workload.setting == Setting::OnAll;
        if self.early == on_all {
            self.site.must(&["umount", &self.site.point()])?;
            let client = |p: &Pid| {
                let line = std::fs::read(format!("/proc/{p}/cmdline")).unwrap_or_default();
                line.split(|b| *b == 0).any(|w| w == self.site.point().as_bytes())
            };
            wait_until("the GlusterFS client to exit", START_MAX, || !self.site.processes().iter().any(client))?;
            let value = if on_all { "off" } else { "on" };
            volume(&self.site, &["set", VOLUME, "performance.write-behind", value])?;
            mount(&self.site)?;
            self.early = !on_all;
        }
        Ok(())
    }
}

fn volume(sandbox: &Site, args: &[&str]) -> Result<String> {
    sandbox.must(&[&["gluster", "--mode=script", "volume"], args].concat())
}
fn mount(sandbox: &Site) -> Result<String> {
    sandbox.must(&["mount", "-t", "glusterfs", &format!("{ADDRESS}:/{VOLUME}"), &sandbox.point()])
}
