//! Turns a checked disk into a running chunk server.

use super::check::Disk;
use super::{fstab, local_servers, luks, unlock};
use crate::cs::{self, CsOptions};
use crate::host_config::set_default_umask;
use crate::service::{self, Server, Verb};
use anyhow::{Context, Result, bail, ensure};
use daemon::disk_registry::{Entry, Lock, Luks, Stage};
use daemon::registry::{self, Kind};
use daemon::repo::{self, CsRepo, MdsRepo};
use session::cluster::ClusterSpec;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::CsId;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// On a device below this size, the default journal and the last, unusable part of a segment would waste much of the space.
const SMALL_DEVICE_BYTES: u64 = 4 << 30;
const SMALL_JOURNAL_MIB: u64 = 72;
const SMALL_SEGMENT_MIB: u64 = 32;
/// What ext4 needs for itself, where that matters.
const FILE_SYSTEM_MIB: u64 = 128;

#[derive(Clone, Debug, Default)]
pub struct AddOptions {
    /// Defaults to the addresses of this host's other servers, or to the one that routes to the cluster.
    pub address: Option<IpAddr>,
    pub tier: u8,
    /// Allows a non-loopback address in a cluster without a password.
    pub no_password: bool,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct Added {
    pub id: CsId,
    pub repository: PathBuf,
    /// False if the repository was complete already.
    pub is_new: bool,
}

/// Formats and mounts a device, creates and registers the repository, starts its server, and waits until the cluster has it.
/// It asks no questions, and can be repeated. `program` is the `pstorage` executable.
pub fn add(
    at: &ClusterSpec,
    disk: &Disk,
    options: &AddOptions,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Added> {
    add_on_host(at, disk, options, None, program, observer)
}

/// Like [`add`], with the server's host name for placement.
pub(super) fn add_on_host(
    at: &ClusterSpec,
    disk: &Disk,
    options: &AddOptions,
    host: Option<String>,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Added> {
    let cluster = at.name()?;
    let (address, extra_addresses) = match options.address {
        Some(address) => (Some(address), Vec::new()),
        None => own_addresses(cluster)?,
    };
    // No device is formatted for a cluster that would not accept its server.
    session::leader::require_server_key(cluster)?;
    with_link(at, |link| {
        let ip = address.map_or_else(|| crate::addresses::default_address(&link.group), Ok)?;
        std::net::UdpSocket::bind((ip, 0)).with_context(|| format!("{ip} is not an address of this host"))?;
        let secured = link.key().is_some();
        crate::addresses::check_exposure(cluster, secured, options.no_password, SocketAddr::new(ip, 0), &link.group)
    })?;

    set_default_umask();
    let lock = Lock::acquire()?;
    let entry = prepare(&lock, cluster, &disk.check_again(cluster)?, observer)?;
    let repository = entry.repository.clone();
    let is_new = !repository.join(Kind::Cs.config_file()).exists();
    if is_new {
        let Stage::Creating { nonce } = entry.stage else {
            bail!("the repository `{}` on {disk} is missing or unreadable; replace the disk", repository.display());
        };
        observer.status(&format!("creating a chunk server in {}", repository.display()));
        discard_unfinished(&repository);
        let address = address.map(|ip| SocketAddr::new(ip, 0));
        let (tier, no_password, defaults) = (options.tier, options.no_password, sizes(disk, repository.clone()));
        cs::create_with_nonce(at, &CsOptions { address, extra_addresses, tier, no_password, host, ..defaults }, nonce)?;
    }
    let (owner, id) = service::identify(Kind::Cs, &repository).map(|(owner, id)| (owner, CsId(id)))?;
    let entry = Entry { cluster: owner, stage: Stage::Ready, ..entry };
    lock.store(&entry)?;
    ensure!(entry.cluster == cluster, "{disk} belongs to cluster `{}`", entry.cluster);

    let was_registered = local_servers(cluster)?.iter().any(|server| server.repository == repository);
    service::register(Kind::Cs, cluster, id.0, &repository, observer)?;
    let started = control(&repository, Verb::Start, program).and_then(|()| wait_until_running(at, id, &repository));
    // The repository of a server that was removed must not be started at every boot.
    if started.is_err() && !is_new && !was_registered && entry.uuid.is_none() {
        _ = service::unregister(&repository, observer).and_then(|_| lock.remove(&repository));
    }
    started.map(|()| Added { id, repository, is_new })
}

/// Returns the default options, with the sizes that suit the disk.
fn sizes(disk: &Disk, repository: PathBuf) -> CsOptions {
    let defaults = CsOptions::new(repository);
    match disk.device.is_some() && disk.bytes() < SMALL_DEVICE_BYTES {
        true => CsOptions { journal_size: SMALL_JOURNAL_MIB, segment: SMALL_SEGMENT_MIB, ..defaults },
        false => defaults,
    }
}

/// Estimates how much a new server on the disk could store, with the default of `mds.alloc.fill_margin`.
pub(crate) fn usable_bytes(disk: &Disk) -> u64 {
    let CsOptions { journal_size, segment, ring, .. } = sizes(disk, PathBuf::new());
    let file_system = if disk.device.is_some() { FILE_SYSTEM_MIB } else { 0 };
    let capacity = disk.bytes().saturating_sub((journal_size + segment + ring + file_system) << 20);
    capacity - capacity / 100 * wire::settings::FILL_MARGIN.default
}

/// Returns the addresses that this host's other servers use.
fn own_addresses(cluster: &str) -> Result<(Option<IpAddr>, Vec<IpAddr>)> {
    let servers = Server::examine(registry::read()?.into_iter().filter(|entry| entry.cluster == cluster));
    let addresses = |registry::Entry { kind, repository, .. }: &registry::Entry| {
        let (file, command) = (kind.config_file(), kind.make_command());
        let (address, extra) = match kind {
            Kind::Cs => repo::read(repository, file, command).ok().map(|cs: CsRepo| (cs.addr, cs.extra_addresses))?,
            Kind::Mds => {
                let mds: MdsRepo = repo::read(repository, file, command).ok()?;
                (mds.peers.into_iter().find(|(id, _)| *id == mds.id)?.1, mds.extra_addresses)
            }
        };
        let ip = address.parse::<SocketAddr>().ok()?.ip();
        std::net::UdpSocket::bind((ip, 0)).is_ok().then_some((Some(ip), extra))
    };
    let mut readable =
        Vec::from_iter(servers.iter().filter(|server| server.fault.is_none()).map(|server| &server.entry));
    readable.sort_by_key(|entry| entry.kind != Kind::Cs);
    Ok(readable.into_iter().find_map(addresses).unwrap_or_default())
}

/// Returns the disk's entry once its file system is mounted.
fn prepare(lock: &Lock, cluster: &str, disk: &Disk, observer: &dyn Observer) -> Result<Entry> {
    let creating = Stage::Creating { nonce: host::random::nonzero_u64()? };
    let mut entry = match (&disk.entry, &disk.device) {
        (Some(entry), _) => Entry { cluster: cluster.into(), ..entry.clone() },
        (None, None) => {
            let created_directory = disk.path().ancestors().take_while(|dir| !dir.exists()).last().map(PathBuf::from);
            Entry {
                cluster: cluster.into(),
                repository: disk.path().into(),
                uuid: None,
                stage: creating,
                luks: None,
                created_directory,
            }
        }
        (None, Some(_)) => {
            let uuid = new_uuid()?;
            let repository = fstab::mount_point(&uuid)?.join("cs");
            Entry {
                cluster: cluster.into(),
                repository,
                uuid: Some(uuid),
                stage: Stage::Formatting,
                luks: None,
                created_directory: None,
            }
        }
    };
    // A directory with a repository may hold data, so it must never be recorded as unfinished.
    if entry.uuid.is_none() && entry.repository.join(Kind::Cs.config_file()).exists() {
        entry.stage = Stage::Ready;
    }
    let secret = disk.key.filter(|_| entry.stage == Stage::Formatting).map(luks::check_usable).transpose()?;
    if entry.stage == Stage::Formatting {
        ensure!(
            entry.luks.is_none() || disk.key.is_some(),
            "an interrupted command has begun to encrypt {disk}; repeat it with --encrypt"
        );
        entry.luks = disk.key.map(|key| Luks { key: key.to_string(), image: None });
    }
    lock.store(&entry)?;
    if let (Some(device), Some(uuid), Some(point)) = (&disk.device, entry.uuid.clone(), entry.repository.parent()) {
        if entry.stage == Stage::Formatting {
            observer.status(&format!("formatting {disk}"));
            luks::close(&uuid)?;
            // An interrupted command may have left the signature of the other format.
            if !disk.signatures.is_empty() || disk.entry.is_some() {
                device.wipe()?;
            }
            match &secret {
                Some(secret) => {
                    luks::format(&device.path, &uuid, secret)?;
                    luks::open(&device.path, &uuid, secret)?.format(&new_uuid()?)?;
                }
                None => device.format(&uuid)?,
            }
            entry.stage = creating;
            lock.store(&entry)?;
        }
        match entry.luks {
            Some(_) => unlock::unlock_entry(&entry)?,
            None => fstab::mount(device, &uuid, point)?,
        }
    }
    Ok(entry)
}

/// Returns a UUID of version 4.
pub(super) fn new_uuid() -> Result<String> {
    let bits = host::random::nonzero_u128()? & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let hex = format!("{bits:032x}");
    Ok([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}

fn discard_unfinished(repository: &Path) {
    repo::discard_store(repository);
    let files = std::fs::read_dir(repository).into_iter().flatten().flatten();
    for temporary in files.filter(|file| file.file_name().as_encoded_bytes().starts_with(b"cs.json.")) {
        _ = std::fs::remove_file(temporary.path());
    }
}

fn select(repository: &Path) -> Result<service::Selection> {
    service::select(Kind::Cs, Some(&repository.to_string_lossy()))
}

pub(super) fn control(repository: &Path, verb: Verb, program: &Path) -> Result<()> {
    let mut result = Ok(());
    select(repository)?.control(verb, program, |_, change| result = change.map(drop))?;
    result
}

fn wait_until_running(at: &ClusterSpec, id: CsId, repository: &Path) -> Result<()> {
    let (mut link, started) = (Link::open(at, CONNECT_TIMEOUT)?, Instant::now());
    link.set_deadline(Some(started + 2 * REGISTRATION_TIMEOUT));
    while !link.status()?.cs.iter().any(|server| server.id == id && server.alive) {
        let dir = repository.display();
        if !select(repository)?.servers.iter().any(Server::is_healthy) {
            bail!(
                "chunk server {id} in `{dir}` has exited; see its log. If it was removed from the cluster, run `pstorage disk \
                 remove {id}`, and then empty the directory or add the device with --wipe"
            );
        } else if started.elapsed() > REGISTRATION_TIMEOUT {
            bail!("chunk server {id} in `{dir}` runs, but has not reached the metadata servers; see its log");
        }
        link.sleep(POLL_INTERVAL)?;
    }
    link.close()
}
