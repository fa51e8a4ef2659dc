//! Runs file operations on many files from several threads.

use anyhow::{Context, Result, bail};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// An operation on one file. The bytes are the content to write or to expect.
pub type FileOp = fn(&Path, &[u8]) -> Result<()>;

/// Runs `step` on the files `f0`, `f1`, ... of a directory from `threads` threads. Returns the elapsed time.
pub fn for_each_file(
    directory: &Path,
    files: usize,
    threads: usize,
    step: impl Fn(&Path) -> Result<()> + Sync,
) -> Result<Duration> {
    let paths: Vec<PathBuf> = (0..files).map(|i| directory.join(format!("f{i}"))).collect();
    for_each_path(&paths, threads, step)
}
/// Runs `step` on `paths`, which are assigned to the threads round-robin. Returns the elapsed time.
pub fn for_each_path(paths: &[PathBuf], threads: usize, step: impl Fn(&Path) -> Result<()> + Sync) -> Result<Duration> {
    let started = Instant::now();
    std::thread::scope(|s| {
        let share = |t| paths.iter().skip(t).step_by(threads).try_for_each(|p| step(p));
        let workers: Vec<_> = (0..threads).map(|t| s.spawn(move || share(t))).collect();
        workers.into_iter().try_for_each(|w| w.join().expect("a file operation panicked"))
    })?;
    Ok(started.elapsed())
}

/// Creates an empty file.
pub fn create(path: &Path, _: &[u8]) -> Result<()> {
    File::create_new(path).map(drop).with_context(|| format!("failed to create `{}`", path.display()))
}
/// Reads the file's attributes.
pub fn stat(path: &Path, _: &[u8]) -> Result<()> {
    std::fs::metadata(path).map(drop).with_context(|| format!("failed to stat `{}`", path.display()))
}
/// Removes the file.
pub fn unlink(path: &Path, _: &[u8]) -> Result<()> {
    std::fs::remove_file(path).with_context(|| format!("failed to remove `{}`", path.display()))
}
/// Replaces the file's content with `data`.
pub fn write(path: &Path, data: &[u8]) -> Result<()> {
    let mut f = File::create(path).with_context(|| format!("failed to create `{}`", path.display()))?;
    f.write_all(data).with_context(|| format!("failed to write `{}`", path.display()))
}
/// Reads the file and verifies that it contains `data`.
pub fn read(path: &Path, data: &[u8]) -> Result<()> {
    let mut f = File::open(path).with_context(|| format!("failed to open `{}`", path.display()))?;
    // Evict the file from the page cache first.
    posix_fadvise(&f, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let mut got = Vec::with_capacity(data.len() + 1);
    f.read_to_end(&mut got).with_context(|| format!("failed to read `{}`", path.display()))?;
    if got != data {
        bail!("`{}` ({} bytes) differs from what was written", path.display(), got.len());
    }
    Ok(())
}

/// Drops the kernel's dentry and inode caches. Requires root.
pub fn drop_dentry_cache() -> Result<()> {
    std::fs::write("/proc/sys/vm/drop_caches", "2\n").context("failed to drop the dentry and inode caches; run as root")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_runs_on_every_file() {
        let dir = std::env::temp_dir().join(format!("many-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let data = vec![7; 64 << 10];
        for (step, threads) in [(create as FileOp, 3), (stat, 1), (write, 2), (read, 4), (unlink, 8)] {
            for_each_file(&dir, 50, threads, |p| step(p, &data)).unwrap();
        }
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
        assert!(for_each_file(&dir, 1, 1, |p| stat(p, &data)).is_err());
        write(&dir.join("f0"), &data[1..]).unwrap();
        assert!(for_each_file(&dir, 1, 1, |p| read(p, &data)).is_err());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
