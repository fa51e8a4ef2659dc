//! Ceph RBD and Vitastor as stores. Their bytes are counted until their OSDs are idle. Whatever an idle OSD leaves in its journal
//! is missing from the count, which favours these systems.

use super::rows::SNAPSHOT;
use super::store::{REPLICAS, Store, wait_until_idle};
use crate::compare::blocks::FileAccess;
use crate::compare::systems::System;
use crate::compare::systems::ceph::Ceph;
use crate::compare::systems::vitastor::Vitastor;
use anyhow::{Result, ensure};
use nix::unistd::Pid;
use std::path::Path;
use std::time::Duration;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Vitastor allocates an object of 128 KiB for the first write to any part of it.
const OBJECTS_PER_MIB: u64 = 8;
/// The most layers that exist at once are a volume, its snapshot and a clone. Random writes allocate all objects of each.
const LAYERS: u64 = 3;

/// Waits until the OSDs, which run `program`, are idle. Returns the bytes that they have written.
fn wait_for_osds(system: &dyn System, program: &str) -> Result<u64> {
    let is_osd = |pid: &Pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path.ends_with(program));
    let osds = Vec::from_iter(system.processes().into_iter().filter(is_osd));
    ensure!(osds.len() == REPLICAS, "{} processes run {program} instead of {REPLICAS}", osds.len());
    wait_until_idle(&osds, IDLE_INTERVAL)
}

impl Store for Ceph {
    fn create(&mut self, volume: &str, mib: u64) -> Result<()> {
        self.sandbox().run_line(&format!("rbd create --size {mib} rbd/{volume}")).map(drop)
    }
    fn snapshot(&mut self, volume: &str) -> Result<()> {
        self.sandbox().run_line(&format!("rbd snap create rbd/{volume}@{SNAPSHOT}")).map(drop)
    }
    fn clone_snapshot(&mut self, from: &str, to: &str, _: u64) -> Result<()> {
        self.sandbox().run_line(&format!("rbd snap protect rbd/{from}@{SNAPSHOT}"))?;
        self.sandbox().run_line(&format!("rbd clone rbd/{from}@{SNAPSHOT} rbd/{to}")).map(drop)
    }
    fn access(&self, volume: &str) -> FileAccess<'_> {
        self.named_image(volume)
    }
    fn processes(&mut self) -> Result<Vec<Pid>> {
        Ok(System::processes(self))
    }
    fn settle(&mut self) -> Result<u64> {
        wait_for_osds(self, "ceph-osd")
    }
    fn drain(&mut self, _: &str) -> Result<u64> {
        self.settle()
    }
}

/// Vitastor's OSDs have files of a fixed size, so its volumes are deleted as soon as they are retired.
pub struct VitastorStore {
    cluster: Vitastor,
    capacity_mib: u64,
    /// The images and snapshots, each after its parent.
    layers: Vec<String>,
}

impl VitastorStore {
    /// Starts a cluster with enough space for volumes of `mib` MiB.
    pub fn start(dir: &Path, mib: u64) -> Result<VitastorStore> {
        let capacity_mib = LAYERS * mib;
        Ok(VitastorStore { cluster: Vitastor::start_empty(dir, capacity_mib)?, capacity_mib, layers: Vec::new() })
    }
}

impl Store for VitastorStore {
    fn create(&mut self, volume: &str, mib: u64) -> Result<()> {
        self.layers.push(volume.into());
        self.cluster.cli(&format!("create -s {mib}M {volume}")).map(drop)
    }
    fn snapshot(&mut self, volume: &str) -> Result<()> {
        let snapshot = format!("{volume}@{SNAPSHOT}");
        self.cluster.cli(&format!("snap-create {snapshot}"))?;
        // The snapshot becomes the parent of its volume.
        self.layers.retain(|layer| layer != volume);
        self.layers.extend([snapshot, volume.into()]);
        Ok(())
    }
    fn clone_snapshot(&mut self, from: &str, to: &str, mib: u64) -> Result<()> {
        self.layers.push(to.into());
        self.cluster.cli(&format!("create -s {mib}M --parent {from}@{SNAPSHOT} {to}")).map(drop)
    }
    /// Children go first, because removing a parent would merge it into them.
    fn retire_volumes(&mut self) -> Result<()> {
        self.layers.drain(..).rev().try_for_each(|layer| self.cluster.cli(&format!("rm {layer}")).map(drop))
    }
    fn access(&self, volume: &str) -> FileAccess<'_> {
        self.cluster.image(volume)
    }
    fn max_writes(&self) -> u64 {
        self.capacity_mib * OBJECTS_PER_MIB
    }
    fn processes(&mut self) -> Result<Vec<Pid>> {
        Ok(self.cluster.processes())
    }
    fn settle(&mut self) -> Result<u64> {
        wait_for_osds(&self.cluster, "vitastor-osd")
    }
    fn drain(&mut self, _: &str) -> Result<u64> {
        self.settle()
    }
}
