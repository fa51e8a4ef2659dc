//! Creates, removes, lists and checks snapshot stores.

use crate::admin::StoreAdmin;
use crate::disk::{BlockingDisk, STORE_DEVICE, shared_device};
use crate::lookup::{as_path, identify, open_origin, resolve};
use crate::registry::{self, Report};
use crate::{ENGINES, manage, presence};
use anyhow::{Context, Result, ensure};
use block::Access;
use csnap::protocol::{Admin, Status};
use csnap_store::{Catalog, Disk, FullPolicy, StoreId, Superblock};
use gateway::Storage;
use session::cluster::ClusterSpec;
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::monitor::Connection;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::path::Path;
use std::time::Duration;
use terminal::units;
use types::InodeId;
use types::plural;
use volume_admin::snapshots::engine::Engine;
use volume_admin::snapshots::{self, CheckUnused};
use volume_admin::volumes::{self, all_volumes};
use wire::names::MetaOp;
use wire::volume::{DIRECTORY, Marks, STORES_DIRECTORY, StoreSummary, VolumeSummary};

const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a check is started again because a server has changed the store.
const CHECK_ATTEMPTS: usize = 3;
/// A device with other bytes than zeros in this range is taken to be in use.
const PROBED_BYTES: u64 = 1 << 20;

