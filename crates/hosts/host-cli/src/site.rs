//! `site`: lists the sites, puts this host into one, and names the preferred one.

use crate::Context;
use anyhow::Result;
use host_setup::site::{self, Location};
use overview::changes::describe_preferred_site;
use overview::sites::Sites;
use serde_json::json;

/// List the sites, put this host into one, or prefer one.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage site list
  pstorage site set b
  pstorage site prefer a

A site is a server room or a building that can fail as a whole. `pstorage init` and `pstorage join` take one with --site.")]
pub struct Site {
    #[command(subcommand)]
    command: Command,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the sites, and whether the cluster would survive the loss of each.
    #[command(
        visible_alias = "ls",
        after_help = "Example:
  pstorage site list"
    )]
    List,
    /// Put this host into a site, or make it a witness.
    #[command(after_help = "Examples:
  pstorage site set b
  pstorage site set --witness

It restarts this host's servers, so run it on one host at a time. Sites take effect once all hosts with disks have one. Replicas
and metadata servers then move until they are spread evenly. Two sites need four replicas; the command says how much space that takes.")]
    Set {
        /// The name of the site.
        #[arg(value_name = "NAME", value_parser = site::parse, required_unless_present = "witness")]
        site: Option<Location>,
        /// Make this host a witness. It must have no disks.
        #[arg(long, conflicts_with = "site")]
        witness: bool,
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
    },
    /// Name the site that continues when only the link between the sites fails.
    #[command(after_help = "Examples:
  pstorage site prefer a
  pstorage site prefer --none

The site with the metadata leader continues, so the leader is kept in the preferred site. It stays elsewhere while that site is lost,
or lacks recent writes. `pstorage site list` shows whether the preferred site has the leader.")]
    Prefer {
        /// The name of the site.
        #[arg(value_name = "NAME", required_unless_present = "none")]
        site: Option<String>,
        /// Prefer no site.
        #[arg(long, conflicts_with = "site")]
        none: bool,
    },
}

impl Site {
    pub fn run(&self, context: &Context<'_>) -> Result<()> {
        match &self.command {
            Command::List => {
                let snapshot = context.cluster().hosts().sites()?;
                let sites = Sites::of(&snapshot);
                match sites.table() {
                    _ if self.json => println!("{}", operations::printed::sites::list(sites)),
                    Some(table) => {
                        table.print();
                        sites
                            .preference()
                            .map(overview::preference::describe)
                            .inspect(|line| println!("Preferred: {line}"));
                    }
                    None => {
                        println!("The cluster has no sites. To add them, run `pstorage site set NAME` on each host.")
                    }
                }
            }
            Command::Prefer { site, none: _ } => {
                context.cluster().hosts().prefer_site(site.as_deref())?;
                match self.json {
                    true => println!("{}", json!({ "preferred": site })),
                    false => println!("{}", describe_preferred_site(site.as_deref())),
                }
            }
            Command::Set { site, witness, yes } => {
                let (location, host) = (site.clone().unwrap_or(Location::Witness), session::host_name());
                let is_enabled = site::set(context.at, &location, *yes, &context.program()?, &*context.observer())?;
                match location.site() {
                    site if self.json => {
                        println!("{}", json!({ "host": host, "site": site, "witness": witness, "enabled": is_enabled }))
                    }
                    Some(site) => println!("Host `{host}` is in site `{site}`."),
                    None => println!("Host `{host}` is a witness."),
                }
            }
        }
        Ok(())
    }
}
