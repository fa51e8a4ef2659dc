//! `maintenance`: chunk servers that will be away are waited for.

use crate::cluster::At;
use crate::link::Link;
use crate::release::list;
use anyhow::{Result, bail, ensure};
use std::time::Duration;
use types::CsId;
use wire::names::MetaOp;
use wire::status::CsState;

/// Say that chunk servers will be away: their copies are not made anew elsewhere, however long it takes.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl maintenance host2          all chunk servers of a host, before it is switched off
  pstorage -c mycl maintenance --end host2    when it is back
  pstorage -c mycl maintenance 1026 1027      by their ids

They serve as long as they run. While they are away files have a copy less, and when they are back they fetch what was written
meanwhile. A chunk whose view is down to one copy does not wait for them.")]
pub struct Maintenance {
    /// It is over: they are done without after `mds.wd.offline_tout`, as all others.
    #[arg(long)]
    end: bool,
    /// Ids of chunk servers, or names of hosts, as `stat` shows them.
    #[arg(value_name = "ID|HOST", required = true)]
    which: Vec<String>,
}

pub fn maintenance(at: &At, a: &Maintenance) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, Duration::from_secs(10))?;
    let report = link.status()?;
    let mut ids: Vec<CsId> = vec![];
    for word in &a.which {
        let named: Vec<_> = report.cs.iter().filter(|c| c.host == *word || c.id.0.to_string() == *word).collect();
        ensure!(
            !named.is_empty(),
            "cluster `{name}` has no chunk server or host `{word}`; see `pstorage -c {name} stat`"
        );
        let before = ids.len();
        ids.extend(named.iter().filter(|c| c.state != CsState::Releasing).map(|c| c.id));
        ensure!(
            ids.len() > before,
            "`{word}` is being released; `pstorage -c {name} rm-cs -U {}` lets it stay",
            named[0].id
        );
    }
    for cs in ids.iter().copied() {
        if let Err(e) = link.meta(if a.end { MetaOp::KeepCs { cs } } else { MetaOp::MaintainCs { cs } })? {
            bail!("chunk server {cs}: {e}; `pstorage -c {name} status` shows how it stands with all of them");
        }
    }
    link.close()?;
    if a.end {
        println!("Chunk servers whose maintenance is over: {}.", list(&ids));
        return Ok(());
    }
    println!("Chunk servers in maintenance: {}.", list(&ids));
    println!("Afterwards: pstorage -c {name} maintenance --end {}", a.which.join(" "));
    if report.single + report.degraded + report.standby + report.blocked > 0 {
        eprintln!(
            "pstorage: some chunks have one copy or lack some already: see `pstorage -c {name} status` before you stop a server"
        );
    }
    Ok(())
}
