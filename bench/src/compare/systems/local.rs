//! A folder on the local disk: one copy, no network.

use super::{Blocks, Done, Door, Extent, LOCAL, System};
use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use std::path::{Path, PathBuf};
use testkit::tools::run_in;

/// The folder.
pub struct Local {
    folder: PathBuf,
}

impl Local {
    /// Makes it.
    pub fn start(stage: &Path) -> Result<Local> {
        let folder = stage.join("local");
        std::fs::create_dir(&folder).with_context(|| format!("make `{}`", folder.display()))?;
        let kind = run_in(&folder, "findmnt", ["-n", "-o", "FSTYPE", "-T", "."])?;
        if kind.trim() != LOCAL {
            bail!("`{}` is on {}; name a folder on {LOCAL} with --dir", folder.display(), kind.trim());
        }
        Ok(Local { folder })
    }
}

impl System for Local {
    fn name(&self) -> &'static str {
        LOCAL
    }
    fn about(&self) -> Result<String> {
        Ok(format!(
            "{LOCAL}: a folder on the disk that all others use too, one copy, no network; by io_uring, as chunk servers use it"
        ))
    }
    fn mode(&self) -> String {
        "one copy".into()
    }
    fn folder(&self) -> PathBuf {
        self.folder.clone()
    }
    fn load(&self, b: &Blocks, e: &Extent, scratch: &Path) -> Result<Done> {
        b.run(&Door::Folder(self.folder(), "io_uring"), e, scratch)
    }
    fn processes(&self) -> Vec<Pid> {
        Vec::new()
    }
}
