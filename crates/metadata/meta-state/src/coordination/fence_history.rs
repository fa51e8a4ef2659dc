//! The latest fence of each node, and the latest fence by an operator that was lifted from it.
//!
//! A mount or gateway that was out of reach or not running may have missed them. Session ids only grow, so they order a fence and
//! the start of that process without a clock. A row is keyed by the node's name, because it must outlast the node's removal.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, LIFTED_FENCE, PAST_FENCE, Row, RowError, system};
use serde::{Deserialize, Serialize};
use types::SessionId;
use wire::coordination::NODES_MAX;
use wire::coordination::query::{LIFTED_FENCES_LEVEL, PAST_FENCES_LEVEL};

/// Beyond this many names, a table forgets its oldest entry.
const ROWS_MAX: usize = 4 * NODES_MAX;

#[derive(Serialize, Deserialize)]
struct Entry {
    /// The first session that was opened afterwards.
    next_session: SessionId,
}
impl Row for Entry {}

/// One of the two tables.
#[derive(Clone, Copy)]
pub(super) struct History {
    table: u8,
    level: u16,
}

pub(super) const BEGUN: History = History { table: PAST_FENCE, level: PAST_FENCES_LEVEL };
pub(super) const LIFTED: History = History { table: LIFTED_FENCE, level: LIFTED_FENCES_LEVEL };

impl History {
    /// The name must be that of a node, which limits its length.
    fn key(self, node: &str) -> KeyBuf {
        KeyBuf::table(self.table).raw(node.as_bytes())
    }

    pub fn record<K: Kv>(self, kv: &mut K, node: &str) {
        if table::feature_level(kv) < self.level {
            return;
        }
        let next_session = SessionId(table::counter(kv, system::NEXT_SESSION, 1));
        table::put(kv, &self.key(node), &Entry { next_session });
        let prefix = [self.table];
        let rows = || table::scan::<Entry, K>(kv, &prefix);
        if rows().count() > ROWS_MAX
            && let Some(oldest) = rows().min_by_key(|(_, entry)| entry.next_session).map(|(key, _)| key.into_owned())
        {
            kv.delete(&oldest);
        }
    }

    /// Returns `None` if the feature level is too low to tell.
    fn has_entry_since<K: Kv>(self, kv: &K, node: &str, session: SessionId) -> Option<bool> {
        let is_possible_name = node.len() <= u8::MAX.into();
        let entry = is_possible_name.then(|| table::get::<Entry, K>(kv, &self.key(node))).flatten();
        (table::feature_level(kv) >= self.level).then(|| entry.is_some_and(|entry| session < entry.next_session))
    }
}

pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    [BEGUN, LIFTED].into_iter().try_for_each(|history| {
        table::read_all::<Entry, K>(kv, history.table, |name, _| str::from_utf8(name.rest()).ok().map(drop))
    })
}

/// Whether a fence of the node has begun after `session` was opened.
pub fn was_fenced<K: Kv>(kv: &K, node: &str, session: SessionId) -> bool {
    BEGUN.has_entry_since(kv, node, session) == Some(true)
}

/// Whether an operator's fence of the node was lifted after `session` was opened. Returns `None` if the feature level is too
/// low to tell.
pub fn was_unfenced<K: Kv>(kv: &K, node: &str, session: SessionId) -> Option<bool> {
    LIFTED.has_entry_since(kv, node, session)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    #[test]
    fn only_earlier_sessions_have_missed_a_fence_and_the_table_is_bounded() {
        let mut kv = MemoryKv::default();
        table::set_counter(&mut kv, system::FEATURES, u64::from(LIFTED_FENCES_LEVEL) - 1);
        table::set_counter(&mut kv, system::NEXT_SESSION, 5);
        LIFTED.record(&mut kv, "a");
        assert_eq!(was_unfenced(&kv, "a", SessionId(4)), None);
        table::set_counter(&mut kv, system::FEATURES, LIFTED_FENCES_LEVEL.into());
        assert_eq!(was_unfenced(&kv, "a", SessionId(4)), Some(false));
        LIFTED.record(&mut kv, "a");
        assert_eq!([4, 5].map(|session| was_unfenced(&kv, "a", SessionId(session))), [Some(true), Some(false)]);
        assert_eq!(was_unfenced(&kv, &"a".repeat(1000), SessionId(4)), Some(false));

        (1..ROWS_MAX)
            .for_each(|n| table::put(&mut kv, &LIFTED.key(&n.to_string()), &Entry { next_session: SessionId(6) }));
        table::set_counter(&mut kv, system::NEXT_SESSION, 7);
        LIFTED.record(&mut kv, "b");
        assert_eq!(["a", "b"].map(|node| was_unfenced(&kv, node, SessionId(4))), [Some(false), Some(true)]);
        assert_eq!(open(&kv), Ok(()));
    }
}
