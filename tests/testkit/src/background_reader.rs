//! A set of files on a mount that a host reads continuously during a test, with checksums to verify them.

use crate::hosts::{Cluster, Host, Hosts};
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SMALL_FILES: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(600);

/// One large file and many small files.
pub struct FileSet {
    point: PathBuf,
    sums: PathBuf,
}

impl FileSet {
    /// Creates the files in the directory `point` on `host`, the large one with `mib` MiB. Stores their checksums in
    /// `scratch`.
    pub fn create(host: &Host, point: &Path, scratch: &Path, mib: u64) -> Result<FileSet> {
        let sums = scratch.join("sums");
        let script = format!(
            "set -e; cd {p}; dd if=/dev/urandom of=large bs=1M count={mib} conv=fsync status=none; mkdir small; \
             i=0; while [ $i -lt {SMALL_FILES} ]; do i=$((i+1)); head -c $((i * 211)) /dev/urandom > small/$i; done; sync; \
             sha256sum large small/* > {s}",
            p = point.display(),
            s = sums.display()
        );
        host.run_ok(&["sh", "-c", &script], TIMEOUT)?;
        Ok(FileSet { point: point.into(), sums })
    }
    /// Starts a process on `host` that reads all files in a loop.
    pub fn start_reader(&self, host: &mut Host) -> Result<()> {
        let p = self.point.display();
        let script = format!("while :; do cat {p}/large {p}/small/* > /dev/null || exit 1; sleep 0.2; done");
        let mut command = host.command("sh")?;
        command.args(["-c", &script]);
        host.spawn("reader", command)?;
        Ok(())
    }
    /// Stops the reader. Fails if it has already exited because of a read error.
    pub fn stop_reader(&self, host: &mut Host) -> Result<()> {
        let reader = host.process("reader").context("the reader was not started on this host")?;
        if let Some(status) = reader.try_wait()? {
            bail!("the reader exited with {status}: {}", reader.output()?.trim());
        }
        reader.kill9()?;
        Ok(())
    }
    /// Verifies the checksum of the large file, using 64 KiB direct reads.
    pub fn verify_large(&self, host: &Host) -> Result<()> {
        let script = format!(
            "cd {} && test \"$(dd if=large iflag=direct bs=64k status=none | sha256sum | cut -c1-64)\" = \"$(head -c64 {})\"",
            self.point.display(),
            self.sums.display()
        );
        host.run_ok(&["sh", "-c", &script], TIMEOUT).map(drop)
    }
    /// Remounts the cluster on a host to drop its caches, then verifies all files.
    pub fn verify_after_remount(&self, cluster: &Cluster, hosts: &mut Hosts, number: usize) -> Result<()> {
        cluster.unmount(hosts, number)?;
        cluster.mount(hosts, number, "")?;
        self.verify(hosts.host(number))
    }
    /// Verifies the checksums of all files from `host`, which must have the cluster mounted at the same path.
    pub fn verify(&self, host: &Host) -> Result<()> {
        let script = format!("cd {} && sha256sum --quiet -c {}", self.point.display(), self.sums.display());
        host.run_ok(&["sh", "-c", &script], TIMEOUT).map(drop)
    }
}
