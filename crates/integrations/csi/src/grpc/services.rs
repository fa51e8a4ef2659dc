//! Connects the generated service traits to the plug-ins' blocking methods, and states their capabilities.

use crate::controller::Controller;
use crate::error::Result;
use crate::metrics::Calls;
use crate::node::Node;
use crate::plan::driver::DriverName;
use bpfman_csi::v1::*;
use std::sync::Arc;
use std::time::Instant;
use tonic::{Code, Request, Response, Status};

type Reply<T> = std::result::Result<Response<T>, Status>;

pub struct Service<P> {
    pub plugin: Arc<P>,
    pub calls: Arc<Calls>,
}

impl<P: Send + Sync + 'static> Service<P> {
    /// The call runs to its end even if the client cancels it. Requests can hold secrets, so they are not logged.
    #[allow(clippy::result_large_err)] // the generated services decide the type
    async fn call<Q: Send + 'static, R: Send + 'static>(
        &self,
        method: &'static str,
        request: Q,
        work: fn(&P, Q) -> Result<R>,
    ) -> Reply<R> {
        let (plugin, calls, started) = (self.plugin.clone(), self.calls.clone(), Instant::now());
        let task = tokio::task::spawn_blocking(move || {
            let result =
                work(&plugin, request).inspect_err(|e| tracing::warn!("{method}: {:?}: {}", e.code, e.message));
            calls.record(method, result.as_ref().map_or_else(|e| e.code, |_| Code::Ok), started.elapsed());
            result
        });
        Ok(Response::new(task.await.map_err(|e| Status::unavailable(e.to_string()))??))
    }
}

/// Implements a service by calling the plug-in's methods of the same names.
macro_rules! service {
    ($service:path, $plugin:ty, { $($method:ident($request:ty) -> $response:ty;)+ }) => {
        #[tonic::async_trait]
        impl $service for Service<$plugin> {
            $(async fn $method(&self, request: Request<$request>) -> Reply<$response> {
                let name = stringify!($request).trim_end_matches("Request");
                self.call(name, request.into_inner(), <$plugin>::$method).await
            })+
        }
    };
}

service!(controller_server::Controller, Controller, {
    controller_get_capabilities(ControllerGetCapabilitiesRequest) -> ControllerGetCapabilitiesResponse;
    create_volume(CreateVolumeRequest) -> CreateVolumeResponse;
    delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
    controller_publish_volume(ControllerPublishVolumeRequest) -> ControllerPublishVolumeResponse;
    controller_unpublish_volume(ControllerUnpublishVolumeRequest) -> ControllerUnpublishVolumeResponse;
    validate_volume_capabilities(ValidateVolumeCapabilitiesRequest) -> ValidateVolumeCapabilitiesResponse;
    list_volumes(ListVolumesRequest) -> ListVolumesResponse;
    get_capacity(GetCapacityRequest) -> GetCapacityResponse;
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotResponse;
    delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse;
    list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse;
    controller_expand_volume(ControllerExpandVolumeRequest) -> ControllerExpandVolumeResponse;
    controller_get_volume(ControllerGetVolumeRequest) -> ControllerGetVolumeResponse;
    controller_modify_volume(ControllerModifyVolumeRequest) -> ControllerModifyVolumeResponse;
});

service!(group_controller_server::GroupController, Controller, {
    group_controller_get_capabilities(GroupControllerGetCapabilitiesRequest) -> GroupControllerGetCapabilitiesResponse;
    create_volume_group_snapshot(CreateVolumeGroupSnapshotRequest) -> CreateVolumeGroupSnapshotResponse;
    delete_volume_group_snapshot(DeleteVolumeGroupSnapshotRequest) -> DeleteVolumeGroupSnapshotResponse;
    get_volume_group_snapshot(GetVolumeGroupSnapshotRequest) -> GetVolumeGroupSnapshotResponse;
});

service!(node_server::Node, Node, {
    node_get_capabilities(NodeGetCapabilitiesRequest) -> NodeGetCapabilitiesResponse;
    node_get_info(NodeGetInfoRequest) -> NodeGetInfoResponse;
    node_stage_volume(NodeStageVolumeRequest) -> NodeStageVolumeResponse;
    node_unstage_volume(NodeUnstageVolumeRequest) -> NodeUnstageVolumeResponse;
    node_publish_volume(NodePublishVolumeRequest) -> NodePublishVolumeResponse;
    node_unpublish_volume(NodeUnpublishVolumeRequest) -> NodeUnpublishVolumeResponse;
    node_get_volume_stats(NodeGetVolumeStatsRequest) -> NodeGetVolumeStatsResponse;
    node_expand_volume(NodeExpandVolumeRequest) -> NodeExpandVolumeResponse;
});

