//! The fenced writers of volumes that have been deleted or renamed. Such a writer reconnects by name, so the next volume with
//! that name has to refuse it as well.

use crate::kv::Kv;
use crate::table::{self, FORMER_VOLUME_NAME, KeyBuf, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::InodeId;
use wire::volume::attachment::FencedWriter;

/// Beyond this number, the oldest name is forgotten.
const NAMES_MAX: usize = 1024;

/// A directory and a name in it.
pub(crate) type Entry = (InodeId, Vec<u8>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct FormerName {
    /// Grows with each new row.
    sequence: u64,
    fenced: Vec<FencedWriter>,
}
impl Row for FormerName {}

#[derive(Clone, Debug, Default)]
pub(super) struct FormerNames(BTreeMap<Entry, FormerName>);

fn key((directory, name): &Entry) -> KeyBuf {
    KeyBuf::table(FORMER_VOLUME_NAME).u64(directory.0).raw(name)
}

impl FormerNames {
    pub fn open<K: Kv>(kv: &K) -> Result<FormerNames, RowError> {
        let mut rows = BTreeMap::new();
        table::read_all::<FormerName, K>(kv, FORMER_VOLUME_NAME, |mut key, row| {
            rows.insert((InodeId(key.u64()?), key.rest().to_vec()), row);
            Some(())
        })?;
        Ok(FormerNames(rows))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert<K: Kv>(&mut self, kv: &mut K, entry: Entry, fenced: Vec<FencedWriter>) {
        let row = FormerName { sequence: self.0.values().map(|row| row.sequence + 1).max().unwrap_or(0), fenced };
        table::put(kv, &key(&entry), &row);
        self.0.insert(entry, row);
        let oldest = self.0.iter().min_by_key(|(_, row)| row.sequence).map(|(entry, _)| entry.clone());
        if let Some(oldest) = oldest.filter(|_| self.0.len() > NAMES_MAX) {
            self.take(kv, &oldest);
        }
    }

    pub fn take<K: Kv>(&mut self, kv: &mut K, entry: &Entry) -> Vec<FencedWriter> {
        let Some(row) = self.0.remove(entry) else { return Vec::new() };
        kv.delete(&key(entry));
        row.fenced
    }
}
