//! `csnap mksnapstore`, `rmsnapstore` and `check`.

use super::{Policy, as_path, parse_limit, resolve, shared};
use crate::volumes::volume::{Outcome, with_link};
use anyhow::{Context, Result, bail, ensure};
use block::Access;
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::link::Link;
use connect::monitor::Connection;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::disk::{BlockingDisk, STORE_DEVICE, shared_device};
use connect::snapshots::registry::{self, Report};
use connect::snapshots::{manage, presence};
use connect::{ClusterStorage, volumes};
use csnap::protocol::Admin;
use csnap_store::{Catalog, Disk, StoreId, Superblock};
use gateway::Storage;
use serde_json::json;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use terminal::confirm::confirm;
use terminal::{exit, units};
use types::InodeId;
use wire::names::MetaOp;
use wire::volume::{DIRECTORY, Marks, STORES_DIRECTORY, VolumeSummary};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a check is started again because a server has changed the store.
const CHECK_ATTEMPTS: usize = 3;
/// A device with other bytes than zeros in this range is taken to be in use.
const PROBED_BYTES: u64 = 1 << 20;

/// Create a snapshot store for an origin.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csnap mksnapstore --origin /dev/sdb --store /dev/sdc
  pstorage -c mycl volume create db-snapshots --size 100G --tier 1
  pstorage -c mycl csnap mksnapstore --origin db --store db-snapshots --chunk-size 64K

Each device is a volume, or the path of a file or disk that the hosts share. A volume that becomes a store is no longer a volume.")]
pub struct Make {
    /// The device of which snapshots are taken.
    #[arg(long, value_name = "DEV")]
    origin: String,
    /// The device that holds them.
    #[arg(long, value_name = "DEV")]
    store: String,
    /// The unit of copying, a power of two from 4K to 1M.
    #[arg(long, value_parser = input::size::bytes, default_value = "16K")]
    chunk_size: u64,
    /// The size up to which the store grows, or `unlimited`. The default is its present size.
    #[arg(long, value_parser = parse_limit)]
    size: Option<u64>,
    #[arg(long, value_name = "POLICY", ignore_case = true, default_value = "fail")]
    when_full: Policy,
    /// Overwrite a store device that is not empty.
    #[arg(long)]
    force: bool,
}

/// Remove a snapshot store with all its snapshots, even if it is damaged.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl csnap rmsnapstore vm1

The origin keeps its content. Stop the servers and gateways of a shared disk first.")]
pub struct Remove {
    store: String,
    /// Remove it even if it has clones or open snapshots, which become unreadable.
    #[arg(long)]
    force: bool,
    /// Do not ask. Required without a terminal.
    #[arg(short, long)]
    yes: bool,
}

/// Check a snapshot store for inconsistencies.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csnap check vm1
  pstorage csnap check /dev/sdc --data

The check changes nothing, and can run beside a server. The exit code is 3 if it finds a problem.")]
pub struct Check {
    store: String,
    /// Also verify the checksum of every chunk.
    #[arg(long)]
    data: bool,
}

fn check_limit(limit: Option<u64>, size: u64) -> Result<()> {
    ensure!(
        limit.is_none_or(|limit| limit >= size),
        "the store's device has {}; choose a limit of at least {size} bytes",
        units::bytes(size)
    );
    Ok(())
}

fn check_usable(disk: &mut BlockingDisk<'_>, a: &Make) -> Result<()> {
    check_limit(a.size, disk.size)?;
    let start = disk.read(0, disk.size.min(PROBED_BYTES) as u32)?;
    let is_empty = start.iter().all(|byte| *byte == 0);
    ensure!(is_empty || a.force, "`{}` is not empty; to destroy its content, add --force", a.store);
    Ok(())
}

