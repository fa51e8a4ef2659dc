//! The reference system `ext4`: a directory on the local disk, without replication or network.

use super::{BlockLoad, FileAccess, LOCAL, LoadResult, RunParams, System};
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use testkit::tools::run_in;

/// A directory on the local disk.
pub struct Local {
    directory: PathBuf,
}

impl Local {
    /// Creates the directory. Fails unless it is on ext4.
    pub fn start(work_dir: &Path) -> Result<Local> {
        let directory = work_dir.join("local");
        std::fs::create_dir(&directory).with_context(|| format!("failed to create `{}`", directory.display()))?;
        let kind = run_in(&directory, "findmnt", ["-n", "-o", "FSTYPE", "-T", "."])?;
        if kind.trim() != LOCAL {
            bail!("`{}` is on {}; use --dir to specify a directory on {LOCAL}", directory.display(), kind.trim());
        }
        Ok(Local { directory })
    }
}

impl System for Local {
    fn name(&self) -> &'static str {
        LOCAL
    }
    fn describe(&self) -> Result<String> {
        Ok(format!(
            "{LOCAL}: a directory on the disk that all systems use, one replica, no network; accessed with \
             io_uring, as chunk servers do"
        ))
    }
    fn mode(&self) -> String {
        "one replica".into()
    }
    fn directory(&self) -> PathBuf {
        self.directory.clone()
    }
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        b.run(&FileAccess::Directory(self.directory(), "io_uring"), e, scratch)
    }
    fn processes(&self) -> Vec<Pid> {
        Vec::new()
    }
}
