//! `cs remove`: drains chunk servers and removes them from the cluster, or cancels their removal.

use crate::observer::Terminal;
use anyhow::Result;
use overview::changes::{describe_cancelled, describe_draining};
use overview::servers::format_ids;
use session::cluster::ClusterSpec;
use types::CsId;

/// Remove chunk servers from the cluster permanently, after moving their replicas to other servers.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl cs remove --wait 1026 1027   drain two chunk servers and wait until they are removed
  pstorage -c mycl cs remove -U 1026            cancel the removal; replicas that have moved are not moved back

`pstorage -c mycl status` shows the ids. All data stays readable and writable during the removal. Once the last replica has
moved, the server is removed and its daemon exits. Its repository can then be deleted, and its id is never reused. Without
--wait, or if this command is interrupted, the removal continues in the background.")]
pub struct RmCs {
    /// Wait until the servers are drained and removed, and have exited.
    #[arg(long, conflicts_with = "undo")]
    wait: bool,
    /// Cancel a removal that has not completed.
    #[arg(short = 'U', long)]
    undo: bool,
    /// Proceed even if the other servers lack the space, or are too few, to hold all replicas. Replicas that cannot be
    /// moved stay on the server, which is not removed until they can. A server that is down is given up: reads of
    /// data that only it has then fail.
    #[arg(short, long, conflicts_with = "undo")]
    force: bool,
    /// Do not ask if the space is lacking.
    #[arg(short, long)]
    yes: bool,
    /// Ids of the chunk servers.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
}

pub fn rm_cs(at: &ClusterSpec, a: &RmCs) -> Result<()> {
    let cluster = Terminal::default().assuming_yes(a.yes).manage(at);
    let ids = Vec::from_iter(a.ids.iter().map(|id| CsId(*id)));
    if a.undo {
        describe_cancelled(&cluster.servers().cancel_drain(&ids)?).iter().for_each(|line| println!("{line}"));
        return Ok(());
    }
    if a.wait {
        host_cli::show_progress(|show| cluster.servers().remove(&ids, a.force, show))?;
        println!("Removed chunk servers: {}. Their repositories can be deleted.", format_ids(&ids));
    } else {
        cluster.servers().drain(&ids, a.force)?;
        describe_draining(at.name()?, &ids).iter().for_each(|line| println!("{line}"));
    }
    Ok(())
}
