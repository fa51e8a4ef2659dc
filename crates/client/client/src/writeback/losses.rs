//! Acknowledged changes that were lost, until the applications have been told.

use super::tree::EntryName;
use crate::op::ClientError;
use std::collections::BTreeMap;
use types::InodeId;

/// Beyond this many inodes or names, those of earlier losses are dropped.
const REMEMBERED_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The next flush of anything fails, because it stands for all earlier changes.
    unreported: Option<ClientError>,
    /// The next write-out or flush of each of these fails.
    inodes: BTreeMap<InodeId, ClientError>,
    /// Files whose content was lost. Their next rename fails, so that they replace no intact file.
    names: BTreeMap<EntryName, InodeId>,
}

impl Losses {
    pub const ERROR: ClientError = ClientError::LeaseLost;

    pub fn record(&mut self, inodes: Vec<InodeId>, error: ClientError) {
        if self.inodes.len() > REMEMBERED_MAX {
            self.inodes.clear();
        }
        self.unreported.get_or_insert(error);
        self.inodes.extend(inodes.into_iter().map(|ino| (ino, error)));
    }
    pub fn record_names(&mut self, names: impl IntoIterator<Item = (EntryName, InodeId)>) {
        if self.names.len() > REMEMBERED_MAX {
            self.names.clear();
        }
        self.names.extend(names);
    }
    /// Returns the error with which a write-out of this file has to fail.
    pub fn take_inode(&mut self, ino: InodeId) -> Option<ClientError> {
        self.inodes.remove(&ino)
    }
    /// Forgets a file whose content is being replaced. Returns true if it had a loss to report.
    pub fn forget_file(&mut self, ino: InodeId) -> bool {
        self.names.retain(|_, other| *other != ino);
        self.take_inode(ino).is_some()
    }
    /// Returns the error with which a flush of this file, or of all files, has to fail.
    pub fn take_for_flush(&mut self, ino: Option<InodeId>) -> Option<ClientError> {
        ino.and_then(|ino| self.take_inode(ino)).or(self.unreported.take())
    }
    /// Returns true if the name referred to a file whose content was lost.
    pub fn take_name(&mut self, parent: InodeId, name: &[u8]) -> bool {
        !self.names.is_empty() && self.names.remove(&(parent, name.to_vec())).is_some()
    }
}
