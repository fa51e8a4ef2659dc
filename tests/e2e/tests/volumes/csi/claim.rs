//! The calls that Kubernetes makes for one claim.

use super::driver::{CONTROLLER, Driver};
use anyhow::{Context, Result};
use bpfman_csi::v1::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume, access_mode::Mode};
use bpfman_csi::v1::volume_content_source::Type;
use bpfman_csi::v1::*;
use std::path::PathBuf;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

pub const BLOCK: &str = "block";

/// `kind` is [`BLOCK`] or a file system's type.
pub fn capability(kind: &str, mode: Mode) -> VolumeCapability {
    let access_type = match kind {
        BLOCK => AccessType::Block(BlockVolume {}),
        _ => AccessType::Mount(MountVolume { fs_type: kind.into(), ..MountVolume::default() }),
    };
    VolumeCapability { access_mode: Some(AccessMode { mode: mode.into() }), access_type: Some(access_type) }
}

fn range(mib: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes: mib << 20, limit_bytes: 0 })
}

pub fn creation(name: &str, mib: i64, capability: VolumeCapability, source: Option<Type>) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        capacity_range: range(mib),
        volume_capabilities: vec![capability],
        volume_content_source: source.map(|source| VolumeContentSource { r#type: Some(source) }),
        ..Default::default()
    }
}

#[derive(Clone)]
pub struct Claim<'a> {
    driver: &'a Driver,
    pub id: String,
    pub capability: VolumeCapability,
}

impl<'a> Claim<'a> {
    pub fn create(driver: &'a Driver, request: CreateVolumeRequest) -> Result<Claim<'a>> {
        let capability = request.volume_capabilities[0].clone();
        let reply: CreateVolumeResponse = driver.ok(CONTROLLER, request)?;
        Ok(Claim { driver, id: reply.volume.context("no volume")?.volume_id, capability })
    }

    pub fn existing(driver: &'a Driver, id: &str, capability: VolumeCapability) -> Claim<'a> {
        Claim { driver, id: id.into(), capability }
    }

    fn path(&self, node: &str, dir: &str) -> String {
        let dir = self.driver.cluster.path(node).join(dir);
        std::fs::create_dir_all(&dir).unwrap();
        dir.join(self.id.trim_start_matches('/')).to_str().unwrap().into()
    }

    pub fn attachment(&self, node: &str) -> ControllerPublishVolumeRequest {
        let (volume_id, volume_capability) = (self.id.clone(), Some(self.capability.clone()));
        ControllerPublishVolumeRequest {
            volume_id,
            node_id: format!("k8s/{node}"),
            volume_capability,
            ..Default::default()
        }
    }

    pub fn staging(&self, node: &str) -> NodeStageVolumeRequest {
        let (volume_id, volume_capability) = (self.id.clone(), Some(self.capability.clone()));
        NodeStageVolumeRequest {
            volume_id,
            staging_target_path: self.path(node, "staging"),
            volume_capability,
            ..Default::default()
        }
    }

    pub fn publication(&self, node: &str) -> NodePublishVolumeRequest {
        let NodeStageVolumeRequest { volume_id, staging_target_path, volume_capability, .. } = self.staging(node);
        NodePublishVolumeRequest {
            volume_id,
            staging_target_path,
            target_path: self.path(node, "pods"),
            volume_capability,
            ..Default::default()
        }
    }

    pub fn unstaging(&self, node: &str) -> NodeUnstageVolumeRequest {
        NodeUnstageVolumeRequest { volume_id: self.id.clone(), staging_target_path: self.path(node, "staging") }
    }

    pub fn deletion(&self) -> DeleteVolumeRequest {
        DeleteVolumeRequest { volume_id: self.id.clone(), ..Default::default() }
    }

    pub fn attach(&self, node: &str) -> Result<()> {
        self.driver.ok(CONTROLLER, self.attachment(node))
    }

    /// Returns the path that the pod sees.
    pub fn start_pod(&self, node: &str) -> Result<PathBuf> {
        self.attach(node)?;
        std::fs::create_dir_all(self.path(node, "staging"))?;
        self.driver.ok::<_, ()>(node, self.staging(node))?;
        self.driver.ok::<_, ()>(node, self.publication(node))?;
        Ok(self.path(node, "pods").into())
    }

    /// Replaces a pod as the kubelet does, without staging the volume again.
    pub fn replace_pod(&self, node: &str) -> Result<()> {
        self.unpublish(node).and_then(|()| self.driver.ok(node, self.publication(node)))
    }

    pub fn await_problem(&self, node: &str, text: &str) -> Result<()> {
        let is_reported = || self.statistics(node).is_ok_and(|(_, problem)| problem.is_some_and(|p| p.contains(text)));
        wait_until(text, TIMEOUT, is_reported).map(drop).with_context(|| format!("{:?}", self.statistics(node)))
    }

    pub fn unpublish(&self, node: &str) -> Result<()> {
        self.driver
            .ok(node, NodeUnpublishVolumeRequest { volume_id: self.id.clone(), target_path: self.path(node, "pods") })
    }

    pub fn detach(&self, node: &str) -> Result<()> {
        let (volume_id, node_id) = (self.id.clone(), format!("k8s/{node}"));
        self.driver.ok(CONTROLLER, ControllerUnpublishVolumeRequest { volume_id, node_id, ..Default::default() })
    }

    pub fn stop_pod(&self, node: &str) -> Result<()> {
        self.unpublish(node)?;
        self.driver.ok::<_, ()>(node, self.unstaging(node))?;
        self.detach(node)
    }

    pub fn delete(&self) -> Result<()> {
        self.driver.ok(CONTROLLER, self.deletion())
    }

    pub fn expand(&self, node: &str, mib: i64) -> Result<()> {
        let (volume_id, capacity_range) = (self.id.clone(), range(mib));
        let request = ControllerExpandVolumeRequest { volume_id, capacity_range, ..Default::default() };
        if self.driver.ok::<_, ControllerExpandVolumeResponse>(CONTROLLER, request)?.node_expansion_required {
            let (volume_id, volume_path) = (self.id.clone(), self.path(node, "pods"));
            self.driver.ok::<_, ()>(
                node,
                NodeExpandVolumeRequest { volume_id, volume_path, capacity_range: range(mib), ..Default::default() },
            )?;
        }
        Ok(())
    }

    /// Returns the size in MiB that a pod sees, and the problem if there is one.
    pub fn statistics(&self, node: &str) -> Result<(i64, Option<String>)> {
        let request = NodeGetVolumeStatsRequest {
            volume_id: self.id.clone(),
            volume_path: self.path(node, "pods"),
            ..Default::default()
        };
        let reply: NodeGetVolumeStatsResponse = self.driver.call(node, request)?;
        let condition = reply.volume_condition.context("no condition")?;
        Ok((reply.usage.first().map_or(0, |bytes| bytes.total >> 20), condition.abnormal.then_some(condition.message)))
    }

    pub fn snapshot(&self, name: &str) -> Result<String> {
        let request =
            CreateSnapshotRequest { source_volume_id: self.id.clone(), name: name.into(), ..Default::default() };
        Ok(self
            .driver
            .ok::<_, CreateSnapshotResponse>(CONTROLLER, request)?
            .snapshot
            .context("no snapshot")?
            .snapshot_id)
    }
}
