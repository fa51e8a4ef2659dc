//! Reads blobs from packs. Every blob is authenticated and compared with its hash before it is returned.

use super::damage::Damage;
use super::index::{Entry, Index};
use super::objects::Kind;
use super::store::Store;
use crate::format::pack::BlobKind;
use crate::format::{envelope, json};
use crate::parallel::Shared;
use crate::{Corruption, Error, Id, Result};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

#[derive(Clone, Copy)]
pub struct Blobs<'a> {
    pub store: &'a Store,
    pub index: &'a Index,
    /// Collects the packs in which a read has found damage.
    pub damaged_packs: &'a Shared<BTreeSet<Id>>,
}

impl Blobs<'_> {
    /// Tries the blob's other copies if one is damaged.
    pub fn read(&self, kind: BlobKind, id: Id) -> Result<Vec<u8>> {
        let mut failure = Error::MissingBlob(id);
        for entry in &self.index.entries[self.index.find(kind, id)?] {
            match self.read_copy(entry) {
                Err(error) if error.is_damage() => failure = error,
                result => return result,
            }
        }
        Err(failure)
    }

    pub fn read_json<T: DeserializeOwned>(&self, kind: BlobKind, id: Id) -> Result<T> {
        json::decode(&self.read(kind, id)?).map_err(|_| self.report_malformed(kind, id))
    }

    pub fn read_copy(&self, entry: &Entry) -> Result<Vec<u8>> {
        let range = entry.blob.range();
        let pack = self.index.pack_id(entry);
        self.extract(entry, &self.note(pack, self.store.objects.read_pack_range(pack, range.clone()))?, range.start)
    }

    /// Describes the damage that has been found so far.
    pub fn damage(&self, backups: impl IntoIterator<Item = Id>) -> Damage {
        let (packs, index_files) = (self.damaged_packs.lock().clone(), self.index.damaged_file_ids());
        Damage { packs, index_files, backups: backups.into_iter().collect(), ..Damage::default() }
    }

    /// Passes on the result of reading from a pack.
    pub fn note<T>(&self, pack: Id, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(Error::is_damage) {
            self.damaged_packs.lock().insert(pack);
        }
        result
    }

    /// Decodes a blob from `data`, which is the part of its pack that begins at the offset `start`.
    pub fn extract(&self, entry: &Entry, data: &[u8], start: usize) -> Result<Vec<u8>> {
        let range = entry.blob.range();
        let pack = self.index.pack_id(entry);
        let plain = data
            .get(range.start - start..range.end - start)
            .ok_or(Corruption::Size)
            .and_then(|sealed| envelope::open_blob(&self.store.key, &entry.blob, sealed));
        self.note(pack, plain.map_err(|cause| cause.at(Kind::Pack.name(pack))))
    }

    /// Names the pack of a blob that is authentic, but has invalid content.
    pub fn report_malformed(&self, kind: BlobKind, id: Id) -> Error {
        match self.index.find(kind, id) {
            Ok(copies) => {
                Corruption::Malformed.at(Kind::Pack.name(self.index.pack_id(&self.index.entries[copies.start])))
            }
            Err(error) => error,
        }
    }
}