/// Each device is the name of a volume, or the path of a file or disk that the hosts share.
#[derive(Clone, Debug)]
pub struct NewStore {
    /// The device of which snapshots are taken.
    pub origin: String,
    /// The device that holds them. A volume that becomes a store is no longer a volume.
    pub store: String,
    /// The unit of copying, a power of two from 4 KiB to 1 MiB.
    pub chunk_size: u64,
    /// The size up to which the store grows. The default is its present size.
    pub size_limit: Option<u64>,
    pub when_full: FullPolicy,
    /// Overwrite a store device that is not empty.
    pub force: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct RemoveOptions {
    /// Remove a store that has snapshots, once the observer has confirmed it.
    pub destroy_snapshots: bool,
    /// Remove it even if it has clones or open snapshots, which become unreadable.
    pub force: bool,
}

#[derive(Clone, Debug)]
pub struct Removed {
    pub id: StoreId,
    pub snapshots: u64,
    /// The volumes that can no longer be read.
    pub lost_clones: Vec<String>,
}

/// What the leader knows about stores and their origins.
pub struct Overview {
    pub stores: Vec<StoreSummary>,
    pub volumes: Vec<VolumeSummary>,
    /// The server's own status, if one store was asked for and it has a server.
    pub details: Option<(StoreId, Status)>,
}

pub fn overview(at: &ClusterSpec, store: Option<&str>) -> Result<Overview> {
    let store = store.map(|text| with_link(at, |link| resolve(link, text))).transpose()?;
    let mut leader = Leader::open(at)?;
    let stores = match store {
        Some(store) => vec![
            registry::summary(&mut leader, store)?
                .or_error(ErrorKind::NotFound, || format!("the cluster has no snapshot store {store}"))?,
        ],
        None => leader.call(Connection::serves_snapshots, |leader| leader.stores().map(Some))?,
    };
    let volumes = all_volumes(&mut leader)?;
    let served = store.filter(|_| stores.iter().all(|summary| registry::server_node(summary).is_ok()));
    let details = served.map(|store| anyhow::Ok((store, StoreAdmin::open(at, store)?.status(None)?))).transpose()?;
    Ok(Overview { stores, volumes, details })
}

fn check_limit(limit: Option<u64>, size: u64) -> Result<()> {
    ensure_as!(
        InvalidInput,
        limit.is_none_or(|limit| limit >= size),
        "the store's device has {}; choose a limit of at least {size} bytes",
        units::bytes(size)
    );
    Ok(())
}

fn check_usable(disk: &mut BlockingDisk<'_>, options: &NewStore) -> Result<()> {
    check_limit(options.size_limit, disk.size)?;
    let start = disk.read(0, disk.size.min(PROBED_BYTES) as u32)?;
    let is_empty = start.iter().all(|byte| *byte == 0);
    ensure_as!(
        InUse,
        is_empty || options.force,
        "`{}` is not empty; to destroy its content, add --force",
        options.store
    );
    Ok(())
}

pub fn create(at: &ClusterSpec, options: &NewStore, check_unused: CheckUnused) -> Result<StoreId> {
    let same_file =
        |origin: &Path, store: &Path| origin.canonicalize().is_ok_and(|path| store.canonicalize().ok() == Some(path));
    let is_same = options.origin == options.store
        || as_path(&options.origin).zip(as_path(&options.store)).is_some_and(|(o, s)| same_file(o, s));
    ensure_as!(InvalidInput, !is_same, "the origin and the store must be different devices");
    let store = StoreId(host::random::nonzero_u128()?);
    with_link(at, |link| {
        let (origin, origin_size) = match as_path(&options.origin) {
            Some(path) => (None, open_origin(path, 1)?.1),
            None => {
                let file = volumes::get_for_change(link, &options.origin)?;
                ensure_as!(
                    Exists,
                    volumes::marks(link, file.ino)?.origin.is_none(),
                    "volume `{}` already has a snapshot store",
                    options.origin
                );
                Engine::required(link, std::slice::from_ref(&file), Some(Engine::Csnap))?;
                (Some(file.ino), file.size)
            }
        };
        volume_admin::snapshots::engine::check_servers_can_run(at)?;
        let chunk_size = u32::try_from(options.chunk_size).unwrap_or(0);
        let superblock = Superblock::new(store, chunk_size, origin.map(|ino| volume::device_id(link.cluster, ino)));
        let catalog = |size| Catalog {
            origin_size,
            size_limit: options.size_limit.unwrap_or(size),
            when_full: options.when_full,
            ..Catalog::default()
        };
        match as_path(&options.store) {
            Some(path) => format_shared(link, path, options, &superblock, catalog)?,
            None => format_volume(at, options, check_unused, &superblock, catalog)?,
        }
        let Some(ino) = origin else { return Ok(()) };
        // No agent serves a shared disk by itself, and `status` has to say which volume waits for it.
        if as_path(&options.store).is_some() {
            let file = registry::store_file(link, store)?.ino;
            Report { origin: Some(ino.0), ..Report::default() }.publish(link, file)?;
        }
        volumes::change_marks(link, ino, |marks| marks.origin = Some(store.0))
    })?;
    Ok(store)
}

fn format_shared(
    link: &mut Link,
    path: &Path,
    options: &NewStore,
    superblock: &Superblock,
    catalog: impl Fn(u64) -> Catalog,
) -> Result<()> {
    if let Ok(old) = identify(path).map(|identity| identity.superblock.id)
        && registry::store_file(link, old).is_ok()
    {
        bail_as!(
            InUse,
            "`{}` is snapshot store {old} of this cluster; remove that with `pstorage csnap rmsnapstore` first",
            options.store
        );
    }
    let mut files = shared_device(STORE_DEVICE, path, Access::ReadWrite)?;
    let mut disk = BlockingDisk::open(&mut files, Access::ReadWrite)?;
    check_usable(&mut disk, options)?;
    let catalog = catalog(disk.size);
    csnap_store::format(&mut disk, superblock, &catalog)?;
    let parent = volumes::create_directory(link, STORES_DIRECTORY)?;
    let record = volumes::create_unnamed(link, parent, &superblock.id.to_string())?;
    registry::register(link, superblock.id, record.ino, false)
}

fn format_volume(
    at: &ClusterSpec,
    options: &NewStore,
    check_unused: CheckUnused,
    superblock: &Superblock,
    catalog: impl Fn(u64) -> Catalog,
) -> Result<()> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let file = volumes::get_for_change(&mut link, &options.store)?;
    snapshots::check_plain(ENGINES, &mut link, &file, "format")?;
    ensure_as!(
        InvalidInput,
        volumes::encryption::header(&mut link, file.ino)?.is_none(),
        "volume `{}` is encrypted, and a store's servers have no keys; use a plain one, which will hold its origin's cipher text",
        file.name
    );
    check_unused(&mut link, &options.store)?;
    volumes::lock_detached(&mut link, &file, "format")?;
    volumes::backups::delete_bases(&mut link, &file)?;
    let mut storage = ENGINES.raw_storage(link);
    storage.volumes().adopt(STORE_DEVICE, file.ino, file.size);
    let mut disk = BlockingDisk::open(&mut storage, Access::ReadWrite)?;
    check_usable(&mut disk, options)?;
    disk.close()?;
    let mut link = storage.into_link();
    volumes::fence_gateways(&mut link, &file)?;
    // The store's servers write it in turn.
    if volumes::attachment::query(&mut link, file.ino)?.attachment.is_exclusive() {
        let change = wire::volume::attachment::Change::SetMode(Default::default());
        volumes::attachment::change(&mut link, file.ino, &file.name, change)?;
    }
    let mut link = manage::format_file(link, &file, superblock, &catalog(file.size))?;
    let parent = volumes::create_directory(&mut link, DIRECTORY)?;
    link.meta(MetaOp::Unlink { parent, name: file.name.into(), keep: false })??;
    link.close()
}

