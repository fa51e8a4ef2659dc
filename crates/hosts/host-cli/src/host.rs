//! `host`: lists and removes hosts, and checks whether they may stop. `host-manager`: runs this host's manager.

use crate::{Context, show_progress};
use anyhow::{Context as _, Result, ensure};
use host_setup::host_config::HostConfig;
use host_setup::memory::Budget;
use manage::servers::{Obstacle, STOP_REMEDY};
use operations::{destructive, printed};
use serde_json::json;
use std::process::ExitCode;
use terminal::exit::UNHEALTHY;

/// List and remove hosts, and check whether they may stop.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage host list
  pstorage host ok-to-stop host2
  pstorage host remove host3
  pstorage host memory

`pstorage join` adds a host.")]
pub struct Host {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the hosts with their servers.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage host list

A host is `degraded` if its agent or some of its servers do not respond, and `removing` until `host remove` has completed."
    )]
    List,
    /// Check whether hosts may stop now without interrupting the cluster.
    #[command(after_help = "Examples:
  pstorage host ok-to-stop host2
  until pstorage host ok-to-stop host2; do sleep 10; done

It checks that the cluster keeps its quorum, that all files stay readable and writable, and that new data can be stored. Hosts that
are in maintenance count as stopped. It changes nothing, and does not consider the guests and services on the hosts.

Exit codes: 0 they may stop; 3 they may not; 1 the check has failed.")]
    OkToStop {
        /// Host names, or the ids of single chunk servers.
        #[arg(value_name = "HOST|ID", required = true)]
        which: Vec<String>,
    },
    /// Show or set the memory that pstorage may use on this host.
    #[command(after_help = "Examples:
  pstorage host memory
  pstorage host memory 3G
  pstorage host memory auto

If the default caches and queues do not fit into the budget, they are reduced. They never exceed their defaults. With `auto`, the
budget is the host's memory, or the limit of its control group, less a quarter and at least 512 MiB for everything else. It follows
when memory is added. Give a size if guests or other programs need more than that quarter. With `off`, the defaults always apply.

`init` and `join` set `auto` on a new host. The budget is stored in /etc/pstorage/memory.")]
    Memory {
        /// A size, `auto` or `off`.
        budget: Option<Budget>,
    },
    /// Remove a host, running or dead, with its servers, its node and its key.
    #[command(
        visible_alias = "rm",
        after_help = "Example:
  pstorage host remove host3

Run it on another storage host. It moves the host's replicas and its metadata server to other hosts, and shows the progress. If it
is interrupted, repeat it. The host's name can then join again, with empty disks.

It refuses if data or the quorum would be lost, if the other hosts cannot hold all replicas, or if the host still uses volumes or
mounts. To replace one of three hosts, therefore let the new one join first. For files with more replicas than `/`, it waits until
there is a place for them."
    )]
    Remove {
        #[arg(value_name = "HOST")]
        name: String,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
        /// End a removal that has not finished, and keep the host.
        #[arg(long)]
        cancel: bool,
    },
}

impl Host {
    pub fn run(&self, context: &Context<'_>) -> Result<ExitCode> {
        match &self.command {
            Command::OkToStop { which } => return self.ok_to_stop(context, which),
            Command::Memory { budget } => crate::memory::run(context, *budget, self.json)?,
            Command::List if self.json => {
                let machines = context.cluster().hosts().list_as_machines()?;
                let rebuilds = overview::space::Rebuilds::query(&context.cluster())?;
                let hosts = Vec::from_iter(machines.iter().map(|machine| printed::cluster::host(machine, &rebuilds)));
                println!("{}", json!({ "hosts": hosts }));
            }
            Command::List => {
                let hosts = context.cluster().hosts().list()?;
                let rebuilds = overview::space::Rebuilds::query(&context.cluster())?;
                overview::hosts::table(&hosts, &rebuilds).print();
            }
            Command::Remove { name, cancel: true, .. } => {
                let message =
                    overview::changes::describe_host_kept(name, context.cluster().hosts().cancel_removal(name)?);
                match self.json {
                    true => println!("{}", json!({ "name": name, "state": "kept", "message": message })),
                    false => println!("{message}"),
                }
            }
            Command::Remove { name, yes, .. } => {
                let cluster = context.cluster_assuming_yes(*yes);
                let removed = destructive::hosts::removal(name)
                    .run(&cluster, *yes, |cluster| show_progress(|show| cluster.hosts().remove(name, show)))?;
                let mut host = overview::hosts::to_json(&removed);
                host["state"] = json!("removed");
                match self.json {
                    true => println!("{host}"),
                    false => println!("{}", overview::changes::describe_host_removed(name)),
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn ok_to_stop(&self, context: &Context<'_>, which: &[String]) -> Result<ExitCode> {
        let check = context.cluster().servers().check_stop(&Vec::from_iter(which.iter().map(String::as_str)))?;
        if self.json {
            println!("{}", overview::changes::stop_check_json(&check, Obstacle::to_string));
        } else if check.obstacles.is_empty() {
            println!("{} may stop now.", which.join(", "));
        } else {
            println!("Do not stop {} now:", which.join(", "));
            check.obstacles.iter().for_each(|obstacle| println!("  [{}] {obstacle}", obstacle.code()));
            println!("{STOP_REMEDY}.");
        }
        Ok(if check.obstacles.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
    }
}

/// Run this host's manager, which creates a metadata server here when the cluster needs one.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage host-manager

`init` and `join` start it as a service. In a cluster that `init` has created, it also raises the replicas as hosts join, replaces
a metadata server that has been down for five minutes, and stops this host's services when the host is removed.")]
pub struct HostManager {
    /// Also run the agent, the NBD gateway and the dashboard, and start them again when they fail.
    #[arg(long)]
    supervise: bool,
}

impl HostManager {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        let Some(config) = HostConfig::read()? else {
            return context
                .at
                .name()
                .and(None.context("this host is not set up; run `pstorage init` or `pstorage join`"));
        };
        let is_same = context.at.name.as_ref().is_none_or(|name| *name == config.cluster);
        ensure!(is_same, "this host is set up for cluster `{}`; omit -c", config.cluster);
        host_setup::manager::run(context.at, &config, &context.program()?, self.supervise)
    }
}
