//! Takes and deletes the snapshots of volumes, and creates and removes their stores.
//!
//! The caller holds the change lock of every volume that it passes in.

use super::admin::{StoreAdmin, unexpected};
use super::disk::{BlockingDisk, STORE_DEVICE};
use super::native;
use super::registry::{self, Report};
use super::restore;
use super::rewrite::Rewrite;
use crate::ClusterStorage;
use crate::cluster::ClusterSpec;
use crate::ensure_as;
use crate::error::{ErrorKind, OrError};
use crate::leader::Leader;
use crate::link::Link;
use crate::volumes::{self, VolumeFile, creation_error, new_inode};
use anyhow::{Context, Result, bail, ensure};
use block::Access;
use client::ClientOp;
use csnap::protocol::{Admin, PauseId, Refusal, Reply, Status};
use csnap_store::{CHUNK_SIZE_DEFAULT, Catalog, CloneState, FullPolicy, Snapshot, StoreId, Superblock};
use std::time::{Duration, Instant};
use types::{Durability, InodeId, Layout};
use wire::coordination::query::NodeState;
use wire::names::{MetaOp, MetaOutcome, SetAttr};
use wire::volume::{ATTACHED_BYTE, MARKS_XATTR, Marks, STORES_DIRECTORY, SnapshotEvent, VolumeEvent};

/// The size limit of a store that grows as long as the cluster has space.
pub const UNLIMITED: u64 = u64::MAX;
const FIRST_SIZE: u64 = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer than a writer that has failed keeps its session.
const TAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a reader that has failed counts as a user.
const DELETE_TIMEOUT: Duration = Duration::from_secs(6);
const INFO_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Splits `VOLUME@NAME`, and checks both parts.
pub fn parse_name(text: &str) -> Result<(&str, &str)> {
    let (volume, name) = csnap::split_name(text)
        .or_error(ErrorKind::InvalidInput, || format!("`{text}` is not of the form VOLUME@NAME"))?;
    volume::check_name(volume)?;
    check_name(name).map(|()| (volume, name))
}

pub fn check_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        csnap::is_valid_name(name),
        "invalid snapshot name `{name}`: use 1 to {} characters from a-z, A-Z, 0-9, `.`, `_` and `-`, starting with a letter or \
         a digit",
        csnap::NAME_MAX
    );
    Ok(())
}

/// Checks the name of a volume or of a snapshot.
pub fn check_device_name(name: &str) -> Result<()> {
    if csnap::split_name(name).is_some() { parse_name(name).map(drop) } else { Ok(volume::check_name(name)?) }
}

pub fn report(link: &mut Link, volume: &str, event: SnapshotEvent) {
    link.report(VolumeEvent::Snapshot { volume: volume.into(), event });
}

/// Returns a snapshot to take now.
pub fn new_snapshot(name: &str, size: u64) -> Result<Snapshot> {
    let (uuid, created) = (host::random::nonzero_u128()?, crate::keys::unix_time());
    Ok(Snapshot { id: 0, uuid, name: name.into(), size, created, priority: 0, schedule: None, is_deleted: false })
}

/// Returns a connection to a volume's store, if it has one.
pub fn store_of(link: &mut Link, file: &VolumeFile) -> Result<Option<StoreAdmin>> {
    let Some(store) = registry::marks(link, file.ino)?.origin else { return Ok(None) };
    let mut admin = StoreAdmin::open(&link.at, StoreId(store))?;
    let origin = registry::summary(&mut admin.leader, admin.store)?.and_then(|summary| Report::of(&summary).origin);
    ensure!(
        origin.is_none_or(|ino| ino == file.ino.0),
        "volume `{0}` was copied with the marks of another; on a mount, run `setfattr -x {MARKS_XATTR} .volumes/{0}`",
        file.name
    );
    Ok(Some(admin))
}

/// A snapshot that exists, with its store.
pub struct Found {
    pub admin: StoreAdmin,
    pub status: Status,
    pub snapshot: Snapshot,
}

