//! Local copies of objects, in a directory and in memory.
//!
//! A copy is used only if the target lists the object and the copy has the right hash. The cache therefore needs neither
//! flushes nor locks, and its failures only cost requests.

use super::objects::Sizes;
use crate::Id;
use crate::parallel::Shared;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// This holds about 20,000 snapshots of one image each.
const MAX_MEMORY_BYTES: usize = 16 << 20;

/// The copies that stay in memory while the repository is open.
#[derive(Default)]
pub struct Memory(Shared<Copies>);

#[derive(Default)]
struct Copies {
    by_id: HashMap<Id, Vec<u8>>,
    bytes: usize,
}

impl Memory {
    pub fn insert(&self, id: Id, data: &[u8]) {
        let mut copies = self.0.lock();
        if copies.bytes + data.len() <= MAX_MEMORY_BYTES && copies.by_id.insert(id, data.into()).is_none() {
            copies.bytes += data.len();
        }
    }

    fn retain(&self, listed: &Sizes) {
        let mut copies = self.0.lock();
        copies.by_id.retain(|id, data| listed.get(id) == Some(&(data.len() as u64)));
        copies.bytes = copies.by_id.values().map(Vec::len).sum();
    }
}

/// The default value caches nothing.
#[derive(Default)]
pub struct Cache<'a> {
    memory: Option<&'a Memory>,
    directory: PathBuf,
    admitted: HashSet<Id>,
}

impl<'a> Cache<'a> {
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
        Self { memory: None, directory, admitted }
    }

    pub fn with_memory(self, memory: &'a Memory, listed: &Sizes) -> Self {
        memory.retain(listed);
        Self { memory: Some(memory), ..self }
    }

    pub fn get(&self, id: Id) -> Option<Vec<u8>> {
        let in_memory = self.memory.and_then(|memory| memory.0.lock().by_id.get(&id).cloned());
        in_memory.or_else(|| fs::read(self.path(id)?).ok().filter(|data| Id::of(data) == id))
    }

    pub fn insert(&self, id: Id, data: &[u8]) {
        self.memory.inspect(|memory| memory.insert(id, data));
        if let Some(path) = self.path(id) {
            _ = fs::write(path, data);
        }
    }

    fn path(&self, id: Id) -> Option<PathBuf> {
        self.admitted.contains(&id).then(|| self.directory.join(id.to_string()))
    }
}
