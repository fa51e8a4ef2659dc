//! The command `pstorage csi`.

use crate::access::{self, CONTROLLER_KEY_ENTRY, KeyCopy, NODE_KEY_ENTRY, StateSecret};
use crate::controller::{Controller, RestoreState, Restores};
use crate::failover::Failover;
use crate::grpc::{self, Identity, Plugin};
use crate::helper::Helper;
use crate::metrics::Calls;
use crate::node::{Daemons, Node};
use crate::operations::{InProgress, repeat, repeat_every};
use crate::plan::driver::{self, DriverName};
use crate::plan::names::Prefix;
use crate::print_volumes::PrintVolumes;
use anyhow::{Context, Result, ensure};
use kube_api::Api;
use lifecycle::observe::{Ports, serve_metrics};
use manage::Cluster;
use session::cluster::ClusterSpec;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long one operation waits for the cluster. Kubernetes repeats a call that has failed.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a plug-in asks for the metadata servers, and checks whether a key is due for renewal.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How often a plug-in reads the stored addresses of the metadata servers.
const STORED_SERVERS_INTERVAL: Duration = Duration::from_secs(5);
/// With less, a kubelet that reports on time could count as silent.
const FAILOVER_DELAY_MIN: Duration = Duration::from_secs(15);

/// Run the Container Storage Interface (CSI) driver for Kubernetes.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csi controller --socket /csi/csi.sock
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1
  pstorage -c mycl csi print-volumes

The Helm charts run both plug-ins with the standard sidecars. The default name is csi.pstorage. A StorageClass can have the
parameters replicas, tier, failureDomain, durability, iops, bandwidth and backupSchedule, with the values of
`pstorage volume create`.")]
pub struct Csi {
    #[command(subcommand)]
    plugin: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create, attach, expand, snapshot and delete volumes for Kubernetes.
    #[command(after_help = "Example:
  pstorage -c mycl csi controller --socket /csi/csi.sock --failover 25s

It needs a key with the rights manage and snapshot on PREFIX-*, and with --directories on /kubernetes/PREFIX-*. Without
a server key, it restores claims only from the targets in /etc/pstorage/backup-targets.")]
    Controller(ControllerOptions),
    /// Map, format and mount volumes on this Kubernetes node.
    #[command(after_help = "Example:
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1 --cgroups /sys/fs/cgroup

It needs root, and a key with the right write on PREFIX-*, and for directories on /kubernetes/PREFIX-*. Each volume is served by a
process of its own, which logs to /var/log/pstorage and keeps running when this one exits.")]
    Node(NodeOptions),
    /// Print a PersistentVolume for each claim's volume or directory, to use them in a rebuilt Kubernetes.
    #[command(after_help = "Example:
  pstorage -c mycl csi print-volumes | kubectl apply -f -

Each PersistentVolume is reserved for the claim that it had. Apply them before you create the claims, which would otherwise get new,
empty volumes. The command changes nothing, and does not contact Kubernetes.")]
    PrintVolumes(PrintVolumes),
    /// Run one step for a plug-in.
    #[command(hide = true, subcommand)]
    Helper(Helper),
}

#[derive(clap::Args)]
struct ControllerOptions {
    #[command(flatten)]
    endpoint: Endpoint,
    /// Provide ReadWriteMany file systems, as directories with a quota in /kubernetes.
    #[arg(long)]
    directories: bool,
    /// Move the pods of a node whose kubelet has been silent for this long, if the storage cannot reach it either. A kubelet
    /// reports every 10 s by default.
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    failover: Option<Duration>,
    /// Post Kubernetes events on the claims when the cluster is nearly full.
    #[arg(long)]
    events: bool,
    /// Keep the claims that the volumes have recorded up to date with the PersistentVolumes.
    #[arg(long, env = "PSTORAGE_CSI_RECORD_CLAIMS")]
    record_claims: bool,
    /// Before publishing or deleting a volume, fence and detach each node that has no VolumeAttachment for it.
    #[arg(long)]
    release_stale_attachments: bool,
    /// Store the renewed keys and the addresses of the metadata servers in this Secret of the pod's namespace.
    #[arg(long, value_name = "NAME")]
    state_secret: Option<String>,
    /// Create no volume until this ConfigMap says that the storage pods have restored the claims, and then create their
    /// PersistentVolumes.
    #[arg(long, value_name = "NAME")]
    restore_state: Option<String>,
    /// The class of a restored claim whose own class has not been recorded.
    #[arg(long, value_name = "NAME", default_value = "pstorage", requires = "restore_state")]
    storage_class: String,
    /// Renew the nodes' key too, which is in this file.
    #[arg(long, value_name = "FILE", requires = "state_secret")]
    node_key: Option<PathBuf>,
}

