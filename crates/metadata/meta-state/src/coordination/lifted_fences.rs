//! The latest fence by an operator that was lifted from each node.
//!
//! A mount or gateway that was out of reach may have missed such a fence, and must not return after it. Session ids only grow,
//! so they order the fence and the start of that process without a clock. A row is keyed by the node's name, because it must
//! outlast the node's removal.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, LIFTED_FENCE, Row, RowError, system};
use serde::{Deserialize, Serialize};
use types::SessionId;
use wire::coordination::NODES_MAX;
use wire::coordination::query::LIFTED_FENCES_LEVEL;

/// Beyond this many names, the oldest fence is forgotten.
const ROWS_MAX: usize = 4 * NODES_MAX;

#[derive(Serialize, Deserialize)]
struct LiftedFence {
    /// The first session that was opened after the fence was lifted.
    next_session: SessionId,
}
impl Row for LiftedFence {}

/// The name must be that of a node, which limits its length.
fn key(node: &str) -> KeyBuf {
    KeyBuf::table(LIFTED_FENCE).raw(node.as_bytes())
}

pub(super) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<LiftedFence, K>(kv, LIFTED_FENCE, |name, _| str::from_utf8(name.rest()).ok().map(drop))
}

pub(super) fn record<K: Kv>(kv: &mut K, node: &str) {
    if table::feature_level(kv) < LIFTED_FENCES_LEVEL {
        return;
    }
    let next_session = SessionId(table::counter(kv, system::NEXT_SESSION, 1));
    table::put(kv, &key(node), &LiftedFence { next_session });
    let rows = || table::scan::<LiftedFence, K>(kv, &[LIFTED_FENCE]);
    if rows().count() > ROWS_MAX
        && let Some(oldest) = rows().min_by_key(|(_, fence)| fence.next_session).map(|(key, _)| key.into_owned())
    {
        kv.delete(&oldest);
    }
}

/// Whether an operator's fence of the node was lifted after `session` was opened. Returns `None` if the feature level is too
/// low to tell.
pub fn was_unfenced<K: Kv>(kv: &K, node: &str, session: SessionId) -> Option<bool> {
    let is_possible_name = node.len() <= u8::MAX.into();
    let fence = is_possible_name.then(|| table::get::<LiftedFence, K>(kv, &key(node))).flatten();
    (table::feature_level(kv) >= LIFTED_FENCES_LEVEL).then(|| fence.is_some_and(|fence| session < fence.next_session))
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
        record(&mut kv, "a");
        assert_eq!(was_unfenced(&kv, "a", SessionId(4)), None);
        table::set_counter(&mut kv, system::FEATURES, LIFTED_FENCES_LEVEL.into());
        assert_eq!(was_unfenced(&kv, "a", SessionId(4)), Some(false));
        record(&mut kv, "a");
        assert_eq!([4, 5].map(|session| was_unfenced(&kv, "a", SessionId(session))), [Some(true), Some(false)]);
        assert_eq!(was_unfenced(&kv, &"a".repeat(1000), SessionId(4)), Some(false));

        (1..ROWS_MAX)
            .for_each(|n| table::put(&mut kv, &key(&n.to_string()), &LiftedFence { next_session: SessionId(6) }));
        table::set_counter(&mut kv, system::NEXT_SESSION, 7);
        record(&mut kv, "b");
        assert_eq!(["a", "b"].map(|node| was_unfenced(&kv, node, SessionId(4))), [Some(false), Some(true)]);
        assert_eq!(open(&kv), Ok(()));
    }
}
