//! Reads the directories and attributes in a backup of the metadata.

use crate::backups::{Backup, Target};
use crate::{Observer, Result, metadata_file};
use meta_state::State;
use session::files::ROOT;
use std::path::Path;
use types::InodeId;
use wire::details::{Space, Usage};
use wire::names::{DirEntry, MetaError, MetaOp, MetaOutcome};

const ENTRIES_PER_PAGE: u32 = 1024;

/// The state of a cluster when its metadata was backed up. All of it is in memory.
pub struct SavedMetadata(pub State);

impl SavedMetadata {
    /// Reads a file of `pstorage metadata backup`.
    pub fn open(path: &Path, observer: &dyn Observer) -> Result<SavedMetadata> {
        Ok(SavedMetadata(metadata_file::read(path, observer)?.state))
    }

    /// Reads the newest backup of the metadata in a target.
    pub fn download(target: &Target, observer: &dyn Observer) -> Result<(Backup, SavedMetadata)> {
        Ok(target.read_metadata(|path| Ok(SavedMetadata::open(path, observer)?))?)
    }

    /// Answers an operation that changes nothing, as the leader would have.
    pub(super) fn query(&self, op: &MetaOp) -> std::result::Result<MetaOutcome, MetaError> {
        match *op {
            // Only a leader knows the space of the servers.
            MetaOp::Space { ino } => {
                let quotas = self.0.quotas(ino);
                Ok(MetaOutcome::Space(Space { total: 0, free: 0, files: 0, used: Usage::default(), quotas }))
            }
            _ => self.0.query(op),
        }
    }

    /// Returns the HA configuration as XML. It is empty if there was none.
    pub(super) fn ha_configuration(&self) -> String {
        self.0.coordination().ha_update(Default::default()).configuration.map(|stored| stored.xml).unwrap_or_default()
    }

    pub(super) fn entries(&self, ino: InodeId) -> Vec<DirEntry> {
        let mut all: Vec<DirEntry> = Vec::new();
        loop {
            let after = all.last().map(|entry| entry.name.clone()).unwrap_or_default();
            match self.query(&MetaOp::Readdir { ino, after, limit: ENTRIES_PER_PAGE }) {
                Ok(MetaOutcome::Names { entries, .. }) if !entries.is_empty() => all.extend(entries),
                _ => return all,
            }
        }
    }

    /// Returns the names and files in a directory below the root.
    pub fn files_in(&self, directory: &str) -> Vec<(String, InodeId)> {
        let lookup = MetaOp::Lookup { parent: ROOT, name: directory.into() };
        let Ok(MetaOutcome::Attr { attr, .. }) = self.query(&lookup) else { return Vec::new() };
        let entries = self.entries(attr.ino).into_iter();
        entries.map(|entry| (String::from_utf8_lossy(&entry.name).into_owned(), entry.attr.ino)).collect()
    }

    pub fn xattr(&self, ino: InodeId, name: &str) -> Option<Vec<u8>> {
        match self.query(&MetaOp::Getxattr { ino, name: name.into() }) {
            Ok(MetaOutcome::Body(value)) => Some(value),
            _ => None,
        }
    }

    /// Returns the name and the attribute of each file in a directory below the root that has it.
    pub(super) fn records(&self, directory: &str, attribute: &str) -> Vec<(String, Vec<u8>)> {
        let read = |(name, ino)| Some((name, self.xattr(ino, attribute)?));
        self.files_in(directory).into_iter().filter_map(read).collect()
    }
}
