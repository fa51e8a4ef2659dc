//! An NFS share, and a client outside the hosts that writes files to it and reads older ones.

use super::layout::SHARE_ADDRESS;
use super::site::{Site, TIMEOUT};
use super::workload::Workload;
use anyhow::{Result, ensure};
use std::sync::Arc;
use std::time::Duration;
use testkit::manual_cluster::pattern;
use testkit::product;

const PROBE: &str = "nfs";
/// libnfs 4.0 cannot write more than 4 KiB over NFS 4.
const FILE_BYTES: usize = 3000;

pub struct Share {
    site: Arc<Site>,
    attempts: usize,
    /// The attempts that have succeeded, which are the names of their files.
    files: Vec<usize>,
}

impl Share {
    pub fn start(site: &Arc<Site>) -> Result<Share> {
        let options = format!("--address {SHARE_ADDRESS} --allow 192.168.0.0/24 --root-squash no");
        site.sh(1, &format!("pstorage fs mkdir /share; pstorage share add nfs /share {options}"))?;
        // Its failover includes a grace period.
        site.monitor.add_probe(PROBE, false);
        Ok(Share { site: site.clone(), attempts: 0, files: Vec::new() })
    }

    /// Runs one attempt of a script, in which `url NAME` prints the address of a file.
    fn run(&self, script: &str) -> Result<()> {
        let site = &self.site;
        let script = format!("url() {{ echo \"nfs://{SHARE_ADDRESS}/share/$1?version=4\"; }}; {script}");
        site.monitor.attempt(PROBE, None, || {
            let mut command = site.with_hosts(|hosts| Ok(hosts.bridge().command("timeout")))?;
            command.args(["10", "sh", "-ec", &script]).current_dir(&site.dir);
            let output = product::run(command, &script, &site.dir, TIMEOUT)?;
            ensure!(output.status.success(), "`{script}` failed with {}: {}", output.status, output.stderr.trim());
            Ok(())
        })
    }

    fn verify(&self, file: usize) -> Result<()> {
        self.site.retry(PROBE, || self.run(&format!("nfs-cat $(url {file}) >nfs.read")))?;
        ensure!(
            std::fs::read(self.site.dir.join("nfs.read"))? == content(file),
            "the shared file `{file}` has changed"
        );
        Ok(())
    }
}

fn content(file: usize) -> Vec<u8> {
    [&file.to_le_bytes()[..], &pattern(file as u8, FILE_BYTES)].concat()
}

impl Workload for Share {
    const PAUSE: Duration = Duration::from_secs(5);

    fn step(&mut self) -> Result<()> {
        // A failed attempt may have created its file, which `nfs-cp` would not overwrite.
        self.site.clone().retry(PROBE, || {
            self.attempts += 1;
            std::fs::write(self.site.dir.join("nfs.new"), content(self.attempts))?;
            self.run(&format!("nfs-cp nfs.new $(url {})", self.attempts))
        })?;
        self.files.push(self.attempts);
        self.verify(self.files[self.files.len() / 2])
    }

    fn finish(self) -> Result<()> {
        self.files.iter().try_for_each(|file| self.verify(*file))?;
        self.site.sh(1, "pstorage share remove share").map(drop)
    }
}
