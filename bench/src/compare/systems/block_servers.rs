//! nbdkit and tgt: one local file served over TCP, by NBD and by iSCSI. Their loads use libraries, so no kernel stands between.

use super::{Blocks, Done, Door, Extent, FILE, NBDKIT, System, packages};
use crate::compare::sandbox::{ADDRESS, Site};
use anyhow::{Context, Result};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::content::random_file;
use testkit::process::wait_until;

const START_MAX: Duration = Duration::from_secs(30);
const IQN: &str = "iqn.2026-01.test.pstorage:versus";
/// Bytes of a block of its logical unit.
const SECTOR: u64 = 512;

/// One of the two; its name is that of its package.
pub struct Target {
    name: &'static str,
    site: Site,
}

impl Target {
    /// Installs it, and starts it on a file of so many MiB.
    pub fn start(name: &'static str, stage: &Path, mib: u64) -> Result<Target> {
        packages::install(&[name, "libiscsi-bin"])?;
        let site = Site::new(name, stage, &[])?;
        let file = format!("{}/{FILE}", site.make("disk")?);
        random_file(Path::new(&file), mib, 1)?;
        if name == NBDKIT {
            site.must(&["nbdkit", "--ipaddr", ADDRESS, "file", &file])?;
        } else {
            site.must(&["tgtd"])?;
            let admin = |words: &[&str]| site.must(&[&["tgtadm", "--lld=iscsi", "--tid=1"], words].concat());
            wait_until("tgtd", START_MAX, || admin(&["--mode=target", "--op=new", "--targetname", IQN]).is_ok())?;
            admin(&["--mode=logicalunit", "--op=new", "--lun=1", "--bsoflags=direct", "--backing-store", &file])?;
            admin(&["--mode=target", "--op=bind", "--initiator-address=ALL"])?;
        }
        Ok(Target { name, site })
    }
}

impl System for Target {
    fn name(&self) -> &'static str {
        self.name
    }
    fn about(&self) -> Result<String> {
        let how = match self.name {
            NBDKIT => "through the page cache; loaded by fio with libnbd",
            _ => "with O_DIRECT; loaded by iscsi-perf, which only reads and tells no times",
        };
        Ok(format!("{} {}: one local file {how}", self.name, packages::version(self.name)?))
    }
    fn mode(&self) -> String {
        "one copy, no authentication".into()
    }
    fn folder(&self) -> PathBuf {
        self.site.folder()
    }
    fn processes(&self) -> Vec<Pid> {
        self.site.processes()
    }
    fn fill(&mut self, _: &Extent, _: &Path) -> Result<()> {
        Ok(()) // before it started
    }
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        if self.name == NBDKIT {
            let words = vec!["--ioengine=nbd".into(), format!("--uri=nbd://{ADDRESS}")];
            return b.run(&Door::Inside(&self.site, words), e, scratch);
        }
        let order = if b.how.starts_with("rand") { "--random" } else { "" };
        let line = format!(
            "iscsi-perf -m {} -b {} -t {} {order} iscsi://{ADDRESS}/{IQN}/1",
            b.depth,
            b.bytes / SECTOR,
            e.seconds
        );
        let said = self.site.line(&line)?;
        let rate = said.rsplit_once("iops average ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
        let rate = rate.with_context(|| format!("iscsi-perf told no rate: {said}"))?;
        Ok(Done { count: rate * e.seconds, per_s: rate as f64, p50_us: f64::NAN, p99_us: f64::NAN, max_us: f64::NAN })
    }
}
