//! The command `pstorage kubernetes`.

use anyhow::{Context, Result};
use host_setup::host_config::HostConfig;
use ipnet::IpNet;
use session::cluster::{ClusterSpec, MDS_PORT};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Run a cluster inside Kubernetes. The Helm chart starts these commands.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  helm install pstorage package/helm/pstorage -n pstorage --create-namespace
  pstorage -c mycl kubernetes storage --release pstorage")]
pub struct Kubernetes {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create or join the cluster, and run this node's servers.
    #[command(after_help = "Example:
  pstorage -c mycl kubernetes storage --release pstorage --disk /dev/nvme1n1 --network 10.1.0.0/16

It runs in a privileged pod on the host's network. PSTORAGE_CONFIG names the node's data directory, and PSTORAGE_HOST_NAME the node.
One of the pods also issues the keys of the CSI driver, delays drains that would stop the storage, replaces deleted nodes, and
sets up the backups and the restore that the chart declares.")]
    Storage(Box<Options>),
    /// Do nothing until a signal arrives. A drain must evict this pod, which the storage pods can delay.
    #[command(after_help = "Example:\n  pstorage kubernetes guard")]
    Guard,
    /// Wait until this node has joined, and then serve the dashboard.
    #[command(after_help = "Example:\n  pstorage -c mycl kubernetes dashboard -- --listen 0.0.0.0")]
    Dashboard {
        /// The options of `pstorage web`.
        #[arg(last = true)]
        options: Vec<String>,
    },
}

#[derive(clap::Args, Clone)]
pub struct Options {
    /// The Helm release, with whose name the names of its objects start.
    #[arg(long, value_name = "NAME")]
    pub release: String,
    /// The name of this pod.
    #[arg(long, value_name = "NAME", env = "POD_NAME")]
    pub pod: String,
    /// The node's address in Kubernetes.
    #[arg(long, value_name = "ADDR", env = "HOST_IP", value_parser = input::address::ip)]
    pub address: IpAddr,
    /// Use the node's address in this network instead.
    #[arg(long, value_name = "CIDR")]
    pub network: Option<IpNet>,
    /// The first of three ports. Two are for the metadata server, and the third serves /livez, /readyz and /metrics.
    #[arg(long, default_value_t = MDS_PORT, value_parser = clap::value_parser!(u16).range(1..=65533))]
    pub port: u16,
    /// An empty directory, or an empty device, which is formatted. The default is a directory in the data directory.
    #[arg(long = "disk", value_name = "PATH")]
    disks: Vec<PathBuf>,
    /// A disk of one node. That node ignores --disk.
    #[arg(long = "node-disk", value_name = "NODE=PATH", value_parser = parse_node_disk)]
    pub node_disks: Vec<(String, PathBuf)>,
    /// Leave this share of the data directory's file system free. The kubelet evicts pods from a node whose disk is nearly full.
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(..100))]
    pub keep_free: u8,
    /// Never create a cluster, and wait for the nodes that have one.
    #[arg(long)]
    pub no_init: bool,
    /// The CSI driver's keys reach the volumes and directories named PREFIX-*.
    #[arg(long, default_value = "k8s")]
    pub prefix: String,
    /// How long a cordoned node is in maintenance.
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = input::duration::seconds)]
    pub maintenance: Duration,
    /// How long a deleted node may take to return, before it is removed from the cluster.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = input::duration::seconds)]
    pub replace_after: Duration,
    /// The key of a further taint that counts as a cordon, because a tool sets it before it drains a node.
    #[arg(long = "drain-taint", value_name = "KEY")]
    pub drain_taints: Vec<String>,
    /// The Secret with the encryption keys. A new cluster creates it, unless it exists. The default is RELEASE-encryption-keys.
    #[arg(long, value_name = "NAME")]
    encryption_secret: Option<String>,
}

fn parse_node_disk(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (node, path) = text.split_once('=').ok_or("expected NODE=PATH, for example worker1=/dev/sdb")?;
    Ok((node.into(), path.into()))
}

impl Options {
    pub fn disks_of(&self, node: &str) -> Vec<PathBuf> {
        let own = Vec::from_iter(self.node_disks.iter().filter(|(name, _)| name == node).map(|(_, path)| path.clone()));
        if own.is_empty() { self.disks.clone() } else { own }
    }

    pub fn encryption_secret(&self) -> String {
        self.encryption_secret.clone().unwrap_or_else(|| format!("{}-encryption-keys", self.release))
    }
}

impl Kubernetes {
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        match &self.command {
            Command::Storage(options) => crate::pod::run(at, options),
            Command::Guard => wait_until(|| false).map(drop),
            Command::Dashboard { options } => run_dashboard(at.name()?, options),
        }
    }
}

/// Returns false if a signal has arrived first.
fn wait_until(is_done: impl Fn() -> bool) -> Result<bool> {
    let stop = net::SignalFlag::install().context("failed to install signal handlers")?;
    while !stop.is_set() && !is_done() {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(!stop.is_set())
}

fn run_dashboard(cluster: &str, options: &[String]) -> Result<()> {
    let has_joined = || matches!((HostConfig::read(), session::keys::find(cluster)), (Ok(Some(_)), Ok(Some(_))));
    if !has_joined() {
        tracing::info!("waiting until this node has joined cluster `{cluster}`; see the log of its storage pod");
    }
    if !wait_until(has_joined)? {
        return Ok(());
    }
    Err(lifecycle::notify::this_program().args(["-c", cluster, "web"]).args(options).exec())
        .context("failed to run the dashboard")
}
