//! Takes, lists and deletes snapshots and group snapshots.

use super::{Controller, bytes};
use crate::error::{Result, required};
use crate::operations::step;
use crate::plan::names::{self, BackupHandle, DIRECTORIES, SnapshotId, Storage};
use crate::plan::page;
use crate::plan::parameters::Parameters;
use bpfman_csi::v1::*;
use manage::ErrorKind;
use manage::snapshots::Engine;
use manage::volumes::{NativeSnapshot, VolumeState};
use std::collections::BTreeSet;

pub(super) struct Found {
    /// The present name of its volume, which may have been deleted. That of a directory starts with `/`.
    pub holder: String,
    pub snapshot: NativeSnapshot,
}

impl Found {
    fn all_of(volume: VolumeState) -> impl Iterator<Item = Found> {
        volume.snapshots.into_iter().map(move |snapshot| Found { holder: volume.name.clone(), snapshot })
    }

    fn all_of_directory((name, snapshots): (String, Vec<NativeSnapshot>)) -> impl Iterator<Item = Found> {
        snapshots.into_iter().map(move |snapshot| Found { holder: Storage::Directory(&name).id(), snapshot })
    }

    pub fn full_name(&self) -> String {
        format!("{}@{}", self.holder, self.snapshot.name)
    }

    fn id(&self) -> String {
        format!("{}@{}", names::original(&self.holder), self.snapshot.name)
    }

    fn describe(&self) -> Snapshot {
        let NativeSnapshot { name, size, created, .. } = &self.snapshot;
        Snapshot {
            size_bytes: bytes(*size),
            snapshot_id: self.id(),
            source_volume_id: names::original(&self.holder).into(),
            creation_time: Some(prost_types::Timestamp { seconds: created.cast_signed(), nanos: 0 }),
            ready_to_use: true,
            group_snapshot_id: if names::is_group(name) { name.clone() } else { String::new() },
        }
    }
}

fn describe_group(id: &str, snapshots: Vec<Snapshot>) -> Option<VolumeGroupSnapshot> {
    let creation_time = snapshots.first()?.creation_time.clone();
    Some(VolumeGroupSnapshot { group_snapshot_id: id.into(), snapshots, creation_time, ready_to_use: true })
}

impl Controller {
    /// Looks in the order in which a deletion renames the volume, so that it cannot miss a snapshot.
    fn snapshots_of(&self, volume: &str) -> Result<Vec<Found>> {
        if let Some(name) = volume.strip_prefix('/') {
            self.check_has_directories()?;
            let list =
                |name: String| self.cluster.files().subdirectory_snapshots(DIRECTORIES, &name).map(|all| (name, all));
            return Ok([list(name.into())?, list(names::deleted(name))?]
                .into_iter()
                .flat_map(Found::all_of_directory)
                .collect());
        }
        let volumes = self.cluster.volumes();
        let holders = [volumes.state(volume)?, volumes.state(&names::deleted(volume))?];
        Ok(holders.into_iter().flatten().flat_map(Found::all_of).collect())
    }

    fn all_snapshots(&self) -> Result<Vec<Found>> {
        let start = self.prefix.start();
        let mut all = Vec::from_iter(self.cluster.volumes().states(&start)?.into_iter().flat_map(Found::all_of));
        if self.has_directories {
            let directories = self.cluster.files().snapshots_of_subdirectories(DIRECTORIES, &start)?;
            all.extend(directories.into_iter().flat_map(Found::all_of_directory));
        }
        Ok(all)
    }

    fn snapshots_named(&self, name: &str) -> Result<Vec<Snapshot>> {
        Ok(self.all_snapshots()?.iter().filter(|found| found.snapshot.name == name).map(Found::describe).collect())
    }

    pub(super) fn find_snapshot(&self, id: SnapshotId) -> Result<Option<Found>> {
        Ok(self.snapshots_of(id.volume)?.into_iter().rfind(|found| found.snapshot.name == id.name))
    }