/// Returns the name and the marks of every volume.
fn marked_volumes(link: &mut Link, leader: &mut Leader) -> Result<Vec<(String, InodeId, Marks)>> {
    let volumes = all_volumes(leader)?;
    let describe =
        |v: VolumeSummary| Ok((String::from_utf8_lossy(&v.name).into(), v.ino, volumes::marks(link, v.ino)?));
    volumes.into_iter().map(describe).collect()
}

/// Returns the names of a store's clones, of which there may be none without `--force`.
fn lost_clones(volumes: &[(String, InodeId, Marks)], store: StoreId, options: &RemoveOptions) -> Result<Vec<String>> {
    let is_clone = |(.., marks): &&(_, _, Marks)| marks.clone.is_some_and(|(base, _)| base == store.0);
    let clones: Vec<String> = volumes.iter().filter(is_clone).map(|(name, ..)| name.clone()).collect();
    match clones.first().filter(|_| !options.force) {
        Some(name) => {
            bail_as!(
                InUse,
                "the store has clones, such as `{name}`; flatten or delete them, or add --force and lose them"
            )
        }
        None => Ok(clones),
    }
}

/// Makes the server refuse all reads. They would return new data once the origin is written without it.
fn abandon(link: &mut Link, store: StoreId, options: &RemoveOptions) -> Result<()> {
    let mut admin = StoreAdmin::open(&link.at, store)?;
    admin.timeout = SERVER_TIMEOUT;
    // The server of a damaged store may not answer.
    let Ok(status) = admin.status(Some(link)) else { return Ok(()) };
    if let Some(open) = status.catalog.live().find(|snapshot| status.in_use.contains(&snapshot.id) && !options.force) {
        bail_as!(InUse, "snapshot `{}` is open; stop its readers first, or add --force", open.name);
    }
    _ = admin.call(Some(link), Admin::Abandon);
    Ok(())
}

fn erase_superblock(path: &Path) -> Result<()> {
    let mut files = shared_device(STORE_DEVICE, path, Access::ReadWrite)?;
    let mut disk = BlockingDisk::open(&mut files, Access::ReadWrite)?;
    disk.write(0, vec![0; types::BLOCK as usize].into())?;
    Ok(disk.flush()?)
}

