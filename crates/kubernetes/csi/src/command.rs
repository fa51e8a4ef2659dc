//! The command `pstorage csi`.

use crate::controller::Controller;
use crate::failover::{Api, Failover};
use crate::grpc::{self, Plugin};
use crate::metrics::Calls;
use crate::node::{Daemons, Node};
use crate::operations::{InProgress, repeat};
use crate::plan::condition;
use crate::plan::names::Prefix;
use anyhow::{Context, Result, ensure};
use connect::cluster::ClusterSpec;
use daemon::observe::{Ports, serve_metrics};
use manage::Cluster;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long one operation waits for the cluster. Kubernetes repeats a call that has failed.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// With less, a kubelet that reports on time could count as silent.
const FAILOVER_DELAY_MIN: Duration = Duration::from_secs(15);

/// Run the Container Storage Interface (CSI) driver for Kubernetes.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl csi controller --socket /csi/csi.sock
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1

The Helm chart runs both plug-ins with the standard sidecars. The driver's name is csi.pstorage. A StorageClass can have the
parameters replicas, tier, failureDomain, durability, iops and bandwidth, with the values of `pstorage volume create`.")]
pub struct Csi {
    #[command(subcommand)]
    plugin: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create, attach, expand, snapshot and delete volumes for Kubernetes.
    #[command(after_help = "Example:
  pstorage -c mycl csi controller --socket /csi/csi.sock --failover 25s

It needs a key with the rights manage and snapshot on PREFIX-*, or with --directories a server key.")]
    Controller {
        #[command(flatten)]
        endpoint: Endpoint,
        /// Provide ReadWriteMany file systems, as directories with a quota in /kubernetes.
        #[arg(long)]
        directories: bool,
        /// Move the pods of a node whose kubelet has been silent for this long, if the storage cannot reach it either. A kubelet
        /// reports every 10 s by default.
        #[arg(long, value_name = "TIME", value_parser = parse_delay)]
        failover: Option<Duration>,
    },
    /// Map, format and mount volumes on this Kubernetes node.
    #[command(after_help = "Example:
  pstorage -c mycl csi node --socket /csi/csi.sock --name worker1 --cgroups /sys/fs/cgroup

It needs root, and a key with the right write on PREFIX-*, or for directories a client-only key. Each volume is served by a process
of its own, which logs to /var/log/pstorage and keeps running when this one exits.")]
    Node {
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
    },
}

#[derive(clap::Args)]
struct Endpoint {
    /// Listen on this Unix socket.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Use only volumes named PREFIX-*. Each Kubernetes cluster needs a prefix of its own.
    #[arg(long, default_value = "k8s")]
    prefix: Prefix,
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

/// The kubelet replaces the key's file when its Secret changes. Nothing else can renew it there.
fn check_key(cluster: &str, plugin: &Plugin) -> Option<String> {
    let check = || {
        if let Plugin::Node(node) = plugin {
            node.daemons.copy_key()?;
        }
        let facts = connect::keys::find(cluster)?.map(|key| key.facts);
        anyhow::Ok(facts.and_then(|key| condition::key_problem(&key.host, key.until, connect::keys::unix_time())))
    };
    check().unwrap_or_else(|e| Some(format!("{e:#}")))
}

impl Csi {
    /// Serves until a signal arrives. It starts even while the cluster is unavailable.
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        let name = at.name()?.to_owned();
        connect::keys::find(&name)?;
        let (cluster, in_progress) = (Cluster::new(at.clone()).with_timeout(CLUSTER_TIMEOUT), InProgress::default());
        let (Command::Controller { endpoint, .. } | Command::Node { endpoint, .. }) = &self.plugin;
        let prefix = endpoint.prefix.clone();
        let role = if matches!(self.plugin, Command::Node { .. }) { "node" } else { "controller" };
        daemon::logging::log_as_server(format!("csi {role}"));
        let plugin = match &self.plugin {
            &Command::Controller { directories: has_directories, failover, .. } => {
                if has_directories {
                    connect::leader::require_server_key(&name).context("--directories needs a server key")?;
                }
                if let Some(delay) = failover {
                    let failover =
                        Failover { api: Api::in_cluster()?, cluster: cluster.clone(), prefix: prefix.clone(), delay };
                    spawn("failover", move || failover.run())?;
                }
                Plugin::Controller(Arc::new(Controller { cluster, prefix, has_directories, in_progress }))
            }
            Command::Node { name, driver, cgroups, .. } => {
                ensure!(
                    rustix::process::geteuid().is_root(),
                    "only root can create block devices; run the command as root"
                );
                let id = prefix.node_id(&name.clone().unwrap_or_else(connect::system_host_name))?;
                let daemons = Daemons::new(at, cgroups.as_deref())?;
                let driver = driver.or_else(blockdev::driver_for_growth);
                let node = Arc::new(Node { cluster, prefix, id, driver, daemons, in_progress });
                let [devices, directories] = [node.clone(), node.clone()];
                spawn("devices", move || repeat("devices", || devices.resume_paused_devices()))?;
                spawn("directories", move || repeat("directories", || directories.restore_directories()))?;
                Plugin::Node(node)
            }
        };
        let (cluster, watched) = (name.clone(), plugin.clone());
        spawn("key", move || repeat("key", || check_key(&cluster, &watched).into_iter().collect()))?;
        endpoint.serve(name, role, plugin)
    }
}

impl Endpoint {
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
        daemon::notify::ready(&text);
        grpc::serve(listener, plugin, calls, &stop)
    }
}