#[derive(clap::Args)]
struct NodeOptions {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The node's name in Kubernetes. The default is the host name.
    #[arg(long)]
    name: Option<String>,
    /// The kernel driver for devices. The default is the first that the kernel offers, but NBD if ublk devices cannot grow.
    #[arg(long, value_name = "ublk|nbd|loop")]
    driver: Option<blockdev::Driver>,
    /// Move the volumes' processes to the top of the cgroup hierarchies in DIR, so that they outlive this container.
    #[arg(long, value_name = "DIR")]
    cgroups: Option<PathBuf>,
}

#[derive(clap::Args)]
pub(crate) struct Names {
    /// Use only volumes named PREFIX-*. Each Kubernetes cluster needs a prefix of its own.
    #[arg(long, env = "PSTORAGE_CSI_PREFIX", default_value = "k8s")]
    pub prefix: Prefix,
    /// The driver's name in Kubernetes. A second driver also needs another cluster name or prefix.
    #[arg(long, value_name = "NAME", env = "PSTORAGE_CSI_DRIVER_NAME", default_value = driver::DEFAULT_NAME)]
    pub driver_name: DriverName,
}

#[derive(clap::Args)]
struct Endpoint {
    /// Listen on this Unix socket.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    #[command(flatten)]
    names: Names,
    /// Report the nodes' topology, with their sites as zones. Publishing the storage capacity needs this. Give it to both plug-ins.
    #[arg(long)]
    topology: bool,
    /// The directory that shows the controller's --state-secret.
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Serve Prometheus metrics on the first free port of this range.
    #[arg(long, value_name = "ADDR:PORT[-PORT]")]
    metrics: Option<Ports>,
    /// Print the line that reports readiness as JSON.
    #[arg(long)]
    json: bool,
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = input::duration::seconds(text)?;
    (delay >= FAILOVER_DELAY_MIN).then_some(delay).ok_or(format!("expected at least {FAILOVER_DELAY_MIN:?}"))
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop).context("failed to start a thread")
}

impl Csi {
    /// A plug-in serves until a signal arrives. It starts even while the cluster is unavailable.
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        match &self.plugin {
            Command::Controller(options) => options.run(at),
            Command::Node(options) => options.run(at),
            Command::PrintVolumes(options) => options.run(at),
            Command::Helper(helper) => helper.run(at),
        }
    }
}

impl ControllerOptions {
    fn run(&self, given: &ClusterSpec) -> Result<()> {
        let ControllerOptions {
            endpoint, directories: has_directories, failover, events, state_secret, node_key, ..
        } = self;
        let (at, name, prefix) = (endpoint.begin(given, "controller")?, given.name()?, endpoint.names.prefix.clone());
        let dir = session::cluster::config_dirs().into_iter().next().context("no configuration directory")?.join("csi");
        let own = endpoint.own_key(name, CONTROLLER_KEY_ENTRY, dir.join("controller"))?;
        let copy = |key: &PathBuf| {
            KeyCopy::new(name, key.clone(), NODE_KEY_ENTRY, endpoint.state.as_deref(), dir.join("node"))
        };
        if *has_directories && !session::keys::is_scoped(name) {
            session::leader::require_server_key(name).context("--directories needs a server key or a scoped key")?;
        }
        let secret = |secret: &String| anyhow::Ok(StateSecret::new(Api::in_cluster()?, secret, &given.bootstrap));
        keep_access(&at, own, node_key.as_ref().map(copy), state_secret.as_ref().map(secret).transpose()?)?;
        let (cluster, driver) = (Cluster::new(at).with_timeout(CLUSTER_TIMEOUT), &endpoint.names.driver_name);
        if let Some(delay) = *failover {
            let failover = Failover {
                api: Api::in_cluster()?,
                cluster: cluster.clone(),
                driver: driver.clone(),
                prefix: prefix.clone(),
                delay,
            };
            spawn("failover", move || failover.run())?;
        }
        let controller = Arc::new(Controller {
            cluster,
            prefix,
            driver: driver.clone(),
            attachments: self.release_stale_attachments.then(Api::in_cluster).transpose()?,
            has_new_claim: false.into(),
            has_directories: *has_directories,
            in_progress: InProgress::default(),
            backup_targets: Arc::default(),
            restores: Restores::default(),
            restore: self
                .restore_state
                .as_ref()
                .map(|name| RestoreState::new(name, &self.storage_class))
                .transpose()?,
        });
        if self.restore_state.is_some() {
            let controller = controller.clone();
            spawn("restore", move || controller.watch_restore())?;
        }
        if self.record_claims {
            let (controller, api) = (controller.clone(), Api::in_cluster()?);
            spawn("claims", move || controller.watch_claims(&api))?;
        }
        if *events {
            let (controller, api) = (controller.clone(), Api::in_cluster()?);
            spawn("events", move || controller.watch_space(&api))?;
        }
        endpoint.serve(name.into(), "controller", Plugin::Controller(controller))
    }
}

