//! Something done to many files of one folder, or of one for each thread.

use super::interrupt;
use super::measurement::Done;
use anyhow::{Context, Result, anyhow};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;
use testkit::file_ops::{self, each_of, forget_names};

const FOLDER: &str = "many";
/// Bytes of a file that has any.
const LEN: usize = 64 << 10;

/// A load.
#[derive(Clone, Copy, Debug)]
pub struct Names {
    /// What is done to each file.
    pub step: file_ops::Step,
    /// To how many.
    pub files: usize,
    /// By how many threads.
    pub threads: usize,
    /// Each thread has a folder of its own: the kernel lets only one at a time change a folder.
    pub apart: bool,
    /// What has to be there.
    pub needs: Needs,
}

/// What a folder holds before a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing.
    Nothing,
    /// All files, empty.
    Names,
    /// All files, with their bytes.
    Bytes,
}

impl Names {
    /// Sees to it that the folder holds what is needed, and that this kernel remembers none of its names.
    pub fn prepare(&self, top: &Path) -> Result<()> {
        let folder = top.join(FOLDER);
        let paths = self.paths(&folder);
        // Not by a listing, from which a mount would learn all that is asked next.
        let length = |at: Option<&PathBuf>| at.and_then(|p| std::fs::metadata(p).ok()).map(|m| m.len());
        let wanted = if self.needs == Needs::Bytes { LEN as u64 } else { 0 };
        if self.needs == Needs::Nothing || length(paths.last()) != Some(wanted) {
            if folder.exists() {
                std::fs::remove_dir_all(&folder).with_context(|| format!("remove `{}`", folder.display()))?;
            }
            for own in paths.iter().take(self.threads).filter_map(|p| p.parent()) {
                std::fs::create_dir_all(own).with_context(|| format!("make `{}`", own.display()))?;
            }
            let make = match self.needs {
                Needs::Nothing => return Ok(()),
                Needs::Names => file_ops::create,
                Needs::Bytes => file_ops::write,
            };
            let data = data();
            each_of(&paths, self.threads, |p| interrupt::check().and_then(|()| make(p, &data)))?;
        }
        forget_names()
    }
    /// Does it to all files. Paths begin in the system's own folder, so that the way there costs nothing.
    pub fn run(&self, top: &Path) -> Result<Done> {
        let back = std::env::current_dir().context("this folder")?;
        std::env::set_current_dir(top).with_context(|| format!("enter `{}`", top.display()))?;
        let done = self.measure();
        std::env::set_current_dir(&back).with_context(|| format!("go back to `{}`", back.display()))?;
        done
    }
    fn measure(&self) -> Result<Done> {
        let (data, times) = (data(), Mutex::new(Vec::with_capacity(self.files)));
        let took = each_of(&self.paths(Path::new(FOLDER)), self.threads, |p| {
            interrupt::check()?;
            let begun = Instant::now();
            (self.step)(p, &data)?;
            times.lock().map_err(|_| anyhow!("another thread panicked"))?.push(begun.elapsed().as_secs_f64() * 1e6);
            Ok(())
        })?;
        Ok(Done::of(times.into_inner().map_err(|_| anyhow!("a thread panicked"))?, took))
    }
    fn paths(&self, folder: &Path) -> Vec<PathBuf> {
        let name = |i| if self.apart { format!("d{}/f{i}", i % self.threads) } else { format!("f{i}") };
        (0..self.files).map(|i| folder.join(name(i))).collect()
    }
}

fn data() -> Vec<u8> {
    (0..LEN).map(|i| (i % 251) as u8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_needed_is_made_and_what_is_there_is_used() {
        let top = std::env::temp_dir().join(format!("versus-names-{}", std::process::id()));
        std::fs::create_dir_all(top.join(FOLDER)).unwrap();
        std::fs::write(top.join(FOLDER).join("left"), "x").unwrap();
        let create = Names { step: file_ops::create, files: 20, threads: 3, apart: false, needs: Needs::Nothing };
        create.prepare(&top).unwrap();
        let all = |files| assert_eq!(std::fs::read_dir(top.join(FOLDER)).unwrap().count(), files);
        all(0);
        file_ops::each(&top.join(FOLDER), 20, 2, |p| file_ops::write(p, &data())).unwrap();
        all(20);
        std::fs::remove_dir_all(&top).unwrap();
    }
}
