//! `node`: lists, fences, unfences and removes nodes.

use crate::observer::cluster;
use crate::volumes::volume::Outcome;
use anyhow::Result;
use manage::nodes::FenceOptions;
use operations::{destructive, printed};
use overview::nodes;
use serde_json::json;
use session::cluster::ClusterSpec;
use session::leader::{self, Leader};
use std::time::Duration;
use wire::coordination::query::{Overview, Query};

/// List, fence and unfence nodes: the hosts that run an agent.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl node list
  pstorage -c mycl node fence host2
  pstorage -c mycl node unfence host2")]
pub struct Node {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the nodes and their states.
    #[command(visible_alias = "ls", after_help = "Example:\n  pstorage -c mycl node list")]
    List,
    /// Shut a node out of the storage, and release its locks and group memberships.
    #[command(after_help = "Examples:
  pstorage -c mycl node fence host2
  pstorage -c mycl node fence host2 --powered-off

The command returns when no write from the node can take effect any more. The node's mounts and gateways exit, and their
unacknowledged writes are discarded. Its metadata and chunk servers keep running. The node stays out until `node unfence`.

If the command is interrupted or times out, the fence continues.")]
    Fence {
        #[arg(value_name = "NODE")]
        name: String,
        /// Confirm that the host is off, so that the fence waits neither for its lease nor for chunk servers. If it is
        /// still running, this can corrupt data.
        #[arg(long)]
        powered_off: bool,
        /// Give up waiting after this time, such as 30s.
        #[arg(long, value_name = "TIME", value_parser = input::duration::seconds)]
        timeout: Option<Duration>,
    },
    /// Let a fenced node use the storage and rejoin.
    #[command(after_help = "Example:
  pstorage -c mycl node unfence host2

Mounts and gateways that ran on the node when it was fenced stay out. Start them again.")]
    Unfence {
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Forget a node whose agent has stopped. Its id is never used again.
    #[command(visible_alias = "rm", after_help = "Example:\n  pstorage -c mycl node remove host2")]
    Remove {
        #[arg(value_name = "NODE")]
        name: String,
        /// Do not ask for confirmation, and do not warn in a script.
        #[arg(short, long)]
        yes: bool,
    },
}

fn list(o: &Overview, as_json: bool) {
    if as_json {
        return println!("{}", printed::nodes::list(o));
    } else if o.nodes.is_empty() {
        return println!("There are no nodes. Start `pstorage agent` on each host.");
    }
    nodes::table(o).print();
    for (node, delay) in o.nodes.iter().filter_map(|node| Some((node, node.fence_delay.as_ref()?))) {
        println!("The fence of {} is waiting, because {}.", node.name, leader::explain_delay(delay));
    }
}

pub fn node(at: &ClusterSpec, a: &Node) -> Result<()> {
    let cluster = cluster(at);
    let (name, state) = match &a.command {
        Command::List => return Ok(cluster.nodes().list().map(|overview| list(&overview, a.json))?),
        Command::Fence { name, powered_off, timeout } => {
            cluster.nodes().fence(name, FenceOptions { is_powered_off: *powered_off, timeout: *timeout })?;
            (name, "fenced")
        }
        Command::Unfence { name } => {
            cluster.nodes().unfence(name)?;
            (name, "unfenced")
        }
        Command::Remove { name, yes } => {
            destructive::ha::node_removal(name).run(&cluster, *yes, |cluster| Ok(cluster.nodes().remove(name)?))?;
            (name, "removed")
        }
    };
    Outcome { text: format!("Node `{name}` is {state}."), json: json!({ "name": name, "state": state }) }.print(a.json);
    Ok(())
}
/// Repeats a request until its work is done.
pub fn complete(leader: &mut Leader, query: &Query, timeout: Option<Duration>) -> Result<()> {
    leader.complete(query, timeout, &crate::observer::Terminal::default())
}
