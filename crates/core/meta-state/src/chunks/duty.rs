//! The administrative state of chunk servers: serving, being released, dropped or in maintenance.

use super::servers::{Server, server, servers};
use crate::kv::Kv;
use crate::table::{self, DUTY, KeyBuf, KeyReader, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::CsId;
use wire::names::MetaError;

/// The administrative state of a chunk server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum Duty {
    /// The server stores replicas and accepts new ones.
    #[default]
    Serves,
    /// The server's replicas are being rebuilt on other servers, after which it is dropped.
    Releasing,
    /// The server has been permanently removed from the cluster.
    Dropped,
    /// The server is serving, but its replicas are not rebuilt elsewhere however long it is offline.
    Maintenance,
}

impl Duty {
    /// Returns true if the server keeps its replicas and accepts new ones.
    pub fn stays(self) -> bool {
        matches!(self, Duty::Serves | Duty::Maintenance)
    }
}

/// The row of a server whose state is not `Serving`.
#[derive(Serialize, Deserialize)]
struct DutyRow {
    duty: Duty,
    since: i64,
}
impl Row for DutyRow {}

fn key(cs: CsId) -> KeyBuf {
    KeyBuf::table(DUTY).u32(cs.0)
}

/// Returns the administrative state of a server.
pub fn duty<K: Kv>(kv: &K, cs: CsId) -> Duty {
    table::get::<DutyRow, K>(kv, &key(cs)).map_or(Duty::Serves, |r| r.duty)
}

/// Returns the servers that have registered and are in service.
pub fn serving<K: Kv>(kv: &K) -> impl Iterator<Item = CsId> {
    let serves = |(cs, s): &(CsId, Server)| s.incarnation.is_some() && duty(kv, *cs).stays();
    servers(kv).filter(serves).map(|(cs, _)| cs)
}

/// Returns when the server entered its state, in nanoseconds since 1970, or `None` if it is `Serving`.
pub fn since<K: Kv>(kv: &K, cs: CsId) -> Option<i64> {
    table::get::<DutyRow, K>(kv, &key(cs)).map(|r| r.since)
}

/// Writes the row for [`Chunks::set_admin_state`](super::Chunks::set_admin_state).
pub(super) fn put_duty<K: Kv>(kv: &mut K, cs: CsId, to: Duty, time: i64) -> Result<bool, MetaError> {
    server(kv, cs).ok_or(MetaError::NoCs)?;
    let now = duty(kv, cs);
    match (now, to) {
        (a, b) if a == b => return Ok(false),
        (Duty::Dropped, _) => return Err(MetaError::NoCs),
        (Duty::Releasing, Duty::Maintenance) => return Err(MetaError::Invalid),
        (_, Duty::Serves) => {
            kv.delete(&key(cs));
        }
        _ => table::put(kv, &key(cs), &DutyRow { duty: to, since: time }),
    }
    Ok(true)
}

/// Reads and validates every row of the table.
pub(super) fn open_duties<K: Kv>(kv: &K) -> Result<BTreeMap<CsId, Duty>, RowError> {
    let mut all = BTreeMap::new();
    table::read_all::<DutyRow, K>(kv, DUTY, |mut k, row| {
        all.insert(CsId(k.u32()?), row.duty);
        k.end((row.duty != Duty::Serves).then_some(())?)
    })?;
    Ok(all)
}

/// Checks that every row refers to an existing server.
pub(super) fn check_duties<K: Kv>(kv: &K) -> Result<(), String> {
    let mut all = table::scan::<DutyRow, K>(kv, &[DUTY]).filter_map(|(k, _)| KeyReader::new(&k).u32().map(CsId));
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

    fn life() -> Registration<'static> {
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
            register(&mut kv, cs, &life()).unwrap();
        }
        assert_eq!(put_duty(&mut kv, CsId(99), Duty::Releasing, 5), Err(MetaError::NoCs));
        assert_eq!(put_duty(&mut kv, a, Duty::Serves, 5), Ok(false));
        assert_eq!(put_duty(&mut kv, a, Duty::Releasing, 5), Ok(true));
        assert_eq!((duty(&kv, a), since(&kv, a), duty(&kv, b)), (Duty::Releasing, Some(5), Duty::Serves));
        assert_eq!(serving(&kv).collect::<Vec<_>>(), [b]);
        assert!(register(&mut kv, a, &life()).is_some(), "a server being released can still register");
        assert_eq!(put_duty(&mut kv, a, Duty::Serves, 6), Ok(true));
        assert_eq!((duty(&kv, a), since(&kv, a)), (Duty::Serves, None));
        put_duty(&mut kv, a, Duty::Dropped, 7).unwrap();
        open_duties(&kv).unwrap();
        check_duties(&kv).unwrap();
        for to in [Duty::Serves, Duty::Releasing] {
            assert_eq!(put_duty(&mut kv, a, to, 8), Err(MetaError::NoCs));
        }
        assert_eq!(register(&mut kv, a, &life()), None);
        assert_eq!(new_server(&mut kv, 3), Some(CsId(b.0 + 1)), "a dropped server's id is not reused");
    }
}