pub fn remove(link: &mut Link, name: &str, options: &RemoveOptions, observer: &dyn Observer) -> Result<Removed> {
    let store = resolve(link, name)?;
    let mut leader = Leader::open(&link.at)?;
    let summary = registry::summary(&mut leader, store)?;
    let report = summary.as_ref().map(Report::of).unwrap_or_default();
    let volumes = marked_volumes(link, &mut leader)?;
    lost_clones(&volumes, store, options)?;
    // A store whose servers have never worked has not published its origin.
    let is_origin = |(_, ino, marks): &(_, InodeId, Marks)| {
        marks.origin == Some(store.0) && report.origin.is_none_or(|origin| origin == ino.0)
    };
    let origin = volumes.into_iter().find(is_origin).map(|(name, ..)| name);
    ensure_as!(NotFound, summary.is_some() || origin.is_some(), "the cluster has no snapshot store {store}");
    if summary.is_some() {
        let file = registry::store_file(link, store)?.ino;
        for process in presence::processes(link, file)?.iter().filter(|process| process.node_epoch.is_some()) {
            let is_gone = presence::try_to_exclude(link, &mut leader, file, process)?;
            ensure_as!(
                InUse,
                is_gone,
                "process {} on node `{}` is using the shared disk; stop it first",
                process.pid,
                process.node
            );
        }
    }
    if report.snapshots > 0 {
        let place = origin.as_ref().map_or_else(|| format!("in store {store}"), |name| format!("of volume `{name}`"));
        ensure_as!(
            InUse,
            options.destroy_snapshots,
            "this would destroy the {} {place}; add --yes",
            plural::count(report.snapshots, "snapshot")
        );
        observer.confirm(&format!("Destroy the {} {place}?", plural::count(report.snapshots, "snapshot")))?;
    }
    // The lock keeps new clones away.
    let origin = origin.map(|name| volumes::get_for_change(link, &name)).transpose()?;
    let lost = lost_clones(&marked_volumes(link, &mut leader)?, store, options)?;
    if summary.is_some_and(|summary| registry::server_node(&summary).is_ok()) {
        abandon(link, store, options)?;
    }
    match origin {
        Some(file) => manage::remove_store(link, &file, store)?,
        None => registry::unregister(link, store)?,
    }
    // Restored metadata could otherwise bring the store back, after its origin has been written without it.
    if let Some(path) = as_path(name) {
        erase_superblock(path).with_context(|| format!("the store is removed, but `{name}` still holds it"))?;
    }
    Ok(Removed { id: store, snapshots: report.snapshots, lost_clones: lost })
}

/// Looks for inconsistencies, and changes nothing. A store on a shared disk is checked without the cluster.
pub fn check(at: &ClusterSpec, name: &str, verifies_data: bool) -> Result<csnap_store::Report> {
    let report = match as_path(name) {
        Some(path) => check_device(&mut shared_device(STORE_DEVICE, path, Access::ReadOnly)?, verifies_data),
        None => check_in_cluster(at, with_link(at, |link| resolve(link, name))?, verifies_data),
    };
    report.with_context(|| format!("cannot check `{name}`"))
}

pub(crate) fn check_in_cluster(at: &ClusterSpec, store: StoreId, verifies_data: bool) -> Result<csnap_store::Report> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let file = registry::store_file(&mut link, store)?;
    ensure!(file.size > 0, "store {store} is on a shared disk; give this host's path of it");
    let mut storage = ENGINES.raw_storage(link);
    storage.volumes().adopt(STORE_DEVICE, file.ino, volumes::SIZE_MAX);
    let report = check_device(&mut storage, verifies_data)?;
    storage.into_link().close().map(|()| report)
}

/// A problem counts only if no server has changed the store during the check.
fn check_device(storage: &mut dyn Storage, verifies_data: bool) -> Result<csnap_store::Report> {
    let mut disk = BlockingDisk::open(storage, Access::ReadOnly)?;
    let mut previous = None;
    for _ in 0..=CHECK_ATTEMPTS {
        let result = csnap_store::check(&mut disk, verifies_data);
        if result.as_ref().is_ok_and(|report| report.problems.is_empty()) || previous.as_ref() == Some(&result) {
            return Ok(result?);
        }
        previous = Some(result);
    }
    bail_as!(Busy, "the store keeps changing; stop the writes to its origin, and check it again")
}
