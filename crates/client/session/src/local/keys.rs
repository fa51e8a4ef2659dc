//! This host's key for a password-protected cluster, stored in `clusters/NAME/auth_digest.key` or in the file named by
//! `PSTORAGE_KEY`.

use crate::cluster::config_dirs;
use crate::error_as;
use crate::service_user::replace_file;
use anyhow::{Context, Result, anyhow, bail};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};
use trust::manager::KeyStore;
use trust::{Identity, Key, Role, TrustManager};
use types::Incarnation;
use wire::Msg;
use wire::access::Rights;
use wire::names::MetaOp;

/// File name within a cluster's configuration directory.
pub const FILE: &str = "auth_digest.key";

static CHOSEN_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Makes this process read and renew its key in this file from now on, whatever `PSTORAGE_KEY` says.
pub fn use_file(path: &Path) {
    *CHOSEN_FILE.lock().unwrap_or_else(PoisonError::into_inner) = Some(path.into());
}

fn search_paths(name: &str) -> Vec<PathBuf> {
    let chosen = CHOSEN_FILE.lock().unwrap_or_else(PoisonError::into_inner).clone();
    match chosen.or_else(|| std::env::var_os("PSTORAGE_KEY").map(PathBuf::from)) {
        Some(path) => vec![path],
        None => config_dirs().into_iter().map(|d| d.join("clusters").join(name).join(FILE)).collect(),
    }
}
/// Returns the path to which a new key is written.
pub fn key_path(name: &str) -> Result<PathBuf> {
    search_paths(name).into_iter().next().context("no configuration directory; set HOME or XDG_CONFIG_HOME")
}
fn read_at(path: &Path) -> Result<Option<Key>> {
    Key::read(path).map_err(|e| match e {
        trust::KeyError::Io(e) if e.kind() == std::io::ErrorKind::PermissionDenied => {
            anyhow!("failed to read key file `{}`: {e}; run as root or as the owner of the file", path.display())
        }
        e => anyhow!("cannot use key file `{}`: {e}", path.display()),
    })
}
/// Reads this host's key. `None` means that it has none and assumes the cluster has no password.
pub fn find(name: &str) -> Result<Option<Key>> {
    for path in search_paths(name) {
        if let Some(key) = read_at(&path)? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Generates a client id. It is bound to this host's key, so another host cannot claim it.
pub fn client_id(name: &str) -> Result<Incarnation> {
    let drawn = Incarnation(host::random::nonzero_u64().context("failed to get random bytes")?);
    Ok(find(name)?.map_or(drawn, |key| trust::admission::client_id(&key.facts.host, drawn)))
}

/// Returns the seconds since the Unix epoch.
pub fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

/// Stores a cluster's host key in its key file.
struct KeyFile {
    name: String,
    /// Version number of the newest key in the file.
    saved: Arc<AtomicU64>,
}
impl KeyStore for KeyFile {
    fn save(&mut self, key: &Key) {
        // Write on a separate thread, so that a slow disk cannot delay lease renewal.
        let (name, key, saved) = (self.name.clone(), key.clone(), self.saved.clone());
        std::thread::spawn(move || match write_newer(&name, &key) {
            Ok(()) => drop(saved.fetch_max(key.facts.number, Ordering::Relaxed)),
            Err(e) => tracing::warn!(
                "failed to save this host's new key: {e:#}; run `pstorage -c {name} auth login` \
                 before the next start"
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
/// Writes a key, unless another process on this host has already stored a newer one.
pub fn write_newer(name: &str, key: &Key) -> Result<()> {
    let path = key_path(name)?;
    if read_at(&path).ok().flatten().is_some_and(|old| !key.is_newer_than(&old)) {
        return Ok(());
    }
    write(name, key).map(drop)
}
/// Writes a key and returns its path.
pub fn write(name: &str, key: &Key) -> Result<PathBuf> {
    let path = key_path(name)?;
    let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = created.and_then(|()| replace_file(&path, key.to_text(name).as_bytes(), 0o600));
    written.with_context(|| format!("failed to write key file `{}`", path.display()))?;
    Ok(path)
}

/// Creates a process's trust state from this host's key.
pub fn keeper_of(name: &str, key: Key) -> Result<TrustManager> {
    // The key was just read from the file or written to it, so it counts as saved.
    let saved = Arc::new(AtomicU64::new(key.facts.number));
    TrustManager::new(key, Box::new(KeyFile { name: name.to_owned(), saved }))
        .map_err(|e| anyhow!("cannot use the key for cluster `{name}`: {e}"))
}
/// Creates the trust state from the stored key. Returns `None` if this host has no key.
pub fn keeper(name: &str) -> Result<Option<TrustManager>> {
    find(name)?.map(|key| keeper_of(name, key)).transpose()
}
/// Reads the key that a server of a password-protected cluster needs in order to start.
pub fn for_server(name: &str, cluster: types::ClusterId) -> Result<Key> {
    let Some(key) = find(name)? else { return Err(missing_key_error(name)) };
    if key.facts.cluster != cluster {
        bail!(
            "`{}` is the key of a different cluster that is also named `{name}`; restore the correct key, or \
             run `pstorage -c {name} auth login`",
            key_path(name)?.display()
        );
    }
    if key.facts.role != Role::Server {
        bail!(
            "this host has a client-only key for cluster `{name}`; run `pstorage -c {name} auth login` to get \
             a server key"
        );
    }
    Ok(key)
}

/// Whether this host's key for a cluster is a scoped one.
pub fn is_scoped(name: &str) -> bool {
    find(name).ok().flatten().is_some_and(|key| matches!(key.facts.role, trust::Role::Scoped(_)))
}
/// Fails if the key does not allow administration.
pub(crate) fn check_administrator(key: Option<&Key>) -> Result<()> {
    match key.map(|key| &key.facts) {
        Some(Identity { role: Role::Client, .. }) => Err(error_as!(
            PermissionDenied,
            "permission denied: this host has a client-only key; run the command on another host, or get a server key with \
             `auth login`"
        )),
        Some(&Identity { role: Role::Scoped(rights), ref host, .. }) => Err(scope_error(host, rights)),
        Some(Identity { role: Role::Server, .. }) | None => Ok(()),
    }
}

/// Fails if the key may not send the operation, on which a server would close the connection.
pub(crate) fn check_operation(key: Option<&Key>, op: &MetaOp) -> Result<()> {
    match (key.map(|key| key.facts.role), op) {
        (Some(Role::Scoped(rights)), MetaOp::SetQuota { .. } | MetaOp::SetOwnerQuota { .. })
            if rights.contains(Rights::MANAGE.with(Rights::DIRECTORIES)) =>
        {
            Ok(())
        }
        _ if op.is_for_operators() => check_administrator(key),
        _ => Ok(()),
    }
}

/// Fails if this host's key is scoped and has no directories. A key that cannot be read passes.
pub fn check_directories(name: &str) -> Result<()> {
    match find(name).ok().flatten().map(|key| key.facts) {
        Some(Identity { role: Role::Scoped(rights), host, .. }) if !rights.contains(Rights::DIRECTORIES) => {
            Err(error_as!(
                PermissionDenied,
                "permission denied: the key `{host}` has no directories in its scope; create one with `pstorage key create --directories`"
            ))
        }
        _ => Ok(()),
    }
}

/// Fails if this host's key is scoped and may not send the message, on which a server would close the connection.
pub fn check_message(name: &str, message: &Msg) -> Result<()> {
    match find(name)?.map(|key| key.facts) {
        Some(Identity { role: Role::Scoped(rights), host, .. }) if !message.is_allowed_with(rights) => {
            Err(scope_error(&host, rights))
        }
        _ => Ok(()),
    }
}

/// Fails if this host's key is scoped, because the caller needs more than volumes. A key that cannot be read passes.
pub fn check_unscoped(name: &str) -> Result<()> {
    match find(name).ok().flatten().map(|key| key.facts) {
        Some(Identity { role: Role::Scoped(rights), host, .. }) => Err(scope_error(&host, rights)),
        _ => Ok(()),
    }
}

/// Whether this host's key cannot write any volume.
pub fn is_read_only(name: &str) -> bool {
    matches!(find(name), Ok(Some(key)) if matches!(key.facts.role, Role::Scoped(rights) if !rights.contains(Rights::WRITE)))
}

fn scope_error(key: &str, rights: Rights) -> anyhow::Error {
    error_as!(
        PermissionDenied,
        "permission denied: the key `{key}` is limited to the rights {} in its scope; use another key",
        rights.names().join(", ")
    )
}

/// Returns the error for a host that has not been authenticated.
pub fn missing_key_error(name: &str) -> anyhow::Error {
    error_as!(
        PermissionDenied,
        "cluster `{name}` requires authentication and this host has no key; run `pstorage -c {name} \
         auth login` once on this host"
    )
}
