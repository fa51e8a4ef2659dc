//! Ceph: a monitor, three OSDs with BlueStore in a file each, three copies; an RBD image, and CephFS by its FUSE client.

use super::{Blocks, CEPH, Done, Door, Extent, Row, Setting, System, blocks, fill_folder, mounted, packages};
use crate::compare::sandbox::{ADDRESS, Site};
use anyhow::Result;
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::isolated_host::new_boot_id;
use testkit::process::wait_until;

const OSDS: u32 = 3;
const START_MAX: Duration = Duration::from_secs(120);
/// Beside its defaults: one host, nobody proves anything, no write is answered by the client and no change of a name before it
/// is in the journal, and the settings for SSDs also where a virtual disk calls itself rotating.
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

/// A cluster.
pub struct Ceph {
    site: Site,
    /// The image is loaded, not the file system.
    library: bool,
    image_filled: bool,
}

impl Ceph {
    /// Installs and starts it, with an image of so many MiB.
    pub fn start(stage: &Path, mib: u64) -> Result<Ceph> {
        packages::install(&["ceph-mon", "ceph-osd", "ceph-mds", "ceph-fuse", "ceph-common"])?;
        let site = Site::new(CEPH, stage, &["/etc/ceph", "/var/lib/ceph"])?;
        // Any UUID will do for the cluster and for each OSD.
        let text = format!(
            "[global]\nfsid = {}\nmon host = {ADDRESS}\npublic addr = {ADDRESS}{SETTINGS}",
            new_boot_id().trim()
        );
        site.must(&["cp", &site.write("ceph.conf", &text)?, "/etc/ceph"])?;
        site.line("mkdir -p /run/ceph /var/log/ceph /var/lib/ceph/mon /var/lib/ceph/mds/ceph-one")?;
        site.line("ceph-mon --mkfs --id one")?;
        site.line("ceph-mon --id one")?;
        for osd in 0..OSDS {
            let uuid = new_boot_id();
            site.line(&format!("mkdir -p /var/lib/ceph/osd/ceph-{osd}"))?;
            site.line(&format!("ceph osd new {uuid} {osd}"))?;
            site.line(&format!("ceph-osd --id {osd} --mkfs --osd-uuid {uuid}"))?;
            site.line(&format!("ceph-osd --id {osd}"))?;
        }
        for pool in ["rbd 32", "names 8", "content 32"] {
            site.line(&format!("ceph osd pool create {pool}"))?;
        }
        site.line("ceph fs new versus names content")?;
        site.line("ceph-mds --id one")?;
        site.line(&format!("rbd create --size {mib} rbd/versus"))?;
        wait_until("all OSDs", START_MAX, || {
            site.line("ceph osd stat").is_ok_and(|s| s.contains(&format!("{OSDS} up")))
        })?;
        wait_until("the file system", START_MAX, || site.line("ceph mds stat").is_ok_and(|s| s.contains("up:active")))?;
        site.must(&["ceph-fuse", &site.point()])?;
        Ok(Ceph { site, library: false, image_filled: false })
    }
    fn door(&self) -> Door<'_> {
        let image = ["--ioengine=rbd", "--pool=rbd", "--rbdname=versus", "--clientname=admin"];
        if self.library { Door::Inside(&self.site, image.map(String::from).to_vec()) } else { mounted(self.folder()) }
    }
}

impl System for Ceph {
    fn name(&self) -> &'static str {
        CEPH
    }
    fn about(&self) -> Result<String> {
        let version = packages::version("ceph-osd")?;
        Ok(format!("Ceph {version}: 1 monitor, 1 MDS, {OSDS} OSDs with the settings for SSDs, size 3, no manager"))
    }
    fn mode(&self) -> String {
        format!("{}, no cephx", if self.library { "RBD without client cache" } else { "ceph-fuse, no early replies" })
    }
    fn folder(&self) -> PathBuf {
        self.site.folder()
    }
    fn processes(&self) -> Vec<Pid> {
        self.site.processes()
    }
    fn suit(&mut self, row: &Row) -> Result<()> {
        self.library = row.setting == Setting::Library;
        Ok(())
    }
    fn fill(&mut self, e: &Extent, scratch: &Path) -> Result<()> {
        if !self.library {
            return fill_folder(self.folder(), e, scratch);
        }
        if !std::mem::replace(&mut self.image_filled, true) {
            blocks::fill(&self.door(), e, scratch)?;
        }
        Ok(())
    }
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        b.run(&self.door(), e, scratch)
    }
}
