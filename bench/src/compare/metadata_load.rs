//! Runs one operation on many files, in a shared directory or in one directory per thread.

use super::interrupt;
use super::measurement::LoadResult;
use anyhow::{Context, Result, anyhow};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;
use testkit::file_ops::{self, drop_dentry_cache, for_each_path};

const DIRECTORY: &str = "many";
/// The size of a non-empty file, in bytes.
const FILE_SIZE: usize = 64 << 10;

/// The parameters of a metadata or small-file load.
#[derive(Clone, Copy, Debug)]
pub struct MetadataLoad {
    /// The operation to run on each file.
    pub step: file_ops::FileOp,
    /// The number of files.
    pub files: usize,
    /// The number of threads.
    pub threads: usize,
    /// Whether each thread uses its own directory. The kernel serializes changes within one directory.
    pub dir_per_thread: bool,
    pub precondition: Precondition,
}

/// What the directory must contain before a load runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    Nothing,
    /// All files exist and are empty.
    EmptyFiles,
    /// All files exist and have their content.
    FilledFiles,
}

impl MetadataLoad {
    /// Establishes the precondition below `top`, and drops the kernel's cached entries for existing files.
    pub fn prepare(&self, top: &Path) -> Result<()> {
        let directory = top.join(DIRECTORY);
        let paths = self.paths(&directory);
        // Check one file instead of listing the directory, which would warm the mount's cache for the load.
        let length = |at: Option<&PathBuf>| at.and_then(|p| std::fs::metadata(p).ok()).map(|m| m.len());
        let wanted = if self.precondition == Precondition::FilledFiles { FILE_SIZE as u64 } else { 0 };
        if self.precondition == Precondition::Nothing || length(paths.last()) != Some(wanted) {
            if directory.exists() {
                std::fs::remove_dir_all(&directory)
                    .with_context(|| format!("failed to remove `{}`", directory.display()))?;
            }
            for own in paths.iter().take(self.threads).filter_map(|p| p.parent()) {
                std::fs::create_dir_all(own).with_context(|| format!("failed to create `{}`", own.display()))?;
            }
            let make = match self.precondition {
                Precondition::Nothing => return Ok(()),
                Precondition::EmptyFiles => file_ops::create,
                Precondition::FilledFiles => file_ops::write,
            };
            let data = data();
            for_each_path(&paths, self.threads, |p| interrupt::check().and_then(|()| make(p, &data)))?;
        }
        drop_dentry_cache()
    }
    /// Runs the load with `top` as the working directory, so that resolving the path to it is not measured.
    pub fn run(&self, top: &Path) -> Result<LoadResult> {
        let back = std::env::current_dir().context("failed to get the current directory")?;
        std::env::set_current_dir(top).with_context(|| format!("failed to change to `{}`", top.display()))?;
        let done = self.measure();
        std::env::set_current_dir(&back).with_context(|| format!("failed to change back to `{}`", back.display()))?;
        done
    }
    fn measure(&self) -> Result<LoadResult> {
        let (data, times) = (data(), Mutex::new(Vec::with_capacity(self.files)));
        let elapsed = for_each_path(&self.paths(Path::new(DIRECTORY)), self.threads, |p| {
            interrupt::check()?;
            let started = Instant::now();
            (self.step)(p, &data)?;
            times.lock().map_err(|_| anyhow!("another thread panicked"))?.push(started.elapsed().as_secs_f64() * 1e6);
            Ok(())
        })?;
        Ok(LoadResult::from_latencies(times.into_inner().map_err(|_| anyhow!("a thread panicked"))?, elapsed))
    }
    fn paths(&self, directory: &Path) -> Vec<PathBuf> {
        let name = |i| if self.dir_per_thread { format!("d{}/f{i}", i % self.threads) } else { format!("f{i}") };
        (0..self.files).map(|i| directory.join(name(i))).collect()
    }
}

fn data() -> Vec<u8> {
    (0..FILE_SIZE).map(|i| (i % 251) as u8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepare_removes_leftover_files() {
        let top = std::env::temp_dir().join(format!("versus-names-{}", std::process::id()));
        std::fs::create_dir_all(top.join(DIRECTORY)).unwrap();
        std::fs::write(top.join(DIRECTORY).join("left"), "x").unwrap();
        let create = MetadataLoad {
            step: file_ops::create,
            files: 20,
            threads: 3,
            dir_per_thread: false,
            precondition: Precondition::Nothing,
        };
        create.prepare(&top).unwrap();
        let all = |files| assert_eq!(std::fs::read_dir(top.join(DIRECTORY)).unwrap().count(), files);
        all(0);
        file_ops::for_each_file(&top.join(DIRECTORY), 20, 2, |p| file_ops::write(p, &data())).unwrap();
        all(20);
        std::fs::remove_dir_all(&top).unwrap();
    }
}
