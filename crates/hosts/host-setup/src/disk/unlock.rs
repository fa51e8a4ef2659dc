//! Opens and mounts this host's encrypted disks. They are not in `/etc/fstab`, because a key command may need the network.

use super::mount_table::MountTable;
use super::{fstab, luks, tool};
use crate::service::{self, Verb};
use anyhow::{Context, Result, ensure};
use daemon::disk_registry::{self, Entry, Stage};
use daemon::registry;
use std::path::{Path, PathBuf};
use std::time::Duration;
use volume_admin::volumes::encryption::keyring;

const RETRY_DELAY: Duration = Duration::from_secs(10);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);
/// From this exit code on, `e2fsck` has left errors behind.
const CHECK_FAILED: i32 = 4;

/// Returns the encrypted disks that are not mounted.
fn locked() -> Result<Vec<Entry>> {
    let mut all = disk_registry::read()?;
    all.retain(|entry| entry.luks.is_some() && entry.stage != Stage::Formatting);
    if !all.is_empty() {
        let mounts = MountTable::read()?;
        all.retain(|entry| entry.repository.parent().is_some_and(|point| mounts.at(point).is_none()));
    }
    Ok(all)
}

pub(crate) fn is_locked(repository: &Path) -> bool {
    locked().is_ok_and(|all| all.iter().any(|entry| entry.repository == repository))
}

/// Does nothing for a disk that is plain or mounted. It takes no lock, because `disk add` has that while it starts a server.
pub(super) fn unlock_entry(entry: &Entry) -> Result<()> {
    let (Some(luks), Some(uuid), Some(point)) = (&entry.luks, &entry.uuid, entry.repository.parent()) else {
        return Ok(());
    };
    let is_mounted = || MountTable::read().map(|mounts| mounts.at(point).is_some());
    if is_mounted()? {
        return Ok(());
    }
    let open = || {
        let path = luks.image.clone().map_or_else(|| luks::find(uuid), Ok)?;
        luks::open(&path, uuid, &keyring().load(luks.key.parse()?)?)
    };
    let mount = || {
        let device = luks::opened(uuid).map_or_else(open, Ok)?;
        let check = tool::output(tool::command("e2fsck").arg("-p").arg(&device.path), CHECK_TIMEOUT);
        ensure!(
            check.context("failed to run `e2fsck`")?.status.code().is_some_and(|code| code < CHECK_FAILED),
            "its file system has errors; run `e2fsck {}`, or replace the disk",
            device.path.display()
        );
        fstab::mount_now(&device, point)
    };
    // Another process may have been faster.
    let result = mount().or_else(|e| if is_mounted()? { Ok(()) } else { Err(e) });
    result.with_context(|| format!("cannot unlock the disk of `{}`", entry.repository.display()))
}

/// Tries the locked disks whose repositories are selected, all at once, and returns each repository with its result.
pub fn unlock(is_selected: impl Fn(&Path) -> bool) -> Result<Vec<(PathBuf, Result<()>)>> {
    let selected = Vec::from_iter(locked()?.into_iter().filter(|entry| is_selected(&entry.repository)));
    Ok(std::thread::scope(|scope| {
        let threads = Vec::from_iter(selected.iter().map(|entry| (entry, scope.spawn(|| unlock_entry(entry)))));
        let panicked = |_| Err(anyhow::anyhow!("the thread that unlocks it has panicked"));
        threads
            .into_iter()
            .map(|(entry, thread)| (entry.repository.clone(), thread.join().unwrap_or_else(panicked)))
            .collect()
    }))
}

/// Keeps trying the disks that are locked now, and starts their servers. A device or a key service may be late at boot.
pub fn retry_in_background(program: &Path) {
    let (mut waiting, program) = (locked().unwrap_or_default(), program.to_owned());
    if waiting.is_empty() {
        return;
    }
    let retry = move || {
        let mut logged = std::collections::BTreeSet::new();
        while !waiting.is_empty() {
            std::thread::sleep(RETRY_DELAY);
            waiting.retain(|entry| {
                let error = bring_up(entry, &program).err().map(|e| format!("{e:#}"));
                error
                    .iter()
                    .filter(|e| logged.insert(e.to_string()))
                    .for_each(|e| tracing::warn!("{e}; will keep trying"));
                error.is_some()
            });
        }
    };
    if let Err(e) = std::thread::Builder::new().name("unlock".into()).spawn(retry) {
        tracing::warn!("failed to start a thread: {e}; run `pstorage disk unlock`");
    }
}

fn bring_up(entry: &Entry, program: &Path) -> Result<()> {
    // The disk may have been removed meanwhile.
    let Some(current) = disk_registry::read()?.into_iter().find(|other| other.uuid == entry.uuid) else {
        return Ok(());
    };
    unlock_entry(&current)?;
    registry::read()?.iter().filter(|server| server.repository == entry.repository).try_for_each(|server| {
        service::forget_failures(server);
        service::host::control_servers(server.kind, &server.repository.to_string_lossy(), Verb::Start, program)
    })
}
