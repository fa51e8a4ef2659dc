//! The command `pstorage csi`.

use crate::access::{self, CONTROLLER_KEY_ENTRY, KeyCopy, NODE_KEY_ENTRY, StateSecret};
use crate::controller::{Controller, Restores};
use crate::failover::Failover;
use crate::grpc::{self, Plugin};
use crate::helper::Helper;
use crate::metrics::Calls;
use crate::node::{Daemons, Node};
use crate::operations::{InProgress, repeat, repeat_every};
use crate::plan::names::Prefix;
use anyhow::{Context, Result, ensure};
use kube_api::Api;
use lifecycle::observe::{Ports, serve_metrics};
use manage::Cluster;
use session::cluster::ClusterSpec;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long one operation waits for the cluster. Kubernetes repeats a call that has failed.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a plug-in asks for the metadata servers, and checks whether a key is due for renewal.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// With less, a kubelet that reports on time could count as silent.
const FAILOVER_DELAY_MIN: Duration = Duration::from_secs(15);

/// Run the Container Storage Interface (CSI) driver for Kubernetes.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csi controller --socket /csi/csi.sock
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1

The Helm chart runs both plug-ins with the standard sidecars. The driver's name is csi.pstorage. A StorageClass can have the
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

It needs a key with the rights manage and snapshot on PREFIX-*, or with --directories a server key. Without a server key,
it restores claims only from the targets in /etc/pstorage/backup-targets.")]
    Controller(ControllerOptions),
    /// Map, format and mount volumes on this Kubernetes node.
    #[command(after_help = "Example:
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1 --cgroups /sys/fs/cgroup

It needs root, and a key with the right write on PREFIX-*, or for directories a client-only key. Each volume is served by a process
of its own, which logs to /var/log/pstorage and keeps running when this one exits.")]
    Node(NodeOptions),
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
    /// Store the renewed keys and the addresses of the metadata servers in this Secret of the pod's namespace.
    #[arg(long, value_name = "NAME")]
    state_secret: Option<String>,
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
struct Endpoint {
    /// Listen on this Unix socket.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Use only volumes named PREFIX-*. Each Kubernetes cluster needs a prefix of its own.
    #[arg(long, default_value = "k8s")]
    prefix: Prefix,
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
    /// Serves until a signal arrives. It starts even while the cluster is unavailable.
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        match &self.plugin {
            Command::Controller(options) => options.run(at),
            Command::Node(options) => options.run(at),
            Command::Helper(helper) => helper.run(at),
        }
    }
}

impl ControllerOptions {
    fn run(&self, given: &ClusterSpec) -> Result<()> {
        let ControllerOptions { endpoint, directories: has_directories, failover, events, state_secret, node_key } =
            self;
        let (at, name, prefix) = (endpoint.begin(given, "controller")?, given.name()?, endpoint.prefix.clone());
        let dir = session::cluster::config_dirs().into_iter().next().context("no configuration directory")?.join("csi");
        let own = endpoint.own_key(name, CONTROLLER_KEY_ENTRY, dir.join("controller"))?;
        let copy = |key: &PathBuf| {
            KeyCopy::new(name, key.clone(), NODE_KEY_ENTRY, endpoint.state.as_deref(), dir.join("node"))
        };
        if *has_directories {
            session::leader::require_server_key(name).context("--directories needs a server key")?;
        }
        let secret = |secret: &String| anyhow::Ok(StateSecret::new(Api::in_cluster()?, secret, &given.bootstrap));
        keep_access(&at, own, node_key.as_ref().map(copy), state_secret.as_ref().map(secret).transpose()?)?;
        let cluster = Cluster::new(at).with_timeout(CLUSTER_TIMEOUT);
        if let Some(delay) = *failover {
            let failover =
                Failover { api: Api::in_cluster()?, cluster: cluster.clone(), prefix: prefix.clone(), delay };
            spawn("failover", move || failover.run())?;
        }
        let controller = Arc::new(Controller {
            cluster,
            prefix,
            has_directories: *has_directories,
            in_progress: InProgress::default(),
            backup_targets: Arc::default(),
            restores: Restores::default(),
        });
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
        let (at, name, prefix) = (endpoint.begin(given, "node")?, given.name()?, endpoint.prefix.clone());
        ensure!(rustix::process::geteuid().is_root(), "only root can create block devices; run the command as root");
        let id = prefix.node_id(&node_name.clone().unwrap_or_else(session::system_host_name))?;
        let key = endpoint.own_key(name, NODE_KEY_ENTRY, Daemons::runtime_dir_of(name)?)?;
        let daemons = Daemons::new(&at, key.clone(), cgroups.as_deref())?;
        keep_access(&at, key, None, None)?;
        let (cluster, driver) =
            (Cluster::new(at).with_timeout(CLUSTER_TIMEOUT), driver.or_else(blockdev::driver_for_growth));
        let node = Arc::new(Node { cluster, prefix, id, driver, daemons, in_progress: InProgress::default() });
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

impl Endpoint {
    /// Returns the cluster, with the stored addresses of its servers.
    fn begin(&self, given: &ClusterSpec, role: &str) -> Result<ClusterSpec> {
        session::keys::find(given.name()?)?;
        lifecycle::logging::log_as_server(format!("csi {role}"));
        Ok(access::with_stored_servers(given, self.state.as_deref()))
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
        grpc::serve(listener, plugin, calls, &stop)
    }
}