pub fn make(at: &ClusterSpec, a: &Make) -> Result<Outcome> {
    let same_file =
        |origin: &Path, store: &Path| origin.canonicalize().is_ok_and(|path| store.canonicalize().ok() == Some(path));
    let is_same =
        a.origin == a.store || as_path(&a.origin).zip(as_path(&a.store)).is_some_and(|(o, s)| same_file(o, s));
    ensure!(!is_same, "the origin and the store must be different devices");
    manage::check_servers_can_run(at)?;
    let store = StoreId(host::random::nonzero_u128()?);
    with_link(at, |link| {
        let (origin, origin_size) = match as_path(&a.origin) {
            Some(path) => (None, shared::open_origin(path, 1)?.1),
            None => {
                let file = volumes::get_for_change(link, &a.origin)?;
                ensure!(
                    registry::marks(link, file.ino)?.origin.is_none(),
                    "volume `{}` already has a snapshot store",
                    a.origin
                );
                (Some(file.ino), file.size)
            }
        };
        let chunk_size = u32::try_from(a.chunk_size).unwrap_or(0);
        let superblock = Superblock::new(store, chunk_size, origin.map(|ino| volume::device_id(link.cluster, ino)));
        let catalog = |size| Catalog {
            origin_size,
            size_limit: a.size.unwrap_or(size),
            when_full: a.when_full.into(),
            ..Catalog::default()
        };
        match as_path(&a.store) {
            Some(path) => format_shared(link, path, a, &superblock, catalog)?,
            None => format_volume(at, a, &superblock, catalog)?,
        }
        let Some(ino) = origin else { return Ok(()) };
        // No agent serves a shared disk by itself, and `status` has to say which volume waits for it.
        if as_path(&a.store).is_some() {
            let file = registry::store_file(link, store)?.ino;
            Report { origin: Some(ino.0), ..Report::default() }.publish(link, file)?;
        }
        registry::change_marks(link, ino, |marks| marks.origin = Some(store.0))
    })?;
    let next =
        if as_path(&a.store).is_some() { " Run `pstorage csnap agent` for it on the hosts that share it." } else { "" };
    Ok(Outcome { text: format!("Created snapshot store {store}.{next}"), json: json!({ "id": store.to_string() }) })
}

fn format_shared(
    link: &mut Link,
    path: &Path,
    a: &Make,
    superblock: &Superblock,
    catalog: impl Fn(u64) -> Catalog,
) -> Result<()> {
    if let Ok(old) = super::identify(path).map(|identity| identity.superblock.id)
        && registry::store_file(link, old).is_ok()
    {
        bail!(
            "`{}` is snapshot store {old} of this cluster; remove that with `pstorage csnap rmsnapstore` first",
            a.store
        );
    }
    let mut files = shared_device(STORE_DEVICE, path, Access::ReadWrite)?;
    let mut disk = BlockingDisk::open(&mut files, Access::ReadWrite)?;
    check_usable(&mut disk, a)?;
    let catalog = catalog(disk.size);
    csnap_store::format(&mut disk, superblock, &catalog)?;
    let parent = volumes::create_directory(link, STORES_DIRECTORY)?;
    let record = volumes::create_unnamed(link, parent, &superblock.id.to_string())?;
    registry::register(link, superblock.id, record.ino, false)
}

fn format_volume(at: &ClusterSpec, a: &Make, superblock: &Superblock, catalog: impl Fn(u64) -> Catalog) -> Result<()> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let file = volumes::get_for_change(&mut link, &a.store)?;
    manage::check_plain(&mut link, &file, "format")?;
    iscsi_cluster::store::refuse_if_lun(&mut link, &a.store, "format")?;
    volumes::lock_detached(&mut link, &file, "format")?;
    let mut storage = ClusterStorage::new(link);
    storage.volumes().adopt(STORE_DEVICE, file.ino, file.size);
    let mut disk = BlockingDisk::open(&mut storage, Access::ReadWrite)?;
    check_usable(&mut disk, a)?;
    disk.close()?;
    let mut link = storage.into_link();
    volumes::fence_gateways(&mut link, &file)?;
    let mut link = manage::format_file(link, &file, superblock, &catalog(file.size))?;
    let parent = volumes::create_directory(&mut link, DIRECTORY)?;
    link.meta(MetaOp::Unlink { parent, name: file.name.into(), keep: false })??;
    link.close()
}

/// Returns the name and the marks of every volume.
fn marked_volumes(link: &mut Link, leader: &mut Leader) -> Result<Vec<(String, InodeId, Marks)>> {
    let volumes = leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))?;
    let describe =
        |v: VolumeSummary| Ok((String::from_utf8_lossy(&v.name).into(), v.ino, registry::marks(link, v.ino)?));
    volumes.into_iter().map(describe).collect()
}

/// Returns the names of a store's clones, of which there may be none without `--force`.
fn lost_clones(volumes: &[(String, InodeId, Marks)], store: StoreId, a: &Remove) -> Result<Vec<String>> {
    let is_clone = |(.., marks): &&(_, _, Marks)| marks.clone.is_some_and(|(base, _)| base == store.0);
    let clones: Vec<String> = volumes.iter().filter(is_clone).map(|(name, ..)| name.clone()).collect();
    match clones.first().filter(|_| !a.force) {
        Some(name) => {
            bail!("the store has clones, such as `{name}`; flatten or delete them, or add --force and lose them")
        }
        None => Ok(clones),
    }
}