    /// Takes the snapshots at one instant, while the nodes have frozen the volumes' file systems. The ids may instead all be
    /// those of directories.
    pub(super) fn take_snapshots(&self, volumes: &[&str], name: &str) -> Result<()> {
        let wanted = Vec::from_iter(volumes.iter().map(|volume| format!("{volume}@{name}")));
        let directories = Vec::from_iter(volumes.iter().filter_map(|id| id.strip_prefix('/')));
        if !directories.is_empty() {
            directories.iter().try_for_each(|directory| self.complete_directory(directory).map(drop))?;
            self.cluster.files().snapshot_subdirectories(DIRECTORIES, &directories, name)?;
            step(format_args!("took snapshot {}", wanted.join(", ")));
            return Ok(());
        }
        let freeze = self.cluster.volumes().freeze(volumes)?;
        for volume in &freeze.unconfirmed {
            tracing::warn!(
                "the node of volume {volume} has not frozen it in time, so snapshot {name} has only what was synced"
            );
        }
        let snapshots = self.cluster.snapshots().with_engine(Some(Engine::Native));
        snapshots.take(&Vec::from_iter(wanted.iter().map(String::as_str)))?;
        drop(freeze);
        step(format_args!("took snapshot {}", wanted.join(", ")));
        Ok(())
    }

    /// Takes a snapshot called `name` of each volume at one instant, unless exactly these exist.
    fn ensure_snapshots(&self, name: &str, ids: &[String]) -> Result<Vec<Snapshot>> {
        for id in ids {
            self.prefix.existing_storage(id)?;
            require!(
                names::is_directory(id) == names::is_directory(&ids[0]),
                InvalidArgument,
                "a group snapshot cannot have both volumes and ReadWriteMany directories; select them separately"
            );
        }
        let _guard = self.in_progress.begin(&format!("@{name}"))?;
        let existing = self.snapshots_named(name)?;
        if !existing.is_empty() {
            let sources = BTreeSet::from_iter(existing.iter().map(|snapshot| &snapshot.source_volume_id));
            require!(sources == ids.iter().collect(), AlreadyExists, "snapshot `{name}` exists, and is of {sources:?}");
            return Ok(existing);
        }
        self.take_snapshots(&Vec::from_iter(ids.iter().map(String::as_str)), name)?;
        let taken = ids.iter().map(|volume| self.find_snapshot(SnapshotId { volume, name }));
        let taken = taken.collect::<Result<Option<Vec<_>>>>()?;
        Ok(taken
            .ok_or_else(|| error!(Aborted, "snapshot `{name}` has just been deleted"))?
            .iter()
            .map(Found::describe)
            .collect())
    }

    pub(super) fn remove_snapshot(&self, id: SnapshotId) -> Result<()> {
        if let Some(found) = self.find_snapshot(id)? {
            let name = found.full_name();
            let deleted = match found.holder.strip_prefix('/') {
                Some(directory) => self.cluster.files().delete_subdirectory_snapshot(DIRECTORIES, directory, id.name),
                None => self.cluster.snapshots().delete(&name).map(drop),
            };
            match deleted {
                Ok(()) => step(format_args!("deleted snapshot {name}")),
                // Its volume may have been renamed.
                Err(e) if e.kind() == ErrorKind::NotFound => return Err(error!(Aborted, "{e:#}")),
                Err(e) => return Err(e.into()),
            }
        }
        self.purge(id.volume)
    }

    pub fn create_snapshot(&self, request: CreateSnapshotRequest) -> Result<CreateSnapshotResponse> {
        let name = names::encode(required(&request.name, "name")?);
        required(&request.source_volume_id, "source volume id")?;
        Parameters::new(&request.parameters).check_none_for_snapshot()?;
        Ok(CreateSnapshotResponse { snapshot: self.ensure_snapshots(&name, &[request.source_volume_id])?.pop() })
    }

    /// The handle of a backup is not among the ids of this prefix, so its backup stays.
    pub fn delete_snapshot(&self, request: DeleteSnapshotRequest) -> Result<DeleteSnapshotResponse> {
        if let Some(id) = self.prefix.snapshot(required(&request.snapshot_id, "snapshot id")?) {
            let _guard = self.in_progress.begin(&format!("@{}", id.name))?;
            let is_member = names::is_group(id.name) && self.find_snapshot(id)?.is_some();
            require!(!is_member, InvalidArgument, "the snapshot is part of `{}`; delete that group snapshot", id.name);
            self.remove_snapshot(id)?;
        }
        Ok(DeleteSnapshotResponse {})
    }

