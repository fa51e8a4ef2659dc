//! Records the snapshot schedules that keep their snapshots by age. The other schedules keep a number of them.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, KeyReader, Row, RowError, SCHEDULE_RETENTION};
use types::InodeId;
use types::retention::Retention;

impl Row for Retention {}

fn prefix(ino: InodeId) -> KeyBuf {
    KeyBuf::table(SCHEDULE_RETENTION).u64(ino.0)
}

/// Validates every row of this module.
pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Retention, K>(kv, SCHEDULE_RETENTION, |mut key, retention| {
        key.u64()?;
        key.u64()?;
        key.end(()).filter(|()| retention.kept_max() > 0)
    })
}

pub(super) fn get<K: Kv>(kv: &K, ino: InodeId, interval: u64) -> Option<Retention> {
    table::get(kv, &prefix(ino).u64(interval))
}

/// Returns each policy of a file with the interval of its schedule.
pub(super) fn all<K: Kv>(kv: &K, ino: InodeId) -> Vec<(u64, Retention)> {
    let interval_of = |key: &[u8]| {
        let mut key = KeyReader::new(key);
        key.u64().and_then(|_| key.u64())
    };
    table::scan(kv, &prefix(ino)).filter_map(|(key, retention)| Some((interval_of(&key)?, retention))).collect()
}

pub(super) fn set<K: Kv>(kv: &mut K, ino: InodeId, interval: u64, retention: Option<Retention>) {
    match retention {
        Some(retention) => table::put(kv, &prefix(ino).u64(interval), &retention),
        None => _ = kv.delete(&prefix(ino).u64(interval)),
    }
}

pub(super) fn forget<K: Kv>(kv: &mut K, ino: InodeId) {
    all(kv, ino).into_iter().for_each(|(interval, _)| set(kv, ino, interval, None));
}
