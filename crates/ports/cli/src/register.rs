//! What is set up on this host: the repositories of its servers, `services.json` in the configuration folder. `make-mds` and
//! `make-cs` write it down, services read it.

use crate::cluster::config_folders;
use crate::repo;
use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// Version of the file.
pub const REGISTER_VERSION: u32 = 1;
const FILE: &str = "services.json";

/// What a repository makes.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A metadata server.
    Mds,
    /// A chunk server.
    Cs,
}
impl Kind {
    /// The command that runs it.
    pub fn daemon(self) -> &'static str {
        match self {
            Kind::Mds => "mdsd",
            Kind::Cs => "csd",
        }
    }
    /// The service of all that are set up here.
    pub fn service(self) -> &'static str {
        match self {
            Kind::Mds => "pstorage-mdsd",
            Kind::Cs => "pstorage-csd",
        }
    }
    /// The file that describes one, in its repository.
    pub fn description(self) -> &'static str {
        match self {
            Kind::Mds => "mds.json",
            Kind::Cs => "cs.json",
        }
    }
    /// The command that sets one up.
    pub fn maker(self) -> &'static str {
        match self {
            Kind::Mds => "make-mds",
            Kind::Cs => "make-cs",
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

/// One server of this host.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// What it is.
    pub kind: Kind,
    /// Whose. This and the id stand in the repository too, which may be on a disk that is not there now.
    pub cluster: String,
    /// Which.
    pub id: u32,
    /// Its folder.
    pub repository: PathBuf,
    /// Folders outside of it with a journal of its: units are made before any disk is mounted that could tell.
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
struct Register {
    version: u32,
    services: Vec<Entry>,
}

fn read_at(folder: &Path) -> Result<Vec<Entry>> {
    match folder.join(FILE).exists() {
        // `read` names the file and what to do about it, a version that is too new too.
        true => Ok(repo::read::<Register>(folder, FILE, "make-cs")?.services),
        false => Ok(vec![]),
    }
}

/// All that are set up for this user, in the order in which they were.
pub fn read() -> Result<Vec<Entry>> {
    let mut all = vec![];
    for folder in config_folders() {
        all.extend(read_at(&folder)?);
    }
    Ok(all)
}

/// Changes it; several commands may at once.
fn change<T>(how: impl FnOnce(&mut Vec<Entry>) -> T) -> Result<T> {
    let Some(folder) = config_folders().into_iter().next() else {
        bail!("no configuration folder: set HOME or XDG_CONFIG_HOME");
    };
    repo::make_folder(&folder)?;
    let held = std::fs::File::open(&folder).with_context(|| format!("open `{}`", folder.display()))?;
    flock(&held, FlockOperation::LockExclusive).with_context(|| format!("lock `{}`", folder.display()))?;
    let mut services = read_at(&folder)?;
    let result = how(&mut services);
    repo::write(&folder, FILE, &Register { version: REGISTER_VERSION, services })?;
    Ok(result)
}

/// Writes a server down, in place of what was in its folder before.
pub fn add(new: Entry) -> Result<()> {
    change(|all| match all.iter_mut().find(|e| e.repository == new.repository) {
        Some(old) => *old = new,
        None => all.push(new),
    })
}
/// Forgets what is in a folder. False: it was not written down.
pub fn forget(repository: &Path) -> Result<bool> {
    change(|all| {
        let before = all.len();
        all.retain(|e| e.repository != repository);
        all.len() < before
    })
}