impl NodeOptions {
    fn run(&self, given: &ClusterSpec) -> Result<()> {
        let NodeOptions { endpoint, name: node_name, driver, cgroups } = self;
        let (at, name, prefix) = (endpoint.begin(given, "node")?, given.name()?, endpoint.names.prefix.clone());
        ensure!(rustix::process::geteuid().is_root(), "only root can create block devices; run the command as root");
        let id = prefix.node_id(&node_name.clone().unwrap_or_else(session::system_host_name))?;
        let key = endpoint.own_key(name, NODE_KEY_ENTRY, Daemons::runtime_dir_of(name)?)?;
        let daemons = Daemons::new(&at, key.clone(), cgroups.as_deref())?;
        keep_access(&at, key, None, None)?;
        let (cluster, driver) =
            (Cluster::new(at).with_timeout(CLUSTER_TIMEOUT), driver.or_else(blockdev::driver_for_growth));
        let location = session::location::of_this_host();
        let site = location.as_ref().and_then(|location| location.site());
        let topology = endpoint.topology.then(|| endpoint.names.driver_name.topology(site));
        let node =
            Arc::new(Node { cluster, prefix, id, topology, driver, daemons, in_progress: InProgress::default() });
        let [devices, directories, snapshots, space] = [(); 4].map(|()| node.clone());
        spawn("devices", move || repeat("devices", || devices.resume_paused_devices()))?;
        spawn("directories", move || repeat("directories", || directories.restore_directories()))?;
        spawn("snapshots", move || snapshots.answer_freezes())?;
        spawn("space", move || space.release_killed_processes())?;
        endpoint.serve(name.into(), "node", Plugin::Node(node))
    }
}

/// Starts the threads that keep the keys and the servers' addresses current.
fn keep_access(
    at: &ClusterSpec,
    own: Option<Arc<KeyCopy>>,
    other: Option<KeyCopy>,
    mut secret: Option<StateSecret>,
) -> Result<()> {
    if let Some(own) = own.clone() {
        // The kubelet replaces the key's file when its Secret changes.
        spawn("key", move || {
            repeat("key", || {
                own.adopt().map_or_else(|e| Some(format!("{e:#}")), |()| own.problem()).into_iter().collect()
            })
        })?;
    }
    let at = at.clone();
    spawn("cluster", move || {
        let copies = Vec::from_iter(own.as_deref().into_iter().chain(&other));
        repeat_every(REFRESH_INTERVAL, "cluster", || access::refresh(&at, &copies, secret.as_mut()))
    })
}

/// Starts this program again in the same process once all metadata servers have new addresses. That also ends the calls that wait for
/// the old ones. A plug-in can stop at any step, and the volumes' processes do not depend on it.
fn restart_after_move(at: &ClusterSpec, given: &ClusterSpec, state: &Path) -> ! {
    repeat_every(STORED_SERVERS_INTERVAL, "servers", || {
        let stored = access::with_stored_servers(given, Some(state));
        if !access::has_moved(at, &stored) {
            return Vec::new();
        }
        tracing::warn!("restarting, because the metadata servers have moved to {}", stored.bootstrap.join(", "));
        let error = lifecycle::notify::replacement().exec();
        vec![format!("failed to restart: {error}; delete this pod")]
    })
}

impl Endpoint {
    /// Returns the cluster, with the stored addresses of its servers.
    fn begin(&self, given: &ClusterSpec, role: &str) -> Result<ClusterSpec> {
        session::keys::find(given.name()?)?;
        lifecycle::logging::log_as_server(format!("csi {role}"));
        let at = access::with_stored_servers(given, self.state.as_deref());
        if let Some(state) = self.state.clone() {
            let (at, given) = (at.clone(), given.clone());
            spawn("servers", move || restart_after_move(&at, &given, &state))?;
        }
        Ok(at)
    }

    /// Copies the key that `PSTORAGE_KEY` names to `dir`, and uses that copy. A host's own key is renewed where it is.
    fn own_key(&self, cluster: &str, entry: &'static str, dir: PathBuf) -> Result<Option<Arc<KeyCopy>>> {
        let Some(given) = std::env::var_os("PSTORAGE_KEY") else { return Ok(None) };
        let copy = KeyCopy::new(cluster, given.into(), entry, self.state.as_deref(), dir);
        copy.adopt().map(|()| Some(Arc::new(copy)))
    }

    fn serve(&self, cluster: String, role: &'static str, plugin: Plugin) -> Result<()> {
        let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
        let (listener, calls) = (grpc::listen(&self.socket)?, Arc::new(Calls::default()));
        if let Some(ports) = &self.metrics {
            let calls = calls.clone();
            let address = serve_metrics(ports, move || Some(calls.page(&cluster, &format!("csi-{role}"))))?;
            tracing::info!("serving metrics at http://{address}/metrics");
        }
        let text = format!("Serving the CSI {role} plug-in on {}.", self.socket.display());
        match self.json {
            true => println!("{}", serde_json::json!({ "plugin": role, "socket": self.socket.to_string_lossy() })),
            false => println!("{text}"),
        }
        lifecycle::notify::ready(&text);
        let identity = Identity { driver: self.names.driver_name.clone(), has_topology: self.topology };
        grpc::serve(listener, identity, plugin, calls, &stop)
    }
}