pub fn describe_missing(volume: &str, name: &str) -> String {
    format!("snapshot `{volume}@{name}` does not exist; `pstorage volume snapshots {volume}` lists those that do")
}

/// Finds a snapshot in the volume's csnap store. For a native one, see [`native::find`].
pub fn find(link: &mut Link, file: &VolumeFile, name: &str) -> Result<Found> {
    let missing = || describe_missing(&file.name, name);
    let mut admin = store_of(link, file)?.or_error(ErrorKind::NotFound, missing)?;
    let status = admin.status(Some(link))?;
    let snapshot =
        status.catalog.live().find(|snapshot| snapshot.name == name).or_error(ErrorKind::NotFound, missing)?.clone();
    Ok(Found { admin, status, snapshot })
}

/// Returns a volume, or for `VOLUME@NAME` the volume's file with the name and size of that snapshot.
pub fn get_device(link: &mut Link, name: &str) -> Result<VolumeFile> {
    let Some((volume, snapshot)) = csnap::split_name(name) else { return volumes::get(link, name) };
    let file = volumes::get(link, volume)?;
    let size = match native::find(link, file.ino, snapshot)? {
        Some(found) => found.size,
        None => find(link, &file, snapshot)?.snapshot.size,
    };
    Ok(VolumeFile { name: name.into(), size, ..file })
}

/// Returns the identity and the size of a volume or of `VOLUME@NAME`, if it exists.
pub fn find_device(link: &mut Link, name: &str) -> Result<Option<([u8; 16], u64)>> {
    let Some((volume, name)) = csnap::split_name(name) else {
        let Some((ino, size)) = volumes::peek(link, name)? else { return Ok(None) };
        return Ok(Some((crate::replacement::identity(link, ino)?, size)));
    };
    if let Some((ino, _)) = volumes::peek(link, volume)?
        && let Some(found) = native::find(link, ino, name)?
    {
        return Ok(Some((volume::snapshot_device_id(link.cluster, ino, found.uuid), found.size)));
    }
    let Some(file) = volumes::find(link, volume)? else { return Ok(None) };
    let Some(mut admin) = store_of(link, &file)? else { return Ok(None) };
    let catalog = admin.status(Some(link))?.catalog;
    Ok(catalog
        .live()
        .find(|snapshot| snapshot.name == name)
        .map(|found| (csnap::device_id(admin.store, found), found.size)))
}

/// Fails unless the cluster can run the servers of a new store.
pub fn check_servers_can_run(at: &ClusterSpec) -> Result<()> {
    let mut leader = Leader::open(at)?;
    leader.call(crate::monitor::Connection::serves_snapshots, |_| Ok(Some(())))?;
    ensure_as!(
        InvalidInput,
        leader.overview()?.nodes.iter().any(|node| node.state == NodeState::Online),
        "snapshots are served by the agents, and none is running; start one on at least two hosts with `service \
         pstorage-agent start`"
    );
    Ok(())
}

/// Formats a file that no other client can use, and makes the agents serve it.
pub fn format_file(link: Link, file: &VolumeFile, superblock: &Superblock, catalog: &Catalog) -> Result<Link> {
    let mut storage = ClusterStorage::raw(link);
    storage.volumes().adopt(STORE_DEVICE, file.ino, file.size);
    let mut disk = BlockingDisk::open(&mut storage, Access::ReadWrite)?;
    csnap_store::format(&mut disk, superblock, catalog)?;
    disk.close()?;
    let mut link = storage.into_link();
    registry::register(&mut link, superblock.id, file.ino, true)?;
    Ok(link)
}

