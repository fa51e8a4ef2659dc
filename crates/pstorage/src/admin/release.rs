//! `rm-cs`: drains chunk servers and removes them from the cluster, or cancels their removal.

use anyhow::{Result, bail};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use overview::servers::format_ids;
use std::time::Duration;
use terminal::units;
use types::CsId;
use wire::jobs::Job;
use wire::names::{MetaError, MetaOp};
use wire::status::{ClusterReport, CsReport, CsState};

/// Remove chunk servers from the cluster permanently, after moving their replicas to other servers.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl rm-cs --wait 1026 1027   drain two chunk servers and wait until they are removed
  pstorage -c mycl rm-cs -U 1026            cancel the removal; replicas that have moved are not moved back

`pstorage -c mycl status` shows the ids. All data stays readable and writable during the removal. Once the last replica has
moved, the server is removed and its daemon exits. Its repository can then be deleted, and its id is never reused. Without
--wait, or if this command is interrupted, the removal continues in the background.")]
pub struct RmCs {
    /// Wait until the servers are drained and removed.
    #[arg(long, conflicts_with = "undo")]
    wait: bool,
    /// Cancel a removal that has not completed.
    #[arg(short = 'U', long)]
    undo: bool,
    /// Proceed even if the other servers lack the space, or are too few, to hold all replicas. Replicas that cannot be
    /// moved stay on the server, which is not removed until they can.
    #[arg(short, long, conflicts_with = "undo")]
    force: bool,
    /// Ids of the chunk servers.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
}

pub fn rm_cs(at: &ClusterSpec, a: &RmCs) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let ids: Vec<CsId> = a.ids.iter().map(|id| CsId(*id)).collect();
    if a.undo {
        return cancel(name, &mut link, &ids).and_then(|()| link.close());
    }
    for (i, cs) in ids.iter().enumerate() {
        if let Err(e) = link.meta(MetaOp::ReleaseCs { cs: *cs, force: a.force })? {
            let error = explain_refusal(name, *cs, false, e, &*link.status()?);
            return match &ids[..i] {
                [] => Err(error),
                before => Err(error.context(format!(
                    "only chunk servers {} are being drained (cancel with `pstorage -c {name} rm-cs -U {}`)",
                    format_ids(before),
                    before.iter().map(|cs| cs.0.to_string()).collect::<Vec<_>>().join(" ")
                ))),
            };
        }
    }
    if a.wait {
        crate::admin::jobs::follow(name, &mut link, &[Job::Release, Job::Trim], |r| are_removed(r, &ids))?;
        link.close()?;
        println!("Removed chunk servers: {}. Their repositories can be deleted.", format_ids(&ids));
        return Ok(());
    }
    link.close()?;
    println!("Draining chunk servers: {}.", format_ids(&ids));
    println!("Run `pstorage -c {name} jobs` to see the progress, or use --wait to wait for completion.");
    Ok(())
}

/// Returns the servers to service. The cluster accepts that in any state, so only the report tells what has changed.
fn cancel(name: &str, link: &mut Link, ids: &[CsId]) -> Result<()> {
    let report = link.status()?;
    let was = |cs: &CsId, state: CsState| report.cs.iter().any(|c| c.id == *cs && c.state == state);
    let (mut cancelled, mut others) = (Vec::new(), Vec::new());
    for cs in ids {
        if let Err(e) = link.meta(MetaOp::KeepCs { cs: *cs })? {
            let error = explain_refusal(name, *cs, true, e, &report);
            return Err(match cancelled[..] {
                [] => error,
                _ => error.context(format!("removal was cancelled only for chunk servers {}", format_ids(&cancelled))),
            });
        }
        if was(cs, CsState::Releasing) { cancelled.push(*cs) } else { others.push(*cs) }
    }
    if !cancelled.is_empty() {
        println!("Removal cancelled for chunk servers: {}. They accept replicas again.", format_ids(&cancelled));
    }
    if !others.is_empty() {
        println!("No removal was in progress for chunk servers: {}.", format_ids(&others));
    }
    others.retain(|cs| was(cs, CsState::Maintenance));
    if !others.is_empty() {
        println!("Maintenance ended for chunk servers: {}.", format_ids(&others));
    }
    Ok(())
}

fn explain_refusal(name: &str, cs: CsId, undo: bool, e: MetaError, r: &ClusterReport) -> anyhow::Error {
    let stays = |c: &&CsReport| c.id != cs && c.state == CsState::Active;
    let run = r.cs.iter().filter(stays).count();
    match e {
        MetaError::NoCs => anyhow::anyhow!(
            "cluster `{name}` has no chunk server {}; `pstorage -c {name} status` lists its servers",
            cs.0
        ),
        MetaError::TooFewCs => anyhow::anyhow!(
            "cannot remove chunk server {}: files need {} replicas on separate hosts, but only {run} other \
             chunk servers are running. Add one first with `pstorage -c {name} make-cs -r DIR`, or use -f to \
             leave the replicas that cannot be moved on it until they can",
            cs.0,
            r.norm
        ),
        MetaError::CsFull => {
            let holds = r.cs.iter().find(|c| c.id == cs).map_or(0, |c| c.allocated);
            let free: u64 = r.cs.iter().filter(stays).map(|c| c.capacity.saturating_sub(c.allocated)).sum();
            anyhow::anyhow!(
                "cannot remove chunk server {}: it holds {}, but the other servers have only {} free, and 5 \
                 % of each disk is reserved. Add a server first with `pstorage -c {name} make-cs -r DIR`, or \
                 delete files",
                cs.0,
                units::bytes(holds),
                units::bytes(free)
            )
        }
        e if undo => anyhow::anyhow!("cannot cancel the removal of chunk server {}: {e}", cs.0),
        e => anyhow::anyhow!("cannot remove chunk server {}: {e}", cs.0),
    }
}

/// Whether all of these servers have been removed. Fails if the removal of one was cancelled.
fn are_removed(r: &ClusterReport, ids: &[CsId]) -> Result<bool> {
    let mut there = r.cs.iter().filter(|c| ids.contains(&c.id));
    if let Some(c) = there.clone().find(|c| c.state != CsState::Releasing) {
        bail!("the removal of chunk server {} was cancelled by another command", c.id);
    }
    Ok(there.next().is_none())
}
