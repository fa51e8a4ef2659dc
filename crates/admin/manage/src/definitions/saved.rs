//! Reads the directories and attributes in a backup of the metadata.

use session::files::ROOT;
use types::InodeId;
use wire::names::{DirEntry, MetaError, MetaOp, MetaOutcome};

const ENTRIES_PER_PAGE: u32 = 1024;

/// The state of a cluster when its metadata was backed up.
pub trait SavedMetadata {
    /// Answers an operation that changes nothing, as the leader would have.
    fn query(&self, op: &MetaOp) -> Result<MetaOutcome, MetaError>;
    /// Returns the HA configuration as XML. It is empty if there was none.
    fn ha_configuration(&self) -> String;
}

impl dyn SavedMetadata + '_ {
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
    pub(super) fn files_in(&self, directory: &str) -> Vec<(String, InodeId)> {
        let lookup = MetaOp::Lookup { parent: ROOT, name: directory.into() };
        let Ok(MetaOutcome::Attr { attr, .. }) = self.query(&lookup) else { return Vec::new() };
        let entries = self.entries(attr.ino).into_iter();
        entries.map(|entry| (String::from_utf8_lossy(&entry.name).into_owned(), entry.attr.ino)).collect()
    }

    /// Returns the name and the attribute of each file in a directory below the root that has it.
    pub(super) fn records(&self, directory: &str, attribute: &str) -> Vec<(String, Vec<u8>)> {
        let read = |(name, ino)| match self.query(&MetaOp::Getxattr { ino, name: attribute.into() }) {
            Ok(MetaOutcome::Body(value)) => Some((name, value)),
            _ => None,
        };
        self.files_in(directory).into_iter().filter_map(read).collect()
    }
}
