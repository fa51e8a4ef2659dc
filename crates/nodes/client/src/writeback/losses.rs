//! Acknowledged changes that were lost, until the applications have been told.

use crate::op::ClientError;
use std::collections::BTreeSet;
use types::InodeId;

/// Beyond this many inodes or names, those of earlier losses are dropped.
const REMEMBERED_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The next flush of anything fails, because it stands for all earlier changes.
    is_unreported: bool,
    /// The next flush of each of these fails.
    inodes: BTreeSet<InodeId>,
    /// Files whose content was lost. Their next rename fails, so that they replace no intact file.
    names: BTreeSet<(InodeId, Vec<u8>)>,
}

impl Losses {
    pub const ERROR: ClientError = ClientError::LeaseLost;

    pub fn record(&mut self, inodes: Vec<InodeId>) {
        if self.inodes.len() > REMEMBERED_MAX {
            self.inodes.clear();
        }
        self.is_unreported = true;
        self.inodes.extend(inodes);
    }
    pub fn record_names(&mut self, names: Vec<(InodeId, Vec<u8>)>) {
        if self.names.len() > REMEMBERED_MAX {
            self.names.clear();
        }
        self.names.extend(names);
    }
    pub fn contains(&self, ino: InodeId) -> bool {
        self.inodes.contains(&ino)
    }
    /// Returns true if a flush of this file, or of all files, has to fail.
    pub fn take_for_flush(&mut self, ino: Option<InodeId>) -> bool {
        std::mem::take(&mut self.is_unreported) | ino.is_some_and(|ino| self.inodes.remove(&ino))
    }
    /// Returns true if the name referred to a file whose content was lost.
    pub fn take_name(&mut self, parent: InodeId, name: &[u8]) -> bool {
        !self.names.is_empty() && self.names.remove(&(parent, name.to_vec()))
    }
}
