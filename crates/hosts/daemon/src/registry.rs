//! The registry of servers configured on this host, stored as `services.json` in the configuration directory.
//! `mds create` and `cs create` add entries, and `service` reads them.

use crate::repo;
use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use session::cluster::config_dirs;
use std::ffi::OsStr;
use std::fmt;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Format version of the file.
pub const REGISTRY_VERSION: u32 = 1;
const FILE: &str = session::local_servers::REGISTRY;
/// Lists the repositories that were unregistered. Purging the package keeps the host's keys while one of them exists.
const UNREGISTERED: &str = "unregistered.list";

/// The kind of server that a repository belongs to.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A metadata server.
    Mds,
    /// A chunk server.
    Cs,
}
impl Kind {
    /// Returns the command that runs this kind of server.
    pub fn daemon(self) -> &'static str {
        match self {
            Kind::Mds => "mdsd",
            Kind::Cs => "csd",
        }
    }
    /// Returns the name of the system service for all servers of this kind.
    pub fn service(self) -> &'static str {
        match self {
            Kind::Mds => "pstorage-mdsd",
            Kind::Cs => "pstorage-csd",
        }
    }
    /// Returns the name of the configuration file in the repository.
    pub fn config_file(self) -> &'static str {
        match self {
            Kind::Mds => "mds.json",
            Kind::Cs => "cs.json",
        }
    }
    /// Returns the command that creates this kind of server.
    pub fn make_command(self) -> &'static str {
        match self {
            Kind::Mds => "mds create",
            Kind::Cs => "cs create",
        }
    }
}
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Mds => "metadata server",
            Kind::Cs => "chunk server",
        })
    }
}

/// A server configured on this host.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub kind: Kind,
    /// The cluster name. It and the id are duplicated from the repository, whose disk may not be mounted.
    pub cluster: String,
    pub id: u32,
    pub repository: PathBuf,
    /// Journal directories outside the repository. They are listed here because systemd units are generated before
    /// disks are mounted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub journals: Vec<PathBuf>,
}
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of cluster `{}`", self.kind, self.id, self.cluster)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Registry {
    version: u32,
    services: Vec<Entry>,
}

fn read_at(dir: &Path) -> Result<Vec<Entry>> {
    match dir.join(FILE).exists() {
        // `repo::read` produces errors that name the file and the remedy, including for a newer format version.
        true => Ok(repo::read::<Registry>(dir, FILE, "cs create")?.services),
        false => Ok(vec![]),
    }
}

/// Returns all servers configured for this user, in the order in which they were added.
pub fn read() -> Result<Vec<Entry>> {
    let mut all = vec![];
    for dir in config_dirs() {
        all.extend(read_at(&dir)?);
    }
    Ok(all)
}

/// Returns the registry's directory and a lock on it, because several commands may run concurrently.
fn lock() -> Result<(PathBuf, std::fs::File)> {
    let Some(dir) = config_dirs().into_iter().next() else {
        bail!("no configuration directory; set HOME or XDG_CONFIG_HOME");
    };
    lifecycle::create_dirs(&dir)?;
    let held = std::fs::File::open(&dir).with_context(|| format!("failed to open `{}`", dir.display()))?;
    flock(&held, FlockOperation::LockExclusive).with_context(|| format!("failed to lock `{}`", dir.display()))?;
    Ok((dir, held))
}

fn update<T>(how: impl FnOnce(&mut Vec<Entry>, &Path) -> Result<T>) -> Result<T> {
    let (dir, _lock) = lock()?;
    let mut services = read_at(&dir)?;
    let result = how(&mut services, &dir)?;
    repo::write(&dir, FILE, &Registry { version: REGISTRY_VERSION, services })?;
    // Servers read it as the service user, whatever root's umask is.
    if rustix::process::geteuid().is_root() {
        _ = std::fs::set_permissions(dir.join(FILE), std::os::unix::fs::PermissionsExt::from_mode(0o644));
    }
    Ok(result)
}

/// Adds a server, replacing any entry for the same repository.
pub fn add(new: Entry) -> Result<()> {
    update(|all, _| {
        match all.iter_mut().find(|e| e.repository == new.repository) {
            Some(old) => *old = new,
            None => all.push(new),
        }
        Ok(())
    })
}
/// Removes the entry for a repository. Returns false if there was none.
pub fn remove(repository: &Path) -> Result<bool> {
    update(|all, dir| {
        let Some(index) = all.iter().position(|e| e.repository == repository) else { return Ok(false) };
        let (list, line) = (dir.join(UNREGISTERED), [repository.as_os_str().as_encoded_bytes(), b"\n"].concat());
        let opened = std::fs::File::options().create(true).append(true).open(&list);
        let written = opened.and_then(|mut file| file.write_all(&line).and_then(|()| file.sync_all()));
        written.with_context(|| format!("failed to write `{}`", list.display()))?;
        all.remove(index);
        Ok(true)
    })
}

/// Returns the repositories that were unregistered, and may still hold data.
pub fn unregistered() -> Result<Vec<PathBuf>> {
    let Some(path) = config_dirs().into_iter().next().map(|dir| dir.join(UNREGISTERED)).filter(|path| path.exists())
    else {
        return Ok(Vec::new());
    };
    let list = std::fs::read(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
    let lines = list.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    Ok(lines.map(|line| OsStr::from_bytes(line).into()).collect())
}

/// Takes deleted repositories off the list of unregistered ones, and removes the files that are then empty.
pub fn forget(deleted: &[&Path]) -> Result<()> {
    let (dir, _lock) = lock()?;
    let kept = unregistered()?.into_iter().filter(|repository| !deleted.contains(&repository.as_path()));
    let list = Vec::from_iter(kept.flat_map(|repository| [repository.as_os_str().as_bytes(), b"\n"].concat()));
    let (path, has_servers) = (dir.join(UNREGISTERED), !read_at(&dir)?.is_empty());
    if !list.is_empty() {
        let written = session::service_user::replace_file(&path, &list, 0o644);
        written.with_context(|| format!("failed to write `{}`", path.display()))?;
    }
    crate::erase::remove_entries(&dir, |name| name == UNREGISTERED && list.is_empty() || name == FILE && !has_servers)
}
