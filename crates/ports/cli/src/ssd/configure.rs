//! `configure-cs`: attaches, moves, resizes or drops the journal of a stopped chunk server.

use super::journal;
use crate::repo::{self, CsRepo};
use crate::{service, units};
use anyhow::{Context, Result, bail};
use std::path::PathBuf;
use types::CsId;

/// Attach, move, resize or drop the journal of a stopped chunk server.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true), after_help = "Examples:
  pstorage service csd stop /disk1/cs                   first; the journal is emptied
  pstorage configure-cs -r /disk1/cs -a /ssd -s 1024    a journal of 1 GiB on the device mounted at /ssd
  pstorage configure-cs -r /disk1/cs -m /ssd2           the same size on another device
  pstorage configure-cs -r /disk1/cs -s 512             another size in the same place
  pstorage configure-cs -r /disk1/cs -d                 beside the data again
  pstorage service csd start /disk1/cs

Change one server at a time. The new journal is made before the old one is removed, so it needs room of its own. If this command is
interrupted the server has one or the other, and starts; run it again to finish. `ls -l DIR/store/journal*` shows where it is.")]
pub struct ConfigureCs {
    /// Its repository.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Put the journal below this folder of another device; several servers may name the same one.
    #[arg(short, long, visible_short_alias = 'm', visible_alias = "move", value_name = "PATH", group = "change")]
    attach: Option<PathBuf>,
    /// Put the journal beside the data again.
    #[arg(short, long, conflicts_with = "attach", group = "change")]
    drop: bool,
    /// Size of the journal, MiB; the present one unless given.
    #[arg(short = 's', long = "journal", value_name = "MIB", group = "change")]
    size: Option<u64>,
}

/// Runs the command.
pub fn configure_cs(a: &ConfigureCs) -> Result<()> {
    let bytes = a.size.map(journal::size).transpose()?;
    let desc: CsRepo = repo::read(&a.repository, "cs.json", "make-cs")?;
    let dir = &a.repository.canonicalize()?;
    let who = format!("chunk server {} in `{}`", desc.id, dir.display());
    let _lock = repo::lock_stopped(dir, &desc)?;
    let old = journal::in_force(dir).context(who.clone())?;
    // Recovery is left to the server: what it finds has to reach the cluster with its registration.
    if !old.drained {
        bail!(
            "{who} did not stop in order, and its journal `{}` may hold writes: start it and stop it again. If the journal is \
             lost for good, {}",
            journal::path(dir, &old).display(),
            journal::give_up(&desc)
        );
    }
    let cluster = repo::cluster_id(&dir.join("cs.json"), &desc.cluster_id)?;
    let present = journal::home_of(dir, &old).filter(|_| !a.drop);
    let device = a.attach.as_deref().or(present.as_deref().and_then(|home| home.parent()));
    let home = device.map(journal::device).transpose()?.map(|d| journal::home(&d, cluster, CsId(desc.id)));
    // In between, the server's unit may reach both places: a crash can leave either in force.
    let replaced =
        journal::replace(dir, home.as_deref(), bytes.unwrap_or(old.bytes), || service::journals_changed(dir));
    replaced.and(service::journals_changed(dir)).context(who)?;
    let new = journal::in_force(dir)?;
    let (size, file) = (units::bytes(new.bytes), journal::path(dir, &new));
    println!("Chunk server {} has a journal of {size} in {}.", desc.id, file.display());
    println!("Start it with\n  pstorage service csd start {}", dir.display());
    Ok(())
}