impl Controller {
    fn controller_get_capabilities(
        &self,
        _: ControllerGetCapabilitiesRequest,
    ) -> Result<ControllerGetCapabilitiesResponse> {
        use controller_service_capability::{Rpc, Type, rpc::Type::*};
        // The published nodes are not complete, because readers and directories have no attachment.
        let all = [
            CreateDeleteVolume,
            PublishUnpublishVolume,
            ListVolumes,
            GetCapacity,
            CreateDeleteSnapshot,
            ListSnapshots,
            CloneVolume,
            ExpandVolume,
            VolumeCondition,
            GetVolume,
            SingleNodeMultiWriter,
            ModifyVolume,
        ];
        let all = all.map(|rpc| ControllerServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: rpc.into() })) });
        Ok(ControllerGetCapabilitiesResponse { capabilities: all.into() })
    }

    fn group_controller_get_capabilities(
        &self,
        _: GroupControllerGetCapabilitiesRequest,
    ) -> Result<GroupControllerGetCapabilitiesResponse> {
        use group_controller_service_capability::{Rpc, Type, rpc::Type::*};
        let rpc = Type::Rpc(Rpc { r#type: CreateDeleteGetVolumeGroupSnapshot.into() });
        Ok(GroupControllerGetCapabilitiesResponse {
            capabilities: vec![GroupControllerServiceCapability { r#type: Some(rpc) }],
        })
    }
}

impl Node {
    fn node_get_capabilities(&self, _: NodeGetCapabilitiesRequest) -> Result<NodeGetCapabilitiesResponse> {
        use node_service_capability::{Rpc, Type, rpc::Type::*};
        let all = [StageUnstageVolume, GetVolumeStats, ExpandVolume, VolumeCondition, SingleNodeMultiWriter];
        let all = all.map(|rpc| NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: rpc.into() })) });
        Ok(NodeGetCapabilitiesResponse { capabilities: all.into() })
    }

    fn node_get_info(&self, _: NodeGetInfoRequest) -> Result<NodeGetInfoResponse> {
        let (node_id, accessible_topology) = (self.id.clone(), self.topology.clone());
        Ok(NodeGetInfoResponse { node_id, accessible_topology, ..NodeGetInfoResponse::default() })
    }
}

/// It describes the driver as a whole, so it is the same in both plug-ins.
#[derive(Clone)]
pub struct Identity {
    pub driver: DriverName,
    pub has_topology: bool,
}

#[tonic::async_trait]
impl identity_server::Identity for Identity {
    async fn get_plugin_info(&self, _: Request<GetPluginInfoRequest>) -> Reply<GetPluginInfoResponse> {
        let (name, vendor_version) = (self.driver.as_str().into(), env!("CARGO_PKG_VERSION").into());
        Ok(Response::new(GetPluginInfoResponse { name, vendor_version, ..GetPluginInfoResponse::default() }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Reply<GetPluginCapabilitiesResponse> {
        use plugin_capability::{Service, Type, VolumeExpansion, service, volume_expansion};
        let all = [
            Type::Service(Service { r#type: service::Type::ControllerService.into() }),
            Type::Service(Service { r#type: service::Type::GroupControllerService.into() }),
            Type::VolumeExpansion(VolumeExpansion { r#type: volume_expansion::Type::Online.into() }),
        ];
        let topology = Type::Service(Service { r#type: service::Type::VolumeAccessibilityConstraints.into() });
        let all = all.into_iter().chain(self.has_topology.then_some(topology));
        let capabilities = all.map(|capability| PluginCapability { r#type: Some(capability) }).collect();
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities }))
    }

    /// It does not depend on the cluster, because restarting the driver would not end an outage.
    async fn probe(&self, _: Request<ProbeRequest>) -> Reply<ProbeResponse> {
        Ok(Response::new(ProbeResponse { ready: Some(true) }))
    }
}
