//! Creates and deletes volumes, and passes directories on.

use super::{Controller, bytes};
use crate::error::{Result, required};
use crate::operations::step;
use crate::plan::capability::{self, Capability};
use crate::plan::capacity::Range;
use crate::plan::names::{self, BackupHandle, DIRECTORIES, SnapshotId, Storage};
use crate::plan::parameters::{Label, Parameters, Source};
use crate::plan::{attachment, claims};
use bpfman_csi::v1::volume_content_source::Type;
use bpfman_csi::v1::*;
use manage::volumes::{AccessMode, Content, NewSize, Settings};
use std::sync::mpsc;
use std::time::Duration;

/// Each restore lengthens a chain of clones, and a snapshot at the cluster's limit of 64 could not be restored.
const FLATTEN_DEPTH: usize = 16;
/// A snapshot that is taken before the flattening has ended stays in the chain, so the claim waits for a while.
const FLATTEN_WAIT: Duration = Duration::from_secs(20);

/// A checked `CreateVolumeRequest`.
pub(super) struct Wanted {
    pub capabilities: Vec<Capability>,
    pub range: Range,
    pub parameters: Parameters,
    pub settings: Settings,
    pub source: Option<Source>,
}

impl Controller {
    pub fn create_volume(&self, request: CreateVolumeRequest) -> Result<CreateVolumeResponse> {
        let name = self.prefix.volume_name(required(&request.name, "name")?);
        let capabilities = Capability::parse_all(&request.volume_capabilities)?;
        let source = match request.volume_content_source.clone().map(|source| source.r#type) {
            None => None,
            Some(None) => return Err(error!(InvalidArgument, "the content source is neither a snapshot nor a volume")),
            Some(Some(Type::Snapshot(source))) => Some(Source::Snapshot(source.snapshot_id)),
            Some(Some(Type::Volume(source))) => Some(Source::Volume(source.volume_id)),
        };
        let is_from_directory =
            matches!(&source, Some(Source::Snapshot(id) | Source::Volume(id)) if names::is_directory(id));
        let storage = capability::storage_for(&name, &capabilities, is_from_directory)?;
        let parameters = Parameters::new(request.parameters.iter().chain(&request.mutable_parameters));
        let settings = Settings { access: Some(AccessMode::Exclusive), ..parameters.settings_for(storage)? };
        let claim = claims::from_request(&request.parameters, &capabilities);
        self.check_not_restored(claim.as_ref())?;
        let wanted = Wanted {
            capabilities,
            range: Range::parse(request.capacity_range.as_ref())?,
            parameters,
            settings,
            source,
        };
        let _guard = self.in_progress.begin(&name)?;
        let size = match storage {
            Storage::Volume(name) => self.ensure_volume(name, wanted)?,
            Storage::Directory(name) => self.ensure_directory(name, &wanted)?,
        };
        claim.map_or(Ok(()), |claim| self.record_new_claim(storage, claim))?;
        // The volume gets no topology. Its PersistentVolume would get a node affinity, which can never change.
        let (volume_id, content_source) = (storage.id(), request.volume_content_source);
        let volume = Volume { capacity_bytes: bytes(size), volume_id, content_source, ..Volume::default() };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }

    fn ensure_volume(&self, name: &str, wanted: Wanted) -> Result<u64> {
        let is_directory = self.has_directories && self.cluster.files().subdirectory(DIRECTORIES, name)?.is_some();
        require!(!is_directory, AlreadyExists, "`{name}` exists as a directory");
        if let Some(Source::Snapshot(id)) = &wanted.source
            && let Some(handle) = BackupHandle::parse(id)?
        {
            self.ensure_restored(name, handle, &wanted)?;
        }
        let (size, label) = match self.cluster.volumes().state(name)? {
            Some(existing) => {
                let label = Label::decode(&existing.label);
                let size = existing.size.max(label.size);
                require!(wanted.range.contains(size), AlreadyExists, "volume `{name}` exists with {size} bytes");
                let is_same = label.source == wanted.source && label.parameters == wanted.parameters;
                require!(is_same, AlreadyExists, "volume `{name}` exists with other parameters or another source");
                (existing.size, label)
            }
            None => self.provision(name, wanted)?,
        };
        if size < label.size {
            self.cluster.volumes().resize(name, NewSize::Absolute(label.size), false)?;
            step(format_args!("grew volume {name} to {} bytes", label.size));
        }
        self.remove_clone_base(name, label.source.as_ref())?;
        if label.source.is_some() && self.cluster.volumes().clone_depth(name)? >= FLATTEN_DEPTH {
            self.flatten(name);
        }
        Ok(size.max(label.size))
    }

    /// The clone can be used meanwhile. If this fails or is interrupted, the next clone in the chain is flattened instead.
    fn flatten(&self, name: &str) {
        let (cluster, name, (running, ended)) = (self.cluster.clone(), name.to_owned(), mpsc::channel::<()>());
        let work = move || {
            match cluster.snapshots().flatten(&name) {
                Ok(_) => step(format_args!("flattened volume {name}")),
                Err(e) => tracing::warn!("volume {name} remains at the end of a long chain of clones: {e:#}"),
            }
            drop(running);
        };
        match std::thread::Builder::new().name("flatten".into()).spawn(work) {
            Ok(_) => _ = ended.recv_timeout(FLATTEN_WAIT),
            Err(e) => tracing::warn!("failed to start a thread: {e}"),
        }
    }

