//! GlusterFS: three bricks under one glusterd, a volume that keeps three copies, its FUSE mount.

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

/// A volume.
pub struct Gluster {
    site: Site,
    /// The mount answers writes before they are on the bricks.
    early: bool,
}

impl Gluster {
    /// Installs and starts it.
    pub fn start(stage: &Path) -> Result<Gluster> {
        packages::install(&["glusterfs-server", "glusterfs-client"])?;
        let site = Site::new(GLUSTER, stage, &["/var/lib/glusterd"])?;
        site.must(&["mkdir", "-p", "/run/gluster", "/var/log/glusterfs"])?;
        site.must(&["glusterd"])?;
        let asked = || site.must(&["gluster", "--mode=script", "pool", "list"]);
        wait_until("glusterd", START_MAX, || asked().is_ok())?;
        let bricks = BRICKS.iter().map(|b| Ok(format!("{ADDRESS}:{}", site.make(b)?))).collect::<Result<Vec<_>>>()?;
        let bricks: Vec<&str> = bricks.iter().map(String::as_str).collect();
        // `force`: the bricks share a disk, and it is the one that the system is on.
        let copies = [&["create", VOLUME, "replica", "3"][..], &bricks, &["force"]].concat();
        volume(&site, &copies)?;
        volume(&site, &["start", VOLUME])?;
        mount(&site)?;
        Ok(Gluster { site, early: true })
    }
}

impl System for Gluster {
    fn name(&self) -> &'static str {
        GLUSTER
    }
    fn about(&self) -> Result<String> {
        let version = packages::version("glusterfs-server")?;
        Ok(format!("GlusterFS {version}: 3 bricks, replica 3, default options; rows to all copies: write-behind off"))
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
    /// Its cache for writes is an option of the volume, which a mount is sure to have once it is made anew.
    fn suit(&mut self, row: &Row) -> Result<()> {
        let on_all = row.setting == Setting::OnAll;
        if self.early == on_all {
            self.site.must(&["umount", &self.site.point()])?;
            let client = |p: &Pid| {
                let line = std::fs::read(format!("/proc/{p}/cmdline")).unwrap_or_default();
                line.split(|b| *b == 0).any(|w| w == self.site.point().as_bytes())
            };
            wait_until("the end of the mount", START_MAX, || !self.site.processes().iter().any(client))?;
            let value = if on_all { "off" } else { "on" };
            volume(&self.site, &["set", VOLUME, "performance.write-behind", value])?;
            mount(&self.site)?;
            self.early = !on_all;
        }
        Ok(())
    }
}

fn volume(site: &Site, args: &[&str]) -> Result<String> {
    site.must(&[&["gluster", "--mode=script", "volume"], args].concat())
}
fn mount(site: &Site) -> Result<String> {
    site.must(&["mount", "-t", "glusterfs", &format!("{ADDRESS}:/{VOLUME}"), &site.point()])
}
