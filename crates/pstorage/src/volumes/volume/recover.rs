//! `volume recover`: makes volumes usable again that a restore of the metadata has left in doubt.

mod clones;
mod holes;
mod snapshots;
mod stale;

use super::{CONNECT_TIMEOUT, Outcome, with_link};
use anyhow::{Context, Result, bail, ensure};
use clones::Relinked;
use connect::cluster::ClusterSpec;
use connect::inventory::Inventory;
use connect::link::Link;
use connect::snapshots::{manage, registry};
use connect::volumes;
use serde_json::{Value, json};
use terminal::confirm::confirm;
use wire::volume::SnapshotEvent;

/// Make volumes usable again after a restore of the metadata.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl volume recover vm2
  pstorage -c mycl volume recover --all
  pstorage -c mycl volume recover vm1 --accept-loss

`status` and `metadata report` name the volumes that need this. A clone gets back what it held at the backup wherever its later
writes are missing. A LUN keeps the reservations of the backup, so first stop the initiators that have been fenced since. Without
--accept-loss, the command gives up no snapshot and puts in no zeros. Restart the volume's guest afterwards.")]
pub struct Recover {
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    name: Option<String>,
    /// Take all volumes that need it.
    #[arg(long)]
    all: bool,
    /// The snapshot that a clone was made from, if that is no longer known.
    #[arg(long, value_name = "VOLUME@NAME", conflicts_with = "all")]
    base: Option<String>,
    /// The clone was flattened after the backup, not deleted, so its empty parts are not filled from its base.
    #[arg(long, conflicts_with = "all")]
    flattened: bool,
    /// Delete snapshots that cannot be read, and give their clones zeros for what is missing. Fill the empty parts of a
    /// deleted clone from its base, and use snapshots that may have later writes. This cannot be undone.
    #[arg(long)]
    accept_loss: bool,
    /// Do not ask. Without a terminal, the command never does.
    #[arg(short, long)]
    yes: bool,
    /// Do not show progress bars.
    #[arg(short, long)]
    quiet: bool,
}

/// The recovery of one or more volumes.
struct Recovery<'a> {
    at: &'a ClusterSpec,
    options: &'a Recover,
    /// Each with its volume.
    actions: Vec<(String, String)>,
}

impl Recovery<'_> {
    fn note(&mut self, link: &mut Link, volume: &str, action: String) {
        manage::report(link, volume, SnapshotEvent::Problem(format!("after the restore of the metadata, {action}")));
        self.actions.push((volume.into(), action));
    }

    fn require_consent(&self, volume: &str, problem: &str, loss: &str) -> Result<()> {
        ensure!(self.options.accept_loss, "{problem}; `pstorage volume recover {volume} --accept-loss` {loss}");
        Ok(())
    }

    /// Removes the volume's own fault. Its snapshots are dealt with afterwards, because they read from it.
    fn clear_fault(&mut self, name: &str, base: Option<&str>) -> Result<()> {
        let mut link = Link::open(self.at, CONNECT_TIMEOUT)?;
        let file = volumes::get_for_change(&mut link, name)?;
        let marks = registry::marks(&mut link, file.ino)?;
        let Some(fault) = marks.restore_fault() else { return link.close() };
        let relinked =
            marks.clone.filter(|_| fault.clone_has_gaps).map(|clone| self.relink(&mut link, &file, clone, base));
        let (clone, damaged_chunk_size) = match relinked.transpose()? {
            None => (marks.clone, None),
            Some(Relinked::Clone(clone)) => (Some(clone), None),
            Some(Relinked::Damaged { chunk_size }) => (marks.clone, Some(chunk_size)),
            Some(Relinked::Detached) => (None, None),
        };
        if fault.rewrite_is_outdated {
            let action =
                "it keeps what its unfinished rollback, stream or import had written; check it, or roll it back";
            self.note(&mut link, name, action.into());
        }
        if fault.has_reservations {
            let action = "its LUN has the reservations of the backup, which `pstorage iscsi list` shows";
            self.note(&mut link, name, action.into());
        }
        registry::change_marks(&mut link, file.ino, |marks| (marks.clone, marks.incomplete) = (clone, None))?;
        link.close()?;
        clone.zip(damaged_chunk_size).map_or(Ok(()), |(clone, chunk_size)| self.salvage(name, clone, chunk_size))
    }

    fn recover(&mut self, name: &str) -> Result<()> {
        let result = self.accept_stale_stores(name).and_then(|()| self.clear_fault(name, self.options.base.as_deref()));
        let result = result.and_then(|()| self.check_snapshots(name));
        result.with_context(|| format!("cannot recover volume `{name}`"))
    }
}

/// Returns the volumes that may need a recovery. A clone is newer than its base's volume, and comes after it.
fn candidates(at: &ClusterSpec) -> Result<Vec<String>> {
    let mut all = Inventory::open(at)?.volumes()?;
    all.sort_by_key(|volume| volume.ino);
    with_link(at, |link| {
        let mut names = Vec::new();
        for volume in all {
            let marks = registry::marks(link, volume.ino)?;
            if marks.restore_fault().is_some() || marks.origin.is_some() || marks.clone.is_some() {
                names.extend(String::from_utf8(volume.name).ok());
            }
        }
        Ok(names)
    })
}

pub fn recover(at: &ClusterSpec, a: &Recover, as_json: bool) -> Result<()> {
    let names = a.name.clone().map_or_else(|| candidates(at), |name| Ok(vec![name]))?;
    confirm("Give up the snapshots and the parts of clones that cannot be read?", a.yes || !a.accept_loss)?;
    let mut recovery = Recovery { at, options: a, actions: Vec::new() };
    let mut failures: Vec<_> = names.iter().filter_map(|name| Some((name, recovery.recover(name).err()?))).collect();
    let json = json!({
        "actions": recovery.actions.iter().map(|(name, text)| json!({ "volume": name, "action": text })).collect::<Value>(),
        "failed": failures.iter().map(|(name, e)| json!({ "volume": name, "error": format!("{e:#}") })).collect::<Value>(),
    });
    if as_json || recovery.actions.is_empty() && failures.is_empty() {
        Outcome { text: "Nothing needs to be recovered.".into(), json }.print(as_json);
    } else {
        recovery.actions.iter().for_each(|(volume, action)| println!("Volume `{volume}`: {action}."));
    }
    if failures.len() > 1 {
        failures.iter().for_each(|(_, error)| eprintln!("pstorage: {error:#}"));
        bail!("{} volumes have not been recovered", failures.len());
    }
    failures.pop().map_or(Ok(()), |(_, error)| Err(error))
}
