//! The administrative state of chunk servers: serving, being released, dropped or in maintenance.

use super::servers::{Server, server, servers};
use crate::kv::Kv;
use crate::table::{self, ADMIN_STATE, KeyBuf, KeyReader, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::CsId;
use wire::names::MetaError;

/// The administrative state of a chunk server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum AdminState {
    /// The server stores replicas and accepts new ones.
    #[default]
    Serving,
    /// The server's replicas are being rebuilt on other servers, after which it is dropped.
    Releasing,
    /// The server has been permanently removed from the cluster.
    Dropped,
    /// The server is serving, but its replicas are not rebuilt elsewhere however long it is offline.
    Maintenance,
}

impl AdminState {
    /// Returns true if the server keeps its replicas and accepts new ones.
    pub fn is_in_service(self) -> bool {
        matches!(self, AdminState::Serving | AdminState::Maintenance)
    }
}

/// The row of a server whose state is not `Serving`.
#[derive(Serialize, Deserialize)]
struct AdminStateRow {
    state: AdminState,
    since: i64,
}
impl Row for AdminStateRow {}

fn key(cs: CsId) -> KeyBuf {
    KeyBuf::table(ADMIN_STATE).u32(cs.0)
}

/// Returns the administrative state of a server.
pub fn admin_state<K: Kv>(kv: &K, cs: CsId) -> AdminState {
    table::get::<AdminStateRow, K>(kv, &key(cs)).map_or(AdminState::Serving, |r| r.state)
}

/// Returns the servers that have registered and are in service.
pub fn serving<K: Kv>(kv: &K) -> impl Iterator<Item = CsId> {
    let serves = |(cs, s): &(CsId, Server)| s.incarnation.is_some() && admin_state(kv, *cs).is_in_service();
    servers(kv).filter(serves).map(|(cs, _)| cs)
}

/// Returns when the server entered its state, in nanoseconds since 1970, or `None` if it is `Serving`.
pub fn admin_state_since<K: Kv>(kv: &K, cs: CsId) -> Option<i64> {
    table::get::<AdminStateRow, K>(kv, &key(cs)).map(|r| r.since)
}

/// Writes the row for [`Chunks::set_admin_state`](super::Chunks::set_admin_state).
pub(super) fn put_admin_state<K: Kv>(kv: &mut K, cs: CsId, to: AdminState, time: i64) -> Result<bool, MetaError> {
    server(kv, cs).ok_or(MetaError::NoCs)?;
    let now = admin_state(kv, cs);
    match (now, to) {
        (a, b) if a == b => return Ok(false),
        (AdminState::Dropped, _) => return Err(MetaError::NoCs),
        (AdminState::Releasing, AdminState::Maintenance) => return Err(MetaError::Invalid),
        (_, AdminState::Serving) => {
            kv.delete(&key(cs));
        }
        _ => table::put(kv, &key(cs), &AdminStateRow { state: to, since: time }),
    }
    Ok(true)
}

/// Reads and validates every row of the table.
pub(super) fn open_admin_states<K: Kv>(kv: &K) -> Result<BTreeMap<CsId, AdminState>, RowError> {
    let mut all = BTreeMap::new();
    table::read_all::<AdminStateRow, K>(kv, ADMIN_STATE, |mut k, row| {
        all.insert(CsId(k.u32()?), row.state);
        k.end((row.state != AdminState::Serving).then_some(())?)
    })?;
    Ok(all)
}

/// Checks that every row refers to an existing server.
pub(super) fn check_admin_states<K: Kv>(kv: &K) -> Result<(), String> {
    let mut all =
        table::scan::<AdminStateRow, K>(kv, &[ADMIN_STATE]).filter_map(|(k, _)| KeyReader::new(&k).u32().map(CsId));
    match all.find(|cs| server(kv, *cs).is_none()) {
        Some(cs) => Err(format!("chunk server {cs} has an administrative state but its id was never allocated")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::servers::{Registration, new_server, register};
    use super::*;
    use crate::kv::MemoryKv;
    use types::{BootVerifier, Incarnation};

    fn registration() -> Registration<'static> {
        Registration {
            incarnation: Incarnation(1),
            boot: BootVerifier(1),
            lost_memory: false,
            addr: "a:1",
            host: "h",
            capacity: 1,
            time: 0,
        }
    }

    #[test]
    fn dropped_server_cannot_return() {
        let mut kv = MemoryKv::default();
        let [a, b] = [1, 2].map(|nonce| new_server(&mut kv, nonce).unwrap());
        assert_eq!(serving(&kv).count(), 0, "no server has registered");
        for cs in [a, b] {
            register(&mut kv, cs, &registration()).unwrap();
        }
        assert_eq!(put_admin_state(&mut kv, CsId(99), AdminState::Releasing, 5), Err(MetaError::NoCs));
        assert_eq!(put_admin_state(&mut kv, a, AdminState::Serving, 5), Ok(false));
        assert_eq!(put_admin_state(&mut kv, a, AdminState::Releasing, 5), Ok(true));
        assert_eq!(
            (admin_state(&kv, a), admin_state_since(&kv, a), admin_state(&kv, b)),
            (AdminState::Releasing, Some(5), AdminState::Serving)
        );
        assert_eq!(serving(&kv).collect::<Vec<_>>(), [b]);
        assert!(register(&mut kv, a, &registration()).is_some(), "a server being released can still register");
        assert_eq!(put_admin_state(&mut kv, a, AdminState::Serving, 6), Ok(true));
        assert_eq!((admin_state(&kv, a), admin_state_since(&kv, a)), (AdminState::Serving, None));
        put_admin_state(&mut kv, a, AdminState::Dropped, 7).unwrap();
        open_admin_states(&kv).unwrap();
        check_admin_states(&kv).unwrap();
        for to in [AdminState::Serving, AdminState::Releasing] {
            assert_eq!(put_admin_state(&mut kv, a, to, 8), Err(MetaError::NoCs));
        }
        assert_eq!(register(&mut kv, a, &registration()), None);
        assert_eq!(new_server(&mut kv, 3), Some(CsId(b.0 + 1)), "a dropped server's id is not reused");
    }
}
