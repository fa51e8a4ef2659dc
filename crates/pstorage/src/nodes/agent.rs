//! `agent`: runs this host's agent.

use anyhow::Result;
use lifecycle::observe::Ports;
use session::cluster::ClusterSpec;
use std::net::IpAddr;
use std::path::PathBuf;

/// Run this host's agent, which makes the host a node with service groups and locks.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl agent
  pstorage -c mycl agent -a 10.0.0.1 -a 10.1.0.1     a host on two networks
  pstorage -c mycl agent --node db1                  at the first start: use another name than the host name

`systemctl enable --now pstorage-agent` runs it as a service. The first start stores the node's name in clusters/NAME/node in the
configuration directory. The agent waits for the cluster as long as it takes.

On SIGTERM the agent moves its HA resources away, asks its programs to finish, and leaves the cluster. If it is cut off while they
hold locks or run resources, or is killed and not started again within two seconds, the cluster may fence the node: all mounts and
gateways on this host stop. They return once the node has rejoined, except for mapped devices, and not for the programs and local
guests that were using them.")]
pub struct AgentArgs {
    /// An address at which other nodes reach this one's services. Defaults to those that lead to the metadata servers.
    #[arg(short, long, value_name = "ADDR", value_parser = input::address::ip, value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// Append log messages to FILE.
    #[arg(short, long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Serve Prometheus metrics on the first free port of this range.
    #[arg(long, value_name = "ADDR:PORT[-PORT]")]
    metrics: Option<Ports>,
    /// Do not start the HA manager. The node runs no HA resources, unless `ha-manager` is started separately.
    #[arg(long)]
    no_ha: bool,
    /// Do not start `disk monitor`, because it runs separately.
    #[arg(long)]
    no_disk_monitor: bool,
    /// Do not start `backup scheduler`, because it runs separately or this host should make no backups.
    #[arg(long)]
    no_backups: bool,
    /// Do not start `mirror service`, because it runs separately or this host should carry no mirror traffic.
    #[arg(long)]
    no_mirroring: bool,
    /// Take SIGINT for the start of a restart: exit, and leave the HA resources running for the next agent.
    #[arg(long)]
    restart_on_interrupt: bool,
    /// Stop when the parent process exits.
    #[arg(long)]
    exit_with_parent: bool,
    /// Run a further node on this machine, which has only the processes that name it with --node.
    #[arg(long, hide = true)]
    simulated: bool,
}

pub fn agent(at: &ClusterSpec, a: AgentArgs) -> Result<()> {
    let AgentArgs {
        address,
        log,
        metrics,
        no_ha,
        no_disk_monitor,
        no_backups,
        no_mirroring,
        restart_on_interrupt,
        exit_with_parent,
        simulated,
    } = a;
    let options = node_agent::Options {
        addresses: address,
        log,
        metrics,
        no_ha,
        no_disk_monitor,
        no_backups,
        no_mirroring,
        restart_on_interrupt,
        exit_with_parent,
        simulated,
    };
    node_agent::run(at, &options)
}
