//! Lists the block devices of this host that could become disks.

use super::block_device::BlockDevice;
use super::mount_table::MountTable;
use super::{check, local_servers};
use anyhow::{Context, Result};
use manage::disks::UnusedDevice;
use session::disks::Device;
use session::ensure_as;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The devices that a thread is examining. A device that hangs thus costs one thread, however often it is listed.
fn probing() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static PROBING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    PROBING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Lists the whole devices that hold no chunk server of `cluster`, with the usable ones first.
pub fn unused_devices(cluster: &str) -> Result<Vec<UnusedDevice>> {
    ensure_as!(
        PermissionDenied,
        rustix::process::geteuid().is_root(),
        "only root can examine block devices; run with sudo"
    );
    let (mounts, servers) = (MountTable::read()?, local_servers(cluster)?);
    let directories = servers.iter().flat_map(|server| [&server.repository].into_iter().chain(&server.journals));
    let mounted = directories.filter_map(|dir| BlockDevice::of_mount(mounts.holding(dir)?));
    let used = Vec::from_iter(mounted.flat_map(|device| [device.disks(), vec![device]].concat()).map(|d| d.number));
    let is_listed =
        |device: &BlockDevice| device.bytes() > 0 && device.is_storage(&mounts) && !used.contains(&device.number);
    let devices = Vec::from_iter(BlockDevice::all().filter(is_listed));
    let mut obstacles = probe_all(cluster, &devices)?;
    let describe = |device: &BlockDevice| {
        let Device { path, model, serial, .. } = device.identity();
        let reason = obstacles.remove(&device.path).unwrap_or_else(|| Some("it does not respond".into()));
        UnusedDevice { path, size: device.bytes(), model, serial, rotational: device.is_rotational(), reason }
    };
    let mut all = Vec::from_iter(devices.iter().map(describe));
    all.sort_by_key(|device| (device.reason.is_some(), device.path.len(), device.path.clone()));
    Ok(all)
}

/// The result lacks the devices that have not responded in time.
fn probe_all(cluster: &str, devices: &[BlockDevice]) -> Result<BTreeMap<PathBuf, Option<String>>> {
    let (sender, results) = channel();
    for device in devices.iter().filter(|device| probing().insert(device.path.clone())) {
        let (cluster, own, sender) = (cluster.to_owned(), device.clone(), sender.clone());
        let probe = move || {
            let obstacle = find_obstacle(&cluster, &own).unwrap_or_else(|e| Some(e.root_cause().to_string()));
            probing().remove(&own.path);
            _ = sender.send((own.path, obstacle));
        };
        let started = std::thread::Builder::new().name("probe".into()).spawn(probe);
        started.inspect_err(|_| _ = probing().remove(&device.path)).context("failed to start a thread")?;
    }
    drop(sender);
    let started = Instant::now();
    Ok(std::iter::from_fn(|| results.recv_timeout(PROBE_TIMEOUT.saturating_sub(started.elapsed())).ok()).collect())
}

fn find_obstacle(cluster: &str, device: &BlockDevice) -> Result<Option<String>> {
    if let Some(user) = device.user()? {
        return Ok(Some(user));
    }
    let disk = check(cluster, std::slice::from_ref(&device.path), true)?.remove(0);
    Ok(match disk.content() {
        Some(content) => Some(format!("it is not empty ({content})")),
        None => (!disk.needs_formatting()).then(|| "it has been added already, but is not mounted".into()),
    })
}
