//! The location of a chunk server's journal: in its store, or on another device behind a symlink of the same name.
//!
//! The symlink is created before its target and removed after it, so any file that a crash leaves on the other device
//! can be found.

use crate::repo;
use anyhow::{Context, Result, anyhow, bail};
use chunk_store::{JournalFile, StoreError};
use host::directory::RealDirectory;
use host::disk::Directory;
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use types::{ClusterId, CsId};

/// Minimum journal size, in MiB. It must hold four records of the maximum size.
pub const MIN_MIB: u64 = 72;
/// Maximum journal size, in MiB. The whole journal is read at startup.
const MAX_MIB: u64 = 64 << 10;

/// Validates a journal size in MiB and converts it to bytes.
pub fn size(mib: u64) -> Result<u64> {
    if !(MIN_MIB..=MAX_MIB).contains(&mib) {
        bail!("invalid journal size {mib} MiB (--journal-size, -s): expected {MIN_MIB} to {MAX_MIB}");
    }
    Ok(mib << 20)
}

/// Resolves a directory that the user specified for journals. It is never created, because that would hide an unmounted
/// device.
pub fn device(path: &Path) -> Result<PathBuf> {
    let found = path.canonicalize().ok().filter(|p| p.is_dir());
    found.with_context(|| {
        format!("`{}` is not a directory; mount the journal device and specify a directory on it", path.display())
    })
}

/// Returns one server's journal directory on a [`device`] that several servers may share.
pub fn server_dir(device: &Path, cluster: ClusterId, cs: CsId) -> PathBuf {
    device.join(format!("cs-{cs}-{:08x}", cluster.0 >> 96))
}

/// Returns the path of a journal file of the repository `dir`, following its symlink.
pub fn path(dir: &Path, journal: &JournalFile) -> PathBuf {
    let name = repo::store_dir(dir).join(journal.name());
    name.read_link().unwrap_or(name)
}

/// Returns the directory that holds a journal, if it is outside the repository.
pub fn external_dir(dir: &Path, journal: &JournalFile) -> Option<PathBuf> {
    symlink_target_dir(&repo::store_dir(dir).join(journal.name()))
}
/// Returns the external directories of all the repository's journals, active or not.
pub fn external_dirs(dir: &Path) -> Vec<PathBuf> {
    entries(dir).iter().filter_map(|e| symlink_target_dir(e)).collect()
}
fn symlink_target_dir(entry: &Path) -> Option<PathBuf> {
    Some(entry.read_link().ok()?.parent()?.to_path_buf())
}
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = std::fs::read_dir(repo::store_dir(dir)).into_iter().flatten().flatten();
    all.filter(|e| e.file_name().to_str().is_some_and(JournalFile::is_name)).map(|e| e.path()).collect()
}

fn store(dir: &Path) -> Result<RealDirectory> {
    Ok(RealDirectory::open(&repo::store_dir(dir), true, 0)?)
}
/// Returns the active journal. The caller must hold the repository lock.
pub fn active(dir: &Path) -> Result<JournalFile> {
    Ok(JournalFile::read(&mut store(dir)?)?)
}

/// Gives a drained store a new journal of `bytes`, in `home` or next to its data. `prepared` is called once the file
/// exists but before it becomes active. The caller must hold the repository lock.
pub fn replace(dir: &Path, home: Option<&Path>, bytes: u64, prepared: impl FnOnce() -> Result<()>) -> Result<()> {
    remove_inactive(dir)?;
    let new = active(dir)?.successor(bytes);
    let switched = create(dir, home, &new)
        .context(
            "failed to create the new journal; it needs free space in addition to the old one, and a \
             directory that this user can write to",
        )
        .and_then(|()| prepared())
        .and_then(|()| Ok(chunk_store::switch_journal(&mut store(dir)?, bytes)?));
    // The superblock determines which of the two journals is obsolete.
    switched.and(remove_inactive(dir))
}

fn create(dir: &Path, home: Option<&Path>, new: &JournalFile) -> Result<()> {
    let (store, name) = (repo::store_dir(dir), new.name());
    // Root may run this for a server that runs as another user.
    let owner = store.metadata()?;
    let give = |path: &Path| {
        chown(path, Some(owner.uid()), None)
            .with_context(|| format!("failed to change the owner of `{}`", path.display()))
    };
    if let Some(home) = home {
        symlink(home.join(&name), store.join(&name))
            .with_context(|| format!("failed to create a symlink in `{}`", store.display()))?;
        File::open(&store)?.sync_all()?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(home);
        made.with_context(|| format!("failed to create `{}`", home.display()))?;
        give(home)?;
        File::open(home.join(".."))?.sync_all()?;
    }
    let journal_dir = home.unwrap_or(&store);
    RealDirectory::open(journal_dir, true, 0)?.create(&name, new.file_bytes())?;
    give(&journal_dir.join(&name))?;
    Ok(File::open(journal_dir.join(&name))?.sync_all()?)
}

/// Removes all journals except the active one.
fn remove_inactive(dir: &Path) -> Result<()> {
    let keep = active(dir)?.name();
    entries(dir).iter().filter(|e| !e.ends_with(&keep)).try_for_each(|e| remove(e))
}
/// Removes all journals of a repository whose creation failed.
pub fn discard(dir: &Path) -> Result<()> {
    entries(dir).iter().try_for_each(|e| remove(e))
}
fn remove(entry: &Path) -> Result<()> {
    if let (Ok(file), Some(home)) = (entry.read_link(), symlink_target_dir(entry)) {
        // A failed device must not prevent moving the journal off it.
        if let Err(e) = std::fs::remove_file(&file)
            && e.kind() != ErrorKind::NotFound
        {
            eprintln!("pstorage: failed to remove the obsolete journal `{}` ({e}); remove it manually", file.display());
        }
        // Opening the directory removes any half-created file. The directory stays if it holds the active journal.
        if RealDirectory::open(&home, false, 0).is_ok() {
            let _ = std::fs::remove_dir(&home);
        }
    }
    std::fs::remove_file(entry).with_context(|| format!("failed to remove `{}`", entry.display()))
}

/// Returns the remedy for a server that has lost a journal with writes in it.
pub fn lost_journal_hint(desc: &repo::CsRepo) -> String {
    format!(
        "remove the server with `pstorage -c {} cs remove -f {}` and create a new one with `cs create`; the \
         cluster will rebuild its data from the other replicas",
        desc.cluster, desc.id
    )
}

/// Converts an error from opening a chunk store into a message with a remedy.
pub fn explain(dir: &Path, desc: &repo::CsRepo, e: &StoreError) -> anyhow::Error {
    let who = format!("chunk server {} in `{}`", desc.id, dir.display());
    let StoreError::Journal { journal, why } = e else { return anyhow!("{who}: {e}") };
    let otherwise = match journal.drained {
        true => format!("it held no writes, so you can drop it with `pstorage cs configure -r {} -d`", dir.display()),
        false => format!("the latest writes to this disk are lost with it: {}", lost_journal_hint(desc)),
    };
    anyhow!(
        "{who}: its journal `{}` {why}. Mount the correct device and start the server again. If the \
         journal is permanently lost, {otherwise}",
        path(dir, journal).display()
    )
}
