//! Files on a mount that somebody reads all the time while other things happen, and what they hold.

use crate::hosts::{Cluster, Host, Hosts};
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SMALL: usize = 500;
const PATIENCE: Duration = Duration::from_secs(600);

/// A large file and many small ones.
pub struct Files {
    point: PathBuf,
    sums: PathBuf,
}

impl Files {
    /// Makes them by a host in the folder `point` of its mount, `mib` MiB in the large one. What they hold is noted below
    /// `scratch`.
    pub fn make(host: &Host, point: &Path, scratch: &Path, mib: u64) -> Result<Files> {
        let sums = scratch.join("sums");
        let script = format!(
            "set -e; cd {p}; dd if=/dev/urandom of=large bs=1M count={mib} conv=fsync status=none; mkdir small; \
             i=0; while [ $i -lt {SMALL} ]; do i=$((i+1)); head -c $((i * 211)) /dev/urandom > small/$i; done; sync; \
             sha256sum large small/* > {s}",
            p = point.display(),
            s = sums.display()
        );
        host.must(&["sh", "-c", &script], PATIENCE)?;
        Ok(Files { point: point.into(), sums })
    }
    /// From now on the host reads them all, again and again.
    pub fn read(&self, host: &mut Host) -> Result<()> {
        let p = self.point.display();
        let script = format!("while :; do cat {p}/large {p}/small/* > /dev/null || exit 1; sleep 0.2; done");
        let mut command = host.command("sh")?;
        command.args(["-c", &script]);
        host.daemon("reader", command)?;
        Ok(())
    }
    /// It reads no more. Errors: it met one.
    pub fn were_read(&self, host: &mut Host) -> Result<()> {
        let reader = host.process("reader").context("no reader")?;
        if let Some(status) = reader.ended()? {
            bail!("the reader ended with {status}: {}", reader.output()?.trim());
        }
        reader.kill9()?;
        Ok(())
    }
    /// Every byte of the large one is what it was, read past the page cache in pieces of 64 KiB.
    pub fn compare_large(&self, host: &Host) -> Result<()> {
        let script = format!(
            "cd {} && test \"$(dd if=large iflag=direct bs=64k status=none | sha256sum | cut -c1-64)\" = \"$(head -c64 {})\"",
            self.point.display(),
            self.sums.display()
        );
        host.must(&["sh", "-c", &script], PATIENCE).map(drop)
    }
    /// The same by a host that has mounted the cluster there, without what that mount keeps.
    pub fn compare_anew(&self, cluster: &Cluster, hosts: &mut Hosts, number: usize) -> Result<()> {
        cluster.unmount(hosts, number)?;
        cluster.mount(hosts, number, "")?;
        self.compare(hosts.host(number))
    }
    /// Every byte is what it was, as this host sees them at the same place.
    pub fn compare(&self, host: &Host) -> Result<()> {
        let script = format!("cd {} && sha256sum --quiet -c {}", self.point.display(), self.sums.display());
        host.must(&["sh", "-c", &script], PATIENCE).map(drop)
    }
}
