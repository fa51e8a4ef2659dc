//! `rm-cs`: chunk servers give up their copies to others and leave, or stay after all.

use crate::cluster::At;
use crate::link::Link;
use crate::units;
use anyhow::{Result, bail};
use std::time::Duration;
use types::CsId;
use wire::jobs::Job;
use wire::names::{MetaError, MetaOp};
use wire::status::{ClusterReport, CsReport, CsState};

/// Take chunk servers out of the cluster: their copies are made anew on others, then they are dropped for ever.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl rm-cs --wait 1026 1027   release two chunk servers and wait until they hold nothing
  pstorage -c mycl rm-cs -U 1026            let it stay after all; what has gone elsewhere stays there

Ids are shown by `pstorage -c mycl status`. Everything stays readable and writable meanwhile. When the last copy has gone, the
server is dropped and its daemon ends; its folder can be removed, and its id is never given again. Without --wait, or when
this command is broken off, the work goes on by itself.")]
pub struct RmCs {
    /// Wait until they hold nothing any more.
    #[arg(long, conflicts_with = "undo")]
    wait: bool,
    /// Undo a release that is not complete.
    #[arg(short = 'U', long)]
    undo: bool,
    /// Also where the others have no room for everything, or are too few for all the copies that files want. What finds no
    /// other place stays, and the server with it, until there is one.
    #[arg(short, long, conflicts_with = "undo")]
    force: bool,
    /// Their ids.
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
}

pub fn rm_cs(at: &At, a: &RmCs) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let ids: Vec<CsId> = a.ids.iter().map(|id| CsId(*id)).collect();
    for (i, cs) in ids.iter().enumerate() {
        let op = if a.undo { MetaOp::KeepCs { cs: *cs } } else { MetaOp::ReleaseCs { cs: *cs, force: a.force } };
        if let Err(e) = link.meta(op)? {
            let error = refused(name, *cs, a.undo, e, &*link.status()?);
            return match &ids[..i] {
                [] => Err(error),
                before if a.undo => Err(error.context(format!("{} stay, and no other", list(before)))),
                before => Err(error.context(format!(
                    "of the chunk servers named, {} give up their copies now (`pstorage -c {name} rm-cs -U {}` lets them stay), and \
                     no other",
                    list(before),
                    before.iter().map(|cs| cs.0.to_string()).collect::<Vec<_>>().join(" ")
                ))),
            };
        }
    }
    if a.undo {
        link.close()?;
        println!("Chunk servers that stay: {}. They take copies again.", list(&ids));
        return Ok(());
    }
    if a.wait {
        crate::jobs::follow(name, &mut link, &[Job::Release, Job::Trim], |r| gone(r, &ids))?;
        link.close()?;
        println!("Chunk servers that were dropped: {}. Their folders can be removed.", list(&ids));
        return Ok(());
    }
    link.close()?;
    println!("Chunk servers that give up their copies: {}.", list(&ids));
    println!("How far they are is shown by `pstorage -c {name} jobs`; with --wait this command waits for the end.");
    Ok(())
}

/// Ids as people read them.
pub fn list(ids: &[CsId]) -> String {
    ids.iter().map(|cs| cs.0.to_string()).collect::<Vec<_>>().join(", ")
}

fn refused(name: &str, cs: CsId, undo: bool, e: MetaError, r: &ClusterReport) -> anyhow::Error {
    let stays = |c: &&CsReport| c.id != cs && c.state == CsState::Active;
    let run = r.cs.iter().filter(stays).count();
    match e {
        MetaError::NoCs => anyhow::anyhow!(
            "cluster `{name}` has no chunk server {}; see `pstorage -c {name} status` for those it has",
            cs.0
        ),
        MetaError::TooFewCs => anyhow::anyhow!(
            "chunk server {} cannot leave: files want {} copies on hosts of their own, and {run} other chunk servers run. Add one \
             first with `pstorage -c {name} make-cs -r DIR`, or release it with -f: copies that find no other place stay on it until there is one",
            cs.0,
            r.norm
        ),
        MetaError::CsFull => {
            let holds = r.cs.iter().find(|c| c.id == cs).map_or(0, |c| c.allocated);
            let free: u64 = r.cs.iter().filter(stays).map(|c| c.capacity.saturating_sub(c.allocated)).sum();
            anyhow::anyhow!(
                "chunk server {} cannot leave: it holds {}, and the others have {} free, of which a twentieth of each disk is kept. \
                 Add one first with `pstorage -c {name} make-cs -r DIR`, or remove files",
                cs.0,
                units::bytes(holds),
                units::bytes(free)
            )
        }
        e if undo => anyhow::anyhow!("chunk server {} cannot stay: {e}", cs.0),
        e => anyhow::anyhow!("chunk server {} cannot leave: {e}", cs.0),
    }
}

/// Have all of these been dropped? An error if one of them is not going to be.
fn gone(r: &ClusterReport, ids: &[CsId]) -> Result<bool> {
    let mut there = r.cs.iter().filter(|c| ids.contains(&c.id));
    if let Some(c) = there.clone().find(|c| c.state != CsState::Releasing) {
        bail!("chunk server {} stays: somebody undid its release", c.id);
    }
    Ok(there.next().is_none())
}
