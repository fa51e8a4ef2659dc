//! `upgrade`: shows the versions in a cluster, and raises its feature level.

use crate::observer::{Terminal, cluster};
use anyhow::Result;
use manage::upgrade::{FEATURE_LEVEL, MetadataStatus, blockers, label};
use operations::printed;
use session::cluster::ClusterSpec;

/// Show the versions in the cluster, or finish an upgrade.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl upgrade status
  pstorage -c mycl upgrade finalize

Install the new release and restart the servers one at a time, in any order. Until `upgrade finalize`, each of them can be
rolled back. Mounts of an older release keep working afterwards.")]
pub struct Upgrade {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the version of every server and client, and what blocks `upgrade finalize`.
    #[command(after_help = "Example:\n  pstorage -c mycl upgrade status")]
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Raise the feature level to that of this release. Older releases can then no longer run a metadata server.
    #[command(after_help = "Example:\n  pstorage -c mycl upgrade finalize")]
    Finalize {
        /// Do not ask for confirmation on a terminal.
        #[arg(short, long)]
        yes: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

pub fn upgrade(at: &ClusterSpec, a: &Upgrade) -> Result<()> {
    let name = at.name()?;
    match a.command {
        Command::Status { json: true } => println!("{}", printed::cluster::upgrade(&cluster(at).upgrade().status()?)),
        Command::Status { json: false } => print_status(name, &cluster(at).upgrade().status()?),
        Command::Finalize { yes, json } => {
            let (before, status) = Terminal::default().assuming_yes(yes).manage(at).upgrade().finalize()?;
            match json {
                true => println!("{}", printed::cluster::upgrade(&status)),
                false => println!("{}", overview::changes::describe_finalized(name, before, status.level)),
            }
        }
    }
    Ok(())
}

fn print_status(name: &str, status: &MetadataStatus) {
    println!("cluster {name}: feature level {}; this release supports up to {FEATURE_LEVEL}", status.level);
    println!("\n  process                version   level  location");
    for p in &status.processes {
        let (version, level) =
            p.support.map_or(("unknown".into(), "-".into()), |s| (s.release.to_string(), s.level.to_string()));
        println!("  {:<22} {version:<9} {level:<6} {}", label(p), p.location);
    }
    let blockers = blockers(status);
    if !blockers.is_empty() {
        println!("\nThe feature level cannot be raised yet:");
        blockers.iter().for_each(|blocker| println!("  {blocker}"));
    } else if status.level < FEATURE_LEVEL {
        println!(
            "\nAll servers support feature level {FEATURE_LEVEL}. Raise it with `pstorage -c {name} upgrade finalize`."
        );
    } else {
        println!("\nThere is nothing to finalize.");
    }
}
