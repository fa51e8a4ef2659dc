//! The free space that a server reserves on its disk, and the ballast file that lets it start on a full copy-on-write
//! file system.

use crate::repo;
use anyhow::Context;
use host::cow::{Overwrite, overwrite_of};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum space that a chunk server leaves free: enough for two log segments and a snapshot of a metadata server on
/// the same disk.
const RESERVE: u64 = 256 << 20;
/// Upper bound on the free space threshold below which writes are refused on a copy-on-write file system.
const COW_MIN_FREE_MAX: u64 = 4 << 30;
/// A ballast file in the repository, which is deleted when the server needs free space in order to start.
pub const BALLAST: &str = "ballast";
const BALLAST_MAX: u64 = 64 << 20;

/// The file system of a repository.
pub struct Space {
    dir: PathBuf,
    overwrite: Overwrite,
    total: u64,
    /// What the file `keep_free` leaves to other users of the file system, in bytes.
    kept_free: u64,
}

/// Returns the percentage in the configuration file `keep_free`, if that file is on the file system of `dir`.
fn percent_to_keep_free(dir: &Path) -> anyhow::Result<u64> {
    let Some((path, text)) = session::location::read_value("keep_free")? else { return Ok(0) };
    let percent = text.trim_end_matches(['%', ' ']).parse().ok().filter(|percent| *percent < 100);
    let percent = percent.with_context(|| format!("expected a percentage below 100 in `{}`", path.display()))?;
    Ok(if path.metadata()?.dev() == dir.metadata()?.dev() { percent } else { 0 })
}

impl Space {
    /// Examines the repository `dir`, which the caller has locked, and creates or releases its ballast.
    pub fn prepare(dir: &Path) -> Space {
        let store = repo::store_dir(dir);
        // A store without a superblock is rejected with a better message when it is opened.
        let overwrite = overwrite_of(&store.join("super")).unwrap_or(Overwrite::InPlace);
        let total = rustix::fs::statvfs(&store).map_or(0, |s| s.f_blocks * s.f_frsize);
        let percent = percent_to_keep_free(dir).inspect_err(|e| eprintln!("ignoring `keep_free`: {e:#}")).unwrap_or(0);
        let space = Space { dir: store, overwrite, total, kept_free: total / 100 * percent };
        if overwrite != Overwrite::InPlace
            && let Err(e) = space.adjust_ballast(dir)
        {
            eprintln!(
                "failed to adjust the ballast file `{}`: {e}; the server may fail to start on a full disk",
                dir.join(BALLAST).display()
            );
        }
        space
    }
    fn adjust_ballast(&self, dir: &Path) -> io::Result<()> {
        let (path, size) = (dir.join(BALLAST), (self.total / 32).min(BALLAST_MAX));
        let Some(free) = self.available() else { return Ok(()) };
        if path.exists() && free < size {
            fs::remove_file(&path)?;
            // btrfs frees the space only when it commits a transaction.
            rustix::fs::syncfs(File::open(dir)?)?;
        } else if !path.exists() && free >= 4 * size {
            let mut file = File::create(&path)?;
            // Random bytes, because zeros and preallocation take no space on ZFS or under compression.
            io::copy(&mut File::open("/dev/urandom")?.take(size), &mut file)?;
            file.sync_all()?;
        }
        Ok(())
    }
    fn available(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.dir).ok().map(|s| s.f_bavail * s.f_frsize)
    }
    /// Whether overwrites of the store's files need free space.
    pub fn is_copy_on_write(&self) -> bool {
        self.overwrite == Overwrite::CopyOnWrite
    }
    /// Bytes that a chunk server leaves free when it grows.
    pub fn reserve(&self) -> u64 {
        self.kept_free.max(if self.is_copy_on_write() { self.total / 4 } else { (self.total / 8).min(RESERVE) })
    }
    /// Bytes by which the store may still grow, or `None` if the file system does not report its free space.
    pub fn free(&self) -> Option<u64> {
        Some(self.available()?.saturating_sub(self.reserve()))
    }
    /// Whether further overwrites could fail for lack of space.
    pub fn is_exhausted(&self) -> bool {
        self.is_copy_on_write() && self.available().is_some_and(|free| free < (self.total / 8).min(COW_MIN_FREE_MAX))
    }
}
