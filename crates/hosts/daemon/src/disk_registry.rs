//! The disks that `disk add` has taken on this host, stored as `disks.json` in the configuration directory. Each step is
//! recorded before it begins, so that a repeated command can tell its own unfinished work from a user's data.

use crate::repo;
use anyhow::{Context, Result};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use session::cluster::config_dirs;
use std::fs::File;
use std::path::{Path, PathBuf};

const FILE: &str = "disks.json";
const LOCK_FILE: &str = "disks.lock";

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The file system may be incomplete, and has never been mounted.
    Formatting,
    /// The repository may be incomplete, and its server has never run. The nonce determines the server's id.
    Creating {
        nonce: u64,
    },
    Ready,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub cluster: String,
    pub repository: PathBuf,
    /// The file system that was created for it, and is mounted on the repository's parent. `None` for a directory.
    pub uuid: Option<String>,
    pub stage: Stage,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub luks: Option<Luks>,
    /// The highest directory on the repository's path that did not exist before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_directory: Option<PathBuf>,
}

/// The LUKS device below an entry's file system. It has the entry's UUID instead of the file system.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Luks {
    /// The name of the encryption key that unlocks it.
    pub key: String,
    /// The file that holds it, for a metadata server. `None` for a block device.
    pub image: Option<PathBuf>,
}

#[derive(Serialize, Deserialize)]
struct Registry {
    version: u32,
    disks: Vec<Entry>,
}

fn directory() -> Result<PathBuf> {
    config_dirs().into_iter().next().context("no configuration directory; set HOME or XDG_CONFIG_HOME")
}

pub fn read() -> Result<Vec<Entry>> {
    let dir = directory()?;
    Ok(if dir.join(FILE).exists() { repo::read::<Registry>(&dir, FILE, "disk add")?.disks } else { Vec::new() })
}

/// The right to change this host's disks, which one process has at a time.
pub struct Lock {
    dir: PathBuf,
    _file: File,
}

impl Lock {
    /// Waits for the lock.
    pub fn acquire() -> Result<Lock> {
        use std::os::unix::fs::OpenOptionsExt;
        let dir = directory()?;
        lifecycle::create_dirs(&dir)?;
        let path = dir.join(LOCK_FILE);
        let file = File::options().create(true).append(true).mode(0o600).open(&path);
        let locked = file.and_then(|file| Ok(flock(&file, FlockOperation::LockExclusive).map(|()| file)?));
        Ok(Lock { _file: locked.with_context(|| format!("failed to lock `{}`", path.display()))?, dir })
    }

    /// Replaces any entry for the same repository.
    pub fn store(&self, entry: &Entry) -> Result<()> {
        self.replace(&entry.repository, Some(entry))
    }

    pub fn remove(&self, repository: &Path) -> Result<()> {
        self.replace(repository, None)
    }

    /// Deletes the registry and the lock file if the host has no disks.
    pub fn remove_if_unused(self) -> Result<()> {
        let is_unused = read()?.is_empty();
        crate::erase::remove_entries(&self.dir, |name| is_unused && [FILE, LOCK_FILE].contains(&name))
    }

    fn replace(&self, repository: &Path, new: Option<&Entry>) -> Result<()> {
        let disks = read()?.into_iter().filter(|entry| entry.repository != repository).chain(new.cloned()).collect();
        repo::write(&self.dir, FILE, &Registry { version: repo::REPO_VERSION, disks })
    }
}
