//! The remote clients and iSCSI targets that write each shared volume.
//!
//! They outlive a fence of their gateway's node, and repeat their unanswered writes once it is back. That is right unless a
//! successor has written the volume in the meantime. Local writers need no record, because their gateway refuses them.

use crate::coordination::was_fenced;
use crate::kv::Kv;
use crate::table::{self, KeyBuf, Row, RowError, SHARED_WRITERS};
use serde::{Deserialize, Serialize};
use types::{InodeId, SessionId};
use wire::volume::attachment::{Refusal, WriterId};

/// Beyond this many writers of a volume, the oldest is forgotten, but the replaced ones last.
const WRITERS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct SharedWriter {
    pub owner: String,
    pub id: WriterId,
    /// The gateway's node.
    pub node: String,
    /// The gateway's session when the writer began.
    pub session: SessionId,
    pub is_replaced: bool,
}

impl SharedWriter {
    fn is_same(&self, owner: &str, id: &WriterId) -> bool {
        self.owner == owner && self.id == *id
    }
}

/// Oldest first.
#[derive(Default, Serialize, Deserialize)]
struct Writers(Vec<SharedWriter>);
impl Row for Writers {}

fn key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(SHARED_WRITERS).u64(ino.0)
}

pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Writers, K>(kv, SHARED_WRITERS, |mut key, _| {
        key.u64()?;
        key.end(())
    })
}

fn load<K: Kv>(kv: &K, ino: InodeId) -> Vec<SharedWriter> {
    table::get::<Writers, K>(kv, &key(ino)).unwrap_or_default().0
}

fn store<K: Kv>(kv: &mut K, ino: InodeId, writers: Vec<SharedWriter>) {
    if !writers.is_empty() {
        table::put(kv, &key(ino), &Writers(writers));
    } else if kv.get(&key(ino)).is_some() {
        kv.delete(&key(ino));
    }
}

fn remove<K: Kv>(kv: &mut K, ino: InodeId, is_removed: impl Fn(&SharedWriter) -> bool) {
    let mut writers = load(kv, ino);
    writers.retain(|writer| !is_removed(writer));
    store(kv, ino, writers);
}

/// Admits a writer unless it has been replaced. Returns the writers that it replaces.
pub(super) fn begin<K: Kv>(kv: &mut K, ino: InodeId, new: SharedWriter) -> Result<Vec<WriterId>, Refusal> {
    let mut writers = load(kv, ino);
    if writers.iter().any(|old| old.is_replaced && old.is_same(&new.owner, &new.id)) {
        return Err(Refusal::Fenced);
    }
    let mut replaced = Vec::new();
    // A known writer is reconnecting, or has another path.
    if writers.iter().all(|old| old.id != new.id) {
        let has_path = |writer: &&SharedWriter| !writer.is_replaced && !was_fenced(kv, &writer.node, writer.session);
        let served = Vec::from_iter(writers.iter().filter(has_path).map(|writer| writer.id.clone()));
        for old in writers.iter_mut().filter(|old| !old.is_replaced && !served.contains(&old.id)) {
            old.is_replaced = true;
            replaced.push(old.id.clone());
        }
    }
    if !new.id.is_unique() {
        writers.retain(|old| !old.is_same(&new.owner, &new.id));
        if writers.len() >= WRITERS_MAX {
            writers.remove(writers.iter().position(|old| !old.is_replaced).unwrap_or(0));
        }
        writers.push(new);
    }
    store(kv, ino, writers);
    Ok(replaced)
}

pub(super) fn end<K: Kv>(kv: &mut K, ino: InodeId, owner: &str, id: &WriterId) {
    remove(kv, ino, |writer| writer.is_same(owner, id) && !writer.is_replaced);
}

pub(super) fn readmit<K: Kv>(kv: &mut K, ino: InodeId, owner: &str) {
    remove(kv, ino, |writer| writer.owner == owner && writer.is_replaced);
}

pub(super) fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    store(kv, ino, Vec::new());
}