fn create_store(at: &ClusterSpec, origin: &VolumeFile) -> Result<StoreId> {
    check_servers_can_run(at)?;
    let (mut link, id) = (Link::open(at, CONNECT_TIMEOUT)?, StoreId(host::random::nonzero_u128()?));
    let parent = volumes::create_directory(&mut link, STORES_DIRECTORY)?;
    // The server flushes once per transaction, so its writes need not be durable one by one.
    let layout = Some(Layout { durability: Durability::Flush, ..origin.layout });
    let created = link.meta(MetaOp::Tmpfile { parent, new: new_inode(0o600), layout })?.map_err(creation_error)?;
    let MetaOutcome::Attr { attr, layout, .. } = created else {
        bail!("unexpected reply from the cluster: {created:?}")
    };
    link.depend_on_session();
    link.meta(MetaOp::Setattr { ino: attr.ino, set: SetAttr { size: Some(FIRST_SIZE), ..SetAttr::default() } })??;
    let file = VolumeFile { name: id.to_string(), ino: attr.ino, size: FIRST_SIZE, layout };
    let superblock = Superblock::new(id, CHUNK_SIZE_DEFAULT, Some(volume::device_id(link.cluster, origin.ino)));
    let catalog = Catalog { origin_size: origin.size, size_limit: UNLIMITED, ..Catalog::default() };
    format_file(link, &file, &superblock, &catalog)?.close().map(|()| id)
}

/// Returns a connection to a volume's store, which is created if necessary.
pub fn ensure_store(link: &mut Link, file: &VolumeFile) -> Result<StoreAdmin> {
    if let Some(mut admin) = store_of(link, file)? {
        if !admin.status(Some(link))?.catalog.is_retired {
            return Ok(admin);
        }
        remove_store(link, file, admin.store)?;
    }
    let mut admin = StoreAdmin::open(&link.at, create_store(&link.at, file)?)?;
    // The volume's writers depend on the server from now on, so it has to work first.
    if let Err(e) = admin.status(Some(link)) {
        registry::unregister(link, admin.store)?;
        return Err(
            e.context("no agent on a host with a server key has started a snapshot server; see the agents' logs")
        );
    }
    registry::change_marks(link, file.ino, |marks| marks.origin = Some(admin.store.0))?;
    Ok(admin)
}

/// Removes a store with whatever it holds.
pub fn remove_store(link: &mut Link, origin: &VolumeFile, store: StoreId) -> Result<()> {
    registry::change_marks(link, origin.ino, |marks| _ = marks.origin.take_if(|id| *id == store.0))?;
    registry::unregister(link, store)
}

/// Returns `VOLUME@NAME` of the snapshot from which a clone reads.
pub fn base_of(link: &mut Link, (store, id): (u128, u32)) -> Result<String> {
    let mut admin = StoreAdmin::open(&link.at, StoreId(store))?;
    admin.timeout = INFO_TIMEOUT;
    let status = admin.status(Some(link))?;
    let clone = status.catalog.clones.iter().find(|clone| clone.id == id);
    let base = clone.and_then(|clone| status.catalog.snapshot(clone.base));
    snapshot_name(link, &mut admin, &status, base.context("the store does not know the clone")?)
}

/// Returns the `VOLUME@NAME` of a snapshot in the store that has this `status`.
pub fn snapshot_name(link: &mut Link, admin: &mut StoreAdmin, status: &Status, base: &Snapshot) -> Result<String> {
    let origin = status.origin.context("the snapshot's store has no origin")?;
    let volume = registry::volume_name(&mut admin.leader, volume::inode_of(link.cluster, origin))?;
    Ok(format!("{}@{}", volume.context("the base's volume no longer exists")?, base.name))
}

/// Whether a store has nothing in it, not even settings.
pub fn is_unneeded(catalog: &Catalog) -> bool {
    let has_defaults = (catalog.size_limit, catalog.when_full) == (UNLIMITED, FullPolicy::default());
    has_defaults && catalog.live().next().is_none() && catalog.schedules.is_empty()
}

/// Removes a volume's store if it is no longer needed.
pub fn tidy_store(link: &mut Link, file: &VolumeFile, admin: &mut StoreAdmin) -> Result<()> {
    if is_unneeded(&admin.status(Some(link))?.catalog) && admin.try_call(Some(link), Admin::Retire)?.is_ok() {
        remove_store(link, file, admin.store)?;
    }
    Ok(())
}

