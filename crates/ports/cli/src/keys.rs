//! This host's key for a cluster with a password: `clusters/NAME/auth_digest.key`, or what PSTORAGE_KEY names.

use crate::cluster::config_folders;
use anyhow::{Context, Result, anyhow, bail};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use trust::keeper::Store;
use trust::{Keeper, Key, Role};
use types::Incarnation;

const FILE: &str = "auth_digest.key";

fn places(name: &str) -> Vec<PathBuf> {
    match std::env::var_os("PSTORAGE_KEY") {
        Some(path) => vec![path.into()],
        None => config_folders().into_iter().map(|d| d.join("clusters").join(name).join(FILE)).collect(),
    }
}
/// Where a new key goes.
pub fn place(name: &str) -> Result<PathBuf> {
    places(name).into_iter().next().context("no configuration folder: set HOME or XDG_CONFIG_HOME")
}
fn read_at(path: &Path) -> Result<Option<Key>> {
    Key::read(path).map_err(|e| match e {
        trust::KeyError::Io(e) if e.kind() == std::io::ErrorKind::PermissionDenied => {
            anyhow!("key `{}`: {e}; run this as root, or as the user who owns that file", path.display())
        }
        e => anyhow!("key `{}` {e}", path.display()),
    })
}
/// This host's key; None = it has none, and the cluster no password as far as is known here.
pub fn find(name: &str) -> Result<Option<Key>> {
    for path in places(name) {
        if let Some(key) = read_at(&path)? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// A new id for a client on this host, which nobody can take who has a key of another host.
pub fn client_id(name: &str) -> Result<Incarnation> {
    let drawn = Incarnation(host::random::nonzero_u64().context("random numbers")?);
    Ok(find(name)?.map_or(drawn, |key| trust::admission::client_id(&key.facts.host, drawn)))
}

/// Seconds since 1970.
pub fn wall() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

/// The file of a cluster's key.
struct File {
    name: String,
    /// Number of the newest key that stands there.
    saved: Arc<AtomicU64>,
}
impl Store for File {
    fn save(&mut self, key: &Key) {
        // On a thread of its own: a disk may take long, and leases do not wait.
        let (name, key, saved) = (self.name.clone(), key.clone(), self.saved.clone());
        std::thread::spawn(move || match write_newer(&name, &key) {
            Ok(()) => drop(saved.fetch_max(key.facts.number, Ordering::Relaxed)),
            Err(e) => eprintln!(
                "pstorage: the new key of this host is not written down: {e:#}; run `pstorage -c {name} auth-node` before the next start"
            ),
        });
    }
    fn load(&mut self) -> Option<Key> {
        find(&self.name).ok().flatten()
    }
    fn saved(&self) -> Option<u64> {
        Some(self.saved.load(Ordering::Relaxed))
    }
}
/// Writes a key down, unless another service of this host has put a newer one there.
pub fn write_newer(name: &str, key: &Key) -> Result<()> {
    let path = place(name)?;
    if read_at(&path).ok().flatten().is_some_and(|old| !key.is_newer_than(&old)) {
        return Ok(());
    }
    write(name, key).map(drop)
}
/// Writes a key down; where.
pub fn write(name: &str, key: &Key) -> Result<PathBuf> {
    let path = place(name)?;
    key.write(&path, name).with_context(|| format!("write key `{}`", path.display()))?;
    Ok(path)
}

/// What a process of this host knows of trust, from its key.
pub fn keeper_of(name: &str, key: Key) -> Result<Keeper> {
    // It was read from there, or has just been written.
    let saved = Arc::new(AtomicU64::new(key.facts.number));
    Keeper::new(key, Box::new(File { name: name.to_owned(), saved }))
        .map_err(|e| anyhow!("the key of cluster `{name}` {e}"))
}
/// The same with the key that is found; None = there is none.
pub fn keeper(name: &str) -> Result<Option<Keeper>> {
    find(name)?.map(|key| keeper_of(name, key)).transpose()
}
/// The key for a server of a cluster with a password, which does not start without.
pub fn for_server(name: &str, cluster: types::ClusterId) -> Result<Key> {
    let Some(key) = find(name)? else { return Err(none(name)) };
    if key.facts.cluster != cluster {
        bail!(
            "`{}` is the key of another cluster that is also called `{name}`: put the right one there, or run \
             `pstorage -c {name} auth-node`",
            place(name)?.display()
        );
    }
    if key.facts.role == Role::Client {
        bail!(
            "this host's key for cluster `{name}` is for clients only; `pstorage -c {name} auth-node` gives one for servers too"
        );
    }
    Ok(key)
}
/// Says what lets a host in.
pub fn none(name: &str) -> anyhow::Error {
    anyhow!(
        "cluster `{name}` lets in only hosts that have proved its password, and this one has no key: run \
         `pstorage -c {name} auth-node` here once"
    )
}
