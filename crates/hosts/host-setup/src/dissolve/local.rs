//! Undoes `init` or `join` on this host. `host.json` and the key go last, so that an interrupted call can be repeated.

use super::{Outcome, uses};
use crate::disk::erase::{formatted_path, unformat};
use crate::host_config::{HostConfig, config_dir, remove_file, system_path};
use crate::service::host::{self, HostService};
use crate::service::{self, Fault, Server, Verb};
use ::host::lock::{DirectoryLock, LockError};
use ::host::shm::SHM_DIR;
use anyhow::Result;
use daemon::disk_registry;
use daemon::erase::{self, is_version_of, remove_entries};
use daemon::registry::{self, Kind};
use daemon::repo::{self, CsRepo, MdsRepo};
use manage::dissolution::HostPlan;
use session::observer::Observer;
use session::{keys, known, known_paths};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// What commands and services write in a cluster's configuration directory. `bs.list` is the administrator's.
const CLUSTER_FILES: [&str; 5] = [known::FILE, known_paths::FILE, "node", "fenced", "join.key"];
/// How many digits of the cluster's id a confirmation has.
const CONFIRMATION_DIGITS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Content {
    Server(Kind, u32),
    /// Its creation was interrupted.
    Unfinished,
    /// It was deleted, or its disk is not mounted.
    Missing,
    /// Its disk fails or hangs, or its configuration file is corrupt.
    Unreadable,
}

/// A repository of the cluster.
struct Place {
    dir: PathBuf,
    content: Content,
    server: Option<registry::Entry>,
    disk: Option<disk_registry::Entry>,
}

impl Place {
    fn formatted(&self) -> Option<&disk_registry::Entry> {
        self.disk.as_ref().filter(|disk| disk.uuid.is_some())
    }

    fn describe(&self) -> Option<String> {
        let dir = self.dir.display();
        let what = match self.content {
            Content::Server(kind, id) => format!("{kind} {id} in {dir}"),
            Content::Unfinished => format!("the unfinished server in {dir}"),
            Content::Missing | Content::Unreadable => self.formatted().map(|_| format!("the server in {dir}"))?,
        };
        let device = self.formatted().and_then(formatted_path);
        Some(device.map_or(what.clone(), |device| format!("{what}, and the file system on {}", device.display())))
    }
}

struct Identity {
    kind: Kind,
    id: u32,
    cluster: String,
    cluster_id: String,
}

/// A disk that hangs delays it only briefly.
fn identify(dir: &Path) -> Result<Identity, Content> {
    for kind in [Kind::Cs, Kind::Mds] {
        let entry =
            registry::Entry { kind, cluster: String::new(), id: 0, repository: dir.into(), journals: Vec::new() };
        let (file, command) = (kind.config_file(), kind.make_command());
        let read = match (Server::examine([entry]).pop().and_then(|server| server.fault), kind) {
            (Some(Fault::Missing(_)), _) => continue,
            (Some(_), _) => return Err(Content::Unreadable),
            (None, Kind::Cs) => repo::read(dir, file, command).map(|cs: CsRepo| (cs.id, cs.cluster, cs.cluster_id)),
            (None, Kind::Mds) => {
                repo::read(dir, file, command).map(|mds: MdsRepo| (mds.id, mds.cluster, mds.cluster_id))
            }
        };
        let (id, cluster, cluster_id) = read.map_err(|_| Content::Unreadable)?;
        return Ok(Identity { kind, id, cluster, cluster_id });
    }
    Err(Content::Missing)
}

/// What this host has of its cluster.
pub(crate) struct LocalHost {
    config: HostConfig,
    /// `None` if `init` was interrupted early.
    cluster_id: Option<String>,
    places: Vec<Place>,
}