/// `action` completes "cannot …".
pub fn check_no_snapshots(link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    let (has_snapshots, has_schedules) = match store_of(link, file)? {
        Some(mut admin) => {
            let catalog = admin.status(Some(link))?.catalog;
            (catalog.live().next().is_some(), !catalog.schedules.is_empty())
        }
        None => {
            let listing = native::list(link, file.ino)?;
            (listing.snapshots.iter().any(|old| !old.snapshot.is_deleted), !listing.settings.schedules.is_empty())
        }
    };
    let name = &file.name;
    let first = if has_schedules { "end its schedules with `pstorage volume schedule --remove`, and " } else { "" };
    ensure_as!(
        InUse,
        !has_snapshots,
        "cannot {action} volume `{name}`: it has snapshots; {first}delete them first. `pstorage volume snapshots {name}` lists them"
    );
    Ok(())
}

/// Removes the store of a volume that has no snapshots, and returns the marks that the volume had.
pub fn remove_empty_store(link: &mut Link, file: &VolumeFile) -> Result<Marks> {
    let marks = registry::marks(link, file.ino)?;
    marks.origin.map_or(Ok(()), |store| remove_store(link, file, StoreId(store))).map(|()| marks)
}

/// Fails if a volume's file cannot be changed directly, because snapshots or a base depend on it.
pub fn check_plain(link: &mut Link, file: &VolumeFile, action: &str) -> Result<()> {
    let (name, marks, listing) = (&file.name, registry::marks(link, file.ino)?, native::list(link, file.ino)?);
    ensure_as!(
        InUse,
        marks.clone.is_none() && listing.base.is_none(),
        "cannot {action} volume `{name}`: it is a clone; run `pstorage volume flatten {name}` first"
    );
    check_no_snapshots(link, file, action)?;
    ensure_as!(
        InUse,
        listing.settings.schedules.is_empty(),
        "cannot {action} volume `{name}`: it has snapshot schedules; end them with `pstorage volume schedule --remove`"
    );
    ensure_as!(
        InUse,
        marks.origin.is_none(),
        "cannot {action} volume `{name}`: it has a snapshot store; remove that with `pstorage csnap rmsnapstore {name}`"
    );
    Ok(())
}

/// Tells the store of a former clone, which had these marks. If that fails, the deletion of its base does it.
pub fn forget_clone(link: &mut Link, marks: &Marks) {
    let Some((store, id)) = marks.clone else { return };
    if let Ok(mut admin) = StoreAdmin::open(&link.at, StoreId(store)) {
        admin.timeout = DELETE_TIMEOUT;
        _ = admin.call(Some(link), Admin::EndClone(id, CloneState::Deleted));
    }
}

/// Makes all writes to a volume durable, and takes its lease from any client that does not know of its marks.
pub fn flush_origin(link: &mut Link, ino: InodeId) -> Result<()> {
    registry::claim_direct_access(link, ino, false)?;
    // A read beyond the end needs a lease but no chunk.
    for op in [
        ClientOp::Read { ino, offset: ATTACHED_BYTE, length: 1 },
        ClientOp::Flush { ino: Some(ino) },
        ClientOp::Close { ino },
    ] {
        link.run(op)??;
    }
    Ok(())
}

/// One of the snapshots that are taken together.
pub struct Member<'a> {
    pub admin: &'a mut StoreAdmin,
    pub snapshot: Snapshot,
    /// Flushes the origin.
    pub flush: Box<dyn FnMut(&mut Link) -> Result<()> + 'a>,
}