/// Makes the server refuse all reads. They would return new data once the origin is written without it.
fn abandon(link: &mut Link, store: StoreId, a: &Remove) -> Result<()> {
    let mut admin = StoreAdmin::open(&link.at, store)?;
    admin.timeout = SERVER_TIMEOUT;
    // The server of a damaged store may not answer.
    let Ok(status) = admin.status(Some(link)) else { return Ok(()) };
    if let Some(open) = status.catalog.live().find(|snapshot| status.in_use.contains(&snapshot.id) && !a.force) {
        bail!("snapshot `{}` is open; stop its readers first, or add --force", open.name);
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

pub fn remove(link: &mut Link, a: &Remove) -> Result<Outcome> {
    let (store, mut leader) = (resolve(link, &a.store)?, Leader::open(&link.at)?);
    let summary = registry::summary(&mut leader, store)?;
    let (report, volumes) = (summary.as_ref().map(Report::of).unwrap_or_default(), marked_volumes(link, &mut leader)?);
    lost_clones(&volumes, store, a)?;
    // A store whose servers have never worked has not published its origin.
    let is_origin = |(_, ino, marks): &(_, InodeId, Marks)| {
        marks.origin == Some(store.0) && report.origin.is_none_or(|origin| origin == ino.0)
    };
    let origin = volumes.into_iter().find(is_origin).map(|(name, ..)| name);
    ensure!(summary.is_some() || origin.is_some(), "the cluster has no snapshot store {store}");
    if summary.is_some() {
        let file = registry::store_file(link, store)?.ino;
        for process in presence::processes(link, file)?.iter().filter(|process| process.node_epoch.is_some()) {
            let is_gone = presence::try_to_exclude(link, &mut leader, file, process)?;
            ensure!(
                is_gone,
                "process {} on node `{}` is using the shared disk; stop it first",
                process.pid,
                process.node
            );
        }
    }
    if report.snapshots > 0 {
        let place = origin.as_ref().map_or_else(|| format!("in store {store}"), |name| format!("of volume `{name}`"));
        ensure!(
            a.yes || std::io::stdin().is_terminal(),
            "this would destroy the {} snapshots {place}; add --yes",
            report.snapshots
        );
        confirm(&format!("Destroy the {} snapshots {place}?", report.snapshots), a.yes)?;
    }
    // The lock keeps new clones away.
    let origin = origin.map(|name| volumes::get_for_change(link, &name)).transpose()?;
    let lost = lost_clones(&marked_volumes(link, &mut leader)?, store, a)?;
    if summary.is_some_and(|summary| registry::server_node(&summary).is_ok()) {
        abandon(link, store, a)?;
    }
    match origin {
        Some(file) => manage::remove_store(link, &file, store)?,
        None => registry::unregister(link, store)?,
    }
    // Restored metadata could otherwise bring the store back, after its origin has been written without it.
    if let Some(path) = as_path(&a.store) {
        erase_superblock(path).with_context(|| format!("the store is removed, but `{}` still holds it", a.store))?;
    }
    let mut text = format!("Removed snapshot store {store} with {} snapshots.", report.snapshots);
    if !lost.is_empty() {
        text += &format!(" Delete its clones, which can no longer be read: {}.", lost.join(", "));
    }
    Ok(Outcome { text, json: json!({ "id": store.to_string(), "snapshots": report.snapshots, "lost_clones": lost }) })
}

pub fn check(at: &ClusterSpec, a: &Check, as_json: bool) -> Result<ExitCode> {
    let report = match as_path(&a.store) {
        Some(path) => check_device(&mut shared_device(STORE_DEVICE, path, Access::ReadOnly)?, a.data),
        None => check_in_cluster(at, with_link(at, |link| resolve(link, &a.store))?, a.data),
    };
    let report = report.with_context(|| format!("cannot check `{}`", a.store))?;
    let problems: Vec<String> = report.problems.iter().map(ToString::to_string).collect();
    let csnap_store::Report { snapshots, exceptions, unreplayed, .. } = report;
    if as_json {
        println!(
            "{}",
            json!({ "snapshots": snapshots, "exceptions": exceptions, "unreplayed": unreplayed, "problems": problems })
        );
    } else {
        problems.iter().for_each(|problem| println!("{problem}"));
        println!(
            "Snapshots: {snapshots}, exceptions: {exceptions}, transactions in the journal: {unreplayed}, problems: {}.",
            problems.len()
        );
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { exit::UNHEALTHY.into() })
}

pub fn check_in_cluster(at: &ClusterSpec, store: StoreId, verifies_data: bool) -> Result<csnap_store::Report> {
    let mut link = Link::open(at, CONNECT_TIMEOUT)?;
    let file = registry::store_file(&mut link, store)?;
    ensure!(file.size > 0, "store {store} is on a shared disk; give this host's path of it");
    let mut storage = ClusterStorage::new(link);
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
    bail!("the store keeps changing; stop the writes to its origin, and check it again")
}
