//! The registry of metadata servers. It stores the membership that the operator requested. The Raft log tracks the
//! actual voters, and the leader moves the Raft group towards this membership one step at a time.

use crate::kv::Kv;
use crate::settings::TEXT_MAX;
use crate::table::{self, KeyBuf, KeyReader, MDS, Row, RowError, system};
use serde::{Deserialize, Serialize};
use types::MdsId;
use wire::names::MetaError;

/// Maximum number of metadata servers, including those that are leaving. Each voter adds a flush to every commit.
pub const MDS_MAX: usize = 7;

/// The stored record of a metadata server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Address at which its peers reach it.
    pub addr: String,
    /// The nonce with which the server requested its id, or 0 for an initial member.
    pub nonce: u64,
    /// True if the server is being removed from the Raft group.
    pub leaving: bool,
}
impl Row for Member {}

fn key(id: MdsId) -> KeyBuf {
    KeyBuf::table(MDS).u32(id.0)
}

/// Returns the record of a metadata server.
pub fn get<K: Kv>(kv: &K, id: MdsId) -> Option<Member> {
    table::get(kv, &key(id))
}
/// Returns all metadata servers in id order.
pub fn all<K: Kv>(kv: &K) -> impl Iterator<Item = (MdsId, Member)> {
    table::scan::<Member, K>(kv, &[MDS]).map(|(k, m)| (MdsId(KeyReader::new(&k).u32().unwrap_or_default()), m))
}
/// Returns the next unallocated id.
pub fn next<K: Kv>(kv: &K) -> MdsId {
    MdsId(u32::try_from(table::counter(kv, system::NEXT_MDS, 1)).unwrap_or(u32::MAX))
}

/// Stores the initial metadata servers of a new cluster.
pub fn init<K: Kv>(kv: &mut K, first: &[(MdsId, String)]) {
    for (id, addr) in first {
        table::put(kv, &key(*id), &Member { addr: addr.clone(), nonce: 0, leaving: false });
    }
    let next = first.iter().map(|(id, _)| u64::from(id.0)).max().unwrap_or(0) + 1;
    table::set_counter(kv, system::NEXT_MDS, next);
}

/// Stores the initial metadata servers if the cluster was created before this table existed.
pub fn init_if_missing<K: Kv>(kv: &mut K, first: &[(MdsId, String)]) {
    if all(kv).next().is_none() {
        init(kv, first);
    }
}

/// Returns the server id for `nonce`, adding a server if the nonce is new.
pub fn add<K: Kv>(kv: &mut K, nonce: u64, addr: &str) -> Result<MdsId, MetaError> {
    if nonce == 0 || addr.is_empty() || addr.len() > TEXT_MAX {
        return Err(MetaError::Invalid);
    }
    if let Some((id, _)) = all(kv).find(|(_, m)| m.nonce == nonce) {
        return Ok(id);
    }
    if all(kv).any(|(_, m)| m.addr == addr && !m.leaving) {
        return Err(MetaError::Exists);
    }
    if all(kv).count() >= MDS_MAX {
        return Err(MetaError::MdsFull);
    }
    let id = next(kv);
    if id.0 == u32::MAX {
        return Err(MetaError::MdsFull);
    }
    table::set_counter(kv, system::NEXT_MDS, u64::from(id.0) + 1);
    table::put(kv, &key(id), &Member { addr: addr.to_owned(), nonce, leaving: false });
    Ok(id)
}

/// Changes the address of a server. Returns true if it was different.
pub fn set_address<K: Kv>(kv: &mut K, id: MdsId, addr: &str) -> bool {
    let is_valid = !addr.is_empty() && addr.len() <= TEXT_MAX;
    let Some(m) = get(kv, id).filter(|m| is_valid && m.addr != addr) else { return false };
    table::put(kv, &key(id), &Member { addr: addr.to_owned(), ..m });
    true
}