impl LocalHost {
    pub(super) fn examine(config: &HostConfig) -> Result<LocalHost> {
        let name = &config.cluster;
        let mds = config.mds_repository().canonicalize().unwrap_or_else(|_| config.mds_repository());
        let of_key = keys::find(name)?.map(|key| format!("{:032x}", key.facts.cluster.0));
        let cluster_id = of_key.or_else(|| identify(&mds).ok().map(|own| own.cluster_id));
        let (servers, disks) = (registry::read()?, disk_registry::read()?);
        let mut dirs = BTreeSet::from([mds.with_extension("removed"), mds.clone()]);
        dirs.extend(servers.iter().filter(|server| server.cluster == *name).map(|server| server.repository.clone()));
        dirs.extend(disks.iter().filter(|disk| disk.cluster == *name).map(|disk| disk.repository.clone()));
        dirs.extend(registry::unregistered()?);
        let mut places = Vec::new();
        for dir in dirs {
            let server = servers.iter().find(|server| server.repository == dir && server.cluster == *name).cloned();
            let disk = disks.iter().find(|disk| disk.repository == dir && disk.cluster == *name).cloned();
            let is_unfinished =
                dir == mds || disk.as_ref().is_some_and(|disk| disk.stage != disk_registry::Stage::Ready);
            let content = match identify(&dir) {
                Ok(own) if own.cluster == *name && cluster_id.as_ref().is_none_or(|id| *id == own.cluster_id) => {
                    Content::Server(own.kind, own.id)
                }
                Ok(_) => continue,
                Err(Content::Missing) if is_unfinished && dir.exists() => Content::Unfinished,
                Err(content) if server.is_some() || disk.is_some() => content,
                Err(_) => continue,
            };
            places.push(Place { dir, content, server, disk });
        }
        // A formatted file system may hold other repositories of the cluster.
        places.sort_by_key(|place| place.formatted().is_some());
        Ok(LocalHost { config: config.clone(), cluster_id, places })
    }

    pub(super) fn name(&self) -> &str {
        &self.config.name
    }

    pub(super) fn has_cluster_id(&self, id: &str) -> bool {
        self.cluster_id.as_deref() == Some(id)
    }

    pub(super) fn confirmation(&self) -> String {
        let digits = self.cluster_id.as_deref().and_then(|id| id.get(..CONFIRMATION_DIGITS));
        format!("{}-{}", self.config.cluster, digits.unwrap_or("unfinished"))
    }

    pub(super) fn plan(&self) -> Result<HostPlan> {
        let mut destroys = Vec::from_iter(self.places.iter().filter_map(Place::describe));
        destroys.push(format!("the key and the cached addresses in {}", self.cluster_dir().display()));
        let password = Some(self.config.password_file()).filter(|path| path.exists());
        destroys.extend(password.map(|path| format!("the password in {}", path.display())));
        destroys.push("the services that `init` or `join` has started, now and at boot".into());
        Ok(HostPlan { destroys, uses: uses::on_this_host(&self.config)? })
    }

    fn cluster_dir(&self) -> PathBuf {
        config_dir().join("clusters").join(&self.config.cluster)
    }

    /// The host manager goes first, because it would start the others again, unless it is this process.
    pub(super) fn stop_services(&self) -> Result<()> {
        host::disable(&self.config)?;
        let is_this_process = |service: &HostService| service.pid(&self.config) == Some(std::process::id());
        let mut others = host::in_stop_order(&self.config).filter(|service| !is_this_process(service));
        others.try_for_each(|service| service.stop(&self.config))
    }

    /// Continues after [`Self::stop_services`], whose result is `stopped`.
    pub(super) fn finish(&self, stopped: Result<()>, program: &Path, observer: &dyn Observer) -> Outcome {
        let mut kept = Vec::new();
        let result = stopped.and_then(|()| self.remove_servers(program, observer, &mut kept));
        let result = result.and_then(|()| self.remove_files(&mut kept));
        Outcome { error: result.err().map(|e| format!("{e:#}")), kept }
    }

    fn remove_servers(&self, program: &Path, observer: &dyn Observer, kept: &mut Vec<String>) -> Result<()> {
        let lock = disk_registry::Lock::acquire()?;
        let mut servers = Vec::from_iter(self.places.iter().filter_map(|place| place.server.as_ref()));
        servers.sort_by_key(|server| server.kind == Kind::Mds);
        for server in servers {
            host::control_servers(server.kind, &server.repository.to_string_lossy(), Verb::Stop, program)?;
            service::forget_failures(server);
        }
        for place in &self.places {
            self.erase(place, kept)?;
            if place.server.is_some() {
                service::unregister(&place.dir, observer)?;
            }
            if place.disk.is_some() {
                lock.remove(&place.dir)?;
            }
        }
        // The directory of a repository that was not deleted may still hold data.
        let is_gone = |place: &&Place| {
            place.formatted().is_some() || matches!(place.content, Content::Server(..) | Content::Unfinished)
        };
        registry::forget(&Vec::from_iter(self.places.iter().filter(is_gone).map(|place| place.dir.as_path())))?;
        lock.remove_if_unused()?;
        // The rings of the chunk servers are named after the cluster's id.
        self.cluster_id
            .iter()
            .try_for_each(|id| remove_entries(SHM_DIR.as_ref(), |name| name.starts_with(&format!("{id}-"))))
    }

