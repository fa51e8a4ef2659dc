//! Publishes, changes and describes volumes and directories.

use super::{Controller, bytes};
use crate::error::{Result, required};
use crate::operations::step;
use crate::plan::attachment::{self, Change};
use crate::plan::capability::Capability;
use crate::plan::capacity::{self, BLOCK, Range};
use crate::plan::names::{DIRECTORIES, Storage};
use crate::plan::parameters::Parameters;
use crate::plan::{condition, page};
use bpfman_csi::v1::*;
use manage::files::Subdirectory;
use manage::volumes::{NewSize, Settings, VolumeState};

/// What the listing and the query report about a volume or directory.
struct Description {
    volume: Volume,
    nodes: Vec<String>,
    condition: VolumeCondition,
}

impl Description {
    fn new(storage: Storage, size: u64, nodes: Vec<String>, problem: Option<String>) -> Description {
        let volume = Volume { volume_id: storage.id(), capacity_bytes: bytes(size), ..Volume::default() };
        Description { volume, nodes, condition: condition::describe(problem) }
    }

    fn of_volume(state: VolumeState) -> Description {
        let silent = state.attachment.writers().next().filter(|_| !state.has_responding_writer);
        let silent = silent.map(|writer| format!("its writer, {writer}, has lost contact with the cluster"));
        let full = state.is_snapshot_space_full.then(|| "its snapshots have no space left, so writes fail".into());
        let owners = state.attachment.owner.into_iter().chain(state.attachment.target);
        let nodes = owners.map(|owner| owner.name).collect();
        Description::new(Storage::Volume(&state.name), state.size, nodes, state.incomplete.or(full).or(silent))
    }

    fn of_directory(directory: Subdirectory) -> Description {
        Description::new(Storage::Directory(&directory.name), directory.quota, Vec::new(), None)
    }
}

impl Controller {
    fn describe(&self, storage: Storage) -> Result<Description> {
        match storage {
            Storage::Volume(name) => self.volume(name).map(Description::of_volume),
            Storage::Directory(name) => self.directory(name).map(Description::of_directory),
        }
    }

    /// Readers and directories need no attachment.
    pub fn controller_publish_volume(
        &self,
        request: ControllerPublishVolumeRequest,
    ) -> Result<ControllerPublishVolumeResponse> {
        let (id, node) = (required(&request.volume_id, "volume id")?, required(&request.node_id, "node id")?);
        let capability = Capability::parse(request.volume_capability.as_ref())?;
        let storage = self.prefix.existing_storage(id)?;
        require!(
            self.prefix.node_name(node).is_some(),
            NotFound,
            "node `{node}` does not exist; its plug-in must have the controller's --prefix"
        );
        capability.check_fits(storage)?;
        let _guard = self.in_progress.begin(storage.name())?;
        if let Storage::Volume(name) = storage {
            self.release_stale_attachments(name, Some(node))?;
        }
        match storage {
            Storage::Volume(name) if !capability.is_read_only() => {
                let change = attachment::publish(&self.volume(name)?, node, capability.allows_second_node())?;
                self.change_attachment(name, node, change)?;
            }
            _ => drop(self.describe(storage)?),
        }
        Ok(ControllerPublishVolumeResponse::default())
    }

    /// Kubernetes calls this when the node has unstaged the volume or has been given up, so a remaining writer is fenced.
    pub fn controller_unpublish_volume(
        &self,
        request: ControllerUnpublishVolumeRequest,
    ) -> Result<ControllerUnpublishVolumeResponse> {
        if let Some(Storage::Volume(name)) = self.prefix.storage(required(&request.volume_id, "volume id")?) {
            let _guard = self.in_progress.begin(name)?;
            if let Some(volume) = self.cluster.volumes().state(name)? {
                let node = Some(request.node_id.as_str()).filter(|node| !node.is_empty());
                self.change_attachment(name, node.unwrap_or("all nodes"), attachment::unpublish(&volume, node)?)?;
            }
        }
        Ok(ControllerUnpublishVolumeResponse {})
    }

    pub(super) fn change_attachment(&self, name: &str, node: &str, change: Change) -> Result<()> {
        let volumes = self.cluster.volumes();
        let after = match change {
            Change::None => return Ok(()),
            Change::Attach => volumes.attach(name, node, false)?,
            Change::Detach => volumes.detach(name, true)?,
            Change::Migrate(step) => volumes.migrate(name, &step)?,
        };
        let verb = if attachment::place_of(&after, node).is_some() { "published to" } else { "unpublished from" };
        step(format_args!("volume {name} is {verb} {node}"));
        Ok(())
    }

