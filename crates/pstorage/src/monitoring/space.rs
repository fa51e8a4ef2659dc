//! `space`: shows what holds the used disk space.

use crate::observer::cluster;
use anyhow::Result;
use operations::SpaceBreakdown;
use overview::breakdown;
use serde_json::json;
use session::cluster::ClusterSpec;

/// The parts that the table shows without `--all`.
const PARTS_SHOWN: usize = 20;

/// Show what holds the used disk space, and what deleting it would free.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl space              all volumes, and the directories in the root
  pstorage -c mycl space /office      the subdirectories of /office
  pstorage -c mycl space --json | jq '.parts[0]'

The first table divides the space by its holders, such as live data, snapshots and deleted volumes. The second divides each holder
by volume and directory. USED includes all replicas and shards. FREEABLE is the part that is certain to return when that holder is
deleted; other holders may share the rest.

The command asks the chunk servers about every chunk. It does not disturb guests or mounts.")]
pub struct Space {
    /// A directory in the cluster.
    #[arg(default_value = "/")]
    directory: String,
    /// List all volumes and directories, not only the 20 largest parts.
    #[arg(long)]
    all: bool,
    /// Print JSON, with all parts.
    #[arg(long)]
    json: bool,
}

pub fn space(at: &ClusterSpec, a: &Space) -> Result<()> {
    let cluster = cluster(at);
    let all = cluster.space(&a.directory, if a.all || a.json { usize::MAX } else { PARTS_SHOWN })?;
    breakdown::unmeasured(&all).iter().for_each(|warning| cluster.observer().warn(warning));
    if a.json {
        println!("{}", json!(SpaceBreakdown::from(all)));
    } else {
        breakdown::lines(&all).iter().for_each(|line| println!("{line}"));
    }
    Ok(())
}