    fn erase(&self, place: &Place, kept: &mut Vec<String>) -> Result<()> {
        let dir = place.dir.display();
        match place.content {
            Content::Server(..) | Content::Unfinished => {
                // A server that was started by hand is not registered.
                if let Err(held @ LockError::Held { .. }) = DirectoryLock::acquire(&place.dir) {
                    return Err(held.into());
                }
                // A disk that fails must not keep the host in the cluster.
                if let Err(e) = erase::repository(&place.dir) {
                    kept.push(format!("the data in `{dir}` is not deleted: {e:#}"));
                    kept.extend(
                        place.formatted().and_then(|disk| unformat(disk, false).err()).map(|e| format!("{e:#}")),
                    );
                    return Ok(());
                }
                let in_own_tree = place.dir.parent().and_then(|parent| parent.canonicalize().ok())
                    == self.config.mds_repository().parent().and_then(|parent| parent.canonicalize().ok());
                let created = match place.disk.as_ref().and_then(|disk| disk.created_directory.as_deref()) {
                    None if in_own_tree || place.formatted().is_some() => Some(place.dir.as_path()),
                    created => created,
                };
                let own = place.dir.ancestors().take_while(|dir| created.is_some_and(|top| dir.starts_with(top)));
                own.for_each(|dir| _ = fs::remove_dir(dir));
                note_other_files(&place.dir, kept);
            }
            Content::Missing | Content::Unreadable if place.formatted().is_some() => {}
            Content::Missing => {
                kept.push(format!("`{dir}` has no server; if its disk is not mounted, the data is still there"))
            }
            Content::Unreadable => kept.push(format!("`{dir}` cannot be read, so its data is not deleted")),
        }
        let failure = place.formatted().and_then(|disk| unformat(disk, place.content != Content::Unreadable).err());
        kept.extend(failure.map(|e| format!("{e:#}")));
        Ok(())
    }

    fn remove_files(&self, kept: &mut Vec<String>) -> Result<()> {
        let (config, name) = (&self.config, &self.config.cluster);
        let (state, socket) = (system_path("/var/lib/pstorage-web").join(name), config.nbd_socket());
        remove_entries(&state, |file| {
            is_version_of("web-history.json", file) || is_version_of("web-notifications.json", file)
        })?;
        [socket.with_added_extension("json"), socket.clone(), config.password_file()]
            .iter()
            .try_for_each(|path| remove_file(path))?;
        let agents = session::node::socket_dirs(name).into_iter().next().unwrap_or_default();
        let node = session::node::stored_name(name).unwrap_or_else(|| config.name.clone());
        remove_entries(&agents, |file| file.strip_prefix(&node).is_some_and(|rest| rest.starts_with('.')))?;
        let cluster_dir = self.cluster_dir();
        remove_entries(&cluster_dir, |file| {
            CLUSTER_FILES.iter().chain(&daemon::DASHBOARD_FILES).any(|own| is_version_of(own, file))
        })?;
        remove_entries(&cluster_dir, |file| is_version_of(keys::FILE, file))?;
        HostConfig::delete()?;

        let data = system_path("/var/lib/pstorage");
        let (own_data, disks) = (data.join("clusters").join(name), data.join("disks"));
        // Only empty directories are removed.
        for dir in [&state, &agents, &own_data] {
            dir.ancestors().take(2).for_each(|dir| _ = fs::remove_dir(dir));
        }
        [socket.parent().unwrap_or(&socket), &disks, &cluster_dir].iter().for_each(|dir| _ = fs::remove_dir(dir));
        if !host::is_packaged() {
            [data, config_dir().join("clusters")].iter().for_each(|dir| _ = fs::remove_dir(dir));
        }
        note_other_files(&cluster_dir, kept);
        let fstab = input::config::decode(&fs::read("/etc/fstab").unwrap_or_default());
        if fstab
            .lines()
            .filter_map(|line| line.split_whitespace().next())
            .any(|source| uses::is_source_of(name, source))
        {
            kept.push(format!("`/etc/fstab` still has a line that mounts `pstorage://{name}`"));
        }
        Ok(())
    }
}

fn note_other_files(dir: &Path, kept: &mut Vec<String>) {
    let mut files = fs::read_dir(dir).into_iter().flatten().flatten();
    let other = files.find(|file| file.file_name() != "lost+found").map(|file| file.file_name());
    kept.extend(other.map(|file| {
        format!("`{}` has files that pstorage has not created, such as `{}`", dir.display(), file.display())
    }));
}
