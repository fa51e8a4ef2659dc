//! Makes volumes usable again that a restore of the metadata has left in doubt.

mod bases;
mod clones;
mod holes;
mod snapshots;
mod stale;

use anyhow::{Context, Result};
use clones::Relinked;
use connect::cluster::ClusterSpec;
use connect::ensure_as;
use connect::inventory::Inventory;
use connect::link::{CONNECT_TIMEOUT, Link, with_link};
use connect::observer::Observer;
use connect::snapshots::native::list;
use connect::snapshots::{manage, registry};
use connect::volumes;
use wire::volume::SnapshotEvent;

#[derive(Clone, Debug, Default)]
pub struct RecoverOptions {
    /// The `VOLUME@NAME` that a clone was made from, if that is no longer known.
    pub base: Option<String>,
    /// The clone was flattened after the backup, not deleted, so its empty parts are not filled from its base.
    pub flattened: bool,
    /// Give up the snapshots and the parts of clones that cannot be read, once the observer has confirmed it.
    pub accept_loss: bool,
}

/// Each entry starts with the name of its volume.
#[derive(Debug)]
pub struct Recovered {
    pub actions: Vec<(String, String)>,
    pub failures: Vec<(String, anyhow::Error)>,
}

/// The recovery of one or more volumes.
struct Recovery<'a> {
    at: &'a ClusterSpec,
    options: &'a RecoverOptions,
    observer: &'a dyn Observer,
    /// Each with its volume.
    actions: Vec<(String, String)>,
}

impl Recovery<'_> {
    fn note(&mut self, link: &mut Link, volume: &str, action: String) {
        manage::report(link, volume, SnapshotEvent::Problem(format!("after the restore of the metadata, {action}")));
        self.actions.push((volume.into(), action));
    }

    fn require_consent(&self, volume: &str, problem: &str, loss: &str) -> Result<()> {
        ensure_as!(
            InvalidInput,
            self.options.accept_loss,
            "{problem}; `pstorage volume recover {volume} --accept-loss` {loss}"
        );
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
        if fault.lacks_writes {
            let action =
                "it has its earlier content where later writes are missing; check its file systems, or roll it back";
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
        let result = self.accept_stale_stores(name);
        let result = result.and_then(|()| self.clear_fault(name, self.options.base.as_deref()));
        let result = result.and_then(|()| self.check_snapshots(name)).and_then(|()| self.check_base(name));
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
            if marks.restore_fault().is_some()
                || marks.origin.is_some()
                || marks.clone.is_some()
                || list(link, volume.ino)?.base.is_some()
            {
                names.extend(String::from_utf8(volume.name).ok());
            }
        }
        Ok(names)
    })
}

/// Recovers one volume, or all that need it. A failure of one does not stop the others.
pub fn recover(
    at: &ClusterSpec,
    name: Option<&str>,
    options: &RecoverOptions,
    observer: &dyn Observer,
) -> Result<Recovered> {
    let names = name.map_or_else(|| candidates(at), |name| Ok(vec![name.into()]))?;
    if options.accept_loss {
        observer.confirm("Give up the snapshots and the parts of clones that cannot be read?")?;
    }
    let mut recovery = Recovery { at, options, observer, actions: Vec::new() };
    let failures = names.into_iter().filter_map(|name| recovery.recover(&name).err().map(|e| (name, e))).collect();
    Ok(Recovered { actions: recovery.actions, failures })
}
