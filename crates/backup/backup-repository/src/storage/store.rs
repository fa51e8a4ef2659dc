//! A target together with its master key, which reads and writes sealed JSON documents.

use super::cache::{Cache, Memory};
use super::objects::{Kind, Objects, Sizes};
use crate::format::crypto::Key;
use crate::format::snapshot::Snapshot;
use crate::format::{envelope, json};
use crate::{Backup, Error, Id, Options, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub struct Store {
    pub id: Id,
    pub objects: Objects,
    pub key: Key,
    pub options: Options,
    snapshots: Memory,
    locks: Memory,
}

impl Store {
    pub fn new(id: Id, objects: Objects, key: Key, options: Options) -> Self {
        Self { id, objects, key, options, snapshots: Memory::default(), locks: Memory::default() }
    }

    pub fn now(&self) -> jiff::Timestamp {
        (self.options.clock)()
    }

    pub fn save(&self, kind: Kind, document: &impl Serialize) -> Result<Id> {
        let sealed = envelope::seal_document(&self.key, &json::encode(document));
        let id = self.objects.create(kind, &sealed)?;
        if kind == Kind::Snapshot {
            self.snapshots.insert(id, &sealed);
        }
        Ok(id)
    }

    pub fn load<T: DeserializeOwned>(&self, kind: Kind, id: Id) -> Result<T> {
        self.load_cached(kind, id, &Cache::default())
    }

    pub fn load_snapshot(&self, id: Id) -> Result<Snapshot> {
        self.load(Kind::Snapshot, id)
            .map_err(|error| if error.is_missing_object() { Error::NoSuchBackup(id) } else { error })
    }

    pub fn load_backup(&self, id: Id) -> Result<Backup> {
        self.load_snapshot(id).map(|snapshot| Backup::new(id, snapshot))
    }

    pub fn open_cache(&self, kind: Kind, listed: &Sizes) -> Cache<'_> {
        let on_disk = || {
            let Some(root) = &self.options.cache_dir else { return Cache::default() };
            Cache::open(root.join(self.id.to_string()).join(kind.directory()), listed, self.options.max_cache_bytes)
        };
        match kind {
            Kind::Lock => Cache::default().with_memory(&self.locks, listed),
            Kind::Snapshot => on_disk().with_memory(&self.snapshots, listed),
            _ => on_disk(),
        }
    }

    pub fn load_cached<T: DeserializeOwned>(&self, kind: Kind, id: Id, cache: &Cache) -> Result<T> {
        let sealed = match cache.get(id) {
            Some(sealed) => sealed,
            None => self.objects.read(kind, id).inspect(|sealed| cache.insert(id, sealed))?,
        };
        let json = envelope::open_document(&self.key, &sealed);
        json.and_then(|json| json::decode(&json)).map_err(|cause| cause.at(kind.name(id)))
    }
}