    pub fn validate_volume_capabilities(
        &self,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> Result<ValidateVolumeCapabilitiesResponse> {
        let ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities, .. } = request;
        required(&volume_id, "volume id")?;
        require!(!volume_capabilities.is_empty(), InvalidArgument, "the request has no volume capabilities");
        let storage = self.prefix.existing_storage(&volume_id)?;
        self.describe(storage)?;
        let checked = Capability::parse_all(&volume_capabilities)
            .and_then(|all| all.iter().try_for_each(|capability| capability.check_fits(storage)));
        let confirmed = validate_volume_capabilities_response::Confirmed { volume_capabilities, ..Default::default() };
        Ok(match checked {
            Ok(()) => ValidateVolumeCapabilitiesResponse { confirmed: Some(confirmed), message: String::new() },
            Err(e) => ValidateVolumeCapabilitiesResponse { confirmed: None, message: e.message },
        })
    }

    pub fn list_volumes(&self, request: ListVolumesRequest) -> Result<ListVolumesResponse> {
        let start = self.prefix.start();
        let mut all = Vec::from_iter(self.cluster.volumes().states(&start)?.into_iter().map(Description::of_volume));
        if self.has_directories {
            all.extend(
                self.cluster.files().subdirectories(DIRECTORIES, &start)?.into_iter().map(Description::of_directory),
            );
        }
        all.retain(|description| self.prefix.storage(&description.volume.volume_id).is_some());
        let entries = all.into_iter().map(|Description { volume, nodes, condition }| {
            let status =
                list_volumes_response::VolumeStatus { published_node_ids: nodes, volume_condition: Some(condition) };
            (volume.volume_id.clone(), list_volumes_response::Entry { volume: Some(volume), status: Some(status) })
        });
        let (entries, next_token) = page::select(entries.collect(), &request.starting_token, request.max_entries)?;
        Ok(ListVolumesResponse { entries, next_token })
    }

    pub fn controller_get_volume(&self, request: ControllerGetVolumeRequest) -> Result<ControllerGetVolumeResponse> {
        let storage = self.prefix.existing_storage(required(&request.volume_id, "volume id")?)?;
        let Description { volume, nodes, mut condition } = self.describe(storage)?;
        if !condition.abnormal {
            condition = condition::describe(crate::space::problem(&self.cluster, storage)?.map(String::from));
        }
        let status = controller_get_volume_response::VolumeStatus {
            published_node_ids: nodes,
            volume_condition: Some(condition),
        };
        Ok(ControllerGetVolumeResponse { volume: Some(volume), status: Some(status) })
    }

    pub fn get_capacity(&self, request: GetCapacityRequest) -> Result<GetCapacityResponse> {
        let layout = Parameters::new(&request.parameters).settings()?.layout;
        let (norm, min) = layout.replicas.unzip();
        let free = self.cluster.volumes().capacity(norm, min)?.free;
        Ok(GetCapacityResponse {
            available_capacity: bytes(free),
            maximum_volume_size: Some(bytes(capacity::largest_volume(free, layout.tier.is_some()))),
            minimum_volume_size: Some(bytes(BLOCK)),
        })
    }

    pub fn controller_expand_volume(
        &self,
        request: ControllerExpandVolumeRequest,
    ) -> Result<ControllerExpandVolumeResponse> {
        let id = required(&request.volume_id, "volume id")?;
        require!(request.capacity_range.is_some(), InvalidArgument, "the request has no capacity range");
        let (range, storage) = (Range::parse(request.capacity_range.as_ref())?, self.prefix.existing_storage(id)?);
        let _guard = self.in_progress.begin(storage.name())?;
        let mut size = self.describe(storage)?.volume.capacity_bytes.unsigned_abs();
        if size < range.required {
            size = range.at_least(size)?;
            match storage {
                Storage::Directory(name) => {
                    self.complete_directory(name)?;
                    self.set_quota(name, size)?;
                }
                Storage::Volume(name) => {
                    self.cluster.volumes().resize(name, NewSize::Absolute(size), false)?;
                    step(format_args!("grew volume {name} to {size} bytes"));
                }
            }
        }
        // For a block volume, the node waits until its device has the new size.
        let node_expansion_required = matches!(storage, Storage::Volume(_));
        Ok(ControllerExpandVolumeResponse { capacity_bytes: bytes(size), node_expansion_required })
    }

    pub fn controller_modify_volume(
        &self,
        request: ControllerModifyVolumeRequest,
    ) -> Result<ControllerModifyVolumeResponse> {
        let storage = self.prefix.existing_storage(required(&request.volume_id, "volume id")?)?;
        let _guard = self.in_progress.begin(storage.name())?;
        self.describe(storage)?;
        match (storage, Parameters::new(&request.mutable_parameters).settings_for(storage)?) {
            (_, settings) if settings == Settings::default() => {}
            (Storage::Volume(name), settings) => drop(self.cluster.volumes().set(name, &settings)?),
            (Storage::Directory(name), settings) => self.set_directory(name, &settings)?,
        }
        Ok(ControllerModifyVolumeResponse {})
    }
}
