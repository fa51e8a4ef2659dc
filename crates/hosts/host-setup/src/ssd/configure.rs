//! Attaches, moves, resizes or drops the journal of a stopped chunk server.

use crate::service;
use anyhow::{Context, Result, bail};
use daemon::journal;
use daemon::repo::{self, CsRepo};
use session::observer::Observer;
use std::path::{Path, PathBuf};
use types::CsId;

#[derive(Clone, Debug)]
pub struct JournalChange {
    pub place: JournalPlace,
    /// The new size in MiB. Defaults to the current size.
    pub size: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalPlace {
    Unchanged,
    DataDisk,
    /// Below this directory on another device.
    Device(PathBuf),
}

/// A chunk server's active journal.
#[derive(Clone, Debug)]
pub struct Journal {
    pub cs: CsId,
    /// The canonical path of the server's repository.
    pub repository: PathBuf,
    pub file: PathBuf,
    pub bytes: u64,
}

/// Replaces the journal. After an interruption the server can start with either the old or the new one.
pub fn configure_journal(repository: &Path, a: &JournalChange, observer: &dyn Observer) -> Result<Journal> {
    let bytes = a.size.map(journal::size).transpose()?;
    let desc: CsRepo = repo::read(repository, "cs.json", "cs create")?;
    let dir = &repository.canonicalize()?;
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
    let present = journal::external_dir(dir, &old);
    let device = match &a.place {
        JournalPlace::Unchanged => present.as_deref().and_then(Path::parent),
        JournalPlace::DataDisk => None,
        JournalPlace::Device(path) => Some(path.as_path()),
    };
    let home = device.map(journal::device).transpose()?.map(|d| journal::server_dir(&d, cluster, CsId(desc.id)));
    // During the switch the server's unit gets access to both locations, because a crash can leave either journal
    // active.
    let replaced = journal::replace(dir, home.as_deref(), bytes.unwrap_or(old.bytes), || {
        service::update_journal_dirs(dir, observer)
    });
    replaced.and(service::update_journal_dirs(dir, observer)).context(who)?;
    let new = journal::active(dir)?;
    Ok(Journal { cs: CsId(desc.id), repository: dir.clone(), file: journal::path(dir, &new), bytes: new.bytes })
}
