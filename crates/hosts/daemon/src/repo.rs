//! Server repositories. A repository is a directory with a configuration file (`mds.json` or `cs.json`), a lock file
//! and a `store` subdirectory.

use anyhow::{Context, Result, bail};
use host::lock::{DirectoryLock, LockError};
use lifecycle::{DIR_HINT, create_dirs};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
pub use session::json_file::write;
use session::leader::TOKEN_FILE;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use types::Layout;
use wire::admin::BackupToken;

/// Format version of both configuration files.
pub const REPO_VERSION: u32 = 1;

/// The contents of `mds.json`.
#[derive(Serialize, Deserialize, Clone)]
#[serde(deny_unknown_fields)]
pub struct MdsRepo {
    /// Always [`REPO_VERSION`].
    pub version: u32,
    /// Cluster name.
    pub cluster: String,
    /// The cluster id as 32 hexadecimal digits.
    pub cluster_id: String,
    /// This server's id.
    pub id: u32,
    /// The id and peer address of every metadata server at the time this one was created.
    pub peers: Vec<(u32, String)>,
    /// The initial voters of the Raft group, if it existed before this server. Empty means all of `peers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub born: Vec<u32>,
    /// Whether the cluster has a password. If so, the server does not start without a host key.
    #[serde(default, skip_serializing_if = "is_false")]
    pub secured: bool,
    /// Layout of the root directory, which the first leader writes to the log.
    pub layout: Layout,
    /// Creation time, in nanoseconds since the Unix epoch.
    pub created: i64,
    /// Whether the server announces its address by multicast.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub announce: bool,
    /// Addresses on other networks, at which the server listens on the same ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_addresses: Vec<IpAddr>,
}
fn yes() -> bool {
    true
}
/// The contents of `cs.json`.
#[derive(Serialize, Deserialize, Clone)]
#[serde(deny_unknown_fields)]
pub struct CsRepo {
    /// Always [`REPO_VERSION`].
    pub version: u32,
    /// Cluster name.
    pub cluster: String,
    /// The cluster id as 32 hexadecimal digits.
    pub cluster_id: String,
    /// This server's id.
    pub id: u32,
    /// Listen address. Port 0 picks a free port at every start.
    pub addr: String,
    /// Addresses on other networks, at which the server listens on the same ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extra_addresses: Vec<IpAddr>,
    /// Host name for placement. Empty means the host on which the server is started.
    pub host: String,
    /// Storage tier.
    #[serde(default)]
    pub tier: u8,
    /// The id and peer address of each known metadata server.
    pub mds: Vec<(u32, String)>,
    /// Whether the cluster has a password. If so, the server does not start without a host key.
    #[serde(default, skip_serializing_if = "is_false")]
    pub secured: bool,
    /// Size of the shared-memory ring, in bytes.
    pub ring_bytes: u64,
    /// Size of the read cache, in bytes.
    pub cache_bytes: u64,
    /// Size of the cache of the block map, in bytes. Defaults to 512 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub map_cache_bytes: Option<u64>,
    /// Days that one background scrub of all stored data takes. Defaults to 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub_days: Option<f64>,
}

fn is_false(x: &bool) -> bool {
    !x
}

/// Returns the subdirectory that holds the Raft log or the chunk store.
pub fn store_dir(repo: &Path) -> PathBuf {
    repo.join("store")
}

