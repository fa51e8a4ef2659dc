//! The record of the latest restore, and the report of the files that may be stale or incomplete.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, REPORTED_FILE, Row, RowError, prefix_end, system, system_key};
use serde::{Deserialize, Serialize};
use types::{ChunkId, InodeId, SessionId, Term};
use wire::admin::FileProblem;

/// A restore from a backup, or a recovery from one surviving server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restore {
    /// The time of the last change in the restored metadata, in nanoseconds since 1970.
    pub as_of: i64,
    /// The Raft term of that change.
    pub term: Term,
    /// The first session that the restored metadata did not know.
    pub first_lost_session: SessionId,
    /// The first chunk id that was allocated after the restore.
    pub first_new_chunk: ChunkId,
    /// All views have been compared with the chunk servers.
    pub is_finished: bool,
}
impl Row for Restore {}

#[derive(Serialize, Deserialize)]
struct Reported(FileProblem);
impl Row for Reported {}

/// Returns the latest restore.
pub fn latest<K: Kv>(kv: &K) -> Option<Restore> {
    table::get(kv, &system_key(system::RESTORE))
}

/// Stores the record of a restore.
pub fn put<K: Kv>(kv: &mut K, restore: &Restore) {
    table::put(kv, &system_key(system::RESTORE), restore);
}

/// Returns a file's entry in the report.
pub fn problem<K: Kv>(kv: &K, ino: InodeId) -> Option<FileProblem> {
    table::get::<Reported, K>(kv, &KeyBuf::table(REPORTED_FILE).u64(ino.0)).map(|row| row.0)
}

/// Adds a file to the report, or replaces its entry.
pub fn report<K: Kv>(kv: &mut K, ino: InodeId, problem: FileProblem) {
    if self::problem(kv, ino).is_none() {
        let count = reported_count(kv);
        table::set_counter(kv, system::REPORTED_FILES, count + 1);
    }
    table::put(kv, &KeyBuf::table(REPORTED_FILE).u64(ino.0), &Reported(problem));
}

/// Removes a file from the report.
pub fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    let count = reported_count(kv);
    if count > 0 && kv.delete(&KeyBuf::table(REPORTED_FILE).u64(ino.0)) {
        match count {
            1 => _ = kv.delete(&system_key(system::REPORTED_FILES)),
            _ => table::set_counter(kv, system::REPORTED_FILES, count - 1),
        }
    }
}

/// Returns the number of files in the report.
pub fn reported_count<K: Kv>(kv: &K) -> u64 {
    table::counter(kv, system::REPORTED_FILES, 0)
}

/// Returns the report's entries after inode `after`, in order.
pub fn reported<K: Kv>(kv: &K, after: InodeId) -> impl Iterator<Item = (InodeId, FileProblem)> {
    let from = KeyBuf::table(REPORTED_FILE).u64(after.0.saturating_add(1));
    kv.range(&from, prefix_end(&[REPORTED_FILE]).as_deref())
        .filter_map(|(k, v)| Some((InodeId(KeyReader::new(&k).u64()?), table::decode::<Reported>(&k, &v).ok()?.0)))
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    crate::salvage::corrections::open(kv)?;
    let key = system_key(system::RESTORE);
    kv.get(&key).map(|value| table::decode::<Restore>(&key, &value)).transpose()?;
    table::read_all::<Reported, K>(kv, REPORTED_FILE, |mut k, _| {
        k.u64()?;
        k.end(())
    })
}
