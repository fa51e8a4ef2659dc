//! Many files of one folder: what is done to each of them, by several threads.

use anyhow::{Context, Result, bail};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// What is done to a file; the bytes are those that it has or gets.
pub type Step = fn(&Path, &[u8]) -> Result<()>;

/// Does it with so many files of a folder, shared out among threads; how long that takes.
pub fn each(
    folder: &Path,
    files: usize,
    threads: usize,
    step: impl Fn(&Path) -> Result<()> + Sync,
) -> Result<Duration> {
    let paths: Vec<PathBuf> = (0..files).map(|i| folder.join(format!("f{i}"))).collect();
    each_of(&paths, threads, step)
}
/// The same with these files: the first thread gets the first one, the second thread the second, and so on around.
pub fn each_of(paths: &[PathBuf], threads: usize, step: impl Fn(&Path) -> Result<()> + Sync) -> Result<Duration> {
    let begun = Instant::now();
    std::thread::scope(|s| {
        let share = |t| paths.iter().skip(t).step_by(threads).try_for_each(|p| step(p));
        let workers: Vec<_> = (0..threads).map(|t| s.spawn(move || share(t))).collect();
        workers.into_iter().try_for_each(|w| w.join().expect("steps do not panic"))
    })?;
    Ok(begun.elapsed())
}

/// Makes it, empty.
pub fn create(path: &Path, _: &[u8]) -> Result<()> {
    File::create_new(path).map(drop).with_context(|| format!("create `{}`", path.display()))
}
/// Asks for its attributes.
pub fn look(path: &Path, _: &[u8]) -> Result<()> {
    std::fs::metadata(path).map(drop).with_context(|| format!("look at `{}`", path.display()))
}
/// Removes it.
pub fn unlink(path: &Path, _: &[u8]) -> Result<()> {
    std::fs::remove_file(path).with_context(|| format!("remove `{}`", path.display()))
}
/// Writes it anew.
pub fn write(path: &Path, data: &[u8]) -> Result<()> {
    let mut f = File::create(path).with_context(|| format!("create `{}`", path.display()))?;
    f.write_all(data).with_context(|| format!("write `{}`", path.display()))
}
/// Reads it and compares.
pub fn read(path: &Path, data: &[u8]) -> Result<()> {
    let mut f = File::open(path).with_context(|| format!("open `{}`", path.display()))?;
    // What this kernel has of it in memory goes first.
    posix_fadvise(&f, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let mut got = Vec::with_capacity(data.len() + 1);
    f.read_to_end(&mut got).with_context(|| format!("read `{}`", path.display()))?;
    if got != data {
        bail!("`{}` has {} bytes that differ from what was written", path.display(), got.len());
    }
    Ok(())
}

/// Names and attributes leave the kernel's memory; only root can ask for that.
pub fn forget_names() -> Result<()> {
    std::fs::write("/proc/sys/vm/drop_caches", "2\n").context("drop the kernel's names; run this as root")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_is_done_to_every_file() {
        let dir = std::env::temp_dir().join(format!("many-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let data = vec![7; 64 << 10];
        for (step, threads) in [(create as Step, 3), (look, 1), (write, 2), (read, 4), (unlink, 8)] {
            each(&dir, 50, threads, |p| step(p, &data)).unwrap();
        }
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
        assert!(each(&dir, 1, 1, |p| look(p, &data)).is_err());
        write(&dir.join("f0"), &data[1..]).unwrap();
        assert!(each(&dir, 1, 1, |p| read(p, &data)).is_err());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
