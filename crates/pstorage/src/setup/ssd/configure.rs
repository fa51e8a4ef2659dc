//! `configure-cs`: attaches, moves, resizes or drops the journal of a stopped chunk server.

use crate::setup::service;
use anyhow::{Context, Result, bail};
use daemon::journal;
use daemon::repo::{self, CsRepo};
use std::path::PathBuf;
use terminal::units;
use types::CsId;

/// Attach, move, resize or drop the journal of a stopped chunk server.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true), after_help = "Examples:
  pstorage service csd stop /disk1/cs                   stop the server first, which drains its journal
  pstorage configure-cs -r /disk1/cs -a /ssd -s 1G      put a 1 GiB journal on the device mounted at /ssd
  pstorage configure-cs -r /disk1/cs -m /ssd2           move the journal to another device
  pstorage configure-cs -r /disk1/cs -s 512M            resize the journal in place
  pstorage configure-cs -r /disk1/cs -d                 move the journal back to the data disk
  pstorage service csd start /disk1/cs

Change one server at a time. The new journal is created before the old one is removed, so there must be space for both. If the
command is interrupted, the server can still start with one of the two; run the command again to finish.
`ls -l DIR/store/journal*` shows the journal's location.")]
pub struct ConfigureCs {
    /// Repository directory of the chunk server.
    #[arg(short = 'r', long = "repository", value_name = "DIR")]
    repository: PathBuf,
    /// Put the journal below this directory on another device. Several servers can share the directory.
    #[arg(short, long, visible_short_alias = 'm', visible_alias = "move", value_name = "PATH", group = "change")]
    attach: Option<PathBuf>,
    /// Move the journal back to the data disk.
    #[arg(short, long, conflicts_with = "attach", group = "change")]
    drop: bool,
    /// Journal size, such as 1G, or a number of MiB. Defaults to the current size.
    #[arg(short = 's', long = "journal-size", alias = "journal", value_name = "SIZE", value_parser = input::size::mebibytes, group = "change")]
    size: Option<u64>,
}

pub fn configure_cs(a: &ConfigureCs) -> Result<()> {
    let bytes = a.size.map(journal::size).transpose()?;
    let desc: CsRepo = repo::read(&a.repository, "cs.json", "make-cs")?;
    let dir = &a.repository.canonicalize()?;
    let who = format!("chunk server {} in `{}`", desc.id, dir.display());
    let _lock = repo::lock_stopped(dir, &desc)?;
    let old = journal::active(dir).context(who.clone())?;
    // Leave recovery to the server, because it must report what it finds to the cluster when it registers.
    if !old.drained {
        bail!(
            "{who} was not shut down cleanly, and its journal `{}` may still hold writes; start the server \
             and stop it again. If the journal is permanently lost, {}",
            journal::path(dir, &old).display(),
            journal::lost_journal_hint(&desc)
        );
    }
    let cluster = repo::cluster_id(&dir.join("cs.json"), &desc.cluster_id)?;
    let present = journal::external_dir(dir, &old).filter(|_| !a.drop);
    let device = a.attach.as_deref().or(present.as_deref().and_then(|home| home.parent()));
    let home = device.map(journal::device).transpose()?.map(|d| journal::server_dir(&d, cluster, CsId(desc.id)));
    // During the switch the server's unit gets access to both locations, because a crash can leave either journal
    // active.
    let replaced =
        journal::replace(dir, home.as_deref(), bytes.unwrap_or(old.bytes), || service::update_journal_dirs(dir));
    replaced.and(service::update_journal_dirs(dir)).context(who)?;
    let new = journal::active(dir)?;
    let (size, file) = (units::bytes(new.bytes), journal::path(dir, &new));
    println!("Chunk server {} has a journal of {size} in {}.", desc.id, file.display());
    println!("Start it with\n  pstorage service csd start {}", dir.display());
    Ok(())
}