/// Reads the token that authorizes backups of a metadata server.
pub fn read_token(dir: &Path) -> Result<BackupToken> {
    let path = dir.join(TOKEN_FILE);
    let text = std::fs::read_to_string(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
    let token = u128::from_str_radix(text.trim(), 16).ok().filter(|_| text.trim().len() == 32);
    token.map(BackupToken).with_context(|| format!("`{}` is corrupt; restart its server to replace it", path.display()))
}

/// Locks the repository of a chunk server, failing with a hint if the server is running.
pub fn lock_stopped(dir: &Path, desc: &CsRepo) -> Result<DirectoryLock> {
    match DirectoryLock::acquire(dir) {
        Err(LockError::Held { .. }) => {
            bail!(
                "chunk server {} in `{}` is in use; stop it with `pstorage service csd stop {1}`",
                desc.id,
                dir.display()
            )
        }
        taken => Ok(taken?),
    }
}

/// Creates the directory of a new repository. An existing directory must be empty apart from `lost+found`.
pub fn create_repository_dir(dir: &Path) -> Result<()> {
    create_dirs(dir)?;
    let mut found = vec![];
    for e in std::fs::read_dir(dir).with_context(|| format!("failed to read `{}`; {}", dir.display(), DIR_HINT))? {
        let name = e?.file_name().to_string_lossy().into_owned();
        if name != "lost+found" {
            found.push(name);
        }
    }
    if !found.is_empty() {
        found.sort();
        found.truncate(4);
        let what = if found.iter().any(|f| f == "mds.json" || f == "cs.json") {
            "it already holds a repository; start its server, or delete the directory if its data is not needed"
        } else {
            "specify an empty directory"
        };
        bail!("directory `{}` is not empty ({} …): {what}", dir.display(), found.join(", "));
    }
    create_private_dir(&store_dir(dir))
}

/// Undoes [`create_repository_dir`] after a failure, so that a retry finds an empty directory.
pub fn discard_store(dir: &Path) {
    let _ = std::fs::remove_dir_all(store_dir(dir));
    let _ = std::fs::remove_file(dir.join(host::lock::LOCK_NAME));
}
/// Creates a directory that only its owner can enter. A store holds every user's data and, in a cluster with a password,
/// the certificate authority.
pub fn create_private_dir(dir: &Path) -> Result<()> {
    create_dirs(dir)?;
    std::fs::set_permissions(dir, std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .with_context(|| format!("failed to restrict the permissions of `{}`", dir.display()))
}
/// Gives `dir` and its files the owner of `reference`, so that a server that does not run as root can use them.
pub fn give_to_owner_of(reference: &Path, dir: &Path) -> Result<()> {
    use std::os::unix::fs::MetadataExt;
    let owner = std::fs::metadata(reference)?;
    for path in std::fs::read_dir(dir)?.map(|entry| entry.map(|e| e.path())).chain([Ok(dir.into())]) {
        let path = path?;
        if std::fs::symlink_metadata(&path)?.uid() != owner.uid() {
            std::os::unix::fs::lchown(&path, Some(owner.uid()), Some(owner.gid()))
                .with_context(|| format!("failed to change the owner of `{}`", path.display()))?;
        }
    }
    Ok(())
}
/// Reads a versioned JSON file. Errors name the file and the remedy; `command` is the command that creates it.
pub fn read<T: DeserializeOwned>(dir: &Path, name: &str, command: &str) -> Result<T> {
    let path = dir.join(name);
    let text = match std::fs::read_to_string(&path) {
        // Some fields are edited by hand. Invalid UTF-8 is corruption, though.
        Ok(text) => input::config::decode(text.as_bytes()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            bail!("`{}` is not a repository (it has no `{name}`); create one with `pstorage {command}`", dir.display())
        }
        Err(e) if e.kind() == std::io::ErrorKind::InvalidData => return Err(e).with_context(|| corrupt_message(&path)),
        Err(e) => {
            use std::io::ErrorKind::{IsADirectory, NotADirectory, PermissionDenied};
            let remedy = match e.kind() {
                PermissionDenied | NotADirectory | IsADirectory => {
                    "specify a repository directory and run as its owner"
                }
                _ => "check its disk and `dmesg`",
            };
            return Err(e).with_context(|| format!("failed to read `{}`; {remedy}", path.display()));
        }
    };
    let version: Version = serde_json::from_str(&text).with_context(|| corrupt_message(&path))?;
    if version.version != REPO_VERSION {
        bail!(
            "`{}` has format version {}, but this program supports version {REPO_VERSION}; use the release \
             that wrote it, or a newer one",
            path.display(),
            version.version
        );
    }
    serde_json::from_str(&text).with_context(|| corrupt_message(&path))
}
/// Returns the error message, with remedies, for a corrupt configuration file.
pub fn corrupt_message(path: &Path) -> String {
    format!(
        "`{}` is corrupt; fix it, restore it from a backup, or create a new server in another directory \
         and let the cluster rebuild its data",
        path.display()
    )
}
#[derive(Deserialize)]
struct Version {
    version: u32,
}

/// Parses the hexadecimal cluster id from the configuration file at `path`.
pub fn cluster_id(path: &Path, text: &str) -> Result<types::ClusterId> {
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0);
    Ok(types::ClusterId(id.with_context(|| format!("{}: invalid cluster id `{text}`", corrupt_message(path)))?))
}
/// Parses an address from the configuration file at `path`.
pub fn address(path: &Path, text: &str) -> Result<std::net::SocketAddr> {
    text.parse().with_context(|| format!("{}: invalid address `{text}`", corrupt_message(path)))
}
