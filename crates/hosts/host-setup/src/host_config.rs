//! `host.json`, which `init` and `join` write, and the places of the files that follow from it.

use anyhow::{Context, Result};
use daemon::repo::{self, REPO_VERSION};
use serde::{Deserialize, Serialize};
use session::cluster::{ClusterSpec, MDS_PORT, check_name, config_dir_override, config_dirs};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

const FILE: &str = "host.json";
/// Where the dashboard listens by default.
pub const DASHBOARD_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2520);

/// This host's part in the one cluster for which `init` or `join` has set it up.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HostConfig {
    version: u32,
    pub cluster: String,
    /// The host's name in the cluster.
    pub name: String,
    pub address: IpAddr,
    pub role: HostRole,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
}

/// The settings of a host in a [container](crate::container). Such a host has no gateway, dashboard or HA manager.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Container {
    /// The containers of several clusters can share one address.
    pub mds_port: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostRole {
    /// The storage host that has created the cluster.
    First,
    Storage,
    /// It runs no servers.
    Client,
}

impl HostConfig {
    pub(crate) fn new(cluster: &str, address: IpAddr, role: HostRole, container: Option<Container>) -> HostConfig {
        HostConfig {
            version: REPO_VERSION,
            cluster: cluster.into(),
            name: session::host_name(),
            address,
            role,
            container,
        }
    }

    /// Returns `None` if the host is not set up.
    pub fn read() -> Result<Option<HostConfig>> {
        let Some(dir) = config_dirs().into_iter().find(|dir| dir.join(FILE).exists()) else { return Ok(None) };
        let config: HostConfig = repo::read(&dir, FILE, "join")?;
        check_name(&config.cluster).with_context(|| format!("`{}` is corrupt", dir.join(FILE).display()))?;
        Ok(Some(config))
    }

    pub(crate) fn write(&self) -> Result<()> {
        lifecycle::create_dirs(&config_dir())?;
        repo::write(&config_dir(), FILE, self)
    }

    pub(crate) fn delete() -> Result<()> {
        remove_file(&config_dir().join(daemon::memory::Budget::FILE))?;
        remove_file(&config_dir().join(FILE))
    }

    pub fn is_storage_host(&self) -> bool {
        self.role != HostRole::Client
    }

    /// Returns `at` with this cluster's name.
    pub fn cluster_spec(&self, at: &ClusterSpec) -> ClusterSpec {
        ClusterSpec { name: Some(self.cluster.clone()), ..at.clone() }
    }

    pub fn mds_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.container.map_or(MDS_PORT, |container| container.mds_port))
    }

    pub fn mds_repository(&self) -> PathBuf {
        system_path("/var/lib/pstorage/clusters").join(&self.cluster).join("mds")
    }

    pub fn nbd_socket(&self) -> PathBuf {
        system_path("/run/pstorage/nbd").join(format!("{}.sock", self.cluster))
    }

    /// It is outside the cluster's directory, which the services can write.
    pub fn password_file(&self) -> PathBuf {
        config_dir().join(format!("{}.password", self.cluster))
    }
}

pub(crate) fn config_dir() -> PathBuf {
    config_dir_override().unwrap_or_else(|| "/etc/pstorage".into())
}

/// Returns an absolute path, which is moved below `PSTORAGE_CONFIG` if that is set.
pub(crate) fn system_path(path: &str) -> PathBuf {
    config_dir_override().map_or_else(|| path.into(), |dir| dir.join(path.trim_start_matches('/')))
}

/// Lets the service user reach the directories and files that this process creates. Secrets have modes of their own.
pub(crate) fn set_default_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
}

/// Removes a file, if it exists.
pub(crate) fn remove_file(path: &Path) -> Result<()> {
    ignore_missing(std::fs::remove_file(path), path)
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_dir(path: &Path) -> Result<()> {
    ignore_missing(std::fs::remove_dir_all(path), path)
}

fn ignore_missing(result: std::io::Result<()>, path: &Path) -> Result<()> {
    let result = result.or_else(|e| if e.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(e) });
    result.with_context(|| format!("failed to remove `{}`", path.display()))
}
