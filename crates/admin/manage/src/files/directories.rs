//! Creates, lists and removes the directories that a program hands out, each with a quota.

use super::{Files, QuotaReport};
use crate::Result;
use crate::volumes::{Claim, claims};
use session::link::Link;
use transfer::path;
use types::InodeId;
use volume_admin::volumes;
use wire::names::{FileKind, MetaError, MetaOp, NewInode};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subdirectory {
    pub name: String,
    /// The directory's own limit on bytes, or 0 if it has none.
    pub quota: u64,
}

/// In all of these, `parent` is the name of a directory below the root.
impl Files<'_> {
    /// Creates a directory that every user of a mount of it can write, unless it exists. A missing parent is created for root
    /// alone.
    pub fn create_subdirectory(&self, parent: &str, name: &str) -> Result<()> {
        self.0.with_link(|link| {
            let parent = volumes::create_directory(link, parent)?;
            let new = NewInode { mode: 0o777, uid: 0, gid: 0, mtime: None, exact: true };
            match link.meta(MetaOp::Mkdir { parent, name: name.into(), new })? {
                Ok(_) | Err(MetaError::Exists) => Ok(()),
                Err(e) => Err(e.into()),
            }
        })
    }

    pub fn subdirectory(&self, parent: &str, name: &str) -> Result<Option<Subdirectory>> {
        self.0.with_link(|link| find(link, parent, name)?.map(|ino| describe(link, name.into(), ino)).transpose())
    }

    /// Returns the space of the running servers that suit a directory's replicas and tier, or `None` if it does not exist.
    pub fn subdirectory_space(&self, parent: &str, name: &str) -> Result<Option<wire::details::Space>> {
        self.0.with_link(|link| find(link, parent, name)?.map(|ino| crate::volumes::space_of(link, ino)).transpose())
    }

    /// Returns `None` if the directory has no record, or does not exist.
    pub fn subdirectory_claim(&self, parent: &str, name: &str) -> Result<Option<Claim>> {
        self.0.with_link(|link| find(link, parent, name)?.map_or(Ok(None), |ino| claims::read(link, ino)))
    }

    /// Does nothing if the directory does not exist.
    pub fn record_subdirectory_claim(&self, parent: &str, name: &str, claim: &Claim) -> Result<()> {
        self.0.with_link(|link| find(link, parent, name)?.map_or(Ok(()), |ino| claims::write(link, ino, claim)))
    }

    /// Returns the directories whose names start with `prefix` and are longer than it, sorted by name.
    pub fn subdirectories(&self, parent: &str, prefix: &str) -> Result<Vec<Subdirectory>> {
        self.0.with_link(|link| {
            let Some(parent) = volumes::directory(link, parent)? else { return Ok(Vec::new()) };
            let entries = path::list_with_prefix(link, parent, prefix.as_bytes())?;
            let directories = entries.into_iter().filter(|entry| entry.attr.kind == FileKind::Dir);
            directories
                .map(|entry| describe(link, String::from_utf8_lossy(&entry.name).into(), entry.attr.ino))
                .collect()
        })
    }

    /// Removes a directory with everything in it, and returns whether it existed. An interrupted call can be repeated.
    pub fn remove_subdirectory(&self, parent: &str, name: &str) -> Result<bool> {
        self.0.with_link(|link| match find(link, parent, name)? {
            Some(_) => transfer::remove(link, &format!("/{parent}/{name}"), true).map(|()| true),
            None => Ok(false),
        })
    }
}

pub(super) fn find(link: &mut Link, parent: &str, name: &str) -> anyhow::Result<Option<InodeId>> {
    let Some(parent) = volumes::directory(link, parent)? else { return Ok(None) };
    Ok(volumes::lookup(link, parent, name)?.filter(|(kind, _)| *kind == FileKind::Dir).map(|(_, found)| found.ino))
}

fn describe(link: &mut Link, name: String, ino: InodeId) -> anyhow::Result<Subdirectory> {
    Ok(Subdirectory { name, quota: QuotaReport::fetch(link, ino)?.map_or(0, |report| report.limit.bytes) })
}
