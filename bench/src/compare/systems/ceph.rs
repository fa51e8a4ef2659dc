//! Ceph with one monitor, three file-backed BlueStore OSDs and three replicas. It serves an RBD image, and CephFS
//! through its FUSE client.

use super::{
    BlockLoad, CEPH, FileAccess, LoadResult, RunParams, Setup, System, Workload, blocks, fill_directory,
    mounted_access, packages,
};
use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::Result;
use std::path::Path;
use std::time::Duration;
use testkit::isolated_host::new_boot_id;
use testkit::process::wait_until;

const OSDS: u32 = 3;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Changes from Ceph's defaults: a single host, no authentication, no client write cache, no metadata replies before
/// the journal commit, and the SSD tuning even if a virtual disk reports itself as rotational.
const SETTINGS: &str = "
auth cluster required = none
auth service required = none
auth client required = none
osd crush chooseleaf type = 0
osd pool default pg autoscale mode = off
mon data avail crit = 1
rbd cache = false
mds early reply = false
bluestore debug enforce settings = ssd
osd op num shards = 8
osd op num threads per shard = 2
";

/// A running Ceph cluster.
pub struct Ceph {
    sandbox: Sandbox,
    /// Whether the load goes to the RBD image instead of CephFS.
    library: bool,
    image_filled: bool,
}

impl Ceph {
    /// Installs Ceph, and starts a monitor and this many OSDs.
    fn start_osds(work_dir: &Path, osds: u32) -> Result<Sandbox> {
        packages::install(&["ceph-mon", "ceph-osd", "ceph-mds", "ceph-fuse", "ceph-common"])?;
        let sandbox = Sandbox::new(CEPH, work_dir, &["/etc/ceph", "/var/lib/ceph"])?;
        // The cluster and each OSD need a random UUID, and a boot id has that format.
        let text = format!(
            "[global]\nfsid = {}\nmon host = {ADDRESS}\npublic addr = {ADDRESS}{SETTINGS}",
            new_boot_id().trim()
        );
        sandbox.run_ok(&["cp", &sandbox.write("ceph.conf", &text)?, "/etc/ceph"])?;
        sandbox.run_line("mkdir -p /run/ceph /var/log/ceph /var/lib/ceph/mon /var/lib/ceph/mds/ceph-one")?;
        sandbox.run_line("ceph-mon --mkfs --id one")?;
        sandbox.run_line("ceph-mon --id one")?;
        for osd in 0..osds {
            let uuid = new_boot_id();
            sandbox.run_line(&format!("mkdir -p /var/lib/ceph/osd/ceph-{osd}"))?;
            sandbox.run_line(&format!("ceph osd new {uuid} {osd}"))?;
            sandbox.run_line(&format!("ceph-osd --id {osd} --mkfs --osd-uuid {uuid}"))?;
            sandbox.run_line(&format!("ceph-osd --id {osd}"))?;
        }
        wait_until("all OSDs", START_TIMEOUT, || {
            sandbox.run_line("ceph osd stat").is_ok_and(|s| s.contains(&format!("{osds} up")))
        })?;
        Ok(sandbox)
    }
    /// Starts six OSDs, and creates an image of `mib` MiB whose data is in a 4+2 pool. There is no file system.
    pub fn start_erasure_coded(work_dir: &Path, mib: u64) -> Result<Ceph> {
        let sandbox = Ceph::start_osds(work_dir, 6)?;
        for line in [
            "ceph osd pool create rbd 8",
            "ceph osd erasure-code-profile set versus k=4 m=2 crush-failure-domain=osd",
            "ceph osd pool create shards 32 32 erasure versus",
            "ceph osd pool set shards allow_ec_overwrites true",
            &format!("rbd create --size {mib} --data-pool shards rbd/versus"),
        ] {
            sandbox.run_line(line)?;
        }
        Ok(Ceph { sandbox, library: true, image_filled: false })
    }
    /// Starts Ceph with an empty pool for images. There is no file system.
    pub fn start_empty(work_dir: &Path) -> Result<Ceph> {
        let sandbox = Ceph::start_osds(work_dir, OSDS)?;
        sandbox.run_line("ceph osd pool create rbd 32")?;
        Ok(Ceph { sandbox, library: true, image_filled: false })
    }
    /// Starts Ceph, and creates an image of `mib` MiB.
    pub fn start(work_dir: &Path, mib: u64) -> Result<Ceph> {
        let sandbox = Ceph::start_osds(work_dir, OSDS)?;
        for pool in ["rbd 32", "names 8", "content 32"] {
            sandbox.run_line(&format!("ceph osd pool create {pool}"))?;
        }
        sandbox.run_line("ceph fs new versus names content")?;
        sandbox.run_line("ceph-mds --id one")?;
        sandbox.run_line(&format!("rbd create --size {mib} rbd/versus"))?;
        wait_until("the file system", START_TIMEOUT, || {
            sandbox.run_line("ceph mds stat").is_ok_and(|s| s.contains("up:active"))
        })?;
        sandbox.run_ok(&["ceph-fuse", &sandbox.point()])?;
        Ok(Ceph { sandbox, library: false, image_filled: false })
    }
    /// Returns how fio reaches the RBD image.
    pub fn image(&self) -> FileAccess<'_> {
        self.named_image("versus")
    }
    /// Returns how fio reaches any image in the pool `rbd`.
    pub fn named_image(&self, name: &str) -> FileAccess<'_> {
        let image = ["--ioengine=rbd", "--pool=rbd", &format!("--rbdname={name}"), "--clientname=admin"];
        FileAccess::Sandboxed(&self.sandbox, image.map(String::from).to_vec())
    }
    pub fn snapshot_image(&self, name: &str) -> Result<()> {
        self.sandbox.run_line(&format!("rbd snap create rbd/versus@{name}")).map(drop)
    }
    fn file_access(&self) -> FileAccess<'_> {
        if self.library { self.image() } else { mounted_access(self.directory()) }
    }
}

impl System for Ceph {
    fn name(&self) -> &'static str {
        CEPH
    }
    fn describe(&self) -> Result<String> {
        let version = packages::version("ceph-osd")?;
        Ok(format!("Ceph {version}: 1 monitor, 1 MDS, {OSDS} OSDs with the settings for SSDs, size 3, no manager"))
    }
    fn mode(&self) -> String {
        format!("{}, no cephx", if self.library { "RBD without client cache" } else { "ceph-fuse, no early replies" })
    }
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    fn configure(&mut self, workload: &Workload) -> Result<()> {
        self.library = workload.setup == Setup::Library;
        Ok(())
    }
    fn fill(&mut self, e: &RunParams, scratch: &Path) -> Result<()> {
        if !self.library {
            return fill_directory(self.directory(), e, scratch);
        }
        if !std::mem::replace(&mut self.image_filled, true) {
            blocks::fill(&self.file_access(), e, scratch)?;
        }
        Ok(())
    }
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        b.run(&self.file_access(), e, scratch)
    }
}
