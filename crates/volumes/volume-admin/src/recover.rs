//! Makes volumes usable again that a restore of the metadata has left in doubt.

mod bases;

use crate::snapshots::native::list;
use crate::volumes::inventory::Inventory;
use crate::volumes::{self, VolumeFile};
use crate::{Engines, snapshots};
use anyhow::{Context, Result};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::link::{CONNECT_TIMEOUT, Link, with_link};
use session::observer::Observer;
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

/// A clone's store and its id there.
pub type CloneMark = (u128, u32);

/// What a csnap clone is after its map has been checked.
pub enum Relinked {
    Clone(CloneMark),
    /// The map is damaged, so what can be read has to be copied into the volume.
    Damaged {
        chunk_size: u32,
    },
    /// The clone has become an ordinary volume.
    Detached,
}

/// The steps of a recovery that concern csnap stores. `name` is that of a volume.
pub trait StoreRecovery {
    /// Lets the volume's own store and that of its base be served, even if they may be out of date.
    fn accept_stale_stores(&self, recovery: &mut Recovery<'_>, name: &str) -> Result<()>;
    /// Makes a clone's map agree with the chunks that its file has. `base` is the `VOLUME@NAME` that the user has given.
    fn relink(
        &self,
        recovery: &mut Recovery<'_>,
        link: &mut Link,
        file: &VolumeFile,
        clone: CloneMark,
        base: Option<&str>,
    ) -> Result<Relinked>;
    /// Copies into a clone with a damaged map what can still be read.
    fn salvage(&self, recovery: &mut Recovery<'_>, name: &str, clone: CloneMark, chunk_size: u32) -> Result<()>;
    /// Gives up the snapshots that the volume's store has lost.
    fn check_snapshots(&self, recovery: &mut Recovery<'_>, name: &str) -> Result<()>;
}

/// The recovery of one or more volumes.
pub struct Recovery<'a> {
    engines: Engines,
    pub at: &'a ClusterSpec,
    pub options: &'a RecoverOptions,
    pub observer: &'a dyn Observer,
    /// What has been done so far, each with the name of its volume.
    actions: Vec<(String, String)>,
}

impl Recovery<'_> {
    /// Records an action for the result and in the event log.
    pub fn note(&mut self, link: &mut Link, volume: &str, action: String) {
        snapshots::report(link, volume, SnapshotEvent::Problem(format!("after the restore of the metadata, {action}")));
        self.actions.push((volume.into(), action));
    }

    /// Fails unless the user has accepted losses. `loss` says what accepting them does.
    pub fn require_consent(&self, volume: &str, problem: &str, loss: &str) -> Result<()> {
        ensure_as!(
            InvalidInput,
            self.options.accept_loss,
            "{problem}; `pstorage volume recover {volume} --accept-loss` {loss}"
        );
        Ok(())
    }

    /// Removes the volume's own fault. Its snapshots are dealt with afterwards, because they read from it.
    pub fn clear_fault(&mut self, name: &str, base: Option<&str>) -> Result<()> {
        let stores = self.engines.stores;
        let mut link = Link::open(self.at, CONNECT_TIMEOUT)?;
        let file = volumes::get_for_change(&mut link, name)?;
        let marks = volumes::marks(&mut link, file.ino)?;
        let Some(fault) = marks.restore_fault() else { return link.close() };
        let relinked = marks
            .clone
            .filter(|_| fault.clone_has_gaps)
            .map(|clone| stores.relink(self, &mut link, &file, clone, base));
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
        if fault.lacks_writes || fault.rewrite_is_outdated || fault.clone_has_gaps {
            volumes::backups::record_recovery(&mut link, file.ino)?;
        }
        volumes::change_marks(&mut link, file.ino, |marks| (marks.clone, marks.incomplete) = (clone, None))?;
        link.close()?;
        clone
            .zip(damaged_chunk_size)
            .map_or(Ok(()), |(clone, chunk_size)| stores.salvage(self, name, clone, chunk_size))
    }

    fn recover(&mut self, name: &str) -> Result<()> {
        let stores = self.engines.stores;
        let result = stores.accept_stale_stores(self, name);
        let result = result.and_then(|()| self.clear_fault(name, self.options.base.as_deref()));
        let result = result.and_then(|()| stores.check_snapshots(self, name)).and_then(|()| self.check_base(name));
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
            let marks = volumes::marks(link, volume.ino)?;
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
    engines: Engines,
    at: &ClusterSpec,
    name: Option<&str>,
    options: &RecoverOptions,
    observer: &dyn Observer,
) -> Result<Recovered> {
    let names = name.map_or_else(|| candidates(at), |name| Ok(vec![name.into()]))?;
    if options.accept_loss {
        observer.confirm("Give up the snapshots and the parts of clones that cannot be read?")?;
    }
    let mut recovery = Recovery { engines, at, options, observer, actions: Vec::new() };
    let failures = names.into_iter().filter_map(|name| recovery.recover(&name).err().map(|e| (name, e))).collect();
    Ok(Recovered { actions: recovery.actions, failures })
}
