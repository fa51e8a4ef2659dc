//! Runs a storage host in a container, which has no service manager, no fstab and no administrator at its start.

use crate::bootstrap::renumber;
use crate::disk::block_device::BlockDevice;
use crate::disk::mount_table::MountTable;
use crate::disk::{self, AddOptions, Disk, attach, doubts};
use crate::host_config::{HostConfig, config_dir};
use crate::manager;
use crate::service::{Verb, host};
use anyhow::{Context, Result, bail};
use daemon::registry::Kind;
use daemon::repo::{self, CsRepo, MdsRepo};
use manage::Cluster;
use manage::hosts::Topology;
use session::cluster::{BOOTSTRAP_LIST, ClusterSpec};
use session::known;
use session::observer::Unattended;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use types::CsId;

/// Without a quorum, the agent cannot leave the cluster.
const SERVICES_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes a file of the configuration directory, and returns whether its content has changed. An unchanged file is left alone, so
/// that a full disk does not prevent a start.
pub fn write_setting(name: impl AsRef<Path>, value: &str) -> Result<bool> {
    let (path, text) = (config_dir().join(name), format!("{value}\n"));
    if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
        return Ok(false);
    }
    trust::key::write_secret(&path, text.as_bytes())
        .with_context(|| format!("failed to write `{}`", path.display()))?;
    Ok(true)
}

/// Says why a device or a directory is unlikely to be meant as a disk, or to outlast a reboot. The container has it at `path`, and
/// its node at `path_on_node`.
pub fn doubt_about(path: &Path, path_on_node: &Path) -> Option<String> {
    match BlockDevice::at(path) {
        Some(device) => doubts::about_device(&device),
        None => doubts::about_bind_mount(path_on_node, MountTable::read().ok()?.holding(path)?),
    }
}

/// What a directory holds, for the cluster of a [`Topology`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    NoServer,
    Member,
    /// The chunk server with this id is no longer in the cluster.
    Removed(u32),
    OtherCluster,
}

impl Content {
    pub fn of(dir: &Path, topology: &Topology) -> Result<Content> {
        if !dir.join(Kind::Cs.config_file()).exists() {
            return Ok(Content::NoServer);
        }
        let own: CsRepo = repo::read(dir, Kind::Cs.config_file(), Kind::Cs.make_command())?;
        Ok(match topology.report.cs.iter().any(|server| server.id.0 == own.id) {
            _ if own.cluster_id != topology.report.id => Content::OtherCluster,
            true => Content::Member,
            false => Content::Removed(own.id),
        })
    }

    fn check_usable(self) -> Result<()> {
        let remedy = "to use it again, erase it";
        match self {
            Content::NoServer | Content::Member => Ok(()),
            Content::Removed(id) => bail!("it has chunk server {id}, which was removed from the cluster; {remedy}"),
            Content::OtherCluster => bail!("it has the data of another cluster; {remedy}"),
        }
    }
}

/// A host that `init` or `join` has set up.
#[derive(Clone)]
pub struct ContainerHost {
    pub config: HostConfig,
    program: PathBuf,
    /// The disks that the container has been given.
    disks: Vec<PathBuf>,
}

impl ContainerHost {
    /// Returns `None` if the host is not set up. `program` is the `pstorage` executable.
    pub fn open(program: &Path, disks: Vec<PathBuf>) -> Result<Option<ContainerHost>> {
        Ok(HostConfig::read()?.map(|config| ContainerHost { config, program: program.into(), disks }))
    }

    /// Mounts the disks, and starts what is not running. A dead disk holds up nothing else.
    pub fn start(&self) -> Result<()> {
        if attach::has_unmounted()? {
            // The quorum must not wait for a slow disk. A failure is repeated and reported below.
            _ = host::control_all_servers(&self.config, Kind::Mds, Verb::Start, &self.program);
        }
        let mounted = attach::mount_all(&self.disks);
        mounted.and(host::start(&self.config, &self.program))
    }

