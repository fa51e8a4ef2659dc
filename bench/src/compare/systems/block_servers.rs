//! nbdkit and tgt, which serve one local file over NBD and iSCSI. Their load generators use user-space libraries,
//! bypassing the kernel's block layer.

use super::{BlockLoad, FILE, FileAccess, LoadResult, NBDKIT, RunParams, Setup, System, Workload, packages};
use crate::compare::protocols::{self, Disk, IQN};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Duration;
use testkit::content::random_file;
use testkit::process::wait_until;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The block size of the iSCSI logical unit, in bytes.
const SECTOR: u64 = 512;

/// nbdkit or tgt. `name` is also the name of its Debian package.
pub struct BlockServer {
    name: &'static str,
    sandbox: Sandbox,
    setup: Setup,
}

impl BlockServer {
    /// Installs the server and starts it on a file of `mib` MiB.
    pub fn start(name: &'static str, work_dir: &Path, mib: u64) -> Result<BlockServer> {
        packages::install(&[name, "libiscsi-bin"])?;
        let sandbox = Sandbox::new(name, work_dir, &[])?;
        let file = format!("{}/{FILE}", sandbox.create_dir("disk")?);
        random_file(Path::new(&file), mib, 1)?;
        if name == NBDKIT {
            sandbox.run_ok(&["nbdkit", "--ipaddr", ADDRESS, "file", &file])?;
        } else {
            sandbox.run_ok(&["tgtd"])?;
            let admin = |words: &[&str]| sandbox.run_ok(&[&["tgtadm", "--lld=iscsi", "--tid=1"], words].concat());
            wait_until("tgtd", START_TIMEOUT, || admin(&["--mode=target", "--op=new", "--targetname", IQN]).is_ok())?;
            admin(&["--mode=logicalunit", "--op=new", "--lun=1", "--bsoflags=direct", "--backing-store", &file])?;
            admin(&["--mode=target", "--op=bind", "--initiator-address=ALL"])?;
        }
        Ok(BlockServer { name, sandbox, setup: Setup::Default })
    }
}

impl System for BlockServer {
    fn name(&self) -> &'static str {
        self.name
    }
    fn describe(&self) -> Result<String> {
        let how = match self.name {
            NBDKIT => "through the page cache; load from fio with libnbd",
            _ => {
                "with O_DIRECT; load from the same initiator as for pstorage over iSCSI, and otherwise from iscsi-perf"
            }
        };
        Ok(format!("{} {}: one local file {how}", self.name, packages::version(self.name)?))
    }
    fn mode(&self) -> String {
        "one replica, no authentication".into()
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    fn configure(&mut self, workload: &Workload) -> Result<()> {
        self.setup = workload.setup;
        Ok(())
    }
    fn fill(&mut self, _: &RunParams, _: &Path) -> Result<()> {
        Ok(()) // The file was filled before the server started.
    }
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        if self.name == NBDKIT {
            let words = vec!["--ioengine=nbd".into(), format!("--uri=nbd://{ADDRESS}")];
            return b.run(&FileAccess::Sandboxed(&self.sandbox, words), e, scratch);
        }
        if self.setup == Setup::Iscsi {
            return protocols::run(&self.sandbox, &Disk::Iscsi, b, e);
        }
        let order = if b.pattern.starts_with("rand") { "--random" } else { "" };
        let line = format!(
            "iscsi-perf -m {} -b {} -t {} {order} iscsi://{ADDRESS}/{IQN}/1",
            b.depth,
            b.bytes / SECTOR,
            e.seconds
        );
        let output = self.sandbox.run_line(&line)?;
        let rate =
            output.rsplit_once("iops average ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
        let rate = rate.with_context(|| format!("iscsi-perf reported no rate: {output}"))?;
        Ok(LoadResult::from_rate(rate * e.seconds, rate as f64))
    }
}