    pub fn list_snapshots(&self, request: ListSnapshotsRequest) -> Result<ListSnapshotsResponse> {
        let ListSnapshotsRequest { source_volume_id: source, snapshot_id: id, .. } = &request;
        if let Some(handle) = BackupHandle::parse(id)? {
            let found = self
                .describe_backup(id, &handle)?
                .filter(|found| source.is_empty() || *source == found.source_volume_id);
            let entries =
                Vec::from_iter(found.map(|snapshot| list_snapshots_response::Entry { snapshot: Some(snapshot) }));
            return Ok(ListSnapshotsResponse { entries, next_token: String::new() });
        }
        let volume = id.split_once('@').map_or(source.as_str(), |(volume, _)| volume);
        let all = match self.prefix.storage(volume) {
            Some(_) if self.has_directories || !names::is_directory(volume) => self.snapshots_of(volume)?,
            _ if source.is_empty() && id.is_empty() => self.all_snapshots()?,
            _ => Vec::new(),
        };
        let visible = all.iter().filter(|found| !names::is_clone_base(&found.snapshot.name)).map(Found::describe);
        let entries = visible
            .filter(|snapshot| id.is_empty() || snapshot.snapshot_id == *id)
            .filter(|snapshot| source.is_empty() || snapshot.source_volume_id == *source)
            .map(|snapshot| {
                (snapshot.snapshot_id.clone(), list_snapshots_response::Entry { snapshot: Some(snapshot) })
            });
        let (entries, next_token) = page::select(entries.collect(), &request.starting_token, request.max_entries)?;
        Ok(ListSnapshotsResponse { entries, next_token })
    }

    pub fn create_volume_group_snapshot(
        &self,
        request: CreateVolumeGroupSnapshotRequest,
    ) -> Result<CreateVolumeGroupSnapshotResponse> {
        let name = names::group(required(&request.name, "name")?);
        require!(!request.source_volume_ids.is_empty(), InvalidArgument, "the request has no source volume ids");
        Parameters::new(&request.parameters).check_none_for_snapshot()?;
        let snapshots = self.ensure_snapshots(&name, &request.source_volume_ids)?;
        Ok(CreateVolumeGroupSnapshotResponse { group_snapshot: describe_group(&name, snapshots) })
    }

    /// Returns the remaining members of a group. It fails if the caller's list lacks one, unless that list is empty.
    fn members(&self, group: &str, listed: &[String]) -> Result<Vec<Snapshot>> {
        let members = if names::is_group(group) { self.snapshots_named(group)? } else { Vec::new() };
        let is_listed = |member: &Snapshot| listed.is_empty() || listed.contains(&member.snapshot_id);
        let is_member = |id: &String| id.split_once('@').is_some_and(|(_, name)| name == group);
        let is_match = members.is_empty() || members.iter().all(is_listed) && listed.iter().all(is_member);
        require!(is_match, InvalidArgument, "the snapshot ids are not those of group snapshot `{group}`");
        Ok(members)
    }

    pub fn get_volume_group_snapshot(
        &self,
        request: GetVolumeGroupSnapshotRequest,
    ) -> Result<GetVolumeGroupSnapshotResponse> {
        let id = required(&request.group_snapshot_id, "group snapshot id")?;
        let group_snapshot = describe_group(id, self.members(id, &request.snapshot_ids)?);
        require!(group_snapshot.is_some(), NotFound, "group snapshot `{id}` does not exist");
        Ok(GetVolumeGroupSnapshotResponse { group_snapshot })
    }

    pub fn delete_volume_group_snapshot(
        &self,
        request: DeleteVolumeGroupSnapshotRequest,
    ) -> Result<DeleteVolumeGroupSnapshotResponse> {
        let group = required(&request.group_snapshot_id, "group snapshot id")?;
        let _guard = self.in_progress.begin(&format!("@{group}"))?;
        // The request also names the members that an interrupted call has deleted, whose volumes may have to be purged.
        let remaining = self.members(group, &request.snapshot_ids)?.into_iter().map(|member| member.snapshot_id);
        let ids = BTreeSet::from_iter(remaining.chain(request.snapshot_ids));
        let members = ids.iter().filter_map(|id| self.prefix.snapshot(id));
        members.filter(|id| id.name == group && names::is_group(group)).try_for_each(|id| self.remove_snapshot(id))?;
        Ok(DeleteVolumeGroupSnapshotResponse {})
    }
}
