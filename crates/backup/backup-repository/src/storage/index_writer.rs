//! Collects uploaded packs into index files.

use super::damage::Damage;
use super::lock::Lock;
use super::objects::Kind;
use super::store::Store;
use crate::format::pack::{IndexFile, Pack};
use crate::{Id, Result};
use jiff::{SignedDuration, Timestamp};

/// At about 150 bytes of JSON for each blob, a file stays below the format's 8 MiB.
pub const BLOBS_PER_FILE: usize = 40_000;
/// After a crash, the next backup uploads the packs again that were not yet in an index file. These limits bound that loss.
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(3);
const MAX_NEW_PACKS: usize = 128;

pub struct IndexWriter<'a> {
    store: &'a Store,
    lock: &'a Lock,
    file: IndexFile,
    blobs: usize,
    new_packs: usize,
    first_upload: Option<Timestamp>,
}

impl<'a> IndexWriter<'a> {
    pub fn new(store: &'a Store, lock: &'a Lock) -> Self {
        Self { store, lock, file: IndexFile::default(), blobs: 0, new_packs: 0, first_upload: None }
    }

    /// Adds a pack that no index file lists yet.
    pub fn add_new(&mut self, pack: Pack) -> Result<()> {
        self.new_packs += 1;
        self.first_upload.get_or_insert_with(|| self.store.now());
        self.add(pack)
    }

    pub fn add(&mut self, pack: Pack) -> Result<()> {
        self.blobs += pack.blobs.len();
        self.file.packs.push(pack);
        self.flush_if_due()
    }

    pub fn flush_if_due(&mut self) -> Result<()> {
        let is_old = self.first_upload.is_some_and(|time| self.store.now().duration_since(time).abs() >= MAX_DELAY);
        if is_old || self.blobs >= BLOBS_PER_FILE || self.new_packs >= MAX_NEW_PACKS { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<()> {
        if !self.file.packs.is_empty() {
            // A prune deletes unindexed packs, and later backups would rely on a file that lists them.
            self.lock.confirm()?;
            self.lock.publish(Kind::Index, &self.file, |id| self.withdraw(id))?;
            *self = Self::new(self.store, self.lock);
        }
        Ok(())
    }

    /// Another backup may rely on the file already, so it is deleted only if none of its packs is left.
    fn withdraw(&self, id: Id) -> Damage {
        let objects = &self.store.objects;
        let is_useless = objects
            .list(Kind::Pack)
            .is_ok_and(|listed| self.file.packs.iter().all(|pack| !listed.contains_key(&pack.id)));
        match is_useless && objects.delete(Kind::Index, id).is_ok() {
            true => Damage::default(),
            false => Damage { index_files: [id].into(), ..Damage::default() },
        }
    }
}
