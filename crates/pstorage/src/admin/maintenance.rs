//! `maintenance`: marks chunk servers as temporarily offline, so that their data is not re-replicated.

use anyhow::{Result, bail, ensure};
use connect::cluster::ClusterSpec;
use connect::link::Link;
use overview::servers::format_ids;
use std::time::Duration;
use types::CsId;
use wire::names::MetaOp;
use wire::status::CsState;

/// Put chunk servers into maintenance, so that their data is not re-replicated however long they are offline.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl maintenance host2          all chunk servers of a host, before shutting it down
  pstorage -c mycl maintenance --end host2    once the host is back
  pstorage -c mycl maintenance 1026 1027      specific chunk servers

Servers in maintenance keep serving requests while they run. While they are offline, their chunks have one replica fewer, and
when they return they resync the writes that they missed. A chunk that is down to one replica is re-replicated without waiting.")]
pub struct Maintenance {
    /// End maintenance. If the servers stay down, their data is re-replicated after `mds.wd.offline_tout` as usual.
    #[arg(long)]
    end: bool,
    /// Chunk server ids or host names, as shown by `stat`.
    #[arg(value_name = "ID|HOST", required = true)]
    which: Vec<String>,
}

pub fn maintenance(at: &ClusterSpec, a: &Maintenance) -> Result<()> {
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
            "`{word}` is being removed; cancel that first with `pstorage -c {name} rm-cs -U {}`",
            named[0].id
        );
    }
    for cs in ids.iter().copied() {
        if let Err(e) = link.meta(if a.end { MetaOp::KeepCs { cs } } else { MetaOp::MaintainCs { cs } })? {
            bail!(
                "failed to change chunk server {cs}: {e}; run `pstorage -c {name} status` to see the state \
                 of all servers"
            );
        }
    }
    link.close()?;
    if a.end {
        println!("Maintenance ended for chunk servers: {}.", format_ids(&ids));
        return Ok(());
    }
    println!("Chunk servers in maintenance: {}.", format_ids(&ids));
    let which = shlex::try_join(a.which.iter().map(String::as_str))?;
    println!("When finished, run: pstorage -c {name} maintenance --end {which}");
    if report.single + report.degraded + report.standby + report.blocked > 0 {
        eprintln!(
            "pstorage: some chunks are already degraded or have only one replica; check `pstorage -c {name} \
             status` before stopping a server"
        );
    }
    Ok(())
}