/// Makes this server the only one, without lowering the next id.
pub fn replace_all<K: Kv>(kv: &mut K, id: MdsId, addr: &str) {
    let next = u64::from(next(kv).0).max(u64::from(id.0) + 1);
    table::delete_prefix(kv, &[MDS]);
    table::put(kv, &key(id), &Member { addr: addr.to_owned(), nonce: 0, leaving: false });
    table::set_counter(kv, system::NEXT_MDS, next);
}

/// Marks a server as leaving. The last remaining server cannot be removed.
pub fn remove<K: Kv>(kv: &mut K, id: MdsId) -> Result<(), MetaError> {
    let m = get(kv, id).ok_or(MetaError::NoMds)?;
    if !all(kv).any(|(other, m)| other != id && !m.leaving) {
        return Err(MetaError::Quorum);
    }
    table::put(kv, &key(id), &Member { leaving: true, ..m });
    Ok(())
}

/// Deletes the record of a server that has left the Raft group. Returns false if it is unknown or not marked as
/// leaving.
pub fn finish_removal<K: Kv>(kv: &mut K, id: MdsId) -> bool {
    get(kv, id).is_some_and(|m| m.leaving) && kv.delete(&key(id))
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Member, K>(kv, MDS, |mut k, m| {
        let id = k.u32()?;
        (k.rest().is_empty() && id != 0 && !m.addr.is_empty() && m.addr.len() <= TEXT_MAX).then_some(())
    })
}

/// Checks that all ids were allocated and that at least one server is not leaving.
pub fn check<K: Kv>(kv: &K) -> Result<(), String> {
    let end = next(kv);
    if let Some((id, _)) = all(kv).find(|(id, _)| *id >= end) {
        return Err(format!("metadata server id {id} was never allocated"));
    }
    let (leaving, stay): (Vec<_>, Vec<_>) = all(kv).partition(|(_, m)| m.leaving);
    if stay.is_empty() && !leaving.is_empty() {
        return Err("every metadata server is leaving".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    fn kv() -> MemoryKv {
        let mut kv = MemoryKv::default();
        init(&mut kv, &[(MdsId(1), "a:1".into())]);
        kv
    }

    #[test]
    fn ids_are_never_reused() {
        let mut kv = kv();
        assert_eq!(add(&mut kv, 7, "b:1"), Ok(MdsId(2)));
        assert_eq!(add(&mut kv, 7, "b:1"), Ok(MdsId(2)), "a retry yields the same id");
        assert_eq!(add(&mut kv, 8, "b:1"), Err(MetaError::Exists), "two servers cannot share an address");
        remove(&mut kv, MdsId(2)).unwrap();
        assert_eq!(add(&mut kv, 8, "b:1"), Ok(MdsId(3)), "the address of a leaving server can be reused");
        finish_removal(&mut kv, MdsId(3));
        assert!(get(&kv, MdsId(3)).is_some(), "the server was not marked as leaving");
        finish_removal(&mut kv, MdsId(2));
        assert_eq!(all(&kv).map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(add(&mut kv, 9, "c:1"), Ok(MdsId(4)));
        open(&kv).unwrap();
        check(&kv).unwrap();
    }

    #[test]
    fn last_server_cannot_be_removed() {
        let mut kv = kv();
        assert_eq!(remove(&mut kv, MdsId(9)), Err(MetaError::NoMds));
        assert_eq!(remove(&mut kv, MdsId(1)), Err(MetaError::Quorum));
        add(&mut kv, 7, "b:1").unwrap();
        remove(&mut kv, MdsId(1)).unwrap();
        assert_eq!(remove(&mut kv, MdsId(2)), Err(MetaError::Quorum));
        for bad in [(0, "x:1"), (5, "")] {
            assert_eq!(add(&mut kv, bad.0, bad.1), Err(MetaError::Invalid));
        }
        for n in 10..15 {
            add(&mut kv, n, &format!("h{n}:1")).unwrap();
        }
        assert_eq!(add(&mut kv, 99, "z:1"), Err(MetaError::MdsFull));
        check(&kv).unwrap();
    }
}
