//! Starts the `map` and `mount` processes so that they outlive the plug-in and its container.

use crate::access::KeyCopy;
use crate::helper;
use anyhow::{Context, Result, bail};
use lifecycle::notify;
use session::cluster::ClusterSpec;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const CGROUP: &str = "pstorage-csi";
/// Tells the processes of an earlier plug-in where the metadata servers are now.
const SERVERS_FILE: &str = "servers.json";

pub struct Daemons {
    at: ClusterSpec,
    /// The processes use the copy, because the kubelet removes a Secret's files with its pod.
    key: Option<Arc<KeyCopy>>,
    /// The `cgroup.procs` files to which each process is added. A container runtime kills all that remain in its cgroups.
    cgroups: Vec<PathBuf>,
}

impl Daemons {
    pub fn new(at: &ClusterSpec, key: Option<Arc<KeyCopy>>, cgroup_root: Option<&Path>) -> Result<Daemons> {
        let cgroups = cgroup_root.map(|root| {
            prepare_cgroups(root)
                .with_context(|| format!("cannot use the cgroups in `{}`; mount the host's there", root.display()))
        });
        let cgroups = cgroups.transpose()?.unwrap_or_default();
        let daemons = Daemons { at: at.clone(), key, cgroups };
        let dir = daemons.runtime_dir()?;
        fs::create_dir_all(&dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
        session::json_file::write(&dir, SERVERS_FILE, &at.current_bootstrap())?;
        Ok(daemons)
    }

    /// The directory for what the processes need while they run.
    pub fn runtime_dir(&self) -> Result<PathBuf> {
        Daemons::runtime_dir_of(self.at.name()?)
    }

    pub fn runtime_dir_of(cluster: &str) -> Result<PathBuf> {
        Ok(std::path::absolute(notify::mappings_dir().with_file_name("csi").join(cluster))?)
    }

    /// Returns a `pstorage` command for the plug-in's cluster.
    pub fn command(&self) -> Result<Command> {
        let mut command = notify::this_program();
        command.args(helper::cluster_options(&self.at)?);
        let methods = self.at.methods.iter().filter_map(clap::ValueEnum::to_possible_value);
        command.env("PSTORAGE_FIND_BY", Vec::from_iter(methods.map(|method| method.get_name().to_owned())).join(","));
        command.envs(self.at.node.iter().map(|node| ("PSTORAGE_NODE", node)));
        command.envs(
            self.key.as_deref().map(KeyCopy::update).transpose()?.flatten().map(|(key, _)| ("PSTORAGE_KEY", key)),
        );
        let config = session::cluster::config_dir_override().map(std::path::absolute).transpose()?;
        command.envs(config.map(|dir| ("PSTORAGE_CONFIG", dir))).env_remove("NOTIFY_SOCKET").current_dir("/");
        command.env(session::rediscovery::SERVERS_VARIABLE, self.runtime_dir()?.join(SERVERS_FILE));
        command.stdin(Stdio::null());
        Ok(command)
    }

    fn log(&self, name: &str) -> Result<PathBuf> {
        Ok(notify::log_dir()?.join(format!("csi-{}-{name}.log", self.at.name()?)))
    }

    /// Starts a process that outlives the plug-in's container.
    pub fn spawn(&self, mut command: Command) -> Result<Child> {
        let mut child = command.process_group(0).spawn().context("failed to start a process")?;
        let pid = child.id();
        if let Err(e) = self.cgroups.iter().try_for_each(|procs| fs::write(procs, pid.to_string())) {
            _ = child.kill().and_then(|()| child.wait());
            bail!(
                "cannot move a process out of the container's cgroup: {e}; run the plug-in privileged and with hostPID"
            );
        }
        Ok(child)
    }

    /// Starts the process for a volume or directory, and waits until `ready` returns something. The process gives up by itself
    /// if it cannot reach the cluster.
    pub fn start<T>(&self, name: &str, mut command: Command, ready: impl Fn() -> Result<Option<T>>) -> Result<T> {
        let path = self.log(name)?;
        let log = notify::open_log(&path)?;
        command.stdout(log.try_clone()?).stderr(log);
        let mut child = self.spawn(command)?;
        let reaper = std::thread::Builder::new().name("reaper".into()).spawn(move || child.wait())?;
        loop {
            if let Some(result) = ready()? {
                return Ok(result);
            } else if reaper.is_finished() {
                let text = fs::read_to_string(&path).unwrap_or_default();
                let last =
                    text.lines().next_back().unwrap_or("the process has exited").trim_start_matches("pstorage: ");
                bail!("{last} (see `{}` on the node)", path.display());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Volumes come and go by the thousand, so their logs go with them.
    pub fn remove_log(&self, name: &str) {
        _ = self.log(name).map(fs::remove_file);
    }
}

/// Version 2 has one hierarchy, whose root takes no processes if it is that of a namespace. Version 1 has one in each
/// subdirectory, and there the root is used, because a new cgroup would have to be configured for some controllers.
fn prepare_cgroups(root: &Path) -> Result<Vec<PathBuf>> {
    let hierarchies = match root.join("cgroup.procs").exists() {
        true => vec![root.to_owned()],
        false => fs::read_dir(root)?.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?,
    };
    let mut files = Vec::new();
    for mut cgroup in hierarchies.into_iter().filter(|dir| dir.join("cgroup.procs").exists()) {
        if cgroup.join("cgroup.controllers").exists() {
            cgroup.push(CGROUP);
            fs::create_dir_all(&cgroup)?;
        }
        files.push(cgroup.join("cgroup.procs"));
    }
    anyhow::ensure!(!files.is_empty(), "it has no cgroup hierarchy");
    Ok(files)
}