    pub fn stop(&self) -> Result<()> {
        let (config, (sender, stopped)) = (self.config.clone(), mpsc::channel());
        std::thread::Builder::new().name("stop".into()).spawn(move || sender.send(host::stop_services(&config)))?;
        let services = stopped.recv_timeout(SERVICES_STOP_TIMEOUT).unwrap_or(Ok(()));
        host::stop_servers(&self.config, &self.program).and(services)
    }

    /// Restarts all but the metadata server, so that the processes look for the metadata servers again.
    pub fn restart_clients(&self) -> Result<()> {
        host::stop_services(&self.config)?;
        host::control_all_servers(&self.config, Kind::Cs, Verb::Stop, &self.program)?;
        self.start()
    }

    /// Stops the host, and gives it another address. It needs no quorum.
    pub fn move_to(&mut self, address: IpAddr) -> Result<()> {
        let old = self.config.clone();
        self.config.address = address;
        // A disk that is missing gets a warning below.
        _ = attach::mount_all(&self.disks);
        renumber(&old, &self.config, &self.program, &Unattended)?;
        self.config.write()
    }

    fn metadata_repository(&self) -> Result<MdsRepo> {
        repo::read(&self.config.mds_repository(), Kind::Mds.config_file(), Kind::Mds.make_command())
    }

    /// Returns the id and the address of this host's metadata server.
    pub fn metadata_server(&self) -> Option<(u32, SocketAddr)> {
        self.metadata_repository().ok().map(|own| (own.id, self.config.mds_address()))
    }

    /// Stores the addresses of the metadata servers, by their ids. Returns true if one is new to this host, whose processes must
    /// then be restarted.
    pub fn learn_addresses(&self, servers: &BTreeMap<u32, SocketAddr>) -> Result<bool> {
        let known = known::read(&self.config.cluster).map(|known| known.mds).unwrap_or_default();
        if servers.values().all(|address| known.contains(address)) {
            return Ok(false);
        }
        if let Ok(mut own) = self.metadata_repository() {
            let given = servers.iter().map(|(id, address)| (*id, address.to_string()));
            let peers = Vec::from_iter(BTreeMap::from_iter(own.peers.iter().cloned().chain(given)));
            if std::mem::replace(&mut own.peers, peers) != own.peers {
                repo::write(&self.config.mds_repository(), Kind::Mds.config_file(), &own)?;
            }
        }
        let list = Vec::from_iter(servers.values().map(ToString::to_string)).join("\n");
        write_setting(Path::new("clusters").join(&self.config.cluster).join(BOOTSTRAP_LIST), &list)
    }

    /// Completes an interrupted `join`, and records a new address.
    pub fn update_record(&self, cluster: &Cluster, topology: &Topology) -> Result<()> {
        let host = topology.host(&self.config.name);
        let is_current = host.is_some_and(|host| {
            host.is_leaving() || host.record.as_ref().is_some_and(|record| record.address == self.config.address)
        });
        if is_current || topology.is_restoring() { Ok(()) } else { manager::register(cluster, &self.config) }
    }

    /// Makes a directory or a device a disk, unless it is one. Only a device without any signature is formatted. Returns its
    /// chunk server.
    pub fn add_disk(&self, at: &ClusterSpec, path: &Path, topology: &Topology) -> Result<CsId> {
        let (cluster, accept) = (&self.config.cluster, |dir: &Path| Content::of(dir, topology)?.check_usable());
        let adopted = accept(path).and_then(|()| attach::adopt(cluster, path, accept));
        adopted.with_context(|| format!("cannot use `{}` as a disk", path.display()))?;
        let options = AddOptions { address: Some(self.config.address), ..AddOptions::default() };
        // Here the remedy for a signature is not the option that the check would suggest.
        let disks = disk::check(cluster, &[path.into()], true)?;
        if let Some(content) = disks.iter().find_map(Disk::content) {
            bail!(
                "cannot use `{0}` as a disk: it is not empty ({content}); to destroy its data, run `wipefs --all {0}`",
                path.display()
            );
        }
        Ok(disk::add(at, &disks[0], &options, &self.program, &Unattended)?.id)
    }
}
