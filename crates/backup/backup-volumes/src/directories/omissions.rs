//! What a backup of directories leaves out, either on request or because it cannot be read.

use crate::error::to_io;
use backup_repository::Handle;
use backup_schedule::Exclusions;
use client::ClientError;
use session::error::ErrorKind;
use session::observer::Observer;
use std::collections::HashSet;
use std::io;
use std::sync::{Mutex, PoisonError};

const SKIPPED_KEPT_MAX: usize = 100;
/// Each such file costs a timeout. Beyond this number, the fault is the cluster's, and a later backup will do better.
const UNAVAILABLE_FILES_MAX: usize = 32;

/// The files and directories that a backup could not read or store.
#[derive(Clone, Debug, Default)]
pub struct Skipped {
    pub count: u64,
    /// The paths of the first ones, each with its cause.
    pub first: Vec<(String, String)>,
}

pub(super) struct Omissions<'a> {
    exclusions: &'a Exclusions,
    observer: &'a dyn Observer,
    skipped: Mutex<Skipped>,
    unavailable: Mutex<HashSet<Handle>>,
}

impl<'a> Omissions<'a> {
    pub fn new(exclusions: &'a Exclusions, observer: &'a dyn Observer) -> Omissions<'a> {
        Omissions { exclusions, observer, skipped: Mutex::default(), unavailable: Mutex::default() }
    }

    pub fn is_excluded(&self, directory: &str, name: &[u8]) -> bool {
        !self.exclusions.is_empty()
            && self.exclusions.contains(&format!("{directory}/{}", String::from_utf8_lossy(name)))
    }

    /// Converts the failure to read a file. See [`backup_repository::TreeSource`] for the errors that skip it.
    pub fn classify(&self, file: Handle, error: anyhow::Error) -> io::Error {
        let is_lost = matches!(error.downcast_ref(), Some(ClientError::DataLost));
        match is_lost || ErrorKind::of(&error) == ErrorKind::TimedOut && self.tolerate_unavailable(file) {
            true => io::Error::new(io::ErrorKind::InvalidData, format!("{error:#}")),
            false => to_io(error),
        }
    }

    fn tolerate_unavailable(&self, file: Handle) -> bool {
        let mut files = self.unavailable.lock().unwrap_or_else(PoisonError::into_inner);
        files.contains(&file) || files.len() < UNAVAILABLE_FILES_MAX && files.insert(file)
    }

    pub fn add_skipped(&self, path: &str, cause: &io::Error) {
        self.observer.warn(&format!("`{path}` is not backed up: {cause}"));
        let mut skipped = self.skipped.lock().unwrap_or_else(PoisonError::into_inner);
        skipped.count += 1;
        if skipped.first.len() < SKIPPED_KEPT_MAX {
            skipped.first.push((path.into(), cause.to_string()));
        }
    }

    pub fn skipped(&self) -> Skipped {
        self.skipped.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use session::observer::Unattended;

    #[test]
    fn lost_files_and_a_few_unavailable_ones_are_skipped_but_other_failures_end_the_backup() {
        let exclusions = Exclusions::default();
        let omissions = Omissions::new(&exclusions, &Unattended);
        let is_skipped = |file, error| omissions.classify(Handle(file), error).kind() == io::ErrorKind::InvalidData;
        let timeout = || ErrorKind::TimedOut.error("no reply");
        assert!((0..UNAVAILABLE_FILES_MAX as u64).all(|file| is_skipped(file, timeout())));
        assert!(is_skipped(0, timeout()) && !is_skipped(1000, timeout()));
        assert!(is_skipped(1000, ClientError::DataLost.into()));
        for error in [ClientError::SessionLost, ClientError::SnapshotDeleted] {
            assert!(!is_skipped(0, error.into()));
        }
    }
}