    /// Creates a volume, and returns the size that it has so far.
    fn provision(&self, name: &str, wanted: Wanted) -> Result<(u64, Label)> {
        let Wanted { capabilities, range, parameters, settings, source } = wanted;
        let base = source.as_ref().map(|source| self.prepare_base(name, source, range)).transpose()?;
        let size = base.as_ref().map_or_else(|| range.for_empty(&capabilities), |(_, size)| Ok(*size))?;
        let content = base.as_ref().map_or(Content::Empty { size }, |(snapshot, _)| Content::CloneOf(snapshot));
        let label = Label { size, source, parameters };
        match self.cluster.volumes().provision_if_placeable(name, content, &settings, &label.encode()) {
            Ok(file) => {
                step(format_args!("created volume {name}"));
                Ok((file.size, label))
            }
            Err(e) => self.remove_clone_base(name, label.source.as_ref()).and(Err(e.into())),
        }
    }

    /// Returns the snapshot to clone as `VOLUME@NAME`, and the size that the clone should get.
    fn prepare_base(&self, clone: &str, source: &Source, range: Range) -> Result<(String, u64)> {
        let id = match source {
            Source::Snapshot(id) => {
                require!(
                    !names::is_directory(id),
                    InvalidArgument,
                    "a volume cannot be made from a ReadWriteMany directory"
                );
                let found = self.prefix.snapshot(id).map(|id| self.find_snapshot(id)).transpose()?.flatten();
                let found = found.ok_or_else(|| error!(NotFound, "snapshot `{id}` does not exist"))?;
                return Ok((found.full_name(), range.at_least(found.snapshot.size)?));
            }
            Source::Volume(id) => id,
        };
        let Storage::Volume(volume) = self.prefix.existing_storage(id)? else {
            return Err(error!(InvalidArgument, "a volume cannot be made from a ReadWriteMany directory"));
        };
        let (origin, name) = (self.volume(volume)?, names::clone_base(clone));
        let (snapshot, size) = (format!("{volume}@{name}"), range.at_least(origin.size)?);
        if !origin.snapshots.iter().any(|existing| existing.name == name) {
            self.take_snapshots(&[volume], &name)?;
        }
        Ok((snapshot, size))
    }

    /// Deletes the snapshot from which a volume's clone was made. The cluster retains its content for the clone.
    pub(super) fn remove_clone_base(&self, clone: &str, source: Option<&Source>) -> Result<()> {
        let Some(Source::Volume(volume)) = source else { return Ok(()) };
        self.remove_snapshot(SnapshotId { volume, name: &names::clone_base(clone) })
    }

    pub fn delete_volume(&self, request: DeleteVolumeRequest) -> Result<DeleteVolumeResponse> {
        let Some(storage) = self.prefix.storage(required(&request.volume_id, "volume id")?) else {
            return Ok(DeleteVolumeResponse {});
        };
        let _guard = self.in_progress.begin(storage.name())?;
        match storage {
            Storage::Volume(name) => self.remove_volume(name)?,
            Storage::Directory(name) => self.remove_directory(name)?,
        }
        Ok(DeleteVolumeResponse {})
    }

    /// Snapshots must outlive their volume, so one that has any is only renamed.
    fn remove_volume(&self, name: &str) -> Result<()> {
        self.restores.stop(name)?;
        self.release_stale_attachments(name, None)?;
        let volumes = self.cluster.volumes();
        if let Some(volume) = volumes.state(name)? {
            if let Some(owner) = &volume.attachment.owner {
                return Err(error!(FailedPrecondition, "{}", attachment::held_by(name, &owner.name)));
            }
            self.remove_clone_base(name, Label::decode(&volume.label).source.as_ref())?;
            if volume.snapshots.is_empty() {
                volumes.delete(name)?;
                step(format_args!("deleted volume {name}"));
            } else {
                volumes.rename(name, &names::deleted(name))?;
                step(format_args!("renamed volume {name}, whose snapshots remain"));
            }
        }
        self.purge(name)
    }

    /// Removes what is left of a deleted volume or directory, unless it has snapshots. Every call that deletes either ends with this.
    pub(super) fn purge(&self, volume: &str) -> Result<()> {
        if let Some(directory) = volume.strip_prefix('/') {
            return self.purge_directory(directory);
        }
        let (volumes, name) = (self.cluster.volumes(), names::deleted(volume));
        let remains = volumes.state(&name)?;
        if remains.is_some_and(|remains| remains.snapshots.iter().all(|snapshot| names::is_clone_base(&snapshot.name)))
        {
            match volumes.delete_with_snapshots(&name) {
                Ok(_) => step(format_args!("deleted volume {name}")),
                Err(e) if e.kind() == manage::ErrorKind::NotFound => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }
}