impl<'a> Member<'a> {
    pub fn of_volume(admin: &'a mut StoreAdmin, file: &VolumeFile, snapshot: Snapshot) -> Member<'a> {
        let ino = file.ino;
        Member { admin, snapshot, flush: Box::new(move |link| flush_origin(link, ino)) }
    }
}

/// Takes snapshots of several origins at one instant: each is taken within a pause that began before any was taken.
pub fn take(link: &mut Link, members: &mut [Member<'_>]) -> Result<()> {
    for Member { admin, snapshot, .. } in &mut *members {
        let is_taken = |old: &Snapshot| old.name == snapshot.name || old.uuid == snapshot.uuid;
        ensure!(!admin.status(Some(link))?.catalog.live().any(is_taken), Refusal::Exists);
    }
    let started = Instant::now();
    loop {
        let (mut pauses, mut taken) = (Vec::new(), 0);
        let Err(error) = try_to_take(link, members, &mut pauses, &mut taken) else {
            members.iter_mut().for_each(|member| record_generation(link, member.admin));
            return Ok(());
        };
        let is_temporary = matches!(error.downcast_ref(), Some(Refusal::Busy(_) | Refusal::PauseEnded));
        let mut cleanup = Ok(());
        for (member, pause) in members.iter_mut().zip(pauses).skip(taken) {
            // A pause also ends by itself.
            if error.is::<Refusal>() {
                cleanup = cleanup.and(member.admin.call(Some(link), Admin::Resume(pause)).map(drop));
            }
        }
        for member in &mut members[..taken] {
            cleanup = cleanup.and(member.admin.call(Some(link), Admin::Delete(member.snapshot.uuid)).map(drop));
            member.snapshot.uuid = host::random::nonzero_u128()?;
        }
        if let Err(e) = cleanup {
            bail!("{error:#}; some of the snapshots may exist, because they could not be removed: {e:#}");
        } else if !is_temporary || started.elapsed() >= TAKE_TIMEOUT {
            return Err(error);
        }
        link.sleep(RETRY_INTERVAL)?;
    }
}

/// The snapshot exists by now, so a failure is no error. The store's next server makes up for it.
fn record_generation(link: &mut Link, admin: &mut StoreAdmin) {
    let status = admin.status(Some(link));
    if let Err(e) = status.and_then(|status| restore::record_generation(link, admin.store, status.catalog.generation)) {
        tracing::warn!("a restore of the metadata may not recognise the new snapshot: {e:#}");
    }
}

fn try_to_take(
    link: &mut Link,
    members: &mut [Member<'_>],
    pauses: &mut Vec<PauseId>,
    taken: &mut usize,
) -> Result<()> {
    for member in &mut *members {
        match member.admin.call(Some(link), Admin::Pause)? {
            Reply::Paused { pause, is_flushed } => {
                pauses.push(pause);
                if !is_flushed {
                    (member.flush)(link)?;
                }
            }
            other => return Err(unexpected(&other)),
        }
    }
    // The sizes are right only as long as the change locks are held.
    link.meta(MetaOp::Statfs)??;
    for (member, pause) in members.iter_mut().zip(&*pauses) {
        member.admin.call(Some(link), Admin::Create { pause: *pause, snapshot: member.snapshot.clone() })?;
        *taken += 1;
    }
    Ok(())
}

/// Deletes a snapshot. With `is_patient` it waits a few seconds for its readers to go.
pub fn delete(link: &mut Link, found: &mut Found, is_patient: bool) -> Result<()> {
    let Found { admin, status, snapshot } = found;
    if let Some(origin) = status.origin
        && let Some(rewrite) = Rewrite::of(link, volume::inode_of(link.cluster, origin))?
    {
        ensure_as!(InUse, !rewrite.depends_on(snapshot), "the volume still needs it: {}", rewrite.explain());
    }
    // A command that was interrupted may have left the record of a clone that does not exist.
    for clone in status.catalog.clones_of(snapshot.id) {
        let ino = volume::inode_of(link.cluster, clone.device);
        if registry::marks(link, ino)?.clone != Some((admin.store.0, clone.id)) {
            admin.call(Some(link), Admin::EndClone(clone.id, CloneState::Deleted))?;
        } else if let Some(name) = registry::volume_name(&mut admin.leader, ino)? {
            return Err(anyhow::Error::from(Refusal::HasClones).context(format!("volume `{name}` reads from it")));
        }
    }
    let started = Instant::now();
    loop {
        match admin.try_call(Some(link), Admin::Delete(snapshot.uuid))? {
            Err(Refusal::InUse) if is_patient && started.elapsed() < DELETE_TIMEOUT => link.sleep(RETRY_INTERVAL)?,
            result => return Ok(result.map(drop)?),
        }
    }
}
