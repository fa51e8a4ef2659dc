//! Local copies of index and snapshot files.
//!
//! A copy is used only if the target lists the object and the copy has the right hash. The cache therefore needs neither
//! flushes nor locks, and its failures only cost requests.

use super::objects::Sizes;
use crate::Id;
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// The default value caches nothing.
#[derive(Default)]
pub struct Cache {
    directory: PathBuf,
    admitted: HashSet<Id>,
}

impl Cache {
    /// Admits the smallest listed objects, which save the most requests per byte, and removes all other copies.
    pub fn open(directory: PathBuf, listed: &Sizes, max_bytes: u64) -> Self {
        let mut by_size = Vec::from_iter(listed.iter().map(|(id, size)| (*size, *id)));
        by_size.sort_unstable();
        let mut free = max_bytes;
        let admitted = HashSet::from_iter(by_size.into_iter().map_while(|(size, id)| {
            free = free.checked_sub(size.checked_next_multiple_of(4096)?)?;
            Some(id)
        }));
        _ = fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().parse().is_ok_and(|id: Id| !admitted.contains(&id)) {
                _ = fs::remove_file(entry.path());
            }
        }
        Self { directory, admitted }
    }

    pub fn get(&self, id: Id) -> Option<Vec<u8>> {
        fs::read(self.path(id)?).ok().filter(|data| Id::of(data) == id)
    }

    pub fn insert(&self, id: Id, data: &[u8]) {
        if let Some(path) = self.path(id) {
            _ = fs::write(path, data);
        }
    }

    fn path(&self, id: Id) -> Option<PathBuf> {
        self.admitted.contains(&id).then(|| self.directory.join(id.to_string()))
    }
}
