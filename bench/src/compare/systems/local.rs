//! The reference system `ext4`: a directory on the local disk, without replication or network.

use super::{BlockLoad, FileAccess, LOCAL, LoadResult, RunParams, System};
use crate::compare::sandbox::Sandbox;
use anyhow::{Result, bail};
use std::path::Path;
use testkit::tools::run_in;

/// A directory on the local disk.
pub struct Local {
    sandbox: Sandbox,
}

impl Local {
    /// Creates the directory. Fails unless it is on ext4.
    pub fn start(work_dir: &Path) -> Result<Local> {
        let kind = run_in(work_dir, "findmnt", ["-n", "-o", "FSTYPE", "-T", "."])?;
        if kind.trim() != LOCAL {
            bail!("`{}` is on {}; use --dir to specify a directory on {LOCAL}", work_dir.display(), kind.trim());
        }
        let sandbox = Sandbox::new(LOCAL, work_dir, &[])?;
        sandbox.run_ok(&["mount", "--bind", &sandbox.create_dir("files")?, &sandbox.point()])?;
        Ok(Local { sandbox })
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
    fn sandbox(&self) -> &Sandbox {
        &self.sandbox
    }
    fn load(&self, b: &BlockLoad, e: &RunParams, scratch: &Path) -> Result<LoadResult> {
        b.run(&FileAccess::Directory(self.directory(), "io_uring"), e, scratch)
    }
}
