//! The hosts of the sessions that were closed last. A program may exit just before a power cut, and leave unflushed writes.
//! Whether those may be given up depends on whether its host has restarted.

use crate::kv::Kv;
use crate::table::{self, CLOSED_SESSION, KeyBuf, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::SessionId;
use wire::coordination::Origin;

/// Each command closes a session too. This many cover the last seconds before a power cut and the first minutes after it.
const CLOSED_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Closed {
    session: SessionId,
    origin: Origin,
}
impl Row for Closed {}

/// The rows by their number, which counts the closed sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClosedSessions(BTreeMap<u64, Closed>);

fn key(number: u64) -> KeyBuf {
    KeyBuf::table(CLOSED_SESSION).u64(number)
}

impl ClosedSessions {
    pub(super) fn open<K: Kv>(kv: &K) -> Result<ClosedSessions, RowError> {
        let mut all = ClosedSessions::default();
        table::read_all::<Closed, K>(kv, CLOSED_SESSION, |mut k, closed| {
            all.0.insert(k.u64()?, closed);
            k.end(())
        })?;
        Ok(all)
    }

    pub fn get(&self, session: SessionId) -> Option<&Origin> {
        self.iter().find(|(other, _)| *other == session).map(|(_, origin)| origin)
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &Origin)> {
        self.0.values().map(|closed| (closed.session, &closed.origin))
    }

    /// An origin without a boot id proves nothing, and is not stored.
    pub(crate) fn insert<K: Kv>(&mut self, kv: &mut K, session: SessionId, origin: Origin) {
        if origin.boot.is_none() {
            return;
        }
        let number = self.0.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        let closed = Closed { session, origin };
        table::put(kv, &key(number), &closed);
        self.0.insert(number, closed);
        if self.0.len() > CLOSED_MAX
            && let Some((oldest, _)) = self.0.pop_first()
        {
            kv.delete(&key(oldest));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;
    use wire::coordination::BootId;

    #[test]
    fn the_sessions_that_closed_last_survive_a_restart() {
        let (mut kv, mut closed) = (MemoryKv::default(), ClosedSessions::default());
        let origin = Origin { name: "h1".into(), boot: Some(BootId(7)) };
        // The oldest session closes last.
        (1..=CLOSED_MAX as u64 + 1).rev().for_each(|id| closed.insert(&mut kv, SessionId(id), origin.clone()));
        closed.insert(&mut kv, SessionId(9999), Origin::default());
        assert_eq!([1, CLOSED_MAX as u64 + 1, 9999].map(|id| closed.get(SessionId(id))), [Some(&origin), None, None]);
        assert_eq!(ClosedSessions::open(&kv).unwrap(), closed);
    }
}
