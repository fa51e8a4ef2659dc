//! The registry of chunk servers.

use super::admin_state::{AdminState, admin_state};
use crate::kv::Kv;
use crate::table::{self, CS, KeyBuf, KeyReader, NONCE, Row, RowError, system};
use serde::{Deserialize, Serialize};
use types::{BootVerifier, ChunkId, CsId, Incarnation};

/// Id of the first chunk server in a cluster.
pub const FIRST_CS: u32 = 1025;
const TEXT_MAX: usize = 255;

/// The stored record of a chunk server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Server {
    /// The nonce with which the server requested its id.
    pub nonce: u64,
    /// The incarnation that registered last, or `NONE` if the server never registered.
    pub incarnation: Incarnation,
    /// Boot verifier of the host at that registration.
    pub boot: BootVerifier,
    /// If an initial replica of a chunk up to this id is absent, it was lost and must not be treated as empty.
    pub absent_mark: ChunkId,
    /// Listen address.
    pub addr: String,
    /// Host name.
    pub host: String,
    /// Capacity for data, in bytes.
    pub capacity: u64,
    /// Time of the last registration, in nanoseconds since 1970.
    pub registered: i64,
}
impl Row for Server {}

#[derive(Serialize, Deserialize)]
struct NonceRow {
    cs: CsId,
}
impl Row for NonceRow {}

fn key(cs: CsId) -> KeyBuf {
    KeyBuf::table(CS).u32(cs.0)
}

/// The values that a chunk server reports when it registers.
#[derive(Clone, Copy, Debug)]
pub struct Registration<'a> {
    /// The server's current incarnation.
    pub incarnation: Incarnation,
    /// Boot verifier of its host.
    pub boot: BootVerifier,
    /// True if the host lost its memory without a clean stop.
    pub lost_memory: bool,
    /// Listen address.
    pub addr: &'a str,
    /// Host name.
    pub host: &'a str,
    /// Capacity for data, in bytes.
    pub capacity: u64,
    /// Time of the registration, in nanoseconds since 1970.
    pub time: i64,
}

impl Registration<'_> {
    /// Returns true if the incarnation is set and the address and host name are within the length limit.
    pub fn is_valid(&self) -> bool {
        self.incarnation.is_some() && self.addr.len() <= TEXT_MAX && self.host.len() <= TEXT_MAX
    }
}

/// Returns the record of a server.
pub fn server<K: Kv>(kv: &K, cs: CsId) -> Option<Server> {
    table::get(kv, &key(cs))
}

/// Returns all servers in id order.
pub fn servers<K: Kv>(kv: &K) -> impl Iterator<Item = (CsId, Server)> {
    table::scan(kv, &[CS]).map(|(k, s)| (CsId(KeyReader::new(&k).u32().unwrap_or_default()), s))
}

/// Returns true if the server has registered and was not dropped, so that a chunk may be placed on it.
pub(super) fn is_known<K: Kv>(kv: &K, cs: CsId) -> bool {
    server(kv, cs).is_some_and(|s| s.incarnation.is_some()) && admin_state(kv, cs) != AdminState::Dropped
}

/// Returns the server id for `nonce`, allocating one if the nonce is new. Returns `None` if the ids are exhausted.
pub fn new_server<K: Kv>(kv: &mut K, nonce: u64) -> Option<CsId> {
    let by_nonce = KeyBuf::table(NONCE).u64(nonce);
    if let Some(row) = table::get::<NonceRow, K>(kv, &by_nonce) {
        return Some(row.cs);
    }
    let next = table::counter(kv, system::NEXT_CS, FIRST_CS.into());
    let cs = CsId(u32::try_from(next).ok()?);
    table::set_counter(kv, system::NEXT_CS, next + 1);
    table::put(kv, &by_nonce, &NonceRow { cs });
    table::put(kv, &key(cs), &Server { nonce, ..Server::default() });
    Some(cs)
}

/// Adds the record of a server whose id was allocated by metadata that has since been lost. Returns false if the id is
/// in use or could not have been allocated.
pub fn adopt<K: Kv>(kv: &mut K, cs: CsId, incarnation: Incarnation) -> bool {
    let nonce = !u64::from(cs.0);
    let by_nonce = KeyBuf::table(NONCE).u64(nonce);
    let is_skipped = (FIRST_CS.into()..table::counter(kv, system::NEXT_CS, 0)).contains(&u64::from(cs.0));
    if !is_skipped || server(kv, cs).is_some() || kv.get(&by_nonce).is_some() {
        return false;
    }
    table::put(kv, &by_nonce, &NonceRow { cs });
    table::put(kv, &key(cs), &Server { nonce, incarnation, ..Server::default() });
    true
}

/// Registers an incarnation of a server and returns its absent mark. Returns `None` if the server is unknown or
/// dropped.
pub fn register<K: Kv>(kv: &mut K, cs: CsId, r: &Registration<'_>) -> Option<ChunkId> {
    let mut s = server(kv, cs).filter(|_| admin_state(kv, cs) != AdminState::Dropped)?;
    // A repeated registration keeps the mark: chunks created since the first attempt may legitimately be absent.
    if s.incarnation != r.incarnation {
        if !s.incarnation.is_some() || s.boot != r.boot || r.lost_memory {
            s.absent_mark = ChunkId(table::counter(kv, system::NEXT_CHUNK, 1) - 1);
        }
        s.incarnation = r.incarnation;
        s.boot = r.boot;
    }
    s.addr = r.addr.to_owned();
    s.host = r.host.to_owned();
    s.capacity = r.capacity;
    s.registered = r.time;
    table::put(kv, &key(cs), &s);
    Some(s.absent_mark)
}

/// Validates every row of the registry.
pub(super) fn open_servers<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Server, K>(kv, CS, |mut k, _| {
        k.u32()?;
        k.end(())
    })?;
    table::read_all::<NonceRow, K>(kv, NONCE, |mut k, _| {
        k.u64()?;
        k.end(())
    })
}

/// Checks that the server table and the nonce table refer to each other.
pub(super) fn check_servers<K: Kv>(kv: &K) -> Result<(), String> {
    let next_cs = table::counter(kv, system::NEXT_CS, FIRST_CS.into());
    let next_chunk = table::counter(kv, system::NEXT_CHUNK, 1);
    let mut count = 0;
    for (cs, s) in servers(kv) {
        count += 1;
        if cs.0 < FIRST_CS || u64::from(cs.0) >= next_cs {
            return Err(format!("chunk server id {cs} was never allocated"));
        }
        let row = table::get::<NonceRow, K>(kv, &KeyBuf::table(NONCE).u64(s.nonce));
        if row.map(|r| r.cs) != Some(cs) {
            return Err(format!("chunk server {cs} is missing from the nonce table"));
        }
        if s.absent_mark.0 >= next_chunk {
            return Err(format!("chunk server {cs}: absent mark {} is above the highest chunk id", s.absent_mark));
        }
    }
    if table::scan::<NonceRow, K>(kv, &[NONCE]).count() != count {
        return Err("a nonce row has no matching chunk server".into());
    }
    Ok(())
}
