//! Where the journal of a chunk server lies: in its store, or on another device behind a symbolic link of that name.
//!
//! The link is made before its file and removed after it, so whatever a crash leaves on the other device can be found.

use crate::repo;
use anyhow::{Context, Result, anyhow, bail};
use chunk_store::{JournalFile, StoreError};
use host::disk::Folder;
use host::folder::RealFolder;
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use types::{ClusterId, CsId};

/// Smallest journal, MiB: the largest record has to fit four times.
pub const LEAST_MIB: u64 = 72;
/// Largest one, MiB: a start reads all of it.
const MOST_MIB: u64 = 64 << 10;

/// Bytes of a journal of `mib`, if there may be one of that size.
pub fn size(mib: u64) -> Result<u64> {
    if !(LEAST_MIB..=MOST_MIB).contains(&mib) {
        bail!("--journal {mib} (-s): at least {LEAST_MIB} MiB and at most {MOST_MIB}");
    }
    Ok(mib << 20)
}

/// A folder that people named for journals, resolved. It is not made: that would hide a device that is not mounted.
pub fn device(path: &Path) -> Result<PathBuf> {
    let found = path.canonicalize().ok().filter(|p| p.is_dir());
    found.with_context(|| {
        format!("`{}` is no folder: mount the journal's device, and name a folder on it", path.display())
    })
}

/// One server's own folder on a [`device`] that several may share.
pub fn home(device: &Path, cluster: ClusterId, cs: CsId) -> PathBuf {
    device.join(format!("cs-{cs}-{:08x}", cluster.0 >> 96))
}

/// The file of a journal of the repository `dir`.
pub fn path(dir: &Path, journal: &JournalFile) -> PathBuf {
    let name = repo::store_folder(dir).join(journal.name());
    name.read_link().unwrap_or(name)
}

/// The folder outside of the repository in which a journal lies, if any.
pub fn home_of(dir: &Path, journal: &JournalFile) -> Option<PathBuf> {
    outside(&repo::store_folder(dir).join(journal.name()))
}
/// The same for all its journals, in force or not.
pub fn homes(dir: &Path) -> Vec<PathBuf> {
    entries(dir).iter().filter_map(|e| outside(e)).collect()
}
fn outside(entry: &Path) -> Option<PathBuf> {
    Some(entry.read_link().ok()?.parent()?.to_path_buf())
}
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = std::fs::read_dir(repo::store_folder(dir)).into_iter().flatten().flatten();
    all.filter(|e| e.file_name().to_str().is_some_and(JournalFile::is_name)).map(|e| e.path()).collect()
}

fn store(dir: &Path) -> Result<RealFolder> {
    Ok(RealFolder::open(&repo::store_folder(dir), true, 0)?)
}
/// The journal in force. The caller holds the repository's lock.
pub fn in_force(dir: &Path) -> Result<JournalFile> {
    Ok(JournalFile::read(&mut store(dir)?)?)
}

/// Gives a drained store a new journal of `bytes`, in `home` or beside its data. `prepared` is called when the file is there
/// and not yet in force. The caller holds the repository's lock.
pub fn replace(dir: &Path, home: Option<&Path>, bytes: u64, prepared: impl FnOnce() -> Result<()>) -> Result<()> {
    sweep(dir)?;
    let new = in_force(dir)?.successor(bytes);
    let switched = create(dir, home, &new)
        .context("the new journal cannot be made; it needs room of its own, and a folder where this user may write")
        .and_then(|()| prepared())
        .and_then(|()| Ok(chunk_store::switch_journal(&mut store(dir)?, bytes)?));
    // The superblock says which of the two is left over.
    switched.and(sweep(dir))
}

fn create(dir: &Path, home: Option<&Path>, new: &JournalFile) -> Result<()> {
    let (store, name) = (repo::store_folder(dir), new.name());
    // Root may do this for a server that runs as somebody else.
    let owner = store.metadata()?;
    let give =
        |path: &Path| chown(path, Some(owner.uid()), None).with_context(|| format!("chown `{}`", path.display()));
    if let Some(home) = home {
        symlink(home.join(&name), store.join(&name)).with_context(|| format!("link in `{}`", store.display()))?;
        File::open(&store)?.sync_all()?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(home);
        made.with_context(|| format!("make `{}`", home.display()))?;
        give(home)?;
        File::open(home.join(".."))?.sync_all()?;
    }
    let folder = home.unwrap_or(&store);
    RealFolder::open(folder, true, 0)?.create(&name, new.file_bytes())?;
    give(&folder.join(&name))?;
    Ok(File::open(folder.join(&name))?.sync_all()?)
}

/// Removes the journals that are not in force.
fn sweep(dir: &Path) -> Result<()> {
    let keep = in_force(dir)?.name();
    entries(dir).iter().filter(|e| !e.ends_with(&keep)).try_for_each(|e| remove(e))
}
/// Removes all journals of a repository that could not be completed.
pub fn discard(dir: &Path) -> Result<()> {
    entries(dir).iter().try_for_each(|e| remove(e))
}
fn remove(entry: &Path) -> Result<()> {
    if let (Ok(file), Some(home)) = (entry.read_link(), outside(entry)) {
        // A dead device must not stand in the way of leaving it.
        if let Err(e) = std::fs::remove_file(&file)
            && e.kind() != ErrorKind::NotFound
        {
            eprintln!("pstorage: `{}` is not needed any more and stays ({e}): remove it by hand", file.display());
        }
        // Opening removes a file that was half made. The folder stays if the journal in force is in it.
        if RealFolder::open(&home, false, 0).is_ok() {
            let _ = std::fs::remove_dir(&home);
        }
    }
    std::fs::remove_file(entry).with_context(|| format!("remove `{}`", entry.display()))
}

/// What to do about a server whose journal is gone together with writes.
pub fn give_up(desc: &repo::CsRepo) -> String {
    format!(
        "remove the server with `pstorage -c {} rm-cs -f {}`, make a new one with `make-cs`, and the cluster refills it from \
         the other copies",
        desc.cluster, desc.id
    )
}

/// Why the store of a chunk server does not open, and what to do.
pub fn explain(dir: &Path, desc: &repo::CsRepo, e: &StoreError) -> anyhow::Error {
    let who = format!("chunk server {} in `{}`", desc.id, dir.display());
    let StoreError::Journal { journal, why } = e else { return anyhow!("{who}: {e}") };
    let otherwise = match journal.drained {
        true => format!("it held nothing: go on without it by `pstorage configure-cs -r {} -d`", dir.display()),
        false => format!("the newest writes to this disk went with it: {}", give_up(desc)),
    };
    anyhow!(
        "{who}: its journal `{}` {why}. Mount the right device and start again. If the journal is lost for good, {otherwise}",
        path(dir, journal).display()
    )
}
