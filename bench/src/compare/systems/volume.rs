//! pstorage's test volume. The library and all gateways use it, so that they read the same replicas.

use super::hosts::Host;
use super::pstorage::CLUSTER;
use super::{BlockLoad, FILE, LoadResult, RunParams, Setup};
use crate::compare::protocols::{self, Disk, IQN, LUN, PORTAL};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::{Result, ensure};
use std::path::Path;
use std::time::Duration;
use testkit::process::Process;
use testkit::product;

/// Long enough to fill a large volume.
const TIMEOUT: Duration = Duration::from_secs(900);

/// The volume, which is created for the first workload that needs it, and its gateway.
pub struct Volume {
    exe: String,
    /// The directory of the servers' repositories.
    dir: String,
    mib: u64,
    exists: bool,
    has_iscsi_target: bool,
    /// Only the current workload's gateway runs, so that no other one holds a lease on the volume.
    gateway: Option<Process>,
    gateways_started: usize,
}

impl Volume {
    pub fn new(exe: &str, dir: &str, mib: u64) -> Volume {
        Volume {
            exe: exe.into(),
            dir: dir.into(),
            mib,
            exists: false,
            has_iscsi_target: false,
            gateway: None,
            gateways_started: 0,
        }
    }

    /// Returns the volume's path, relative to the cluster's root.
    pub fn path() -> String {
        format!(".volumes/{FILE}")
    }

    fn socket(&self) -> String {
        format!("{}/gateway.sock", self.dir)
    }

    /// Stops the previous gateway. Then fills the volume and starts a gateway on `host`, if `setup` needs them.
    pub fn configure(&mut self, sandbox: &Sandbox, setup: Setup, host: Host) -> Result<()> {
        if let Some(mut gateway) = self.gateway.take() {
            gateway.terminate(TIMEOUT)?;
        }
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
            Setup::Nbd => format!("nbd --socket '{}'", self.socket()),
            Setup::VhostUser => format!("vhost-user {FILE} --socket '{}'", self.socket()),
            Setup::Iscsi => {
                if !std::mem::replace(&mut self.has_iscsi_target, true) {
                    sh(format!("{pstorage} iscsi create -n {CLUSTER} --iqn {IQN}"))?;
                    sh(format!("{pstorage} iscsi lun-add -t {CLUSTER} -l {LUN} --volume {FILE}"))?;
                }
                format!("iscsi serve -t {CLUSTER} --portal {PORTAL}")
            }
            _ => return Ok(()),
        };
        let mut gateway =
            sandbox.spawn("sh", &["-c", &format!("exec {} {pstorage} {command}", host.prefix()), &self.exe])?;
        // All gateways write to the same log.
        gateway.wait_for("Serving", self.gateways_started, TIMEOUT)?;
        self.gateways_started += 1;
        self.gateway = Some(gateway);
        Ok(())
    }

    /// Runs a load through the gateway.
    pub fn load(&self, sandbox: &Sandbox, setup: Setup, b: &BlockLoad, e: &RunParams) -> Result<LoadResult> {
        let disk = match setup {
            Setup::Nbd => Disk::Nbd(self.socket()),
            Setup::VhostUser => Disk::VhostUser(self.socket()),
            _ => Disk::Iscsi,
        };
        protocols::run(sandbox, &disk, b, e)
    }
}
