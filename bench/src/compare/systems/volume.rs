//! pstorage's test volume. The library, NBD and iSCSI workloads all use it, so that they read the same replicas.

use super::pstorage::CLUSTER;
use super::{BlockLoad, FILE, LoadResult, RunParams, Setup};
use crate::compare::library;
use crate::compare::protocols::{self, Disk, IQN, LUN, PORTAL};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use testkit::process::Process;
use testkit::product;

/// Long enough to fill a large volume.
const TIMEOUT: Duration = Duration::from_secs(900);

/// The volume, which is created for the first workload that needs it, and its gateways.
pub struct Volume {
    exe: String,
    /// The directory of the servers' repositories.
    dir: String,
    mib: u64,
    exists: bool,
    gateways: Vec<(Setup, Process)>,
}

impl Volume {
    pub fn new(exe: &str, dir: &str, mib: u64) -> Volume {
        Volume { exe: exe.into(), dir: dir.into(), mib, exists: false, gateways: Vec::new() }
    }

    /// Returns the volume's path, relative to the cluster's root.
    pub fn path() -> String {
        format!(".volumes/{FILE}")
    }

    fn socket(&self) -> String {
        format!("{}/nbd.sock", self.dir)
    }

    /// Fills the volume and starts a gateway, if `setup` needs them.
    pub fn configure(&mut self, sandbox: &Sandbox, setup: Setup) -> Result<()> {
        let pstorage = format!("\"$0\" -c {CLUSTER} -b {ADDRESS}");
        let sh = |script: String| {
            let mut shell = sandbox.command("sh");
            shell.args(["-ec", &script, &self.exe]);
            let output = product::run(shell, &script, Path::new(&self.dir), TIMEOUT)?;
            ensure!(output.status.success(), "`{script}` failed with {}: {}", output.status, output.stderr.trim());
            Ok(())
        };
        if setup.uses_volume() && !self.exists {
            sh(format!("head -c {}M /dev/urandom | {pstorage} volume import {FILE} - --durability sync", self.mib))?;
            self.exists = true;
        }
        let command = match setup {
            _ if self.gateways.iter().any(|(running, _)| *running == setup) => return Ok(()),
            Setup::Nbd => format!("nbd --socket '{}'", self.socket()),
            Setup::Iscsi => {
                sh(format!("{pstorage} iscsi create -n {CLUSTER} --iqn {IQN}"))?;
                sh(format!("{pstorage} iscsi lun-add -t {CLUSTER} -l {LUN} --volume {FILE}"))?;
                format!("iscsi serve -t {CLUSTER} --portal {PORTAL}")
            }
            _ => return Ok(()),
        };
        let mut gateway = sandbox.spawn("sh", &["-c", &format!("exec {pstorage} {command}"), &self.exe])?;
        // All gateways write to the same log.
        gateway.wait_for("Serving", self.gateways.len(), TIMEOUT)?;
        self.gateways.push((setup, gateway));
        Ok(())
    }

    pub fn load(&self, sandbox: &Sandbox, setup: Setup, b: &BlockLoad, e: &RunParams) -> Result<LoadResult> {
        match setup {
            Setup::Nbd => protocols::run(sandbox, &Disk::Nbd(self.socket()), b, e),
            Setup::Iscsi => protocols::run(sandbox, &Disk::Iscsi, b, e),
            _ => {
                let file = sandbox.mount_dir().join(Volume::path()).metadata().context("failed to stat the volume")?;
                library::run(sandbox, &format!("{}/mds1", self.dir), file.ino(), b, e)
            }
        }
    }
}
